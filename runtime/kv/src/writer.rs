//! Appends the fields of a binary layout to a buffer, as [`crate::codec::Reader`] reads them.

use std::convert::Infallible;

use bytes::BytesMut;
use dkc_base::ids::Namespace;

/// Replaces `bytes::BufMut` on the path of a request. That trait's `put_slice` is not inlined into other
/// crates, so each of its integers costs two calls.
pub trait PutFields {
    /// Appends bytes without their length.
    fn put_slice(&mut self, bytes: &[u8]);

    /// Appends one byte.
    #[inline]
    fn put_u8(&mut self, number: u8) {
        self.put_slice(&[number]);
    }

    /// Appends a big-endian u16.
    #[inline]
    fn put_u16(&mut self, number: u16) {
        self.put_slice(&number.to_be_bytes());
    }

    /// Appends a big-endian u32.
    #[inline]
    fn put_u32(&mut self, number: u32) {
        self.put_slice(&number.to_be_bytes());
    }

    /// Appends a big-endian i64.
    #[inline]
    fn put_i64(&mut self, number: i64) {
        self.put_slice(&number.to_be_bytes());
    }

    /// Appends a big-endian u64.
    #[inline]
    fn put_u64(&mut self, number: u64) {
        self.put_slice(&number.to_be_bytes());
    }
}

impl PutFields for BytesMut {
    #[inline]
    fn put_slice(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

#[inline]
pub(crate) fn put_bytes(bytes: &[u8], out: &mut BytesMut) {
    // Nothing longer than a frame is ever encoded, and frames are far below 4 GiB.
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Appends the same bytes as `put_bytes(&pack(value), out)`, without a temporary copy.
pub(crate) fn put_packed(value: &impl serde::Serialize, out: &mut BytesMut) {
    out.put_u32(0);
    let start = out.len();
    // This cannot fail, because it writes to memory and postcard supports all types that callers use.
    let _ = postcard::serialize_with_flavor(value, PostcardOutput(out));
    let length = ((out.len() - start) as u32).to_be_bytes();
    out[start - length.len()..start].copy_from_slice(&length);
}

struct PostcardOutput<'a>(&'a mut BytesMut);

impl postcard::ser_flavors::Flavor for PostcardOutput<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.put_u8(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        // Most tags and lengths take one byte, for which a call of `memcpy` is slow.
        if let [byte] = bytes {
            self.0.put_u8(*byte)
        } else {
            self.0.put_slice(bytes)
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[inline]
pub(crate) fn put_namespace(namespace: &Namespace, out: &mut BytesMut) {
    let name = namespace.as_str().as_bytes();
    out.put_u8(name.len() as u8); // NAME_MAX_BYTES is 48
    out.put_slice(name);
}

#[inline]
pub(crate) fn put_option_u64(number: Option<u64>, out: &mut BytesMut) {
    match number {
        None => out.put_u8(0),
        Some(number) => {
            out.put_u8(1);
            out.put_u64(number);
        }
    }
}
