//! Encodes and decodes the payloads of `DUMP` and `RESTORE`. A payload is a value in Redis's RDB format,
//! followed by a version and a checksum.
//!
//! dkc writes the simplest encoding of each type, which every Redis reads. [`decode`] reads all encodings up
//! to Redis 7.0. [`decode_any`] and `decode_bounded` also accept payloads of later versions.
//!
//! ```text
//! payload  u8 type, the value, u16 version, u64 CRC of all before it; both little endian
//! ```
//!
//! *Invariant:* no input makes decoding panic, and a compressed text expands to at most `EXPANSION_MAX` times
//! its size.

mod budget;
pub mod file;
pub mod file_writer;
mod packed;
mod read;
mod source;
mod stream;
mod templates;
mod write;

pub use read::{decode, decode_any, decode_libraries};
pub use write::{encode, encode_any, encode_libraries};

/// The maximum number of strings and numbers that `decode_bounded` reads from one payload. A hash has two
/// for each field.
pub const RESTORE_ITEMS_MAX: usize = 4 * 1024 * 1024;

/// The RDB version of Redis 7.0. Like that release, [`decode`] refuses later versions.
const VERSION: u16 = 10;
/// The oldest RDB version that has all the encodings that dkc writes, except for streams.
const VERSION_OLDEST: u16 = 8;
const FOOTER_BYTES: usize = 2 + 8;

/// The RDB type codes of values.
mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const SORTED_SET_TEXT: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const SORTED_SET: u8 = 5;
    /// Written by Redis 2.4 and earlier.
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const QUICKLIST: u8 = 14;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const SORTED_SET_LISTPACK: u8 = 17;
    pub(crate) const QUICKLIST_2: u8 = 18;
    /// Written since Redis 7.2.
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const STREAM_3: u8 = 21;
    /// This type and the next are written by Redis 8.6 and 8.8.
    pub(crate) const STREAM_4: u8 = 26;
    pub(crate) const STREAM_5: u8 = 27;
    pub(crate) const LIBRARY: u8 = 245;
}

/// The reason why a payload is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadDump {
    /// The version is too new, or the checksum does not match.
    #[error("ERR DUMP payload version or checksum are wrong")]
    Footer,
    /// The encoded value is malformed or has an unsupported type.
    #[error("ERR Bad data format")]
    Content,
}

type Read<T> = Result<T, BadDump>;

