//! Names and recognises the keys that a migration from an upstream adds to a namespace. A *mark* says that a
//! client has written or deleted its key, which must then not be copied from the upstream any more. Listings,
//! counts and exports omit marks.

use std::time::Duration;

use bytes::Bytes;

use super::companion;

/// The suffix of a mark.
pub const MARK: &str = "moved";
/// Once a mark has expired, a deleted key could be fetched again, so a migration must end within this time.
pub const TTL: Duration = Duration::from_secs(90 * 24 * 3600);

/// Returns the name of a key's mark, or of another auxiliary key. It is in the key's slot, unless the key has
/// `}` but no hash tag. Returns `None` if it would be too long.
pub fn name(key: &[u8], suffix: &str) -> Option<Bytes> {
    let name = companion(key, suffix).unwrap_or_else(|| [key, b"::", suffix.as_bytes()].concat().into());
    (name.len() <= dkc_kv::KEY_MAX_BYTES).then_some(name)
}

/// Returns whether [`name`] gives this name to some key.
pub fn is_name(candidate: &[u8], suffix: &str) -> bool {
    let Some(rest) = candidate.strip_suffix(suffix.as_bytes()) else { return false };
    match (rest.strip_suffix(b"::"), rest.strip_suffix(b"}:").and_then(|key| key.strip_prefix(b"{"))) {
        (Some(key), _) => key.contains(&b'}'),
        (None, key) => key.is_some_and(|key| !key.contains(&b'}')),
    }
}

/// Returns whether a record is a mark. An application may use such a name too, so the record must also have a
/// mark's value and lifetime.
pub fn is_mark(key: &[u8], value_bytes: u64, modified_at_ms: u64, expires_at_ms: Option<u64>) -> bool {
    has_value_and_lifetime(value_bytes, modified_at_ms, expires_at_ms) && is_name(key, MARK)
}

/// Returns whether a record has the value and the lifetime of a mark, whatever its name is.
pub fn has_value_and_lifetime(value_bytes: u64, modified_at_ms: u64, expires_at_ms: Option<u64>) -> bool {
    value_bytes == 0 && expires_at_ms == Some(modified_at_ms + TTL.as_millis() as u64)
}

/// Like [`is_mark`], for a record that was read with its whole value.
pub fn is_mark_record(key: &[u8], record: &dkc_kv::Record) -> bool {
    is_mark(key, record.value.len() as u64, record.modified_at_ms, record.expires_at_ms)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_key_has_a_mark_of_its_own() {
        let keys = ["", "a", "{a}", "{a}:", "a{", "a}", "cache:{}:page", "{}", "a}:", "{a"];
        let marks = BTreeSet::from(keys.map(|key| name(key.as_bytes(), MARK).unwrap()));
        assert_eq!(marks.len(), keys.len());
        assert!(marks.iter().all(|mark| is_name(mark, MARK)));
        assert!(
            !["moved", "a:moved", "a::moved", "{a}b}:moved"].iter().any(|key| is_name(key.as_bytes(), MARK))
        );
    }
}
