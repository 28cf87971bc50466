//! Parses the sizes in a `redis.conf` and in `CONFIG SET`.

/// Parses a size in lower case. Redis's units differ from dkc's: its `mb` is a power of 1024.
pub fn size_bytes(value: &str) -> Option<u64> {
    let digits = value.trim_end_matches(char::is_alphabetic);
    let factor = match &value[digits.len()..] {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}
