//! Decides which backups `backup prune` keeps, separately for each cluster.
//!
//! The rules are like those of restic and borg. They keep the newest backups, and the newest backup of each
//! of the last hours, days, ISO weeks and months that have one, in UTC.
//!
//! *Invariant:* every backup that a kept backup depends on is kept too.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ordering::{Gather, Order};
use dkc_inventory::calendar;

/// The number of backups that each rule keeps. 0 disables a rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    pub last: usize,
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
}

/// The facts about a backup that the rules consider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    /// The rules count the backups with the same value together.
    pub cluster: String,
    pub taken_at_ms: u64,
    /// Whether the backup was salvaged from a cluster that lost its quorum. Such a backup is always kept.
    pub is_recovery: bool,
    /// The earlier backups whose chunks this backup reuses.
    pub needs: BTreeSet<String>,
}

/// The reasons to keep a backup. A backup without any reason is removed.
pub type Reasons = Vec<String>;

/// A backup's name, and a reason to keep it that does not come from the rules.
pub type Pin<'a> = (&'a str, &'static str);

/// Returns the pins of `held`, on which an unfinished incremental backup depends, and of `first_bases`, with
/// which the windows of continuous backups start.
pub fn pins_of<'a>(held: &'a BTreeSet<String>, first_bases: &'a BTreeSet<String>) -> Vec<Pin<'a>> {
    let held = held.iter().map(|name| (name.as_str(), "needed by an unfinished one"));
    let bases =
        first_bases.iter().map(|name| (name.as_str(), "a window of the continuous backup starts with it"));
    held.chain(bases).collect()
}

/// Returns the reasons to keep each backup, in the order of `backups`.
pub fn decide(rules: &Rules, backups: &[Candidate], pins: &[Pin<'_>]) -> Vec<Reasons> {
    let mut reasons = reasons_to_keep(rules, backups);
    for (backup, cause) in backups.iter().zip(&mut reasons) {
        cause.extend(
            pins.iter().filter(|(name, _)| *name == backup.name).map(|&(_, reason)| reason.to_owned()),
        );
    }
    // Keep dependencies transitively, so that every kept backup can be restored.
    loop {
        let kept = backups.iter().zip(&reasons).filter(|(_, cause)| !cause.is_empty());
        let needed: BTreeMap<&str, &str> = kept
            .flat_map(|(dependant, _)| {
                dependant.needs.iter().map(|name| (name.as_str(), dependant.name.as_str()))
            })
            .gather();
        let is_missed =
            |index: &usize| reasons[*index].is_empty() && needed.contains_key(backups[*index].name.as_str());
        let Some(index) = (0..backups.len()).find(is_missed) else { return reasons };
        reasons[index].push(format!("needed by {}", needed[backups[index].name.as_str()]));
    }
}

fn reasons_to_keep(rules: &Rules, backups: &[Candidate]) -> Vec<Reasons> {
    let mut reasons = vec![Reasons::new(); backups.len()];
    let mut clusters: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, backup) in backups.iter().enumerate() {
        if backup.is_recovery {
            reasons[index].push("a recovery".into())
        } else {
            clusters.entry(&backup.cluster).or_default().push(index)
        }
    }
    for mut newest_first in clusters.into_values() {
        newest_first
            .order_by_key(|&index| std::cmp::Reverse((backups[index].taken_at_ms, &backups[index].name)));
        for &index in newest_first.iter().take(rules.last) {
            reasons[index].push("last".into());
        }
        for (word, count, period) in periods(rules) {
            let mut seen = BTreeSet::new();
            for &index in &newest_first {
                let period = period(backups[index].taken_at_ms);
                if seen.len() < count && seen.insert(period.clone()) {
                    reasons[index].push(format!("{word} {period}"));
                }
            }
        }
    }
    reasons
}

type Period = fn(u64) -> String;

