//! Decodes the values of frequent writes as slices of their frame or log entry. `Bytes` itself would copy
//! them, because serde cannot pass a buffer to the fields of a derived `Deserialize`.

use std::cell::RefCell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer};

use crate::Score;

thread_local! {
    /// The buffer that this thread is decoding, if any.
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `decode`, whose [`shared`] fields become slices of `source`.
pub(super) fn of_source<T>(source: &Bytes, decode: impl FnOnce() -> T) -> T {
    SOURCE.set(source.clone());
    let decoded = decode();
    SOURCE.set(Bytes::new());
    decoded
}

/// Deserialises a field. Bytes outside the current source are copied.
pub(super) fn shared<'de, D: Deserializer<'de>, T: Shareable>(from: D) -> Result<T, D::Error> {
    T::Decoded::deserialize(from).map(T::of)
}

pub(super) struct Slice(Bytes);

impl<'de> Deserialize<'de> for Slice {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Slice, D::Error> {
        <&[u8]>::deserialize(from).map(|part| Slice(slice_or_copy(part)))
    }
}

fn slice_or_copy(part: &[u8]) -> Bytes {
    SOURCE.with_borrow(|source| {
        let start = part.as_ptr().addr().wrapping_sub(source.as_ptr().addr());
        if start < source.len() {
            source.slice(start..start + part.len())
        } else {
            Bytes::copy_from_slice(part)
        }
    })
}

/// The type of a field that holds bytes.
pub(super) trait Shareable {
    /// The same type with [`Slice`] in place of `Bytes`.
    type Decoded: for<'de> Deserialize<'de>;

    fn of(decoded: Self::Decoded) -> Self;
}

impl Shareable for Bytes {
    type Decoded = Slice;

    fn of(decoded: Slice) -> Bytes {
        decoded.0
    }
}

impl Shareable for Score {
    type Decoded = Score;

    fn of(decoded: Score) -> Score {
        decoded
    }
}

impl<A: Shareable, B: Shareable> Shareable for (A, B) {
    type Decoded = (A::Decoded, B::Decoded);

    fn of((first, second): Self::Decoded) -> (A, B) {
        (A::of(first), B::of(second))
    }
}

impl<T: Shareable> Shareable for Vec<T> {
    type Decoded = Vec<T::Decoded>;

    fn of(decoded: Self::Decoded) -> Vec<T> {
        decoded.into_iter().map(T::of).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::{Reader, pack, unpack};
    use crate::operation::{Act, HashAct, Operation, Operations};

    #[test]
    fn values_are_slices_of_a_frame_and_copies_of_any_other_input() {
        let act = Act::from(HashAct::Set { pairs: vec![("field".into(), "value".into())], says_okay: false });
        let value_at = |act: &Act| {
            let Act::Hash(HashAct::Set { pairs, .. }) = act else { panic!("{act:?}") };
            pairs[0].1.as_ptr()
        };
        let all = Operations::one(Default::default(), Operation { key: "k".into(), act: act.clone() });
        let mut frame = BytesMut::new();
        all.encode(&mut frame);
        let frame = frame.freeze();
        let decoded = Operations::decode(&mut Reader::new(&frame, "frame")).unwrap();
        assert!(decoded == all && frame.as_ptr_range().contains(&value_at(&decoded.all[0].act)));
        drop(decoded);
        assert!(frame.is_unique(), "the thread keeps no frame");
        let packed = pack(&act);
        let copy: Act = of_source(&frame, || unpack(&packed, "action")).unwrap();
        assert!(copy == act && !packed.as_ptr_range().contains(&value_at(&copy)));
    }
}
