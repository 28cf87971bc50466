//! Keeps a long list of strings in the form in which a server has sent it. A slave copies the strings from
//! there into its output, without a [`Value`] for each.

use bytes::{Buf, Bytes, BytesMut};

use crate::Value;
use crate::reader::Reader;
use crate::value::tag;
use crate::writer::PutFields;

/// Few values cost less than the check of their list.
const COUNT_MIN: usize = 8;
/// The size of the tag and the length before a list or a string.
const HEAD_BYTES: usize = 5;

/// An encoded [`Value::Array`] or [`Value::Map`] whose elements are all [`Value::Text`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Texts {
    encoded: Bytes,
    count: u32,
}

/// Splits off the tag and the length at the start of a list or a string.
#[inline]
fn take_head(rest: &mut &[u8]) -> Option<(u8, usize)> {
    Some((rest.try_get_u8().ok()?, rest.try_get_u32().ok()? as usize))
}

#[inline]
fn take_text<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (tag::TEXT, length) = take_head(rest)? else { return None };
    rest.split_off(..length)
}

impl Texts {
    /// Reads the next value if it is such a list. Otherwise it reads nothing.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Texts> {
        let unread = &reader.buffer()[reader.buffer().len() - reader.remaining()..];
        let mut rest = unread;
        let (tag::ARRAY | tag::MAP, count @ COUNT_MIN..) = take_head(&mut rest)? else { return None };
        (0..count).try_for_each(|_| take_text(&mut rest).map(drop))?;
        Some(Texts { encoded: reader.slice(unread.len() - rest.len()).ok()?, count: count as u32 })
    }

    /// Returns whether names and values alternate.
    pub fn is_map(&self) -> bool {
        self.encoded[0] == tag::MAP
    }

    /// Returns the number of strings.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the strings in their order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.encoded[HEAD_BYTES..];
        std::iter::from_fn(move || take_text(&mut rest))
    }

    /// Returns the total length of the strings.
    pub fn text_bytes(&self) -> usize {
        self.encoded.len() - HEAD_BYTES * (1 + self.count())
    }

    /// Returns [`Value::size_bytes`] of the list, which also covers its copy in a client's output.
    pub(crate) fn size_bytes(&self) -> usize {
        self.text_bytes() + size_of::<Value>() * (1 + self.count())
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.encoded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_agree_with_the_decoded_value_or_are_declined() {
        let list = Vec::from_iter((0..COUNT_MIN).map(|length| Value::Text(vec![b'x'; length].into())));
        for value in [Value::Array(list.clone()), Value::Map(list)] {
            let mut whole = BytesMut::new();
            value.encode(&mut whole);
            assert!(Texts::read(&mut Reader::new(&whole.clone().freeze(), "value")).is_some());
            let flipped = (0..8 * whole.len()).map(|bit| {
                let mut copy = whole.clone();
                copy[bit / 8] ^= 1 << (bit % 8);
                copy.freeze()
            });
            for bytes in (0..=whole.len()).map(|end| Bytes::copy_from_slice(&whole[..end])).chain(flipped) {
                let (mut fast, mut general) = (Reader::new(&bytes, "value"), Reader::new(&bytes, "value"));
                let Some(texts) = Texts::read(&mut fast) else {
                    assert_eq!(fast.remaining(), bytes.len());
                    continue;
                };
                let all = texts.iter().map(|text| Value::Text(Bytes::copy_from_slice(text))).collect();
                let same = if texts.is_map() { Value::Map(all) } else { Value::Array(all) };
                assert_eq!(texts.size_bytes(), same.size_bytes());
                assert_eq!(Value::decode(&mut general), Ok(same));
                assert_eq!(fast.remaining(), general.remaining());
            }
        }
    }
}