fn periods(rules: &Rules) -> [(&'static str, usize, Period); 4] {
    [
        ("hourly", rules.hourly, |ms| calendar::format(ms, "%Y-%m-%dT%H")),
        ("daily", rules.daily, |ms| calendar::format(ms, "%Y-%m-%d")),
        ("weekly", rules.weekly, |ms| calendar::format(ms, "%G-W%V")),
        ("monthly", rules.monthly, |ms| calendar::format(ms, "%Y-%m")),
    ]
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn decide(rules: &Rules, backups: &[Candidate]) -> Vec<Reasons> {
        super::decide(rules, backups, &[])
    }

    /// Monday, 2026-11-30, 00:00 UTC.
    const MONDAY_MS: u64 = 1_795_996_800_000;

    fn candidate(cluster: &str, taken_at_ms: u64) -> Candidate {
        let name = format!("{cluster}-{taken_at_ms}");
        Candidate { name, cluster: cluster.into(), taken_at_ms, is_recovery: false, needs: BTreeSet::new() }
    }

    #[test]
    fn the_newest_backup_of_each_period_is_kept() {
        // Every six hours, newest first, from Monday noon back to the Friday before.
        let hours = [12, 6, 0, -6, -12, -18, -24, -30, -72_i64];
        let at = |hours: i64| MONDAY_MS.saturating_add_signed(hours * HOUR_MS as i64);
        let backups: Vec<Candidate> = hours.iter().map(|&hours| candidate("c0", at(hours))).collect();
        let rules = Rules { last: 1, hourly: 2, daily: 3, weekly: 2, monthly: 9 };
        let want: [&[&str]; 9] = [
            &["last", "hourly 2026-11-30T12", "daily 2026-11-30", "weekly 2026-W49", "monthly 2026-11"],
            &["hourly 2026-11-30T06"],
            &[],
            &["daily 2026-11-29", "weekly 2026-W48"],
            &[],
            &[],
            &[],
            &["daily 2026-11-28"],
            &[],
        ];
        assert_eq!(decide(&rules, &backups), want);
    }

    #[test]
    fn the_bases_of_kept_backups_are_kept_transitively() {
        let name = |hours: u64| format!("c0-{}", hours * HOUR_MS);
        let incremental = |hours: u64, needs: &[u64]| {
            let needs = needs.iter().map(|&hours| name(hours)).collect();
            Candidate { needs, ..candidate("c0", hours * HOUR_MS) }
        };
        let backups = [
            incremental(1, &[]),
            incremental(2, &[1]),
            incremental(3, &[]),
            incremental(4, &[2]),
            incremental(5, &[]),
        ];
        let rules = Rules { last: 2, ..Rules::default() };
        let reasons = decide(&rules, &backups);
        let want = [vec![format!("needed by {}", name(2))], vec![format!("needed by {}", name(4))], vec![]];
        assert_eq!(reasons[..3], want);
        let held = super::decide(&rules, &backups, &pins_of(&[name(3)].into(), &BTreeSet::new()));
        assert_eq!(held[2], ["needed by an unfinished one"]);
    }

    #[test]
    fn retention_counts_per_cluster_and_always_keeps_recovery_backups() {
        let recovery = Candidate { is_recovery: true, ..candidate("c0", 9 * HOUR_MS) };
        let backups =
            [candidate("c0", HOUR_MS), candidate("c1", 5 * HOUR_MS), candidate("c0", 2 * HOUR_MS), recovery];
        let kept = decide(&Rules { last: 1, ..Rules::default() }, &backups);
        assert_eq!(kept, [vec![], vec!["last"], vec!["last"], vec!["a recovery"]]);
    }

    fn rules() -> impl Strategy<Value = Rules> {
        let count = || 0..4_usize;
        (count(), count(), count(), count(), count())
            .prop_map(|(last, hourly, daily, weekly, monthly)| Rules { last, hourly, daily, weekly, monthly })
    }

    fn backups() -> impl Strategy<Value = Vec<Candidate>> {
        let one = (0..2_usize, 0..3000_u64)
            .prop_map(|(cluster, hours)| candidate(["c0", "c1"][cluster], MONDAY_MS + hours * HOUR_MS / 2));
        vec(one, 0..60)
    }

    proptest! {
        #[test]
        fn retention_keeps_the_newest_backup_within_its_limits(rules in rules(), backups in backups()) {
            let kept = decide(&rules, &backups);
            let most = [rules.last, rules.hourly, rules.daily, rules.weekly, rules.monthly];
            for cluster in ["c0", "c1"] {
                let of: Vec<usize> = (0..backups.len()).filter(|&index| backups[index].cluster == cluster).collect();
                let count = of.iter().filter(|&&index| !kept[index].is_empty()).count();
                prop_assert!(count <= most.iter().sum());
                prop_assert!(count >= rules.last.min(of.len()));
                let newest = of.iter().map(|&index| backups[index].taken_at_ms).max();
                let has_newest = of.iter().any(|&i| Some(backups[i].taken_at_ms) == newest && !kept[i].is_empty());
                prop_assert!(has_newest || of.is_empty() || most == [0; 5]);
            }
        }

        #[test]
        fn pruning_again_removes_nothing(rules in rules(), backups in backups()) {
            let kept = decide(&rules, &backups);
            let left: Vec<Candidate> =
                backups.iter().zip(&kept).filter(|(_, why)| !why.is_empty()).map(|(b, _)| b.clone()).collect();
            prop_assert!(decide(&rules, &left).iter().all(|why| !why.is_empty()));
        }

        #[test]
        fn higher_retention_never_prunes_more(rules in rules(), backups in backups(), more in 0..5_usize) {
            let mut larger = rules;
            let counts =
                [&mut larger.last, &mut larger.hourly, &mut larger.daily, &mut larger.weekly, &mut larger.monthly];
            for (index, count) in counts.into_iter().enumerate() {
                *count += usize::from(index == more);
            }
            let (before, after) = (decide(&rules, &backups), decide(&larger, &backups));
            prop_assert!(before.iter().zip(&after).all(|(before, after)| before.is_empty() || !after.is_empty()));
        }
    }
}
