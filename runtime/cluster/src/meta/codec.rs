//! Bytes of the meta group: one version byte, then postcard. Snapshots, log entries and answers all begin
//! with the version, so that a later release can read what an older one wrote.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{MetaCommand, MetaReply, MetaState, Splits, Tokens};

/// A state in which identities are revoked: they follow after what version 1 holds.
const STATE_WITH_REVOKED: u8 = 2;

/// A state of a cluster that has split a tablet: revoked identities and splits follow.
const STATE_WITH_SPLITS: u8 = 3;

/// A state of a cluster that has issued a token: revoked identities, splits and tokens follow.
const STATE_WITH_TOKENS: u8 = 4;

/// A state with pages of enrolled slaves: the range of their numbers follows, and each is a row of its own.
const STATE_WITH_PAGES: u8 = 5;

/// A state of a cluster whose leader has planned a merge; it holds what the one before does.
const STATE_WITH_PLANS: u8 = 6;

/// The newest version of a state.
pub const META_STATE_NEWEST: u8 = STATE_WITH_PLANS;

/// The row of group 0's keyspace that holds the state: some twenty bytes for each tablet.
pub const META_ROW: &[u8] = b"meta";

fn page_row(number: u32) -> Vec<u8> {
    [META_ROW, b" enrolled ", &number.to_be_bytes()].concat()
}

/// The version that is written. Every version that was ever released stays readable.
pub const META_FORMAT_VERSION: u8 = 1;

/// Bytes that are not what they should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadBytes {
    /// There is not even a version byte.
    #[error("the {what} is empty")]
    Empty {
        /// What was being decoded.
        what: &'static str,
    },
    /// Written by a later release, or not by dkc.
    #[error("the {what} has format version {found}; this program knows 1 to {META_FORMAT_VERSION}")]
    Version {
        /// What was being decoded.
        what: &'static str,
        /// The version byte.
        found: u8,
    },
    /// The version is known, but not the rest.
    #[error("the {what} is damaged: {why}")]
    Damaged {
        /// What was being decoded.
        what: &'static str,
        /// For people.
        why: String,
    },
}

/// The format version, then postcard.
pub(crate) fn encode_versioned<T: Serialize>(value: &T) -> Vec<u8> {
    // Writing to memory cannot fail, and every length of these types is known beforehand.
    postcard::to_extend(value, vec![META_FORMAT_VERSION]).expect("plain data always encodes")
}

pub(crate) fn decode_versioned<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, BadBytes> {
    let (&version, body) = bytes.split_first().ok_or(BadBytes::Empty { what })?;
    if version != META_FORMAT_VERSION {
        return Err(BadBytes::Version { what, found: version });
    }
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(BadBytes::Damaged { what, why: format!("{} bytes too many", rest.len()) }),
        Err(error) => Err(BadBytes::Damaged { what, why: error.to_string() }),
    }
}

impl MetaState {
    /// The lowest version that holds all there is: what follows the state stands in the order of the
    /// versions.
    pub fn format_version(&self) -> u8 {
        if self.has_planned_merge {
            STATE_WITH_PLANS
        } else if self.tokens.pages.last().is_some() {
            STATE_WITH_PAGES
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

    /// The format version, then the state without its pages.
    pub fn encode(&self) -> Vec<u8> {
        fn append<T: Serialize>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
            postcard::to_extend(value, bytes).expect("plain data always encodes")
        }
        let (version, mut bytes) = (self.format_version(), encode_versioned(self));
        bytes[0] = version;
        if version >= STATE_WITH_REVOKED {
            bytes = append(&self.revoked, bytes);
        }
        if version >= STATE_WITH_SPLITS {
            bytes = append(&self.splits, bytes);
        }
        if version >= STATE_WITH_TOKENS {
            bytes = append(&self.tokens, bytes);
        }
        if version >= STATE_WITH_PAGES {
            bytes = append(&self.tokens.pages.numbers(), bytes);
        }
        bytes
    }

    /// The rows to write, or with `None` to remove, where those of `before` are stored.
    pub fn rows_since(&self, before: &MetaState) -> BTreeMap<Vec<u8>, Option<Bytes>> {
        let (now, before) = (&self.tokens.pages.0, &before.tokens.pages.0);
        let forgotten = before.keys().filter(|number| !now.contains_key(number));
        let changed = now.iter().filter(|(number, page)| before.get(number) != Some(page));
        let mut rows = BTreeMap::from([(META_ROW.to_vec(), Some(self.encode().into()))]);
        rows.extend(forgotten.map(|number| (page_row(*number), None)));
        rows.extend(changed.map(|(number, page)| (page_row(*number), Some(encode_versioned(page).into()))));
        rows
    }

    /// `decode_with`, of a state without pages.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
        Self::decode_with(bytes, |_| Ok(None))
    }

    /// Reads what any release wrote into `META_ROW`; `row` gives the other rows, or why it cannot.
    pub fn decode_with(
        bytes: &[u8],
        row: impl Fn(&[u8]) -> Result<Option<Bytes>, String>,
    ) -> Result<Self, BadBytes> {
        let what = "meta snapshot";
        let Some((&version @ STATE_WITH_REVOKED..=META_STATE_NEWEST, body)) = bytes.split_first() else {
            return decode_versioned(what, bytes);
        };
        let damaged = |error: postcard::Error| BadBytes::Damaged { what, why: error.to_string() };
        let (mut state, rest) = postcard::take_from_bytes::<MetaState>(body).map_err(damaged)?;
        let (revoked, mut rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        state.revoked = revoked;
        state.has_planned_merge = version >= STATE_WITH_PLANS;
        if version >= STATE_WITH_SPLITS {
            (state.splits, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        }
        if version >= STATE_WITH_TOKENS {
            (state.tokens, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
        }
        let mut pages: Range<u32> = 0..0;
        if version >= STATE_WITH_PAGES {
            (pages, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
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
            /// `META_FORMAT_VERSION`, then postcard.
            pub fn encode(&self) -> Vec<u8> {
                encode_versioned(self)
            }
            /// Refuses other versions, and bytes behind the value.
            pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
                decode_versioned($what, bytes)
            }
        }
    };
}
versioned!(MetaCommand, "meta command");
versioned!(MetaReply, "meta answer");
