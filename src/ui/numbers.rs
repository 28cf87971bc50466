//! Formats numbers for people, in short form and with their unit.

use std::time::Duration;

pub use dkc_base::text::count;
pub use dkc_base::units::format_size as bytes;
use dkc_cluster::control::NodeStatus;
pub use dkc_inventory::status::duration;

/// Formats microseconds as `850 us`, `64 ms` or `2 s`.
pub fn latency(us: Option<u64>) -> String {
    match us {
        None => "-".into(),
        Some(us) if us < 1_000 => format!("{us} us"),
        Some(us) if us < 1_000_000 => format!("{} ms", us / 1_000),
        Some(us) => format!("{} s", us / 1_000_000),
    }
}

/// Formats a rate as `1234`, `12.3k` or `1.2M`.
pub fn rate(per_s: Option<u64>) -> String {
    match per_s {
        None => "-".into(),
        Some(count) if count < 10_000 => count.to_string(),
        Some(count) if count < 1_000_000 => format!("{}.{}k", count / 1_000, count % 1_000 / 100),
        Some(count) => format!("{}.{}M", count / 1_000_000, count % 1_000_000 / 100_000),
    }
}

/// Formats a node's memory use, followed by its limit if it has one.
pub fn memory(status: &NodeStatus) -> String {
    match status.memory_max_bytes {
        0 => bytes(status.memory_bytes),
        most => format!("{}/{}", bytes(status.memory_bytes), bytes(most)),
    }
}

pub fn interval(interval: Duration) -> String {
    match interval.subsec_millis() {
        0 => format!("{} s", interval.as_secs()),
        _ => format!("{} ms", interval.as_millis()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_have_their_unit() {
        assert_eq!(latency(None), "-");
        assert_eq!(latency(Some(125)), "125 us");
        assert_eq!(latency(Some(64_000)), "64 ms");
        assert_eq!(latency(Some(4_000_000)), "4 s");
        assert_eq!([0, 1, 2].map(|n| count(n, "key")), ["0 keys", "1 key", "2 keys"]);
        assert_eq!([1, 2].map(|n| count(n, "entry")), ["1 entry", "2 entries"]);
        assert_eq!(rate(Some(9_999)), "9999");
        assert_eq!(rate(Some(12_345)), "12.3k");
        assert_eq!(rate(Some(1_234_567)), "1.2M");
        assert_eq!(interval(Duration::from_millis(500)), "500 ms");
        assert_eq!(interval(Duration::from_secs(2)), "2 s");
    }
}
