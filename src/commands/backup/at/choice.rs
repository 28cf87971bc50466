//! Chooses the cluster and the run from which `restore --at` computes a moment.
//!
//! *Invariant:* clusters of the same name can share a location, so the runs are chosen by the cluster's id.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Gather;
use dkc_cluster::feed::HoleCause;

use crate::commands::backup::windows;
use crate::errors::{CommandError, codes, remedy};
use crate::words::moment::{self, Moment};
use dkc_archive::continuous::{MARKER_REACH_MS, Run, has_moment, restore_window};

/// The cluster that the operator means by a name.
pub(crate) struct WantedCluster<'a> {
    pub name: &'a ClusterName,
    /// The id that `--of` names, or else the id that the inventory has for the name.
    pub id: Option<ClusterId>,
    /// The time of the oldest backup with that id in the location.
    pub first_backup_ms: Option<u64>,
    /// Whether a cluster with another id may stand in, such as the predecessor of a recovered cluster.
    pub accepts_other_id: bool,
}

fn no_backup_error(message: String) -> CommandError {
    CommandError::unchanged(&codes::NO_BACKUP, message)
}

/// Returns the id of the cluster whose runs are used, or `None` if no cluster has the moment. A namesake is
/// chosen only if it is the only one with the moment, and did not run at the same time as the wanted cluster.
pub(crate) fn cluster_id(
    runs: &[Run],
    moment: Moment,
    wanted: &WantedCluster<'_>,
) -> Result<Option<ClusterId>, CommandError> {
    let runs_of = |id: ClusterId| runs.iter().filter(move |run| run.cluster_id == id);
    let has_moment = |run: &&Run| match (run.window(), moment) {
        (Some((from_ms, to_ms)), Moment::At(at_ms)) => (from_ms..=to_ms).contains(&at_ms),
        (window, _) => window.is_some(),
    };
    let candidates: BTreeSet<ClusterId> = runs.iter().filter(has_moment).map(|run| run.cluster_id).gather();
    let own = wanted.id.filter(|id| runs_of(*id).next().is_some());
    let own_starts = own.into_iter().flat_map(runs_of).map(|run| run.segments[0].from_ms);
    let own_from_ms = own_starts.chain(wanted.first_backup_ms).min();
    let has_ended = |id| own_from_ms.is_none_or(|from_ms| runs_of(id).all(|run| run.end.time_ms < from_ms));
    match candidates.iter().copied().collect::<Vec<_>>()[..] {
        _ if own.is_some_and(|id| candidates.contains(&id)) => return Ok(own),
        [] => return Ok(own),
        [only] if wanted.accepts_other_id && has_ended(only) => return Ok(Some(only)),
        _ => {}
    }
    let name = wanted.name;
    let error = no_backup_error(match wanted.id {
        Some(id) => format!("only other clusters named {name} have that moment, not {id}"),
        None => format!("several clusters named {name} have that moment"),
    });
    let windows = candidates.iter().filter_map(|id| Some((id, restore_window(runs_of(*id))?)));
    let causes = windows.map(|(id, window)| format!("{id} has {}", windows::describe(&window)));
    Err(error.causes(causes).next("to restore one of them, name its id with --of ID"))
}

/// Returns the run whose window has the moment, and the moment's time.
pub(crate) fn run<'r>(
    runs: &'r [Run],
    moment: Moment,
    cluster: &ClusterName,
) -> Result<(&'r Run, u64), CommandError> {
    let all: Vec<_> = runs.iter().filter_map(|run| Some((run, restore_window([run])?))).collect();
    let Some((_, latest)) = all.last() else {
        let error = no_backup_error(format!("the continuous backup of {cluster} has no base backup"));
        return Err(error.next("backup follow makes one when it starts; see its output"));
    };
    let at_ms = if let Moment::At(at_ms) = moment { at_ms } else { latest.to_ms };
    // A hole may contain a base, or markers that its name does not show, so only the replay can refuse it.
    let around = all.iter().filter(|(_, window)| (window.from_ms..=window.to_ms).contains(&at_ms));
    if let Some((run, _)) = around.max_by_key(|(_, window)| has_moment(window, at_ms)) {
        return Ok((*run, at_ms));
    }
    let message =
        format!("the continuous backup of {cluster} does not have {}", moment::text_with_local(at_ms));
    let error = all.iter().fold(no_backup_error(message), |error, (_, window)| {
        let (from, to) = (moment::text_with_local(window.from_ms), moment::text_with_local(window.to_ms));
        error.cause(format!("it has every moment from {from} to {to}{}", windows::describe_holes(window)))
    });
    Err(error.next(match all.iter().map(|(_, window)| window.to_ms).rfind(|to_ms| *to_ms < at_ms) {
        Some(before_ms) => format!("the last moment before it: --at {}", moment::text(before_ms)).into(),
        None => remedy::in_backup_location("choose a later moment, or an earlier backup: backup list"),
    }))
}

