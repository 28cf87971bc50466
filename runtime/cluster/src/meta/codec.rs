//! Encodes the meta group's state, log entries and replies.
//!
//! Each value is a version byte followed by postcard, so that a later release can read the data of an earlier
//! one. The state's version rises only when a newer feature is first used. Each version appends to the
//! previous layout.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{MetaCommand, MetaReply, MetaState, Splits, Tokens};

/// The state version that appends the revoked identities to the layout of version 1.
const STATE_WITH_REVOKED: u8 = 2;

/// The state version that also appends the splits.
const STATE_WITH_SPLITS: u8 = 3;

/// The state version that also appends the tokens.
const STATE_WITH_TOKENS: u8 = 4;

/// The state version that also appends the range of page numbers of enrolled slaves (see `enrolled.rs`). Each
/// page is stored in its own row.
const STATE_WITH_SLAVE_PAGES: u8 = 5;

/// The state version after the first `PlannedMerge`. It has the layout of the previous version, and only
/// records that the log may contain that command.
const STATE_WITH_PLANS: u8 = 6;

/// The state version that also appends the progress of a change of the number of replicas.
const STATE_WITH_REPLICA_CHANGE: u8 = 7;

/// The state version that has a reusable token. The change of the number of replicas becomes optional.
const STATE_WITH_REUSABLE_TOKENS: u8 = 8;

/// The state version that also appends the zones that ABORTMERGE restores.
const STATE_WITH_ZONES: u8 = 9;

/// The state version that also appends the nodes in maintenance.
const STATE_WITH_MAINTENANCE: u8 = 10;

/// The newest version of the encoded meta state that this program reads and writes.
pub const META_STATE_NEWEST: u8 = STATE_WITH_MAINTENANCE;

/// The key of the row in group 0 that stores the meta state. The row takes about twenty bytes per tablet.
pub const META_ROW: &[u8] = b"meta";

fn page_row(number: u32) -> Vec<u8> {
    [META_ROW, b" enrolled ", &number.to_be_bytes()].concat()
}

/// The version byte of commands, replies, and a state that uses no newer feature. Every released version
/// stays readable.
pub(crate) const META_FORMAT_VERSION: u8 = 1;

/// An error in decoding a value that consists of a version byte and postcard.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadBytes {
    /// The input is empty, so it has no version byte.
    #[error("the {what} is empty")]
    Empty {
        /// The kind of value that was being decoded.
        what: &'static str,
    },
    /// The version is unknown. A later release or another program wrote the data.
    #[error("the {what} has format version {found}, which this program cannot read")]
    Version {
        /// The kind of value that was being decoded.
        what: &'static str,
        /// The version byte.
        found: u8,
    },
    /// The version is known, but the remaining bytes are invalid.
    #[error("the {what} is damaged: {why}")]
    Damaged {
        /// The kind of value that was being decoded.
        what: &'static str,
        /// A description of the problem.
        why: String,
    },
}

impl BadBytes {
    fn undecodable(what: &'static str, error: DeserializerError<UnexpectedEnd, Infallible>) -> BadBytes {
        let why = match error {
            DeserializerError::Decode(DecodeError::Pop(_)) => "it ends too early",
            _ => "it has an invalid value",
        };
        BadBytes::Damaged { what, why: why.into() }
    }
}

fn append(value: &impl Serialize, bytes: &mut Vec<u8>) {
    // Writing to memory cannot fail, and all sequences in these types have a known length.
    postcard::to_extend(value, bytes).expect("plain data always encodes");
}

/// Encodes a value as the format version followed by postcard.
pub(crate) fn encode_versioned<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![META_FORMAT_VERSION];
    append(value, &mut bytes);
    bytes
}

pub(crate) fn decode_versioned<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, BadBytes> {
    let (&version, body) = bytes.split_first().ok_or(BadBytes::Empty { what })?;
    if version != META_FORMAT_VERSION {
        return Err(BadBytes::Version { what, found: version });
    }
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(BadBytes::Damaged { what, why: format!("{} bytes too many", rest.len()) }),
        Err(error) => Err(BadBytes::undecodable(what, error)),
    }
}

impl MetaState {
    /// Returns the lowest format version that can represent this state. The version therefore rises only when
    /// a newer feature is used.
    pub fn format_version(&self) -> u8 {
        if self.maintenance.is_some() {
            STATE_WITH_MAINTENANCE
        } else if self.zones_before.is_some() {
            STATE_WITH_ZONES
        } else if self.has_reusable_tokens {
            STATE_WITH_REUSABLE_TOKENS
        } else if self.replica_change.is_some() {
            STATE_WITH_REPLICA_CHANGE
        } else if self.has_planned_merge {
            STATE_WITH_PLANS
        } else if self.tokens.pages.last().is_some() {
            STATE_WITH_SLAVE_PAGES
        } else if self.tokens != Tokens::default() {
            STATE_WITH_TOKENS
        } else if self.splits != Splits::default() {
            STATE_WITH_SPLITS
        } else if !self.revoked.is_empty() {
            STATE_WITH_REVOKED
        } else {
            META_FORMAT_VERSION
        }
    }

