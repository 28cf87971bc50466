//! Decides when `autoscale` grows a cluster, shrinks it, or replaces a dead server. The decision depends only
//! on the usage samples and the operator's [`Rules`].
//!
//! *Invariant:* `autoscale` makes one change at a time, and none while another membership operation or a
//! merge is running. It never grows above the maximum or shrinks below the minimum. During the cool-down
//! after a change, it only replaces dead servers.
//!
//! `autoscale` runs in the operator's shell and uses the same plans, locks and refusals as the manual
//! commands. Servers do not add servers themselves, because they would need SSH logins to the spare hosts.

mod rules;
#[cfg(test)]
mod tests;
mod usage;

use dkc_base::ids::MemberNo;
pub use rules::{BadRules, Rules};
pub use usage::{ServerUsage, UsageSample, look};

use crate::edit::counted;

/// The action that `autoscale` should take now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Do nothing, for the given reason.
    Wait(String),
    /// Add one server on a spare host.
    Grow {
        /// The reason, as a message for the operator.
        why: String,
    },
    /// Remove one server.
    Shrink {
        /// The server to remove. It has the highest number, so it joined last.
        number: MemberNo,
        /// The reason, as a message for the operator.
        why: String,
    },
    /// Replace a dead server with a new server on a spare host.
    Replace {
        /// The dead server's member number.
        number: MemberNo,
        /// The reason, as a message for the operator.
        why: String,
    },
}

/// The state that `autoscale` keeps between samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scaler {
    /// The time at which usage rose above a threshold.
    high_since_ms: Option<u64>,
    /// The time at which usage became low enough for a smaller cluster.
    low_since_ms: Option<u64>,
    /// The time at which the last change started.
    changed_ms: Option<u64>,
}

impl Scaler {
    /// Decides what to do about a sample, given the number of spare hosts. Sample times must not decrease.
    pub fn decide(&mut self, rules: &Rules, sample: &UsageSample, spares: usize) -> Decision {
        let high = sample.high(rules);
        track_condition_start(&mut self.high_since_ms, high.is_some(), sample.at_ms);
        track_condition_start(&mut self.low_since_ms, high.is_none() && sample.is_low(rules), sample.at_ms);
        let decision = self.choose_action(rules, sample, spares, high);
        if !matches!(decision, Decision::Wait(_)) {
            *self = Scaler { changed_ms: Some(sample.at_ms), ..Scaler::default() };
        }
        decision
    }

    fn choose_action(
        &self,
        rules: &Rules,
        sample: &UsageSample,
        spares: usize,
        high: Option<String>,
    ) -> Decision {
        if let Some(reason) = &sample.busy {
            return Decision::Wait(reason.clone());
        }
        let silent: Vec<&ServerUsage> = sample.servers.iter().filter(|server| !server.is_up).collect();
        if let [dead] = silent.as_slice() {
            return self.decide_on_dead(rules, dead, spares);
        }
        if !silent.is_empty() {
            // The shell itself may be cut off, or a whole rack may be down temporarily.
            return Decision::Wait(format!("{} servers are silent: an operator must decide", silent.len()));
        }
        if let Some(rest_ms) = self.cooldown_left_ms(rules, sample.at_ms) {
            return Decision::Wait(format!("cool-down ends in {} s", rest_ms / 1000));
        }
        let count = sample.servers.len();
        if count < rules.min {
            let reason = format!("{}, but --min is {}", counted(count, "server"), rules.min);
            return grow_decision(reason, spares);
        }
        if let Some(reason) = high {
            return self.decide_on_high_load(rules, sample, spares, reason);
        }
        self.decide_on_low_load(rules, sample)
    }

    fn decide_on_dead(&self, rules: &Rules, dead: &ServerUsage, spares: usize) -> Decision {
        let silent_s = dead.silent_ms.unwrap_or(0) / 1000;
        if dead.silent_ms.is_none_or(|silent| silent < rules.serviceout_after_ms) {
            return Decision::Wait(format!(
                "No.{} has been silent for {silent_s} s; it is replaced after {} s",
                dead.number,
                rules.serviceout_after_ms / 1000
            ));
        }
        match spares {
            0 => Decision::Wait(format!(
                "No.{} has been silent for {silent_s} s, and there is no spare",
                dead.number
            )),
            _ => Decision::Replace {
                number: dead.number,
                why: format!("No.{} has been silent for {silent_s} s", dead.number),
            },
        }
    }

    fn decide_on_high_load(
        &self,
        rules: &Rules,
        sample: &UsageSample,
        spares: usize,
        reason: String,
    ) -> Decision {
        if let Some(rest_ms) = remaining_ms(self.high_since_ms, sample.at_ms, rules.for_ms) {
            return Decision::Wait(format!("{reason}; growing if this lasts another {} s", rest_ms / 1000));
        }
        if sample.servers.len() >= rules.max {
            Decision::Wait(format!("{reason}, but --max is {}", counted(rules.max, "server")))
        } else {
            grow_decision(reason, spares)
        }
    }

    fn decide_on_low_load(&self, rules: &Rules, sample: &UsageSample) -> Decision {
        let count = sample.servers.len();
        if self.low_since_ms.is_none() {
            return Decision::Wait("no change needed".into());
        }
        if count <= rules.min {
            return Decision::Wait(format!("usage is low, but --min is {}", counted(rules.min, "server")));
        }
        if let Some(rest_ms) = remaining_ms(self.low_since_ms, sample.at_ms, rules.for_ms) {
            return Decision::Wait(format!(
                "{} would be enough; shrinking if this lasts another {} s",
                counted(count - 1, "server"),
                rest_ms / 1000
            ));
        }
        let Some(last) = sample.servers.iter().max_by_key(|server| server.number) else {
            return Decision::Wait("no server".into());
        };
        Decision::Shrink {
            number: last.number,
            why: format!("{} would be enough", counted(count - 1, "server")),
        }
    }

    fn cooldown_left_ms(&self, rules: &Rules, now_ms: u64) -> Option<u64> {
        self.changed_ms.and_then(|changed| remaining_ms(Some(changed), now_ms, rules.cooldown_ms))
    }
}

fn grow_decision(why: String, spares: usize) -> Decision {
    match spares {
        0 => Decision::Wait(format!("{why}, and there is no spare")),
        _ => Decision::Grow { why },
    }
}

fn track_condition_start(since: &mut Option<u64>, is_so: bool, now_ms: u64) {
    *since = if is_so { since.or(Some(now_ms)) } else { None };
}

/// Returns how much of a period of `saturating_ms` that began at `since_ms` is left, or `None` if it is over.
fn remaining_ms(since_ms: Option<u64>, now_ms: u64, period_ms: u64) -> Option<u64> {
    let passed = now_ms.saturating_sub(since_ms.unwrap_or(now_ms));
    period_ms.checked_sub(passed).filter(|rest| *rest > 0)
}
