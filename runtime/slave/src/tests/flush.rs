//! Tests which databases `FLUSHDB` and `FLUSHALL` empty.

use dkc_cluster::config::PasswordHash;

use super::budget::Client;
use super::*;

/// Starts a slave whose database 1 has a password, and whose certificate does not allow database 2.
pub(super) async fn start(namespace: &'static str) -> TestSlave {
    let store = Store::default().with_tablets(2);
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if request.command.namespace().as_str().ends_with("-2") {
            return Act::Answer(Answer::Refused("this slave's certificate is not for it".into()));
        }
        store.carry_out(request, tablet)
    };
    let change = |pairs: &mut Vec<Pair>| {
        pairs[2].namespace = namespace.parse().unwrap();
        let database = format!("{namespace}-1").parse().unwrap();
        pairs.push(Pair {
            password_sha256: Some(PasswordHash::of(b"secret")),
            ..Pair::new(free_address().to_string(), Protocol::Redis, database)
        });
    };
    TestSlave::start_pairs(Cluster::start(1, 2, script).await, Parameters::default(), change).await
}

#[tokio::test]
async fn flushall_empties_the_databases_that_the_client_may_select() {
    for namespace in ["spread", "{one}"] {
        let slave = start(namespace).await;
        let mut owner = Client::of(&slave).await;
        assert_eq!(owner.ask("auth secret").await, "+OK");
        // The last column says whether the databases 0, 1, 3 and 15 still have the key.
        for (line, reply, kept) in [
            ("flushdb", "+OK", ":0:1:1:1"),
            ("flushall", "+OK", ":0:1:0:0"),
            ("select 3; flushall async", "+OK", ":0:1:0:0"),
            ("auth secret; flushall", "+OK", ":0:0:0:0"),
            ("multi; flushall; exec", "[+OK]", ":0:1:0:0"),
            ("multi; flushall; set x 2; exec", "[+OK +OK]", ":1:1:0:0"),
            ("multi; set x 2; flushall; exec", "[+OK +OK]", ":0:1:0:0"),
            ("multi; select 3; flushall; set x 2; exec", "[+OK +OK +OK]", ":0:1:1:0"),
            ("watch x; set x 2; multi; flushall; exec", "*-1", ":1:1:1:1"),
        ] {
            for database in [0, 1, 3, 15] {
                assert_eq!(owner.ask(&format!("select {database}; set x 1")).await, "+OK");
            }
            assert_eq!(Client::of(&slave).await.ask(line).await, reply, "{namespace}: {line}");
            let mut found = String::new();
            for database in [0, 1, 3, 15] {
                found += &owner.ask(&format!("select {database}; exists x")).await;
            }
            assert_eq!(found, kept, "{namespace}: {line}");
        }
    }
}
