//! Gives the tasks of a replica the tablet's twins ([`dkc_kv::layout`]), without the lock of its state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::Namespace;
use dkc_kv::layout::Serving;
use dkc_tablet::{Links, Tablet};
use tokio::sync::watch;

use super::Machine;

#[derive(Default)]
pub(super) struct LinkSummary {
    /// Without twins, reading this flag is the only cost for a request.
    has_any: AtomicBool,
    links: watch::Sender<Arc<Links>>,
}

impl LinkSummary {
    /// Copies the tablet's current links. Returns whether a namespace has started or stopped serving.
    pub(crate) fn update(&self, tablet: &Tablet) -> bool {
        let Some(links) = tablet.links() else { return false };
        self.has_any.store(true, Ordering::Release);
        self.links.send_if_modified(|known| {
            !Arc::ptr_eq(known, links) && !std::mem::replace(known, links.clone()).hides_like(links)
        })
    }
}

impl Machine {
    #[inline]
    fn with_links<T>(&self, inspect: impl FnOnce(&Links) -> Option<T>) -> Option<T> {
        if self.links.has_any.load(Ordering::Acquire) { inspect(&self.links.links.borrow()) } else { None }
    }

    /// Returns the twin that serves in place of a hidden namespace. The result may be stale, so it is no
    /// reason to tell a client that the namespace has moved.
    #[inline]
    pub fn serving_instead_of(&self, namespace: &Namespace) -> Option<Serving> {
        self.with_links(|links| Some(links.moved(namespace.as_str())?.serving))
    }

    /// Returns the namespace's name in the other layout, if the two are linked.
    pub fn twin_of(&self, namespace: &Namespace) -> Option<Namespace> {
        self.with_links(|links| links.twin_of(namespace))
    }

    pub(crate) fn opened_at(&self, namespace: &Namespace) -> Option<u64> {
        self.with_links(|links| links.opened_at(namespace))
    }

    pub(crate) fn position(&self) -> u64 {
        self.lock_for_reading().tablet().map_or(0, Tablet::position)
    }

    /// Completes once the namespace is hidden.
    pub(crate) async fn until_hidden(&self, namespace: &Namespace) {
        let mut links = self.links.links.subscribe();
        drop(links.wait_for(|links| links.moved(namespace.as_str()).is_some()).await);
    }
}
