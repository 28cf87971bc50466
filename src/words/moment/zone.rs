//! Knows the abbreviations of time zones, and detects a `TZ` that chrono would silently ignore.

use std::path::Path;

use chrono::FixedOffset;

/// The directories in which chrono looks for the file of a zone.
const DIRECTORIES: [&str; 4] =
    ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo", "/usr/share/lib/zoneinfo"];

/// Offsets from UTC in minutes, with the abbreviations that `date` prints for them. An abbreviation can have
/// several offsets.
const ABBREVIATIONS: &[(i32, &[&str])] = &[
    (-600, &["hst"]),
    (-540, &["akst"]),
    (-480, &["pst", "akdt"]),
    (-420, &["mst", "pdt"]),
    (-360, &["cst", "mdt"]),
    (-300, &["est", "cdt"]),
    (-240, &["ast", "edt"]),
    (-180, &["adt"]),
    (0, &["wet"]),
    (60, &["cet", "west", "bst", "ist", "wat"]),
    (120, &["eet", "cest", "ist", "sast", "cat"]),
    (180, &["eest", "msk", "idt", "eat"]),
    (300, &["pkt"]),
    (330, &["ist"]),
    (420, &["wib"]),
    (480, &["cst", "pst", "hkt", "awst"]),
    (540, &["jst", "kst"]),
    (570, &["acst"]),
    (600, &["aest"]),
    (630, &["acdt"]),
    (660, &["aedt"]),
    (720, &["nzst"]),
    (780, &["nzdt"]),
];

/// Returns the offsets that an abbreviation in lower case can mean, or `None` if it is unknown.
pub fn offsets_named(name: &str) -> Option<Vec<FixedOffset>> {
    let rows = ABBREVIATIONS.iter().filter(|(_, names)| names.contains(&name));
    let offsets: Vec<_> = rows.filter_map(|(minutes, _)| FixedOffset::east_opt(minutes * 60)).collect();
    (!offsets.is_empty()).then_some(offsets)
}

/// Returns the value of `TZ` if it is set and describes no time zone.
pub fn unknown_in_environment() -> Option<String> {
    std::env::var("TZ").ok().filter(|value| !is_known(value))
}

fn is_known(value: &str) -> bool {
    let name = value.strip_prefix(':').unwrap_or(value);
    // A machine without the files of zones falls back to UTC, so the names of UTC need no file.
    matches!(name, "" | "localtime" | "UTC" | "Etc/UTC" | "GMT")
        || DIRECTORIES.iter().any(|directory| Path::new(directory).join(name).is_file())
        || is_posix_rule(value)
}

/// Recognises a rule such as `JST-9` or `CET-1CEST,M3.5.0,M10.5.0/3`. chrono needs the dates of summer time.
fn is_posix_rule(value: &str) -> bool {
    let after_name = match value.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>').map_or("", |(_, rest)| rest),
        None => value.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
    };
    let offset = after_name.trim_start_matches(['+', '-']);
    let summer = offset.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':');
    value.len() >= after_name.len() + 3
        && offset.starts_with(|c: char| c.is_ascii_digit())
        && (summer.is_empty() || summer.matches(',').count() == 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_zone_is_unknown_and_a_posix_rule_is_known() {
        for known in ["", "UTC", "JST-9", "<+03>-3", "CET-1CEST,M3.5.0,M10.5.0/3"] {
            assert!(is_known(known), "{known}");
        }
        for unknown in ["Europe/Berln", "Europe", "JST", "+09:00", "CET-1CEST", ":/no/such/file"] {
            assert!(!is_known(unknown), "{unknown}");
        }
    }
}
