//! Talks to an existing memcached that is the upstream of a pair. It uses meta commands, because they report
//! an item's remaining TTL. This requires memcached 1.6 or later.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};
use dkc_kv::operation::Content;

use crate::upstream::{
    Acknowledgement, Dialect, Lookup, UpstreamKey, UpstreamRecord, block, line, spoken, take_reply,
};

/// memcached interprets a larger expiry time as a Unix timestamp.
const RELATIVE_MAX_S: u64 = 30 * 24 * 3600;

pub(crate) struct MemcacheDialect;

/// Returns the key as sent in a meta command, and the extra flag. A key with spaces or control characters is
/// encoded in base64 and gets the flag `b`.
fn encode_key(key: &UpstreamKey) -> (Vec<u8>, &'static str) {
    if key.bytes.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
        (STANDARD.encode(&key.bytes).into_bytes(), " b")
    } else {
        (key.bytes.to_vec(), "")
    }
}

impl Dialect for MemcacheDialect {
    fn is_cache(&self) -> bool {
        true
    }

    fn put_lookup(&self, key: &UpstreamKey, out: &mut BytesMut) {
        let (key, binary) = encode_key(key);
        out.put_slice(b"mg ");
        out.put_slice(&key);
        out.put_slice(format!(" v f t{binary}\r\n").as_bytes());
    }

    fn parse_lookup(&self, input: &mut BytesMut) -> Result<Option<Lookup>, String> {
        let Some((head, after)) = line(input, 0) else { return Ok(None) };
        let fields: Vec<&str> = std::str::from_utf8(head).unwrap_or_default().split(' ').collect();
        let read = match fields[..] {
            ["EN"] => Some((Lookup::Missing, after)),
            ["VA", length, ref flags @ ..] => {
                let length = length.parse().map_err(|_| unexpected_reply(head))?;
                let flag = |name: char| flags.iter().find_map(|flag| flag.strip_prefix(name));
                let item_flags =
                    flag('f').and_then(|flags| flags.parse().ok()).ok_or_else(|| unexpected_reply(head))?;
                let left_s: i64 =
                    flag('t').and_then(|left| left.parse().ok()).ok_or_else(|| unexpected_reply(head))?;
                block(input, after, length).map(|(value, end)| {
                    let left_ms = u64::try_from(left_s).ok().map(|left_s| left_s * 1000);
                    let found = Lookup::Found { content: Content::String(value), flags: item_flags, left_ms };
                    // Treat an item with a remaining TTL of 0 seconds as missing, because it is about to
                    // expire.
                    (if left_ms == Some(0) { Lookup::Missing } else { found }, end)
                })
            }
            ["ERROR"] => return Err("it does not know mg: memcached 1.6 or later is needed".into()),
            _ => return Err(unexpected_reply(head)),
        };
        Ok(take_reply(input, read))
    }

    fn put_write(&self, key: &UpstreamKey, held: Option<&UpstreamRecord>, now_ms: u64, out: &mut BytesMut) {
        let (key, binary) = encode_key(key);
        let left_s = |until_ms: u64| until_ms.saturating_sub(now_ms).div_ceil(1000);
        match held {
            Some(UpstreamRecord { content: Content::String(value), flags, expires_at_ms, .. })
                if expires_at_ms.is_none_or(|until_ms| until_ms > now_ms) =>
            {
                let exptime = match expires_at_ms.map(left_s) {
                    None => 0,
                    Some(left_s) if left_s > RELATIVE_MAX_S => now_ms / 1000 + left_s,
                    Some(left_s) => left_s,
                };
                out.put_slice(b"ms ");
                out.put_slice(&key);
                out.put_slice(format!(" {} F{flags} T{exptime}{binary}\r\n", value.len()).as_bytes());
                out.put_slice(value);
                out.put_slice(b"\r\n");
            }
            // Delete the key if it is gone, has expired or is not a string, so that no outdated value
            // remains.
            _ => {
                out.put_slice(b"md ");
                out.put_slice(&key);
                out.put_slice(format!("{binary}\r\n").as_bytes());
            }
        }
    }

    fn flush(&self, _database: u32, out: &mut BytesMut) {
        out.put_slice(b"flush_all\r\n");
    }

    fn parse_ack(&self, input: &mut BytesMut) -> Result<Option<Acknowledgement>, String> {
        let Some((head, after)) = line(input, 0) else { return Ok(None) };
        let acknowledgement = match head {
            b"HD" | b"NF" | b"OK" => Ok(()),
            // Only this write has failed, for example because memcached has no room for the item. memcached
            // has consumed the value, so the connection remains usable.
            _ if head.starts_with(b"SERVER_ERROR ") => Err(unexpected_reply(head)),
            _ => return Err(unexpected_reply(head)),
        };
        Ok(take_reply(input, Some((acknowledgement, after))))
    }
}

fn unexpected_reply(head: &[u8]) -> String {
    format!("it answered \"{}\"", spoken(head))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_lookup(input: &str) -> Result<Option<Lookup>, String> {
        MemcacheDialect.parse_lookup(&mut BytesMut::from(input))
    }

    #[test]
    fn answers_are_read_when_they_are_complete() {
        let found = |left_ms| Lookup::Found { content: Content::String("hello".into()), flags: 7, left_ms };
        let full_reply = "VA 5 f7 t-1\r\nhello\r\n";
        (0..full_reply.len())
            .for_each(|end| assert_eq!(parse_lookup(&full_reply[..end]), Ok(None), "{end} bytes"));
        assert_eq!(parse_lookup(full_reply), Ok(Some(found(None))));
        assert_eq!(parse_lookup("VA 5 f7 t90\r\nhello\r\nEN\r\n"), Ok(Some(found(Some(90_000)))));
        assert_eq!(parse_lookup("VA 5 f7 t0\r\nhello\r\n"), Ok(Some(Lookup::Missing)));
        assert_eq!(parse_lookup("EN\r\n"), Ok(Some(Lookup::Missing)));
        assert!(parse_lookup("ERROR\r\n").unwrap_err().contains("1.6 or later"));
        assert_eq!(parse_lookup("SERVER_ERROR busy\r\n").unwrap_err(), "it answered \"SERVER_ERROR busy\"");
    }

    #[test]
    fn keys_and_times_are_spelled_as_memcached_reads_them() {
        let now_ms = 1_700_000_000_000;
        let encode_write = |key: &'static [u8], expires_at_ms| {
            let key = UpstreamKey { database: 0, bytes: key.into() };
            let held = UpstreamRecord::new(Content::String("v".into()), 3, expires_at_ms);
            let mut out = BytesMut::new();
            MemcacheDialect.put_write(&key, Some(&held), now_ms, &mut out);
            String::from_utf8(out.to_vec()).unwrap()
        };
        assert_eq!(encode_write(b"k", None), "ms k 1 F3 T0\r\nv\r\n");
        assert_eq!(encode_write(b"k", Some(now_ms + 1)), "ms k 1 F3 T1\r\nv\r\n");
        assert_eq!(
            encode_write(b"a b", Some(now_ms + 40 * 86_400_000)),
            "ms YSBi 1 F3 T1703456000 b\r\nv\r\n"
        );
        assert_eq!(encode_write(b"k", Some(now_ms)), "md k\r\n", "it is over");
    }
}
