//! Aligns the histories that a cluster's nodes have recorded on one time axis.

use dkc_base::ordering::Order;
use dkc_cluster::control::{HEAT_RANGES, HotSlot, PastEvent, SAMPLE_S, Sample};
use serde::Serialize;

/// A cluster's history in equal time steps, as shown by `status --since`, `top` and the web page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterHistory {
    /// The cluster's name.
    pub cluster: String,
    /// The beginning of the first step, in seconds since the Unix epoch.
    pub from_s: u64,
    /// The length of a step in seconds. It is always a whole number of minutes.
    pub step_s: u64,
    /// The history of each node, with servers before slaves.
    pub nodes: Vec<NodeHistory>,
    /// For each step, the operations of all servers in each of the `HEAT_RANGES` equal slot ranges.
    pub heat: Vec<Vec<u64>>,
    /// The busiest slot of any sample.
    pub hottest: Option<HotSlot>,
    /// The events from nodes and operators, oldest first.
    pub events: Vec<PastEvent>,
    /// One line for each node that returned no history, with the reason.
    pub missing: Vec<String>,
}

/// One node's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeHistory {
    /// The node's name, such as `c0-1`.
    pub node: String,
    /// One sample per step, or `None` if the node was not running then. Heat and events are moved out of the
    /// samples into [`ClusterHistory`].
    pub samples: Vec<Option<Sample>>,
}

impl ClusterHistory {
    /// Creates an empty history that covers the last `since_s` seconds in at most `steps + 1` steps.
    pub fn new(cluster: String, now_s: u64, since_s: u64, steps: u64) -> ClusterHistory {
        let since_s = since_s.min(now_s);
        let step_s = since_s.div_ceil(steps).max(1).next_multiple_of(SAMPLE_S);
        let first = (now_s - since_s) / step_s;
        let heat = (first..=now_s / step_s).map(|_| vec![0; HEAT_RANGES]).collect();
        ClusterHistory { cluster, from_s: first * step_s, step_s, heat, ..ClusterHistory::default() }
    }

    /// Returns the index of the step that contains `at_s`, or `None` if that time is outside the history.
    pub fn step_of(&self, at_s: u64) -> Option<usize> {
        usize::try_from(at_s.checked_sub(self.from_s)? / self.step_s)
            .ok()
            .filter(|step| *step < self.heat.len())
    }

    /// Adds the samples that a node returned.
    pub fn add(&mut self, node: String, answer: Vec<Sample>) {
        let mut samples = vec![None; self.heat.len()];
        for mut sample in answer {
            let Some(step) = self.step_of(sample.at_s) else { continue };
            for (sum, more) in self.heat[step].iter_mut().zip(std::mem::take(&mut sample.heat)) {
                *sum = sum.saturating_add(more);
            }
            self.hottest = self.hottest.max(sample.hottest);
            self.events.extend(
                sample
                    .events
                    .drain(..)
                    .map(|event| PastEvent { what: format!("{node}: {}", event.what), ..event }),
            );
            samples[step] = Some(sample);
        }
        self.events.order_by_key(|event| event.at_s);
        self.nodes.push(NodeHistory { node, samples });
    }
}
