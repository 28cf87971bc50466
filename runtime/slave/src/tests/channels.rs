//! Tests in which databases the slave registers a subscription.

use std::collections::BTreeSet;

use dkc_cluster::config::PasswordHash;
use dkc_kv::channels::{Delivery, LeaderQueryKind};
use dkc_kv::codec::pack;
use dkc_kv::{Read, Reply, Value};

use super::redis::{Answers, RespReply, encode};
use super::*;

/// Runs the commands on a pair whose certificate allows databases 0 to 3. `passwords` belong to that pair and
/// to a second one for database 2. Returns the namespaces in which the servers have learned of a topic.
async fn subscribed_in(passwords: [Option<&str>; 2], commands: &[&[&str]]) -> String {
    let (store, namespaces) = (Store::default(), Arc::new(Mutex::new(BTreeSet::<String>::new())));
    let noted = namespaces.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        let Command::Read(Read::Channels(query)) = &request.command else {
            return store.carry_out(request, tablet);
        };
        let namespace = query.key.namespace.as_str();
        if !["default", "default-1", "default-2", "default-3"].contains(&namespace) {
            return Act::Answer(Answer::Refused("not in the certificate".into()));
        }
        let LeaderQueryKind::Listen(listen) = &query.question else {
            return Act::Answer(Answer::Reply(Reply::Value(Value::Array(Vec::new()))));
        };
        if listen.changes.is_empty() {
            return Act::Silence;
        }
        noted.lock().insert(namespace.to_owned());
        let delivery = Delivery::Messages { now: 0, reached: 0, messages: Vec::new() };
        Act::Answer(Answer::Reply(Reply::Value(Value::Text(pack(&delivery)))))
    };
    let [own, other] = passwords.map(|password| password.map(|word| PasswordHash::of(word.as_bytes())));
    let add_pair = |pairs: &mut Vec<Pair>| {
        pairs[2].password_sha256 = own;
        let pair = Pair::new(free_address().to_string(), Protocol::Redis, "default-2".parse().unwrap());
        pairs.push(Pair { password_sha256: other, ..pair });
    };
    let slave =
        TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), add_pair).await;
    if own.is_some() {
        run_all(super::passwords::connect(&slave, &slave.redis).await, commands).await;
    } else {
        run_all(TcpStream::connect(&slave.redis).await.unwrap(), commands).await;
    }
    let all: Vec<String> = namespaces.lock().iter().cloned().collect();
    all.join(" ")
}

async fn run_all(stream: impl AsyncReadExt + AsyncWriteExt + Unpin, commands: &[&[&str]]) {
    let mut client = Answers::new(stream);
    for command in commands {
        client.stream.write_all(&encode(command)).await.unwrap();
        client.stream.flush().await.unwrap();
        if let RespReply::Line(line) = client.next().await {
            assert_eq!(line, "+OK");
        }
    }
}

#[tokio::test]
async fn a_subscription_covers_the_databases_that_the_certificate_allows() {
    let found = subscribed_in([None, None], &[&["select", "1"], &["subscribe", "c"]]).await;
    assert_eq!(found, "default default-1 default-2 default-3");
}

#[tokio::test]
async fn a_subscription_does_not_get_around_a_password() {
    let found = subscribed_in([None, Some("b")], &[&["subscribe", "c"]]).await;
    assert_eq!(found, "default default-1 default-3");
    let found = subscribed_in([Some("a"), None], &[&["auth", "a"], &["subscribe", "c"]]).await;
    assert_eq!(found, "default default-1 default-3");
    let found =
        subscribed_in([None, Some("b")], &[&["auth", "b"], &["select", "2"], &["subscribe", "c"]]).await;
    assert_eq!(found, "default-2");
}

#[tokio::test]
async fn many_topics_are_not_copied_to_unused_databases() {
    let names = ["a", "b", "c"].map(|letter| letter.repeat(800_000));
    let found = subscribed_in([None, None], &[&["subscribe", &names[0], &names[1], &names[2]]]).await;
    assert_eq!(found, "default");
}

#[test]
fn subscribers_learn_when_a_database_stops_sharing_its_channels() {
    use crate::credentials::Credentials;
    use crate::databases::Databases;

    let open = |namespace: &str| Pair::new("127.0.0.1:6379", Protocol::Redis, namespace.parse().unwrap());
    let own = Pair { password_sha256: Some(PasswordHash::of(b"a")), ..open("a") };
    let credentials = Credentials::new(&own, Databases::default());
    let sharing = credentials.watch_channel_sharing();
    credentials.replace(&own, Databases::for_pair(&own, &[open("b")]));
    assert!(!sharing.has_changed().unwrap());
    credentials.replace(&own, Databases::for_pair(&own, &[open("a-1")]));
    assert!(sharing.has_changed().unwrap());
}
