//! Formats the key listings of `lru_crawler metadump` and `stats cachedump`.

use bytes::{BufMut, BytesMut};

/// The format of a key listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// `lru_crawler metadump`, which URL-encodes the keys and can therefore list any key.
    Metadump,
    /// `stats cachedump`, which prints the keys unescaped.
    Cachedump {
        /// The maximum number of keys, or 0 for all.
        keys_max: u64,
    },
}

/// One key of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedKey<'a> {
    /// The name of the key.
    pub key: &'a [u8],
    /// The expiry in seconds since the Unix epoch, or `None` if the key never expires.
    pub expires_at_s: Option<u64>,
    /// The cas unique of the record.
    pub version: u64,
    /// The length of the value.
    pub value_bytes: u64,
}

/// Appends the line for one key. Returns false and writes nothing if the format cannot represent the key.
pub fn write_listed(out: &mut BytesMut, listing: Listing, listed: &ListedKey<'_>) -> bool {
    let ListedKey { key, expires_at_s, version, value_bytes } = *listed;
    match listing {
        // memcached also reports the last access (`la`), whether the key was ever read (`fetch`) and its slab
        // class (`cls`).
        Listing::Metadump => {
            out.put_slice(b"key=");
            key.iter().for_each(|byte| put_url_encoded(out, *byte));
            let expires_at_s = expires_at_s.map_or("-1".to_owned(), |time_s| time_s.to_string());
            let size = key.len() as u64 + value_bytes;
            out.put_slice(format!(" exp={expires_at_s} cas={version} size={size}\n").as_bytes());
        }
        Listing::Cachedump { .. } => {
            if key.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
                return false;
            }
            out.put_slice(b"ITEM ");
            out.put_slice(key);
            let expires_at_s = expires_at_s.unwrap_or(0);
            out.put_slice(format!(" [{value_bytes} b; {expires_at_s} s]\r\n").as_bytes());
        }
    }
    true
}

fn put_url_encoded(out: &mut BytesMut, byte: u8) {
    match byte {
        b'-' | b'.' | b'_' | b'~' => out.put_u8(byte),
        byte if byte.is_ascii_alphanumeric() => out.put_u8(byte),
        byte => out.put_slice(format!("%{byte:02X}").as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected spellings were recorded from memcached 1.6.18.
    #[test]
    fn keys_are_spelled_as_memcached_spells_them() {
        let listed = |listing, key: &str, expires_at_s| {
            let mut out = BytesMut::new();
            let listed = ListedKey { key: key.as_bytes(), expires_at_s, version: 7, value_bytes: 2 };
            let is_written = write_listed(&mut out, listing, &listed);
            assert_eq!(is_written, !out.is_empty());
            String::from_utf8(out.to_vec()).unwrap()
        };
        let cachedump = Listing::Cachedump { keys_max: 0 };
        assert_eq!(listed(Listing::Metadump, "foo:a", None), "key=foo%3Aa exp=-1 cas=7 size=7\n");
        assert_eq!(listed(Listing::Metadump, "c%20é", Some(9)), "key=c%2520%C3%A9 exp=9 cas=7 size=8\n");
        assert_eq!(listed(cachedump, "foo:a", None), "ITEM foo:a [2 b; 0 s]\r\n");
        assert_eq!(listed(cachedump, "b", Some(9)), "ITEM b [2 b; 9 s]\r\n");
        assert_eq!(listed(cachedump, "a b", None), "");
    }
}