    /// Encodes the state for [`META_ROW`]. The pages of enrolled slaves are not included.
    pub fn encode(&self) -> Vec<u8> {
        let (version, mut bytes) = (self.format_version(), encode_versioned(self));
        bytes[0] = version;
        if version >= STATE_WITH_REVOKED {
            append(&self.revoked, &mut bytes);
        }
        if version >= STATE_WITH_SPLITS {
            append(&self.splits, &mut bytes);
        }
        if version >= STATE_WITH_TOKENS {
            append(&self.tokens, &mut bytes);
        }
        if version >= STATE_WITH_SLAVE_PAGES {
            append(&self.tokens.pages.numbers(), &mut bytes);
        }
        if version >= STATE_WITH_REUSABLE_TOKENS {
            append(&self.replica_change, &mut bytes);
        } else if let Some(change) = &self.replica_change {
            append(change, &mut bytes);
        }
        if let Some(zones) = &self.zones_before {
            append(zones, &mut bytes);
        }
        if let Some(nodes) = &self.maintenance {
            append(nodes, &mut bytes);
        }
        bytes
    }

    /// Returns the row changes that turn the stored state `before` into this state: always `META_ROW`, and
    /// each page of enrolled slaves that has changed. `None` deletes a row.
    pub fn rows_since(&self, before: &MetaState) -> BTreeMap<Vec<u8>, Option<Bytes>> {
        let (now, before) = (&self.tokens.pages.0, &before.tokens.pages.0);
        let forgotten = before.keys().filter(|number| !now.contains_key(number));
        let changed = now.iter().filter(|(number, page)| before.get(number) != Some(page));
        let mut rows = BTreeMap::from([(META_ROW.to_vec(), Some(self.encode().into()))]);
        rows.extend(forgotten.map(|number| (page_row(*number), None)));
        rows.extend(changed.map(|(number, page)| (page_row(*number), Some(encode_versioned(page).into()))));
        rows
    }

    /// Decodes a state that has no pages of enrolled slaves. See [`MetaState::decode_with`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
        Self::decode_with(bytes, |_| Ok(None))
    }

    /// Decodes the content of [`META_ROW`], as written by this or an earlier release. `row` reads the rows
    /// that hold the pages of enrolled slaves.
    pub fn decode_with(
        bytes: &[u8],
        row: impl Fn(&[u8]) -> Result<Option<Bytes>, String>,
    ) -> Result<Self, BadBytes> {
        let what = "meta snapshot";
        let Some((&version @ STATE_WITH_REVOKED..=META_STATE_NEWEST, body)) = bytes.split_first() else {
            return decode_versioned(what, bytes);
        };
        let damaged = |error| BadBytes::undecodable(what, error);
        let (mut state, rest) = postcard::take_from_bytes::<MetaState>(body).map_err(damaged)?;
        let (revoked, mut rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        state.revoked = revoked;
        state.has_planned_merge = version >= STATE_WITH_PLANS;
        state.has_reusable_tokens = version >= STATE_WITH_REUSABLE_TOKENS;
        if version >= STATE_WITH_SPLITS {
            (state.splits, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        }
        if version >= STATE_WITH_TOKENS {
            (state.tokens, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        }
        let mut pages: Range<u32> = 0..0;
        if version >= STATE_WITH_SLAVE_PAGES {
            (pages, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        }
        if version >= STATE_WITH_REUSABLE_TOKENS {
            (state.replica_change, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        } else if version >= STATE_WITH_REPLICA_CHANGE {
            let change;
            (change, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
            state.replica_change = Some(change);
        }
        if version >= STATE_WITH_ZONES {
            let zones;
            (zones, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
            state.zones_before = Some(zones);
        }
        if version >= STATE_WITH_MAINTENANCE {
            let nodes;
            (nodes, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
            state.maintenance = Some(nodes);
        }
        if !rest.is_empty() {
            return Err(BadBytes::Damaged { what, why: format!("{} bytes too many", rest.len()) });
        }
        for number in pages {
            let missing = || format!("page {number} of its enrolled slaves is missing");
            let page = row(&page_row(number)).and_then(|page| page.ok_or_else(missing));
            let page = page.map_err(|why| BadBytes::Damaged { what, why })?;
            state
                .tokens
                .pages
                .0
                .insert(number, Arc::new(decode_versioned("page of enrolled slaves", &page)?));
        }
        Ok(state)
    }
}

macro_rules! versioned {
    ($name:ident, $what:literal) => {
        impl $name {
            /// Encodes the value as [`META_FORMAT_VERSION`] followed by postcard.
            pub fn encode(&self) -> Vec<u8> {
                encode_versioned(self)
            }
            /// Decodes a value. Other format versions and trailing bytes are errors.
            pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
                decode_versioned($what, bytes)
            }
        }
    };
}
versioned!(MetaCommand, "meta command");
versioned!(MetaReply, "meta answer");
