//! Collects the hosts' answers during one observation, and keeps the servers' reports current while it waits
//! for a silent host.
//!
//! *Invariant:* a result with a silent host or daemon has no report from long before that silence was
//! noticed. Such a report would say that the lost server is up.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::{HostFacts, HostView, NodeView, ObservedState, Silence};
use dkc_platform::concurrent::join_limited;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::daemons::Daemons;
use super::down_hosts::DownHostDetector;
use super::{WIDTH, open};
use crate::hosts::fleet::Fleet;

/// Servers are asked again once their answers have this age.
const AGE_MAX: Duration = Duration::from_millis(700);
const REFRESH_TIMEOUT: Duration = Duration::from_millis(1500);
/// Servers notice a silent peer within this time.
const NOTICE_TIME: Duration = Duration::from_millis(2200);

struct Answer {
    view: HostView,
    at: Instant,
    /// The host has answered once, but not the last time that it was asked.
    is_doubtful: bool,
}

pub(crate) struct Answers<'a> {
    fleet: &'a Fleet,
    inventory: &'a Inventory,
    daemons: &'a Daemons,
    detector: &'a DownHostDetector,
    began: Instant,
    all: Mutex<BTreeMap<HostAddress, Answer>>,
}

/// Returns whether the node has said which members of its cluster are up.
fn reports_on_peers(view: &NodeView) -> bool {
    view.status.as_ref().is_some_and(|status| status.server().is_some() && !status.is_brief())
}

fn is_disconnected(view: &HostView) -> bool {
    matches!(view, HostView::Silent { kind: Silence::Unreachable | Silence::Timeout | Silence::Hangs, .. })
}

impl<'a> Answers<'a> {
    pub(crate) fn new(
        fleet: &'a Fleet,
        inventory: &'a Inventory,
        daemons: &'a Daemons,
        detector: &'a DownHostDetector,
    ) -> Answers<'a> {
        Answers { fleet, inventory, daemons, detector, began: Instant::now(), all: Mutex::default() }
    }

    pub(crate) fn add(&self, address: &HostAddress, view: HostView) {
        if let HostView::Facts(facts) = &view {
            self.detector.learn(address, facts);
        }
        self.all.lock().insert(address.clone(), Answer { view, at: Instant::now(), is_doubtful: false });
    }

    /// Asks the servers repeatedly, so that the detector learns of a host that has just died.
    pub(crate) async fn keep_current(&self) {
        loop {
            sleep(AGE_MAX / 2).await;
            self.refresh().await;
        }
    }

    /// Returns the answers. With `awaits_notice`, the servers first get the time to notice a host that has
    /// failed at the start of the observation.
    pub(crate) async fn finish(self, awaits_notice: bool) -> ObservedState {
        let is_seen_up = |(address, answer): (&HostAddress, &Answer)| {
            is_disconnected(&answer.view) && self.detector.is_reported_up(address) == Some(true)
        };
        if awaits_notice && self.all.lock().iter().any(is_seen_up) {
            sleep_until(self.began + NOTICE_TIME).await;
        }
        let is_silent = |answer: &Answer| match &answer.view {
            HostView::Facts(facts) => facts.nodes.values().any(|it| it.is_running() && it.status.is_none()),
            view @ HostView::Silent { .. } => is_disconnected(view),
        };
        if self.all.lock().values().any(is_silent) {
            self.refresh().await;
        }
        let view = |(address, answer): (HostAddress, Answer)| {
            if answer.is_doubtful && self.detector.is_reported_up(&address) == Some(false) {
                let message = "the ring has it DOWN, and it has stopped answering".into();
                return (address, HostView::Silent { kind: Silence::Timeout, message });
            }
            (address, answer.view)
        };
        ObservedState { hosts: self.all.into_inner().into_iter().map(view).collect() }
    }

    async fn refresh(&self) {
        let old = |(address, answer): (&HostAddress, &Answer)| match &answer.view {
            HostView::Facts(facts)
                if answer.at.elapsed() >= AGE_MAX && facts.nodes.values().any(reports_on_peers) =>
            {
                Some((address.clone(), facts.clone()))
            }
            _ => None,
        };
        let old = Vec::from_iter(self.all.lock().iter().filter_map(old));
        let each = old.into_iter().map(|(address, mut facts)| async move {
            if let Ok(Some(())) = timeout(REFRESH_TIMEOUT, self.ask_again(&address, &mut facts)).await {
                return self.add(&address, HostView::Facts(facts));
            }
            self.detector.forget(&address);
            self.all.lock().entry(address).and_modify(|it| (it.at, it.is_doubtful) = (Instant::now(), true));
        });
        join_limited(WIDTH, each).await;
    }

    /// Replaces the servers' answers in `facts`. Returns `None` if the host does not answer.
    async fn ask_again(&self, address: &HostAddress, facts: &mut HostFacts) -> Option<()> {
        let (host, root) = (open(self.fleet, self.inventory, address).await.ok()?, facts.root.clone());
        let dir = |node: &NodeName| {
            if self.inventory.is_ring_view() { node.to_string() } else { node_dir(&root, node) }
        };
        for (node, view) in facts.nodes.iter_mut().filter(|(_, view)| reports_on_peers(view)) {
            view.status = None;
            if let Ok(control) = host.control(&dir(node)).await {
                self.daemons.query_with(control, view).await;
            }
        }
        Some(())
    }
}
