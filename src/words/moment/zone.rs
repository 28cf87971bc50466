//! Knows the abbreviations of time zones.

use jiff::tz::Offset;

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
pub(crate) fn offsets_named(name: &str) -> Option<Vec<Offset>> {
    let rows = ABBREVIATIONS.iter().filter(|(_, names)| names.contains(&name));
    let offsets: Vec<_> = rows.filter_map(|(minutes, _)| Offset::from_seconds(minutes * 60).ok()).collect();
    (!offsets.is_empty()).then_some(offsets)
}
