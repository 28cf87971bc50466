//! Keeps the formats and the public items of earlier releases working.

mod atomic_pair;
mod texts;
pub(crate) mod words;

/// Returns the first wire version that supports the writes of this feature.
pub fn first_version_with(feature: dkc_kv::Feature) -> u8 {
    feature.wire_version()
}
