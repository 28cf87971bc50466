//! Selects the log lines that `logs --since` shows, by the time that each line carries.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc_inventory::calendar;

use crate::words::arguments::parse_duration;
use crate::words::moment::{self, Moment};

/// The text before the time of a line in `log_format=json`.
const JSON_TIME: &str = "{\"timestamp\":\"";

/// Parses a period that ends now, or the moment at which it begins.
pub(crate) fn parse_since(text: &str) -> Result<SystemTime, String> {
    if let Ok(period) = parse_duration(text) {
        return Ok(SystemTime::now().checked_sub(period).unwrap_or(UNIX_EPOCH));
    }
    match moment::parse(text)? {
        Moment::At(ms) => Ok(UNIX_EPOCH + Duration::from_millis(ms)),
        Moment::Latest => Ok(SystemTime::now()),
    }
}

/// A filter for the lines of one node, in their order.
pub(crate) struct Since {
    /// It becomes `None` at the first line that is new enough.
    start: Option<SystemTime>,
}

impl Since {
    pub(crate) fn new(start: Option<SystemTime>) -> Since {
        Since { start }
    }

    /// A line without a time, such as a part of a backtrace, belongs to the line before it.
    pub(crate) fn admits(&mut self, line: &str) -> bool {
        let first = line.strip_prefix(JSON_TIME).unwrap_or(line).split([' ', '"']).next().unwrap_or_default();
        self.start.take_if(|start| {
            calendar::parse(first).is_some_and(|ms| UNIX_EPOCH + Duration::from_millis(ms) >= *start)
        });
        self.start.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_shown_from_the_first_one_that_is_recent_enough() {
        for [before, after] in [["", " INFO started"], [JSON_TIME, "\",\"level\":\"INFO\"}"]] {
            let mut since = Since::new(parse_since("2026-01-24T14:30:00Z").ok());
            let line = |time: &str| format!("{before}2026-01-24T{time}.000123Z{after}");
            let lines = [line("14:29:59"), "  at old.rs:1".into(), line("14:30:00"), "  at new.rs:1".into()];
            assert_eq!(lines.map(|line| since.admits(&line)), [false, false, true, true]);
        }
    }
}
