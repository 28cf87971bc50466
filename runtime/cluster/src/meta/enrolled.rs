//! The slaves that tokens have enrolled beyond the first thousand, in pages: a copy of the state shares them,
//! and an enrolment writes one page and not all.
//!
//! *Invariant:* ids rise from page to page, and none is given out twice, also when its page is forgotten.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use dkc_base::ids::{Namespace, NodeUuid, SlaveId};
use serde::{Deserialize, Serialize};

use crate::token::TokenId;

/// Slaves in one page, and in the state itself before the first page is begun.
pub const PAGE_SLAVES: usize = 1024;
/// Slaves that are remembered in pages. The oldest page then makes room, so that machines may come and go
/// without end; those of its slaves that still run go on, known by their identity only.
pub const ENROLLED_MAX: usize = 256 * PAGE_SLAVES;

/// A slave that a token enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledSlave {
    /// The id that operators know it by.
    pub id: SlaveId,
    /// The token that it showed.
    pub token: TokenId,
    /// What its certificate is bound to.
    pub namespaces: Vec<Namespace>,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// By identity.
pub(super) type Page = BTreeMap<NodeUuid, EnrolledSlave>;

/// By their numbers, which have no gaps. None is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Pages(pub(super) BTreeMap<u32, Arc<Page>>);

impl Pages {
    pub(super) fn numbers(&self) -> Range<u32> {
        let ends = self.0.first_key_value().zip(self.0.last_key_value());
        ends.map_or(0..0, |((first, _), (last, _))| *first..last + 1)
    }

    pub(super) fn last(&self) -> Option<&Page> {
        self.0.values().next_back().map(Arc::as_ref)
    }

    /// How many slaves were added, those of forgotten pages included.
    pub(super) fn ever(&self) -> u32 {
        self.0.last_key_value().map_or(0, |(number, page)| number * PAGE_SLAVES as u32 + page.len() as u32)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Page> {
        self.0.values().map(Arc::as_ref)
    }

    pub(super) fn add(&mut self, uuid: NodeUuid, slave: EnrolledSlave) {
        let has_room = self.last().is_some_and(|page| page.len() < PAGE_SLAVES);
        let number = self.numbers().end - u32::from(has_room);
        Arc::make_mut(self.0.entry(number).or_default()).insert(uuid, slave);
        if self.0.len() > ENROLLED_MAX / PAGE_SLAVES {
            self.0.pop_first();
        }
    }
}
