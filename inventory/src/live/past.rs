//! What the nodes of a cluster remember, on one axis of time.

use dkc_core::control::{HEAT_RANGES, HotSlot, PastEvent, SAMPLE_S, Sample};
use serde::Serialize;

/// For `status --since`, `top` and the page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Past {
    /// Its name.
    pub cluster: String,
    /// The beginning of the first step, in seconds since the Unix epoch.
    pub from_s: u64,
    /// Whole minutes.
    pub step_s: u64,
    /// Servers, then slaves.
    pub nodes: Vec<NodePast>,
    /// For each step, the operations of all servers in each of `HEAT_RANGES`.
    pub heat: Vec<Vec<u64>>,
    /// Of any minute.
    pub hottest: Option<HotSlot>,
    /// Of nodes and operators, the oldest first.
    pub events: Vec<PastEvent>,
    /// Which nodes said nothing, and why.
    pub missing: Vec<String>,
}

/// One node's part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodePast {
    /// `c0-1`
    pub node: String,
    /// One for each step; `None` where it did not run. Their heat and events are the cluster's.
    pub samples: Vec<Option<Sample>>,
}

impl Past {
    /// Empty, from `since_s` ago up to now, in at most one step more than `steps`.
    pub fn new(cluster: String, now_s: u64, since_s: u64, steps: u64) -> Past {
        let since_s = since_s.min(now_s);
        let step_s = since_s.div_ceil(steps).max(1).next_multiple_of(SAMPLE_S);
        let first = (now_s - since_s) / step_s;
        let heat = (first..=now_s / step_s).map(|_| vec![0; HEAT_RANGES]).collect();
        Past {
            cluster,
            from_s: first * step_s,
            step_s,
            nodes: Vec::new(),
            heat,
            hottest: None,
            events: Vec::new(),
            missing: Vec::new(),
        }
    }

    /// `None` for a time off the axis.
    pub fn step_of(&self, at_s: u64) -> Option<usize> {
        usize::try_from(at_s.checked_sub(self.from_s)? / self.step_s)
            .ok()
            .filter(|step| *step < self.heat.len())
    }

    /// Takes a node's answer.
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
        self.events.sort_by_key(|event| event.at_s);
        self.nodes.push(NodePast { node, samples });
    }
}
