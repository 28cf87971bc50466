//! Tests the limits that Redis does not have: their sizes, their error code and their metrics.

use super::budget::Client;
use super::extremes::slave_on;
use super::*;

async fn start() -> (TestSlave, Client) {
    let (slave, _) = slave_on(Store::default(), VALUE_MAX_BYTES_DEFAULT).await;
    let client = Client::of(&slave).await;
    (slave, client)
}

#[tokio::test]
async fn a_limit_has_the_code_toolarge_unless_redis_refuses_the_command_too() {
    let (_slave, mut client) = start().await;
    let (value, key) = ("v".repeat(VALUE_MAX_BYTES_DEFAULT + 1), "k".repeat(70_000));
    for (line, want) in [
        (format!("rpush l {value}"), "-TOOLARGE the value is too large"),
        (format!("incr {key}"), "-TOOLARGE the key has 70000 bytes"),
        ("setrange k 2000000 v".into(), "-TOOLARGE string exceeds"),
        ("eval return(redis.call('setrange','k',2000000,'v')) 0".into(), "-TOOLARGE "),
        ("setrange k 536870912 v".into(), "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        (
            format!("multi; set k v; rpush l {value}; exec"),
            "-EXECABORT Transaction discarded because of previous errors. TOOLARGE the value is too large",
        ),
    ] {
        let reply = client.ask(&line).await;
        assert!(reply.starts_with(want), "{reply} does not start with {want}");
    }
    assert_eq!(client.ask("exists k l").await, ":0");
}
