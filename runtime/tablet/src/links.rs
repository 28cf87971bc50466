//! Keeps the twins of a tablet ([`dkc_kv::layout`]), and tells which namespaces are hidden.
//!
//! Nothing expires in a hidden namespace. The copy lags behind the source, where the key may already have a
//! later expiry time.
//!
//! *Invariant:* only a driver, and the resolve of a part that is already prepared, change a hidden namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_kv::codec::{BadBytes, pack, unpack};
use dkc_kv::layout::{Link, Moved, NamespaceSettings, Report, Serving, Twins};
use dkc_kv::operation::transaction::RESTART;
use dkc_kv::{Key, Read, Reply};
use serde::{Deserialize, Serialize};

use crate::Tablet;
use crate::rows::NamespaceState;

/// The stored state of one pair of twins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredLink {
    pub link: Link,
    /// The twin that served last, and the tablet's position when it took over.
    pub opened: Option<(Serving, u64)>,
    /// The latest number of a write in the link's epoch.
    pub number: u64,
    /// The keys that the reply to that write has listed, because they must be copied whole.
    pub misfits: Vec<Key>,
}

/// All twins of a tablet.
#[derive(Debug, Clone, Default)]
pub struct Links {
    all: Vec<StoredLink>,
    /// The refusal for each hidden namespace. It follows from `all`.
    hidden: BTreeMap<String, Moved>,
}

impl Links {
    fn new(all: Vec<StoredLink>) -> Links {
        let mut hidden = BTreeMap::new();
        for Link { twins, serving, .. } in all.iter().map(|stored| &stored.link) {
            let Some(serving) = *serving else { continue };
            let sides = [Serving::OneSlot, Serving::Spread].into_iter().filter(|side| *side != serving);
            for namespace in sides.flat_map(|side| twins.family(side)) {
                hidden.insert(namespace.to_string(), Moved { twins: twins.clone(), serving });
            }
        }
        Links { all, hidden }
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Links, BadBytes> {
        unpack(row, "row of links").map(Links::new)
    }

    pub(crate) fn encode(&self) -> Bytes {
        pack(&self.all)
    }

    pub(crate) fn find(&self, twins: &Twins) -> Option<&StoredLink> {
        self.all.iter().find(|stored| stored.link.twins == *twins)
    }

    /// Returns a copy in which `changed` replaces the state of its twins.
    pub(crate) fn with(&self, changed: StoredLink) -> Links {
        let mut all = self.all.clone();
        all.retain(|stored| stored.link.twins != changed.link.twins);
        all.push(changed);
        Links::new(all)
    }

    pub(crate) fn linked(&self) -> impl Iterator<Item = &StoredLink> {
        self.all.iter().filter(|stored| stored.link.serving.is_some())
    }

    /// Returns the refusal for a namespace, if it is hidden.
    pub fn moved(&self, namespace: &str) -> Option<&Moved> {
        self.hidden.get(namespace)
    }

    /// Returns the namespace's name in the other layout, if the two are linked.
    pub fn twin_of(&self, namespace: &Namespace) -> Option<Namespace> {
        let other = Serving::of(namespace).other();
        self.linked().find_map(|stored| stored.link.twins.rename(namespace, other))
    }

    /// Returns the tablet's position when the namespace took over from its twin.
    pub fn opened_at(&self, namespace: &Namespace) -> Option<u64> {
        self.linked().find_map(|stored| {
            let (side, position) = stored.opened?;
            (stored.link.twins.side_of(namespace) == Some(side)).then_some(position)
        })
    }

    /// Returns whether both states hide the same namespaces for the same reasons.
    pub fn hides_like(&self, other: &Links) -> bool {
        self.hidden == other.hidden
    }
}

impl Tablet {
    /// Returns the tablet's twins, unless it has never had any.
    #[inline]
    pub fn links(&self) -> Option<&Arc<Links>> {
        self.links.as_ref()
    }

    /// Returns the refusal for a namespace, if it is hidden.
    #[inline]
    pub fn moved(&self, namespace: &Namespace) -> Option<&Moved> {
        self.links.as_ref()?.moved(namespace.as_str())
    }

    /// Returns the reply to a client's read of a hidden namespace. [`Tablet::read`] does not check this, so
    /// that backups and drivers can read both twins.
    #[inline]
    pub fn refusal_of_read(&self, read: &Read) -> Option<Reply> {
        let links = self.links.as_ref().filter(|_| !Mutant::MovedTwinServesReads.is_active())?;
        let namespace = match read {
            Read::Scan { namespace, .. }
            | Read::Count { namespace }
            | Read::Evicted { namespace }
            | Read::Expiring { namespace } => namespace,
            _ => &read.key()?.namespace,
        };
        let moved = links.moved(namespace.as_str())?;
        let is_part = matches!(read, Read::Operations(part) if part.step().is_some());
        Some(if is_part { RESTART } else { moved.to_reply() })
    }

    /// Like `is_live`, for a reader that may see a hidden namespace.
    #[inline]
    pub(crate) fn is_live_in(
        &self,
        namespace: &Namespace,
        state: &NamespaceState,
        version: u64,
        expires_at_ms: Option<u64>,
    ) -> bool {
        self.is_live(state, version, expires_at_ms)
            || (self.moved(namespace).is_some() && self.is_live(state, version, None))
    }

    pub(crate) fn layout_report(&self) -> Report {
        let stored = self.links.iter().flat_map(|links| &links.all);
        let links: Vec<Link> = stored.map(|stored| stored.link.clone()).collect();
        let mut settings = Vec::new();
        for (namespace, &NamespaceState { events, flush_at_ms, .. }) in &self.namespaces {
            if (events.is_on() || flush_at_ms != 0)
                && links.iter().any(|link| link.twins.side_of(namespace).is_some())
            {
                settings.push(NamespaceSettings { namespace: namespace.clone(), events, flush_at_ms });
            }
        }
        Report { links, settings, position: self.position() }
    }
}
