//! Stores the records of slaves that enrolled with a token in *pages*, each of which is a row of its own. The
//! first thousand or so records stay in the meta state's row.
//!
//! Clones of the meta state share the pages, and an enrolment rewrites only one page.
//!
//! *Invariant:* slave ids rise from page to page. An id is never reused, even after its page was discarded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use dkc_base::ids::{Namespace, NodeUuid, SlaveId};
use serde::{Deserialize, Serialize};

use crate::token::TokenId;

/// The number of slaves per page. The meta state's own row holds at least this many before the first page is
/// started.
pub const PAGE_SLAVES: usize = 1024;
/// The maximum number of slaves in pages. Beyond it the oldest page is discarded, so that machines can keep
/// enrolling. Slaves from that page keep working, but are then known only by their identity.
pub const ENROLLED_MAX: usize = 256 * PAGE_SLAVES;

/// The record of a slave that enrolled with a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledSlave {
    /// The slave's id, as shown to operators.
    pub id: SlaveId,
    /// The token that the slave presented.
    pub token: TokenId,
    /// The namespaces that its certificate is restricted to.
    pub namespaces: Vec<Namespace>,
    /// The time of the enrolment, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// A page of enrolled slaves, keyed by their identity.
pub(super) type Page = BTreeMap<NodeUuid, EnrolledSlave>;

/// The pages, keyed by consecutive page numbers. No page is empty.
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

    /// Returns how many slaves were ever added, including the slaves of discarded pages.
    pub(super) fn total_added(&self) -> u32 {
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
