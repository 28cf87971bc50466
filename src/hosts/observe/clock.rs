//! Compares a host's clock with this machine's clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc_inventory::planning::CLOCK_OFFSET_MAX_MS;

use crate::hosts::fleet::{Host, HostError, Script};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the host's clock minus this machine's clock, and the maximum error of that offset, in
/// milliseconds.
pub(crate) async fn offset_and_uncertainty_ms(host: &Host) -> Result<(i64, i64), HostError> {
    let sent_ns = now_ns();
    let text = include_str!("scripts/clock.sh");
    let script = Script::new("the clock", text, &[], SCRIPT_TIMEOUT);
    let output = host.must(script).await?;
    offset_from_output(&output.text(), sent_ns)
        .ok_or_else(|| host.script_error("the clock", 0, &output.stdout))
}

/// Like [`offset_and_uncertainty_ms`], for the output of a script that included `clock.sh` and has just
/// ended.
pub(crate) fn offset_from_output(output: &str, sent_ns: i128) -> Option<(i64, i64)> {
    offset_and_error(output.lines().find_map(|line| line.strip_prefix("clock\t"))?, sent_ns, now_ns())
}

/// Returns whether a rough reading proves that the clock is good enough for every plan.
pub(crate) fn is_surely_acceptable((offset_ms, uncertainty_ms): (i64, i64)) -> bool {
    offset_ms.saturating_abs().saturating_add(uncertainty_ms) <= CLOCK_OFFSET_MAX_MS
}

/// Computes the offset and its error. The host read its clock at an unknown moment between `sent_ns` and
/// `answered_ns`.
fn offset_and_error(output: &str, sent_ns: i128, answered_ns: i128) -> Option<(i64, i64)> {
    let (remote_time, step) = output.trim().split_once(' ')?;
    let (remote_time, step) =
        (i128::from(remote_time.parse::<u64>().ok()?), i128::from(step.parse::<u32>().ok()?));
    let (least, most) = (remote_time - answered_ns, remote_time + step - sent_ns);
    let half_in_ms = |ns: i128| i64::try_from(ns / 2_000_000).ok();
    Some((half_in_ms(least + most)?, half_in_ms((most - least).abs())?))
}

pub(crate) fn now_ns() -> i128 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i128)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i128 = 1_000_000;

    #[test]
    fn a_correct_clock_is_within_the_uncertainty_whenever_it_is_read() {
        let second = 1_800_000_000_000 * MS;
        for (sent_ms, read_ms, answered_ms) in [(-6, 0, 2), (0, 999, 1_004), (0, 1_900, 2_000), (0, 1, 2_000)]
        {
            let at = |ms: i128| second + ms * MS;
            let whole_seconds = at(read_ms / 1_000 * 1_000);
            for output in [format!("{} 0\n", at(read_ms)), format!("{whole_seconds} 1000000000\n")] {
                let (offset, uncertainty) = offset_and_error(&output, at(sent_ms), at(answered_ms)).unwrap();
                assert!(offset.abs() <= uncertainty, "{output}: {offset} ± {uncertainty}");
            }
        }
    }

    #[test]
    fn an_imprecise_clock_offset_is_accepted_only_if_its_whole_error_range_is_acceptable() {
        assert!(is_surely_acceptable((-29_000, 1_000)));
        assert!(!is_surely_acceptable((-29_000, 1_001)));
        assert!(!is_surely_acceptable((i64::MAX, 1)));
    }

    #[test]
    fn a_wrong_clock_is_reported_and_malformed_output_is_refused() {
        assert_eq!(offset_and_error("9010000000 0\n", 5_000 * MS, 5_020 * MS), Some((4_000, 10)));
        assert_eq!(offset_and_error("2000000000 1000000000\n", 5_000 * MS, 5_020 * MS), Some((-2_510, 510)));
        assert_eq!(offset_and_error("date: not found", 0, 0), None);
    }
}
