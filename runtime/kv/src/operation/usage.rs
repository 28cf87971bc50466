//! Defines the properties of an action that routing and replication need.

use bytes::Bytes;

use crate::Feature;

/// The requirements for sending an action to its tablet.
pub(super) struct Usage {
    /// Whether the action goes through the log.
    pub is_write: bool,
    /// The feature that every server must support before the action is sent.
    pub feature: Feature,
}

impl Usage {
    pub fn read(feature: Feature) -> Usage {
        Usage { is_write: false, feature }
    }

    pub fn write(feature: Feature) -> Usage {
        Usage { is_write: true, feature }
    }
}

/// The keys that an action names in addition to the key of its operation.
pub(super) struct OtherKeys<'a> {
    plain: &'a [Bytes],
    with_values: &'a [(Bytes, Bytes)],
}

impl<'a> OtherKeys<'a> {
    pub const NONE: Self = OtherKeys { plain: &[], with_values: &[] };

    pub fn one(key: &'a Bytes) -> Self {
        OtherKeys::list(std::slice::from_ref(key))
    }

    pub fn list(keys: &'a [Bytes]) -> Self {
        OtherKeys { plain: keys, with_values: &[] }
    }

    pub fn paired(keys_and_values: &'a [(Bytes, Bytes)]) -> Self {
        OtherKeys { plain: &[], with_values: keys_and_values }
    }

    pub fn all(self) -> impl Iterator<Item = &'a Bytes> {
        self.plain.iter().chain(self.with_values.iter().map(|(key, _)| key))
    }
}
