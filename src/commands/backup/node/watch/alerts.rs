//! Decides when a problem is new and when it is resolved. It does no I/O and reads no clock.

use std::collections::BTreeMap;

use dkc_base::ordering::{Gather, Order};
use dkc_inventory::troubles::{Kind, Problem, Severity};
use serde::{Deserialize, Serialize};

/// A problem must last this long to be new, and must be gone this long to be resolved.
const SETTLE_MS: u64 = 12_000;
/// While the webhook fails, the oldest resolved problems beyond this many messages are dropped.
const UNSENT_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Alert {
    /// The problem's id and severity. A change of the severity is thus a new alert.
    pub id: String,
    pub problem: Problem,
    pub began_ms: u64,
    pub ended_ms: Option<u64>,
}

impl Alert {
    /// Returns a line such as `c0 No.2: refuses writes`.
    pub(crate) fn summary(&self, cluster: &str) -> String {
        format!("{}: {}", format!("{cluster} {}", self.problem.subject).trim_end(), self.problem.what)
    }

    pub(crate) fn line(&self, cluster: &str) -> String {
        let summary = self.summary(cluster);
        match self.ended_ms {
            Some(_) => format!("[resolved] {summary}"),
            None => format!("[{}] {summary}", self.problem.severity),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Tracked {
    alert: Alert,
    is_firing: bool,
    absent_since_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Alerts {
    tracked: BTreeMap<String, Tracked>,
    /// The new and resolved problems that the webhook has not accepted yet, oldest first.
    pub unsent: Vec<Alert>,
}

impl Alerts {
    pub(crate) fn firing(&self) -> impl Iterator<Item = &Alert> {
        self.tracked.values().filter(|tracked| tracked.is_firing).map(|tracked| &tracked.alert)
    }

    /// Returns whether a problem is present that has not lasted long enough to be posted.
    pub(crate) fn has_new_problem(&self) -> bool {
        self.tracked.values().any(|tracked| !tracked.is_firing && tracked.absent_since_ms.is_none())
    }

    /// Restarts the delays, because nothing was observed while the node was down.
    pub(crate) fn note_restart(&mut self) {
        self.tracked.retain(|_, tracked| {
            tracked.absent_since_ms = None;
            tracked.is_firing
        });
    }

    /// Returns the same alerts without their descriptions and advice, for a webhook that has refused those.
    pub(crate) fn without_details(&self) -> Alerts {
        let mut brief = self.clone();
        for alert in brief.tracked.values_mut().map(|tracked| &mut tracked.alert).chain(&mut brief.unsent) {
            alert.problem.what = "the webhook has refused the description of this problem; see status".into();
            alert.problem.advice = None;
        }
        brief
    }

    /// Queues every firing problem that is not queued.
    pub(crate) fn announce_again(&mut self) {
        let missing = self.firing().filter(|alert| self.unsent.iter().all(|queued| queued.id != alert.id));
        let missing: Vec<Alert> = missing.cloned().collect();
        self.unsent.extend(missing);
    }

    /// Takes the result of a check, and queues and returns the changes. An incomplete check resolves nothing.
    pub(crate) fn observe(&mut self, problems: Vec<Problem>, is_complete: bool, now_ms: u64) -> Vec<Alert> {
        let with_id = |mut problem: Problem| {
            // The alert has its own times, and a duration would change the saved state at every check.
            let since_s = problem.since_s.take().filter(|_| problem.severity <= Severity::Weak);
            let began_ms = now_ms.saturating_sub(since_s.unwrap_or(0) * 1000);
            let id = format!("{}:{}", problem.id, problem.severity);
            (id.clone(), Alert { id, problem, began_ms, ended_ms: None })
        };
        let mut seen = BTreeMap::new();
        for (id, alert) in problems.into_iter().rev().map(with_id).gather::<BTreeMap<_, _>>() {
            seen.insert(id.clone(), alert.problem.clone());
            self.tracked.entry(id).or_insert(Tracked { alert, is_firing: false, absent_since_ms: None });
        }
        // A server that is down no longer reports that its disk is filling up.
        let is_hidden = |problem: &Problem| {
            problem.severity > Severity::Weak
                && seen
                    .values()
                    .any(|other| other.subject == problem.subject && other.severity <= Severity::Weak)
        };
        let mut changes = Vec::new();
        self.tracked.retain(|id, Tracked { alert, is_firing, absent_since_ms }| {
            if let Some(problem) = seen.get(id) {
                (alert.problem, *absent_since_ms) = (problem.clone(), None);
                let is_certain = problem.kind == Kind::BackupLost;
                if !*is_firing && (is_certain || now_ms.abs_diff(alert.began_ms) >= SETTLE_MS) {
                    *is_firing = true;
                    changes.push(alert.clone());
                }
            } else if *is_firing && (!is_complete || is_hidden(&alert.problem)) {
                *absent_since_ms = None;
            } else if now_ms.abs_diff(*absent_since_ms.get_or_insert(now_ms)) >= SETTLE_MS {
                changes.extend(is_firing.then(|| Alert { ended_ms: *absent_since_ms, ..alert.clone() }));
                return false;
            }
            true
        });
        changes.order_by_key(|alert| (alert.ended_ms.is_some(), alert.problem.severity));
        self.unsent.extend(changes.iter().cloned());
        while self.unsent.len() > UNSENT_MAX
            && let Some(old) = self.unsent.iter().find(|alert| alert.ended_ms.is_some()).cloned()
        {
            self.unsent.retain(|alert| alert.id != old.id || alert.began_ms != old.began_ms);
        }
        changes
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn problem(what: &str) -> Problem {
        Problem::new(Kind::NodeStopped, Severity::Weak, "No.2", what)
            .about(what.chars().take(5).collect::<String>())
            .advise("fix")
    }

    /// Makes a check every five seconds: `x` sees a notice, `D` sees its server down, and `?` fails. At `R`,
    /// the node restarts. Returns `+` where the notice is new, and `-` where it is resolved.
    fn changes(checks: &str) -> String {
        let mut alerts = Alerts::default();
        let step = |(check, number): (char, u64)| {
            if check == 'R' {
                alerts = serde_json::from_str(&serde_json::to_string(&alerts).unwrap()).unwrap();
                alerts.note_restart();
                return ' ';
            }
            let problems = match check {
                'x' => {
                    vec![Problem::new(Kind::DiskLow, Severity::Notice, "No.2", format!("has {number} MiB"))]
                }
                'D' => vec![problem("is down")],
                _ => Vec::new(),
            };
            let changes = alerts.observe(problems, check != '?', number * 5_000);
            let change = changes.iter().find(|alert| alert.problem.severity == Severity::Notice);
            change.map_or(' ', |alert| if alert.ended_ms.is_some() { '-' } else { '+' })
        };
        checks.chars().zip(0..).map(step).collect::<String>().trim_end().to_owned()
    }

    #[test]
    fn the_time_before_the_first_check_counts_for_a_lost_server() {
        let (mut alerts, mut down) = (Alerts::default(), problem("is down"));
        down.since_s = Some(8);
        assert!(alerts.observe(vec![down.clone()], true, 8_000).is_empty() && alerts.has_new_problem());
        assert_eq!(alerts.observe(vec![down], true, SETTLE_MS)[0].began_ms, 0);
    }

    #[test]
    fn a_lasting_problem_is_announced_once_and_resolved_once() {
        assert_eq!(changes("xxx......"), "");
        assert_eq!(changes("xxxxx....."), "   +    -");
        assert_eq!(changes("x.x.x.x...x"), "    +");
        assert_eq!(changes("xxxxRxxxx.R...."), "   +          -");
        assert_eq!(changes("xxRxx"), "");
        assert_eq!(changes("xxxx?????DDDDDx"), "   +");
    }

    #[test]
    fn the_queue_of_a_failing_webhook_is_bounded_and_keeps_open_problems() {
        let mut alerts = Alerts::default();
        for number in 0..1_000 {
            let flapping = (number % 4 < 2).then(|| problem("comes and goes"));
            alerts.observe(
                flapping.into_iter().chain([problem("lasts")]).collect(),
                true,
                number * SETTLE_MS,
            );
        }
        alerts.announce_again();
        assert_eq!((alerts.unsent.len(), alerts.unsent[0].problem.what.as_str()), (UNSENT_MAX - 1, "lasts"));
    }
}
