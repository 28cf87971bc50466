//! Defines the forms in which the overlay keeps the value of a row.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::head::Head;
use crate::page::Page;
use crate::rows::RecordHeader;

#[derive(Debug)]
pub(crate) enum Content {
    Removed,
    Encoded(Bytes),
    /// A page of a tree, which needs no validation.
    Page(Page),
    Head(Arc<DecodedHead>),
}

/// The data row of a collection or paged string.
#[derive(Debug)]
pub(crate) struct DecodedHead {
    pub header: RecordHeader,
    pub head: Head,
    encoded: OnceLock<Bytes>,
}

impl DecodedHead {
    #[inline]
    pub(crate) fn new(header: RecordHeader, head: Head) -> Arc<DecodedHead> {
        Arc::new(DecodedHead { header, head, encoded: OnceLock::new() })
    }

    fn encoded(&self) -> &Bytes {
        self.encoded.get_or_init(|| self.head.encode(&self.header))
    }
}

impl Content {
    pub(crate) fn of_head(header: &RecordHeader, mut head: Head) -> Content {
        head.contents.iter_mut().for_each(|contents| contents.tree.root.share_if_large());
        Content::Head(DecodedHead::new(header.as_stored(), head))
    }

    /// The size of the encoded value.
    #[inline]
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Content::Removed => 0,
            Content::Encoded(value) => value.len(),
            Content::Page(page) => page.bytes().len(),
            Content::Head(decoded) => decoded.head.encoded_bytes(),
        }
    }

    /// Returns the encoded value, or `None` for a removed row.
    #[inline]
    pub(crate) fn value(&self) -> Option<&[u8]> {
        match self {
            Content::Removed => None,
            Content::Encoded(value) => Some(value),
            Content::Page(page) => Some(page.bytes()),
            Content::Head(decoded) => Some(decoded.encoded()),
        }
    }

    /// Like `value`, for a caller that keeps it.
    #[inline]
    pub(crate) fn shared_value(&self) -> Option<Bytes> {
        match self {
            Content::Removed => None,
            Content::Encoded(value) => Some(value.clone()),
            Content::Page(page) => Some(page.share(page.bytes())),
            Content::Head(decoded) => Some(decoded.encoded().clone()),
        }
    }

    pub(crate) fn into_value(self) -> Option<Bytes> {
        match self {
            Content::Removed => None,
            Content::Encoded(value) => Some(value),
            Content::Page(page) => Some(page.into_bytes()),
            Content::Head(decoded) => {
                Some(decoded.encoded.get().cloned().unwrap_or_else(|| decoded.head.encode(&decoded.header)))
            }
        }
    }
}
