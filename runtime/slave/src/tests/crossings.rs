//! Tests the counts of the commands that would cross slots in a spread namespace.

use dkc_cluster::control::{ControlReply, ControlRequest};

use super::budget::Client;

#[tokio::test]
async fn a_one_slot_pair_counts_the_commands_that_would_fail_or_become_slower() {
    let slave = super::flush::start("{one}").await;
    let mut client = Client::of(&slave).await;
    for line in [
        "set a 1; mget a a; mget {t}a {t}b; dbsize; eval return(redis.call('get','{t}b')) 1 {t}a",
        "multi; dbsize; incr a; publish c m; incr a; dbsize; exec; multi; incr a; flushdb; incr a; exec",
        "multi; incr a; incr b; discard",
        "rpoplpush q r; rpoplpush r q; sort q by w*; eval return(1) 2 a b",
        "multi; incr a; mget a b; exec; watch w; multi; incr a; exec",
        "multi; incr a; dbsize; incr b; exec",
        "multi; eval return(redis.call('dbsize')) 0; exec; eval return(redis.call('get','b')) 1 a",
    ] {
        client.ask(line).await;
    }
    let socket = slave.directory.join(dkc_cluster::config::paths::CONTROL_SOCKET);
    let ask = move || {
        dkc_node::control::ask(&socket, &ControlRequest::Crossings.to_json().unwrap(), super::LIMIT).unwrap()
    };
    let reply = ControlReply::from_json(&tokio::task::spawn_blocking(ask).await.unwrap()).ok();
    let Some(ControlReply::Crossings(pairs)) = reply else { panic!("{reply:?}") };
    let pair = pairs.iter().find(|pair| pair.namespace.as_str() == "{one}").unwrap();
    let rows = pair.crossings.iter();
    let rows = rows.map(|row| format!("{} {:?} {} {}", row.command, row.effect, row.count, row.example_key));
    let want = [
        "rpoplpush Slower 2 q",
        "sort Slower 1 q",
        "eval Slower 1 a",
        "exec Slower 2 a",
        "exec WholeNamespace 1 b",
        "script UndeclaredKeys 2 a",
    ];
    assert_eq!(Vec::from_iter(rows), want);
    assert_eq!(pair.commands, 42);
}
