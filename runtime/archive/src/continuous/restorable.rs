//! Computes which moments of a continuous backup can be restored. `status`, `backup list`, `backup verify`
//! and `restore --at` all use [`restore_window`].

use dkc_base::ordering::Order;
use dkc_cluster::feed::{FeedPosition, Hole, HoleCause, RestoreWindow};

use super::window::Run;

/// A marker stands for the moments up to this long after it. If changes lie between two markers that are
/// further apart, the time between them is a hole.
///
/// *Invariant:* `backup follow` lets a segment with changes span more than this only if it has a single step,
/// so a listing of the names shows these holes.
pub const MARKER_REACH_MS: u64 = 15_000;

/// Returns the periods of a run in which every moment can be restored.
fn periods(run: &Run) -> Vec<(u64, u64)> {
    let Some((mut from_ms, to_ms)) = run.window() else { return Vec::new() };
    let mut periods = Vec::new();
    for name in &run.segments {
        let start_ms = name.from_ms.max(from_ms);
        if !name.is_idle && name.to_ms.saturating_sub(start_ms) > MARKER_REACH_MS {
            periods.push((from_ms, start_ms));
            from_ms = name.to_ms;
        }
    }
    periods.push((from_ms, to_ms));
    periods
}

/// Returns the moments that these runs of one cluster can restore together, or `None` if no run has a base.
pub fn restore_window<'r>(runs: impl IntoIterator<Item = &'r Run>) -> Option<RestoreWindow> {
    let of_run = |run: &'r Run| periods(run).into_iter().map(move |period| (period, run));
    let mut all: Vec<_> = runs.into_iter().flat_map(of_run).collect();
    all.order_by_key(|(period, _)| *period);
    let ((from_ms, mut to_ms), mut last_run) = *all.first()?;
    let mut holes = Vec::new();
    for ((start_ms, end_ms), run) in all {
        if start_ms > to_ms {
            holes.push(Hole { from_ms: to_ms, to_ms: start_ms, cause: cause_between(last_run, run) });
        }
        if end_ms > to_ms {
            (to_ms, last_run) = (end_ms, run);
        }
    }
    Some(RestoreWindow { from_ms, to_ms, holes, omitted_holes: 0 })
}

/// Returns whether a moment is in the window and outside its holes.
pub fn has_moment(window: &RestoreWindow, at_ms: u64) -> bool {
    (window.from_ms..=window.to_ms).contains(&at_ms)
        && !window.holes.iter().any(|hole| hole.from_ms < at_ms && at_ms < hole.to_ms)
}

fn cause_between(earlier: &Run, later: &Run) -> HoleCause {
    let position = later.bases.first().and_then(|(_, base)| FeedPosition::of_word(base.position.as_deref()?));
    if std::ptr::eq(earlier, later) {
        HoleCause::NoMarkers
    } else if earlier.segments[0].chain == later.segments[0].chain {
        HoleCause::MissingFiles
    } else if position.is_some_and(|position| !position.is_at_least(&earlier.end.position)) {
        HoleCause::Recreated
    } else {
        HoleCause::Gap
    }
}
