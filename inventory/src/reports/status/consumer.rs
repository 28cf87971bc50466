//! Describes a standby or a continuous backup in the status of the cluster that it follows.
//!
//! *Invariant:* a moment is called restorable only if the follower has checked its files.

use dkc_cluster::feed::{BackupCheck, ConsumerKind, ConsumerStatus, LAG_WARNING_MS, RestoreWindow};

use crate::edit::counted;
use crate::wording::calendar::to_the_millisecond;
use crate::wording::duration::duration;

/// Describes a lag. `None` stands for a follower without a complete copy.
pub(super) fn lag_text(lag_ms: Option<u64>) -> String {
    lag_ms.map_or("still copying".into(), |ms| format!("{} s behind", ms.div_ceil(1000)))
}

pub(super) fn describe(consumer: &ConsumerStatus) -> String {
    let name = &consumer.name;
    let lag = format!("{name} is {}", lag_text((!consumer.is_copying).then_some(consumer.lag_ms)));
    let Some(BackupCheck { checked_ms, window, problem, lost_ms }) = &consumer.check else {
        let is_unchecked = consumer.kind == ConsumerKind::Backup && !consumer.is_copying;
        return if is_unchecked { format!("{lag}, and reports no check of its files") } else { lag };
    };
    let mut parts = match window {
        Some(window) => vec![lag, window_text(window)],
        None if problem.is_none() => vec![format!("{name} is {}", lag_text(None))],
        None => vec![format!("{name} has no moment that is known to be restorable")],
    };
    parts.extend(
        lost_ms.map(|ms| format!("files were found missing or damaged at {}", to_the_millisecond(ms))),
    );
    if consumer.silent_ms > LAG_WARNING_MS {
        parts.push(format!("not checked since {}", to_the_millisecond(*checked_ms)));
    }
    parts.join(", ")
}

/// Describes a continuous backup with all the warnings of [`describe`], but without its name and any times.
pub(super) fn describe_briefly(backup: &ConsumerStatus) -> String {
    let lag = if backup.is_copying {
        lag_text(None)
    } else {
        format!("{} behind", duration(backup.lag_ms.div_ceil(1000)))
    };
    let Some(BackupCheck { window, problem, lost_ms, .. }) = &backup.check else {
        return if backup.is_copying { lag } else { format!("{lag}, files not checked") };
    };
    let mut parts = vec![match window {
        Some(_) => lag,
        None if problem.is_none() => lag_text(None),
        None => "not known to be restorable".into(),
    }];
    let holes = window.as_ref().map_or(0, hole_count);
    parts.extend((holes > 0).then(|| counted(holes, "hole")));
    parts.extend(lost_ms.map(|_| "files were missing or damaged".into()));
    if backup.silent_ms > LAG_WARNING_MS {
        parts.push(format!("not checked for {}", duration(backup.silent_ms / 1000)));
    }
    parts.join(", ")
}

fn hole_count(window: &RestoreWindow) -> u64 {
    window.omitted_holes.saturating_add(window.holes.len() as u64)
}

fn window_text(window: &RestoreWindow) -> String {
    let full_text = format!(
        "restorable from {} to {}",
        to_the_millisecond(window.from_ms),
        to_the_millisecond(window.to_ms)
    );
    let Some(last) = window.holes.last() else { return full_text };
    let holes = match hole_count(window) {
        1 => "a hole".into(),
        count => format!("{count} holes, the last"),
    };
    format!(
        "{full_text} with {holes} from {} to {} ({})",
        to_the_millisecond(last.from_ms),
        to_the_millisecond(last.to_ms),
        last.cause
    )
}

#[cfg(test)]
mod tests {
    use dkc_cluster::feed::{Hole, HoleCause};

    use super::*;

    #[test]
    fn only_a_checked_backup_is_called_restorable() {
        let status = |silent_ms, check| {
            let (name, kind) = ("b".into(), ConsumerKind::Backup);
            ConsumerStatus { name, kind, lag_ms: 4_000, is_copying: false, silent_ms, check }
        };
        let text = |silent_ms, check| {
            describe(&status(silent_ms, check)).replace("1970-01-01T00:00:", "").replace(".000Z", "")
        };
        let brief = |silent_ms, check| describe_briefly(&status(silent_ms, check));
        assert_eq!(brief(0, None), "4 s behind, files not checked");
        assert_eq!(text(0, None), "b is 4 s behind, and reports no check of its files");

        let hole = Hole { from_ms: 20_000, to_ms: 30_000, cause: HoleCause::MissingFiles };
        let check = |holes: usize| {
            let window =
                RestoreWindow { from_ms: 10_000, to_ms: 40_000, holes: vec![hole; holes], omitted_holes: 0 };
            Some(
                BackupCheck { checked_ms: 41_000, window: Some(window), ..BackupCheck::default() }
                    .truncated(),
            )
        };
        let full_text = "b is 4 s behind, restorable from 10 to 40";
        assert_eq!(text(0, check(0)), full_text);
        assert_eq!(text(61_000, check(0)), format!("{full_text}, not checked since 41"));
        let last = "from 20 to 30 (files are missing or damaged)";
        assert_eq!(text(0, check(1)), format!("{full_text} with a hole {last}"));
        assert_eq!(text(0, check(40)), format!("{full_text} with 40 holes, the last {last}"));

        let lost = BackupCheck { problem: Some("p".into()), lost_ms: Some(50_000), ..BackupCheck::default() };
        assert_eq!(brief(0, check(0)), "4 s behind");
        assert_eq!(brief(61_000, check(40)), "4 s behind, 40 holes, not checked for 1 min");
        assert_eq!(brief(0, Some(lost.clone())), "not known to be restorable, files were missing or damaged");
        assert_eq!(
            text(0, Some(lost)),
            "b has no moment that is known to be restorable, files were found missing or damaged at 50"
        );
    }
}
