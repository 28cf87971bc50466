//! Reads and writes frames of *plain gets* without decoding them into commands. A plain get is a `Read::Get`
//! with `reply_is_bounded` set and `is_tracked` unset. `body.rs` defines the frames' format.

use bytes::{Buf, BytesMut};
use dkc_base::ids::Namespace;
use dkc_kv::borrowed::{RecordRef, decode_found, decode_get, encode_found, encode_get};
use dkc_kv::codec::PutFields;

use super::body::{IS_RETRY, REPLY_IS_BOUNDED, put_part, tag};
use super::{Kind, READS_MAX, Reads, UNORDERED_READS_MAX};

/// The size of the length before each answer to `Reads`. The answer to a `Request` has none.
pub const ANSWER_PREFIX_BYTES: usize = 4;

/// A `Request` or `Reads` that consists of plain gets in one namespace.
#[derive(Debug, PartialEq, Eq)]
pub struct PlainGets<'b> {
    /// The tablet's epoch in the sender's ring map.
    pub epoch: u32,
    /// How long the sender waits for the answer.
    pub timeout_ms: u32,
    /// The name of the namespace, which is not validated.
    pub namespace: &'b [u8],
    /// There is at least one key.
    pub keys: Vec<&'b [u8]>,
}

impl<'b> PlainGets<'b> {
    /// Returns `None` if the frame is invalid or holds anything else.
    pub fn decode(kind: Kind, mut body: &'b [u8]) -> Option<PlainGets<'b>> {
        if kind == Kind::Request {
            let (_ring_version, epoch) = (body.try_get_u64().ok()?, body.try_get_u32().ok()?);
            let (_session_fields, flags) = (body.split_off(..3 * 8)?, body.try_get_u8().ok()?);
            let (timeout_ms, (namespace, key)) = (body.try_get_u32().ok()?, decode_get(body)?);
            let is_plain = flags & !IS_RETRY == REPLY_IS_BOUNDED;
            return is_plain.then(|| PlainGets { epoch, timeout_ms, namespace, keys: vec![key] });
        }
        let (epoch, timeout_ms) = (body.try_get_u32().ok()?, body.try_get_u32().ok()?);
        let mut body = body.strip_prefix(&[0]).filter(|_| kind == Kind::Reads)?;
        let (mut namespace, mut keys) = (None, Vec::with_capacity(UNORDERED_READS_MAX));
        while !body.is_empty() {
            let (name, key) = decode_get(take_part(&mut body)?)?;
            if *namespace.get_or_insert(name) != name || keys.len() == READS_MAX {
                return None;
            }
            keys.push(key);
        }
        Some(PlainGets { epoch, timeout_ms, namespace: namespace?, keys })
    }
}

/// Appends the body of `Reads` with plain gets of at most `READS_MAX` keys.
pub fn encode_gets<'k>(
    epoch: u32,
    timeout_ms: u32,
    namespace: &Namespace,
    keys: impl Iterator<Item = &'k [u8]>,
    out: &mut BytesMut,
) {
    Reads::encode(epoch, timeout_ms, false, std::iter::empty(), out);
    keys.for_each(|key| put_part(out, |out| encode_get(namespace, key, out)));
}

/// Appends one of the answers to `Reads`. `None` means that the key does not exist.
#[inline]
pub fn put_answer(found: Option<RecordRef<'_>>, out: &mut BytesMut) {
    put_part(out, |out| {
        out.put_u8(tag::REPLY);
        encode_found(found, out);
    });
}

/// Reverses [`put_answer`], and advances `body`. Returns `None` for any other answer.
#[inline]
pub fn take_answer<'b>(body: &mut &'b [u8]) -> Option<Option<RecordRef<'b>>> {
    decode_found(take_part(body)?.strip_prefix(&[tag::REPLY])?)
}

#[inline]
fn take_part<'b>(body: &mut &'b [u8]) -> Option<&'b [u8]> {
    let bytes = body.try_get_u32().ok()? as usize;
    body.split_off(..bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dkc_kv::{Command, Key, Read, Record, Reply};

    use super::super::{Answer, Request, decode_answers};
    use super::*;

    /// Returns the bytes themselves, all their prefixes, and all copies with one other bit.
    fn damaged_copies(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
        let flipped = (0..8 * bytes.len()).map(|bit| {
            let mut copy = bytes.to_vec();
            copy[bit / 8] ^= 1 << (bit % 8);
            copy.into()
        });
        (0..=bytes.len()).map(|end| Bytes::copy_from_slice(&bytes[..end])).chain(flipped)
    }

    fn as_reads(gets: PlainGets<'_>) -> Option<Reads> {
        let namespace: Namespace = str::from_utf8(gets.namespace).ok()?.parse().ok()?;
        let keys =
            gets.keys.iter().map(|key| Key { namespace: namespace.clone(), bytes: key.to_vec().into() });
        let commands = keys.map(|key| Command::Read(Read::Get { key })).collect();
        Some(Reads { epoch: gets.epoch, timeout_ms: gets.timeout_ms, are_tracked: false, commands })
    }

    fn encoded(count: usize) -> BytesMut {
        let mut body = BytesMut::new();
        encode_gets(
            3,
            900,
            &Namespace::default(),
            [&b"key"[..], b""].into_iter().cycle().take(count),
            &mut body,
        );
        body
    }

    #[test]
    fn the_fast_decoder_for_gets_agrees_with_the_general_decoder_or_declines() {
        let is_accepted = |count| PlainGets::decode(Kind::Reads, &encoded(count)).is_some();
        assert_eq!([0, 1, READS_MAX, READS_MAX + 1].map(is_accepted), [false, true, true, false]);
        for body in damaged_copies(&encoded(3)) {
            if let Some(reads) = PlainGets::decode(Kind::Reads, &body).and_then(as_reads) {
                assert_eq!(Reads::decode(body), Ok(reads));
            }
        }
        let (command, mut single) =
            (Reads::decode(encoded(1).freeze()).unwrap().commands.remove(0), BytesMut::new());
        Request { reply_is_bounded: true, ..Request::new(command) }.encode(&mut single);
        assert!(PlainGets::decode(Kind::Request, &single).is_some());
        for body in damaged_copies(&single) {
            if let Some(reads) = PlainGets::decode(Kind::Request, &body).and_then(as_reads) {
                let Request { epoch, timeout_ms, is_tracked, command, reply_is_bounded, .. } =
                    Request::decode(body).unwrap();
                assert_eq!(
                    reads,
                    Reads { epoch, timeout_ms, are_tracked: is_tracked, commands: vec![command] }
                );
                assert!(reply_is_bounded);
            }
        }
    }

    #[test]
    fn both_decoders_read_the_same_record_from_an_answer() {
        let (value, recache) = (Bytes::from("value"), Default::default());
        let record =
            Record { value, flags: 1, version: 2, expires_at_ms: Some(3), modified_at_ms: 4, recache };
        for found in
            [None, Some((&record).into()), Some(RecordRef { expires_at_ms: None, ..(&record).into() })]
        {
            let mut answer = BytesMut::new();
            put_answer(found, &mut answer);
            assert_eq!(take_answer(&mut &answer[..]), Some(found));
            for body in damaged_copies(&answer) {
                let answers = decode_answers(body.clone(), false);
                let want = match answers.as_deref() {
                    Ok([Answer::Reply(Reply::Record(record))]) => Some(Some(record.into())),
                    Ok([Answer::Reply(Reply::NotFound)]) => Some(None),
                    _ => None,
                };
                assert_eq!(take_answer(&mut &body[..]), want);
            }
        }
    }
}
