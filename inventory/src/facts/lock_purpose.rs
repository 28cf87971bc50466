//! Defines what an operation that holds the ring's lock does. The meta state stores that only as text.
//!
//! *Invariant:* these texts never change, because shells of other releases parse and compare them.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use dkc_base::text::join;

/// A membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The addresses of the joining members.
    pub come: Vec<NodeAddress>,
    /// The leaving members.
    pub leave: Vec<MemberNo>,
    /// Whether the leaving members keep running as members without data (`detach`).
    pub is_detached: bool,
}

/// The purpose of the ring's lock. `LockPurpose::of` reads it from the lock, and `text` writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LockPurpose {
    Members(MembershipChange),
    /// Sets the number of replicas to this value.
    Replicas(u32),
    Zones,
}

const SET_REPLICAS: &str = "set the replicas of ";
const SET_ZONES: &str = "set the zones of ";

impl LockPurpose {
    pub(crate) fn of(text: &str) -> LockPurpose {
        match text.strip_prefix(SET_REPLICAS).and_then(|rest| rest.rsplit(' ').next()) {
            Some(replicas) => LockPurpose::Replicas(replicas.parse().unwrap_or_default()),
            None if text.starts_with(SET_ZONES) => LockPurpose::Zones,
            None => LockPurpose::Members(MembershipChange::parse(text)),
        }
    }

    pub(crate) fn text(&self, cluster: &ClusterName) -> String {
        match self {
            LockPurpose::Members(change) => change.words(cluster),
            LockPurpose::Replicas(replicas) => format!("{SET_REPLICAS}{cluster} to {replicas}"),
            LockPurpose::Zones => format!("{SET_ZONES}{cluster}"),
        }
    }
}

impl MembershipChange {
    /// Returns the text for the lock, such as `grow c0 by 10.0.0.14:8020` or `replace No.2 of c0 by
    /// 10.0.0.14:8020`.
    pub fn words(&self, cluster: &ClusterName) -> String {
        let numbers = join(self.leave.iter().map(|number| format!("No.{number}")), " ");
        let addresses = join(&self.come, " ");
        match (self.come.is_empty(), self.leave.is_empty()) {
            (_, true) => format!("grow {cluster} by {addresses}"),
            (true, false) if self.is_detached => format!("detach {numbers} of {cluster}"),
            (true, false) => format!("shrink {cluster} by {numbers}"),
            (false, false) => format!("replace {numbers} of {cluster} by {addresses}"),
        }
    }

    /// Parses a text that [`MembershipChange::words`] produced.
    pub fn parse(text: &str) -> MembershipChange {
        let number = |word: &str| word.strip_prefix("No.")?.parse().ok().map(MemberNo);
        let after_by = text.split(' ').skip_while(|word| *word != "by").skip(1);
        MembershipChange {
            come: after_by
                .filter(|word| number(word).is_none())
                .filter_map(|word| word.parse().ok())
                .collect(),
            leave: text.split(' ').filter_map(number).collect(),
            is_detached: text.starts_with("detach "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_purpose_keeps_its_text() {
        let (come, leave) = (vec!["10.0.0.14:8020".parse().unwrap()], vec![MemberNo(2)]);
        let members =
            |come, leave, is_detached| LockPurpose::Members(MembershipChange { come, leave, is_detached });
        for (purpose, text) in [
            (members(come.clone(), Vec::new(), false), "grow c0 by 10.0.0.14:8020"),
            (members(come, leave.clone(), false), "replace No.2 of c0 by 10.0.0.14:8020"),
            (members(Vec::new(), leave.clone(), false), "shrink c0 by No.2"),
            (members(Vec::new(), leave, true), "detach No.2 of c0"),
            (LockPurpose::Replicas(5), "set the replicas of c0 to 5"),
            (LockPurpose::Zones, "set the zones of c0"),
        ] {
            assert_eq!(purpose.text(&"c0".parse().unwrap()), text);
            assert_eq!(LockPurpose::of(text), purpose);
        }
    }
}
