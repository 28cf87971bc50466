//! Parses a moment in the past as people type it. It uses chrono, which reads the system's time zone safely
//! in a program with threads.

use std::time::{Duration, UNIX_EPOCH};

use chrono::{DateTime, Days, Local, LocalResult, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};

const FORMS: &str = "expected a time such as '10 minutes ago', 14:30, 'yesterday 2:30pm', '2026-12-24 14:30:05', \
                     2026-12-24T13:30:05Z or latest";
/// A number from here on is a Unix time in milliseconds. As seconds, it would be in the year 5138.
const MILLISECONDS_FROM: f64 = 1e11;
/// A smaller number, such as 1430 or 20261224, is not meant as a Unix time.
const SECONDS_FROM: f64 = 1e9;

/// The end of the year 9999, which is the last moment that RFC 3339 can express.
const LAST_MS: u64 = 253_402_300_799_999;

/// The value of `restore --at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The last moment that can be restored.
    Latest,
    /// Milliseconds since the Unix epoch.
    At(u64),
}

pub fn parse(text: &str) -> Result<Moment, String> {
    parse_at(text, &Local::now())
}

/// Formats a moment in UTC with milliseconds. [`parse`] accepts the result.
pub fn text(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// Like [`text`], and adds the local time if it differs.
pub fn text_with_local(ms: u64) -> String {
    match Local.timestamp_millis_opt(ms as i64).single().filter(|local| local.offset().local_minus_utc() != 0)
    {
        Some(local) => format!("{} ({} local time)", text(ms), local.format("%Y-%m-%d %H:%M:%S")),
        None => text(ms),
    }
}

fn parse_at<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<Moment, String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    if matches!(text.as_str(), "latest" | "now") {
        return Ok(Moment::Latest);
    }
    let ms = if let Some(span) = text.strip_suffix("ago").or_else(|| text.strip_prefix('-')) {
        let span = span
            .strip_prefix("an ")
            .or_else(|| span.strip_prefix("a "))
            .map_or(span.into(), |unit| format!("1{unit}"));
        let span = humantime::parse_duration(span.replace(" and ", " ").replace(',', " ").trim())
            .map_err(|_| FORMS)?;
        now.timestamp_millis().saturating_sub(i64::try_from(span.as_millis()).unwrap_or(i64::MAX))
    } else if let Some(number) =
        text.trim_start_matches('@').parse().ok().filter(|it| (SECONDS_FROM..1e14).contains(it))
    {
        (if number >= MILLISECONDS_FROM { number } else { number * 1000.0 }).round() as i64
    } else {
        on_calendar(&text, now)?
    };
    u64::try_from(ms).map(|ms| Moment::At(ms.min(LAST_MS))).map_err(|_| "that is before 1970".into())
}

fn on_calendar<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, String> {
    if let Some(utc) = ["z", "utc", "gmt"].iter().find_map(|zone| text.strip_suffix(zone)) {
        return in_zone(utc.trim(), &now.to_utc());
    }
    // A sign after the first colon starts an offset. Those before it belong to the date.
    match text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':')) {
        Some(sign) => {
            let (rest, offset) = text.split_at(sign);
            let offset = Some(offset).filter(|it| it.len() > 2).ok_or(FORMS)?;
            let offset: chrono::FixedOffset = format!("{offset:0<5}").parse().map_err(|_| FORMS)?;
            in_zone(rest.trim(), &now.with_timezone(&offset))
        }
        None => in_zone(text, now),
    }
}

fn in_zone<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, String> {
    let local = date_and_time(text, now.naive_local()).ok_or(FORMS)?;
    match now.timezone().from_local_datetime(&local) {
        LocalResult::Single(moment) => Ok(moment.timestamp_millis()),
        LocalResult::Ambiguous(one, other) => Err(format!(
            "the clocks were set back, so that time came twice; give {} or {}",
            one.fixed_offset().to_rfc3339(),
            other.fixed_offset().to_rfc3339()
        )),
        LocalResult::None => Err("the clocks skipped that time".into()),
    }
}