/// Refuses a state that is much older than the moment that was asked for.
pub(crate) fn check_age(
    run: &Run,
    at_ms: u64,
    state_ms: u64,
    cluster: &ClusterName,
) -> Result<(), CommandError> {
    let early_ms = at_ms.saturating_sub(state_ms);
    if early_ms <= MARKER_REACH_MS {
        return Ok(());
    }
    let message =
        format!("the continuous backup of {cluster} does not have {}", moment::text_with_local(at_ms));
    let cause =
        format!("{}, so its last state before that is {} s older", HoleCause::NoMarkers, early_ms / 1000);
    let after = run.segments.iter().find(|name| name.to_ms > at_ms);
    let after = after.map(|name| format!("; a moment after it: --at {}", moment::text(name.to_ms)));
    let next =
        format!("the last moment before it: --at {}{}", moment::text(state_ms), after.unwrap_or_default());
    Err(no_backup_error(message).cause(cause).next(next))
}

/// Returns the last stored moment of the previous history, if the cluster was created again before this one.
pub(crate) fn end_of_previous_history(runs: &[Run], at_ms: u64) -> Option<u64> {
    let holes = restore_window(runs)?.holes;
    holes
        .iter()
        .rfind(|hole| hole.cause == HoleCause::Recreated && hole.to_ms <= at_ms)
        .map(|hole| hole.from_ms)
}

#[cfg(test)]
mod tests {
    use dkc_cluster::feed::Marker;

    use super::*;
    use dkc_archive::continuous::SegmentName;

    fn id(number: u128) -> ClusterId {
        ClusterId(uuid::Uuid::from_u128(number))
    }

    fn window(number: u128, from_ms: u64, to_ms: u64) -> Run {
        let manifest = serde_json::json!({
            "format": 1, "name": "n", "cluster": "c0", "cluster_id": id(number), "release": "0.1.0",
            "operation": "op-1", "servers": 1, "ring_version": 1, "taken_at_ms": from_ms, "chunks": []
        });
        Run {
            segments: vec![SegmentName { chain: number as u32, from_ms, to_ms, is_idle: false }],
            cluster_id: id(number),
            end: Marker { time_ms: to_ms, position: Default::default() },
            bases: vec![("base".into(), serde_json::from_value(manifest).unwrap())],
        }
    }

    #[test]
    fn a_same_named_cluster_is_used_only_if_it_is_the_only_predecessor() {
        let name: ClusterName = "c0".parse().unwrap();
        let chosen = |runs: &[Run], moment, own: Option<u128>, accepts_other_id| {
            let wanted =
                WantedCluster { name: &name, id: own.map(id), first_backup_ms: None, accepts_other_id };
            cluster_id(runs, moment, &wanted).ok().map(|chosen| chosen.map(|id| id.0.as_u128()))
        };
        let shared = [window(1, 20, 50), window(2, 10, 60)];
        assert_eq!(chosen(&shared, Moment::Latest, Some(1), true), Some(Some(1)));
        assert_eq!(chosen(&shared, Moment::At(30), Some(1), true), Some(Some(1)));
        assert_eq!(chosen(&shared, Moment::At(55), Some(1), true), None);
        assert_eq!(chosen(&shared, Moment::At(5), Some(1), true), Some(Some(1)));
        assert_eq!(chosen(&shared, Moment::Latest, None, true), None);
        assert_eq!(chosen(&shared, Moment::Latest, Some(3), true), None);

        let recovered = [window(1, 10, 20), window(2, 30, 40)];
        assert_eq!(chosen(&recovered, Moment::At(15), Some(2), true), Some(Some(1)));
        assert_eq!(chosen(&recovered, Moment::At(15), Some(2), false), None);
        assert_eq!(chosen(&recovered[..1], Moment::Latest, Some(2), true), Some(Some(1)));
    }

    #[test]
    fn a_same_named_cluster_that_ran_after_the_first_ordinary_backup_is_no_predecessor() {
        let name: ClusterName = "c0".parse().unwrap();
        let chosen = |first_backup_ms| {
            let wanted =
                WantedCluster { name: &name, id: Some(id(2)), first_backup_ms, accepts_other_id: true };
            cluster_id(&[window(1, 10, 20)], Moment::Latest, &wanted).ok().flatten()
        };
        assert_eq!([Some(5), Some(15), Some(25)].map(chosen), [None, None, Some(id(1))]);
    }

    #[test]
    fn a_state_long_before_the_wanted_moment_is_refused() {
        let (run, name) = (window(1, 0, 85_000), "c0".parse().unwrap());
        assert!(check_age(&run, 4_000, 0, &name).is_ok());
        let error = check_age(&run, 81_000, 0, &name).unwrap_err();
        assert!(error.cause[0].ends_with("81 s older"), "{error:?}");
        assert!(error.next.to_string().ends_with("a moment after it: --at 1970-01-01T00:01:25.000Z"));
    }
}
