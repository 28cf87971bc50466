//! Reads the fields of a binary layout in sequence. Every read is bounds-checked, so no input can cause a
//! panic. [`crate::codec`] defines the meaning of the fields.

use bytes::Bytes;

/// The error for bytes that cannot be decoded, because they are truncated, in another format or from a newer
/// release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("bad bytes in {what} at byte {at}: {rule}")]
pub struct BadBytes {
    /// The name of the structure that was being decoded, such as `command`.
    pub what: &'static str,
    /// The offset at which decoding stopped.
    pub at: usize,
    /// A description of the problem.
    pub rule: &'static str,
}

/// A cursor that reads fields from a buffer. Keys and values are returned as slices of that buffer.
#[derive(Debug)]
pub struct Reader<'a> {
    bytes: &'a Bytes,
    at: usize,
    subject: &'static str,
    pub(super) keeps_texts: bool,
}

impl<'a> Reader<'a> {
    /// Creates a reader. `subject` names the structure in error messages.
    #[inline]
    pub fn new(bytes: &'a Bytes, subject: &'static str) -> Reader<'a> {
        Reader { bytes, at: 0, subject, keeps_texts: false }
    }

    /// Chooses whether a reply with many strings is read as [`crate::Reply::Texts`].
    #[inline]
    pub fn keeping_texts(self, keeps_texts: bool) -> Reader<'a> {
        Reader { keeps_texts, ..self }
    }

    /// Returns an error at the current position.
    #[inline]
    pub fn bad(&self, rule: &'static str) -> BadBytes {
        BadBytes { what: self.subject, at: self.at, rule }
    }

    /// Returns the number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Checks that all bytes have been read.
    #[inline]
    pub fn end(&self) -> Result<(), BadBytes> {
        if self.remaining() == 0 { Ok(()) } else { Err(self.bad("nothing may follow")) }
    }

    /// Reads the next `length` bytes as a borrowed slice.
    #[inline]
    pub(super) fn raw(&mut self, length: usize) -> Result<&'a [u8], BadBytes> {
        if length > self.remaining() {
            return Err(self.bad("ends too early"));
        }
        let raw = &self.bytes[self.at..self.at + length];
        self.at += length;
        Ok(raw)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], BadBytes> {
        let mut array = [0; N];
        array.copy_from_slice(self.raw(N)?);
        Ok(array)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, BadBytes> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a big-endian u16.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, BadBytes> {
        self.array().map(u16::from_be_bytes)
    }

    /// Reads a big-endian u32.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, BadBytes> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a big-endian u64.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, BadBytes> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads one byte, which must be 0 or 1.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, BadBytes> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.bad("a boolean is 0 or 1")),
        }
    }

    /// Reads the next `length` bytes without copying them.
    #[inline]
    pub fn slice(&mut self, length: usize) -> Result<Bytes, BadBytes> {
        if length > self.remaining() {
            return Err(self.bad("ends too early"));
        }
        let slice = self.bytes.slice(self.at..self.at + length);
        self.at += length;
        Ok(slice)
    }

    pub(super) fn buffer(&self) -> &'a Bytes {
        self.bytes
    }

    /// Returns a part of the buffer that `raw` has lent, without copying it.
    #[inline]
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        self.bytes.slice_ref(part)
    }

    /// Reads a u32 length and that many bytes.
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, BadBytes> {
        let length = self.u32()? as usize;
        self.slice(length)
    }

    /// Reads all remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> Bytes {
        let rest = self.bytes.slice(self.at..);
        self.at = self.bytes.len();
        rest
    }

    /// Reads the u32 count of a list whose items take at least `each_min_bytes` each. A count that cannot fit
    /// into the remaining bytes is refused, before the caller allocates memory for it.
    #[inline]
    pub fn count(&mut self, each_min_bytes: usize) -> Result<usize, BadBytes> {
        let count = self.u32()? as usize;
        if count > self.remaining() / each_min_bytes {
            return Err(self.bad("the count exceeds the input"));
        }
        Ok(count)
    }

    /// Reads a `bool`, followed by a u64 if it is true.
    #[inline]
    pub(crate) fn option_u64(&mut self) -> Result<Option<u64>, BadBytes> {
        Ok(if self.bool()? { Some(self.u64()?) } else { None })
    }
}

/// Serialises a value with postcard.
pub fn pack(value: &impl serde::Serialize) -> Bytes {
    // Neither call can fail, because they write to memory and postcard supports all types that callers use.
    let out = Vec::with_capacity(postcard::serialized_size(value).unwrap_or(0));
    postcard::serialize_with_flavor(value, out).unwrap_or_default().into()
}

/// Reverses [`pack`]. `what` names the structure in the error.
pub fn unpack<T: serde::de::DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, BadBytes> {
    postcard::from_bytes(bytes).map_err(|_| BadBytes { what, at: 0, rule: "not of this release" })
}