/// A time without a date is the last time that the clock showed it. A date without a time is its midnight.
fn date_and_time(text: &str, now: NaiveDateTime) -> Option<NaiveDateTime> {
    let yesterday = now.date().checked_sub_days(Days::new(1))?;
    let named = [("today", now.date()), ("yesterday", yesterday)];
    let named = named.iter().find_map(|(word, date)| Some((*date, text.strip_prefix(word)?)));
    let has_year = text.bytes().take(4).filter(u8::is_ascii_digit).count() == 4;
    let formats = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%Y%m%d"].iter().filter(|_| has_year);
    let Some((date, rest)) =
        named.or_else(|| formats.into_iter().find_map(|it| NaiveDate::parse_and_remainder(text, it).ok()))
    else {
        let time = time_of_day(text)?;
        return Some(if time <= now.time() { now.date() } else { yesterday }.and_time(time));
    };
    let rest = rest.trim_start_matches([' ', ',', 't', '_']).trim_start_matches("at ");
    Some(date.and_time(if rest.is_empty() { NaiveTime::MIN } else { time_of_day(rest)? }))
}

fn time_of_day(text: &str) -> Option<NaiveTime> {
    let mut text = text.replace(' ', "").replace(',', ".");
    if text.ends_with('m') && !text.contains(':') && text.is_ascii() && text.len() > 2 {
        text.insert_str(text.len() - 2, ":00");
    }
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%p", "%I:%M%p"].iter();
    let compact = ["%H%M%S%.f"].iter().filter(|_| text.len() >= 6);
    formats.chain(compact).find_map(|format| NaiveTime::parse_from_str(&text, format).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(typed: &str) -> Result<String, String> {
        let now = DateTime::parse_from_rfc3339("2026-12-24T15:00:00+01:00").unwrap();
        Ok(match parse_at(typed, &now)? {
            Moment::At(ms) => text(ms),
            Moment::Latest => "latest".into(),
        })
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        let same = |want: &str, all: &str| {
            all.split('|').for_each(|it| assert_eq!(parsed(it).as_deref(), Ok(want), "{it}"))
        };
        same("latest", "latest| NOW ");
        same(
            "2026-12-24T13:30:00.000Z",
            "30 minutes ago|30min ago|-30m|29 min and 60 s ago|14:30|2:30 PM|today at 14:30|2026-12-24 14:30|\
             2026/12/24 14:30:00|2026-12-24T13:30:00Z|2026-12-24t13:30:00.000z|2026-12-24 13:30 UTC|13:30 utc|\
             2026-12-24T08:30:00-05:00|2026-12-24 22:30:00 +0900|2026-12-24 22:30+09|20261224T133000Z|@1798119000|\
             1798119000000",
        );
        same("2026-12-24T13:00:00.000Z", "an hour ago|2pm");
        same("2026-12-23T15:00:00.000Z", "16:00|yesterday 4pm");
        same("2026-12-23T23:00:00.000Z", "2026-12-24|today|20261224");
        same("2026-12-24T13:30:05.250Z", "14:30:05.25|14:30:05,250|1798119005.25");
    }

    #[test]
    fn an_unclear_time_is_refused_with_examples() {
        for unclear in
            ["", "ago", "10 minutes", "1430", "12/11/10", "25:00", "2026-02-30", "14:30 CET", "14:30+", "ém"]
        {
            assert_eq!(parsed(unclear), Err(FORMS.into()), "{unclear}");
        }
        assert_eq!(parsed("100 years ago"), Err("that is before 1970".into()));
    }

    proptest::proptest! {
            #[test]
            fn a_printed_moment_reads_back(typed in "(yesterday|20|[0-9]{1,4}|[-+:./ tzé@]|pm|ago){0,9}") {
                if let Ok(moment) = parsed(&typed) {
    proptest::prop_assert_eq!(parsed(&moment), Ok(moment));
    }
            }
        }
}
