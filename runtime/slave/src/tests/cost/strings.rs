//! Commands on a part of a string cost the same for a string of n bytes and for one of 100 n.

use super::*;

const SMALL_BYTES: usize = 48 * 1024;
const APPEND_BYTES: usize = 8 * 1024;
/// No case uses more than two pages and the head. An edit may read a page twice.
const READ_MAX_BYTES: u64 = 5 * BLOCK_BYTES;
const WRITTEN_MAX_BYTES: u64 = 3 * BLOCK_BYTES;

/// The middle of the string is a page boundary.
fn cases(length: usize) -> Vec<String> {
    let (byte, bit) = (length / 2 - 2, length * 4 - 3);
    vec![
        "append s more".to_owned(),
        format!("setbit s {bit} 1"),
        format!("setbit s {} 1", length * 12),
        format!("setrange s {byte} other"),
        format!("bitfield s incrby u16 {bit} 1"),
        format!("bitfield_ro s get u16 {bit}"),
        format!("getbit s {bit}"),
        format!("getrange s {byte} {}", byte + 100),
        "getrange s -100 -1".to_owned(),
        "strlen s".to_owned(),
        format!("bitcount s {byte} {}", byte + 100),
        format!("bitcount s {bit} {} bit", bit + 100),
        format!("bitpos s 0 {byte} {}", byte + 100),
        "bitpos s 1".to_owned(),
        format!("eval \"return redis.call('setbit', KEYS[1], {bit}, 1)\" 1 s"),
        "expire s 1000".to_owned(),
        "rename s {s}other".to_owned(),
        "type s".to_owned(),
        "del s".to_owned(),
    ]
}

async fn costs(length: usize) -> Vec<Cost> {
    let mut database = Database::with_value_max(200 * SMALL_BYTES).await;
    for _ in 0..length / APPEND_BYTES {
        database.run(&format!("append s {}", "x".repeat(APPEND_BYTES))).await;
    }
    database.store.freeze().await;
    let mut costs = Vec::new();
    for command in cases(length) {
        let (answer, cost) = database.measure(&command).await;
        assert!(!is_error(&answer), "{command}: {answer:?}");
        costs.push(cost);
    }
    costs
}

#[tokio::test]
async fn commands_on_part_of_a_large_string_access_only_the_affected_pages() {
    let (small, large) = (costs(SMALL_BYTES).await, costs(100 * SMALL_BYTES).await);
    for ((command, base), cost) in cases(SMALL_BYTES).iter().zip(small).zip(large) {
        println!("{command}: {base} -> {cost}");
        assert_eq!(excess(base, cost, 2), None, "{command}");
        assert!(cost.bytes_read > 0, "{command} has not found the string");
        assert!(
            cost.bytes_read <= READ_MAX_BYTES && cost.bytes_written <= WRITTEN_MAX_BYTES,
            "{command}: {cost}"
        );
    }
}

#[tokio::test]
async fn renewing_the_expiry_of_a_large_string_soon_stops_writing_its_value() {
    let (mut database, value) = (Database::start().await, "0123456789".repeat(50_000));
    let set = format!("*3\r\n$3\r\nset\r\n$4\r\npage\r\n${}\r\n{value}", value.len());
    database.run(&set).await;
    for seconds in [100, 200, 300] {
        database.run(&format!("expire page {seconds}")).await;
    }
    let (_, cost) = database.measure("expire page 400").await;
    assert!(cost.bytes_written < BLOCK_BYTES, "{cost}");
    assert!(matches!(database.run("get page").await, RespReply::Text(text) if text == value.as_bytes()));
    assert!(matches!(database.run("persist page").await, RespReply::Line(line) if line == ":1"));
}