/// Continues Redis's CRC-64 (Jones polynomial) over `bytes`.
fn crc64(before: u64, bytes: &[u8]) -> u64 {
    const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    static CRC_TABLE: std::sync::LazyLock<[u64; 256]> = std::sync::LazyLock::new(|| {
        std::array::from_fn(|byte| {
            (0..8).fold(byte as u64, |crc, _| if crc & 1 == 1 { crc >> 1 ^ POLYNOMIAL } else { crc >> 1 })
        })
    });
    let of_byte = &*CRC_TABLE;
    bytes.iter().fold(before, |crc, byte| crc >> 8 ^ of_byte[usize::from(crc as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::Score;
    use crate::operation::Content;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    /// The payloads come from Redis 7.2, Redis 8.8 and Valkey 9. The last one has an expiring field, which
    /// only the decoders in `file` support.
    #[test]
    fn payloads_of_later_redis_releases_are_read_on_request() {
        let check = |payload: &str, want: Read<Content>| {
            let payload = Bytes::from(hex::decode(payload).unwrap());
            assert_eq!(decode(&payload), Err(BadDump::Footer));
            assert_eq!(decode_any(&payload), want);
        };
        let set = || Content::Set(["a", "b", "3"].map(Bytes::from).into());
        check("140f0f00000003008161028162020301ff0b0012019276c04c040e", Ok(set()));
        check("140f0f00000003008161028162020301ff0e000985f77a6ee0f9f6", Ok(set()));
        check(
            "19247055a5a20100001f1f0000000600816602817602f4247055a5a2010000098167028177020001ff0c00f08683321f039e10",
            Err(BadDump::Content),
        );
    }

    /// An LZF text: `head`, followed by `length` repetitions of the last byte of `head`, and `tail`.
    fn compressed(head: &[u8], mut length: usize, tail: &[u8]) -> Vec<u8> {
        let total = head.len() + length + tail.len();
        let mut packed = [&[head.len() as u8 - 1], head].concat();
        while length >= 264 {
            packed.extend([0xe0, 255, 0]);
            length -= 264;
        }
        let rest = std::iter::repeat_n(head[head.len() - 1], length).chain(tail.iter().copied());
        packed.extend(rest.flat_map(|byte| [0, byte]));
        let number = |number: usize| [&[0x80][..], &(number as u32).to_be_bytes()].concat();
        [vec![0xc3], number(packed.len()), number(total), packed].concat()
    }

    fn payload_of(kind: u8, body: &[u8]) -> Bytes {
        [&[kind], body, &VERSION.to_le_bytes(), &[0; 8]].concat().into()
    }

    #[test]
    fn a_small_payload_cannot_expand_beyond_the_limits() {
        let list = |count: u8, bytes: usize| {
            let texts = compressed(b"x", bytes - 1, b"").repeat(count.into());
            read::decode_bounded(&payload_of(kind::LIST, &[vec![count], texts].concat()))
        };
        assert_eq!(list(2, 1000), Ok(Some(Content::List(vec![vec![b'x'; 1000].into(); 2]))));
        assert_eq!(list(1, crate::RESTORE_MAX_BYTES + 1), Ok(None));
        assert_eq!(list(63, 1_100_000), Ok(None));
        // Each pair of bytes is the number 1 with its length.
        let set = |items: usize| {
            let head = [&(2 * items as u32 + 7).to_le_bytes()[..], &[0xff, 0xff, 1]].concat();
            let payload = payload_of(kind::SET_LISTPACK, &compressed(&head, 2 * items - 1, &[0xff]));
            read::decode_bounded(&payload)
        };
        assert_eq!(set(3), Ok(Some(Content::Set(vec!["1".into(); 3]))));
        assert_eq!(set(RESTORE_ITEMS_MAX + 1), Ok(None));
        assert_eq!(read::decode_bounded(&payload_of(kind::LIST, &[2, 0])), Err(BadDump::Content));
    }

    fn text() -> impl Strategy<Value = Bytes> {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..80).prop_map(Bytes::from),
            any::<i64>().prop_map(|number| number.to_string().into()),
            (0..20_000_usize).prop_map(|length| vec![b'x'; length].into()),
        ]
    }

    fn content() -> impl Strategy<Value = Content> {
        let texts = || prop::collection::vec(text(), 1..20);
        let pairs = prop::collection::vec((text(), text()), 1..20);
        let scored = prop::collection::vec((any::<f64>(), text()), 1..20);
        prop_oneof![
            text().prop_map(Content::String),
            texts().prop_map(Content::List),
            texts().prop_map(Content::Set),
            pairs.prop_map(Content::Hash),
            scored.prop_map(|all| {
                let each = all.into_iter().map(|(score, member)| (Score(score), member));
                Content::SortedSet(each.filter(|(score, _)| !score.0.is_nan()).collect())
            }),
        ]
    }

    proptest! {
        #[test]
        fn dumps_round_trip_and_damage_is_detected(content in content(), at in any::<prop::sample::Index>()) {
            prop_assume!(!matches!(&content, Content::SortedSet(all) if all.is_empty()));
            let payload = encode(&content);
            prop_assert_eq!(decode(&payload), Ok(content.clone()));
            prop_assert_eq!(decode(&encode_any(&content)), Ok(content));
            let mut changed = payload.to_vec();
            let at = at.index(changed.len());
            changed[at] ^= 1;
            prop_assert_eq!(decode(&changed.into()), Err(BadDump::Footer));
        }

        #[test]
        fn no_bytes_make_reading_panic(kind in 0..22_u8, body in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut payload = [&[kind], &body[..], &VERSION.to_le_bytes()].concat();
            payload.extend(crc64(0, &payload).to_le_bytes());
            let _ = decode(&payload.into());
        }
    }
}
