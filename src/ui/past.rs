//! Renders a cluster's recent history in 80 columns: a graph for each metric and node, a heat map of the
//! slots, and the events.

use std::collections::BTreeMap;

use dkc_cluster::control::{HEAT_RANGES, Sample};
use dkc_cluster::ring::SLOTS;
use dkc_inventory::calendar;
use dkc_inventory::live::ClusterHistory;

use super::in_one_line;
use super::numbers::{self, bytes, duration, latency, rate};

/// Number of time steps in a graph. This many columns fit between the names and the numbers.
pub const STEPS: u64 = 48;
const HEAT_ROWS: usize = 8;
const EVENTS_SHOWN: usize = 30;
const BARS: [char; 9] = ['.', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const SHADES: [char; 5] = [' ', '░', '▒', '▓', '█'];

/// A metric to graph: its title, how to read it from a sample, and how to format it.
type Graph = (&'static str, fn(&Sample) -> u64, fn(u64) -> String);

const GRAPHS: [Graph; 9] = [
    ("operations/s", |item| item.per_s(item.operations), format_count),
    ("latency, 50 %", |item| item.p50_us, |us| latency(Some(us))),
    ("latency, 99 %", |item| item.p99_us, |us| latency(Some(us))),
    ("latency, 99.9 %", |item| item.p99_9_us, |us| latency(Some(us))),
    ("refusals", |item| item.refusals.values().sum(), format_count),
    ("leaders moved", |item| item.leaders_moved, format_count),
    ("bytes/s", |item| item.per_s(item.bytes), bytes),
    ("memory", |item| item.memory_bytes, bytes),
    ("disk", |item| item.disk_bytes, bytes),
];

fn format_count(count: u64) -> String {
    rate(Some(count))
}

fn format_clock_time(at_s: u64) -> String {
    let at = calendar::utc(at_s.saturating_mul(1000));
    at.map(|at| at.strftime("%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}

fn level_symbol(signs: &[char], value: u64, most: u64) -> char {
    signs[value.saturating_mul(signs.len() as u64 - 1).div_ceil(most.max(1)) as usize]
}

fn row(name: &str, signs: impl Iterator<Item = char>, end: &str) -> String {
    format!("  {name:<16} |{}| {end}", String::from_iter(signs)).trim_end().to_owned()
}

pub fn lines(past: &ClusterHistory) -> Vec<String> {
    let mut lines = vec![format!(
        "{} since {} UTC, {} a column; on the right the highest",
        past.cluster,
        format_clock_time(past.from_s),
        duration(past.step_s)
    )];
    lines.extend(past.missing.iter().map(|cause| format!("missing: {cause}")));
    lines.extend(GRAPHS.iter().flat_map(|graph| graph_lines(past, graph)));
    lines.extend(
        refusals_by_reason(past)
            .into_iter()
            .map(|(reason, times)| format!("refused {}: {reason}", numbers::count(times, "time"))),
    );
    lines.extend(heat_map_lines(past));
    lines.extend(event_lines(past));
    lines.iter().map(|line| in_one_line(line.as_bytes()).to_string()).collect()
}

/// Draws one metric for all nodes on the same scale. Returns no lines if the metric was always 0.
fn graph_lines(past: &ClusterHistory, (title, value, unit): &Graph) -> Vec<String> {
    let highest = |samples: &[Option<Sample>]| samples.iter().flatten().map(value).max().unwrap_or(0);
    let Some(most @ 1..) = past.nodes.iter().map(|node| highest(&node.samples)).max() else {
        return Vec::new();
    };
    let bar =
        |sample: &Option<Sample>| sample.as_ref().map_or(' ', |item| level_symbol(&BARS, value(item), most));
    let rows = past
        .nodes
        .iter()
        .map(|node| row(&node.node, node.samples.iter().map(bar), &unit(highest(&node.samples))));
    std::iter::once(title.to_string()).chain(rows).collect()
}

fn refusals_by_reason(past: &ClusterHistory) -> BTreeMap<&str, u64> {
    let mut sums = BTreeMap::new();
    for (reason, times) in
        past.nodes.iter().flat_map(|node| node.samples.iter().flatten()).flat_map(|item| &item.refusals)
    {
        *sums.entry(reason.as_str()).or_default() += times;
    }
    sums
}

fn heat_map_lines(past: &ClusterHistory) -> Vec<String> {
    let Some(hottest) = past.hottest else { return Vec::new() };
    let most = past.heat.iter().flatten().copied().max().unwrap_or(0);
    let (ranges, slots) = (HEAT_RANGES / HEAT_ROWS, SLOTS as usize / HEAT_ROWS);
    let rows = (0..HEAT_ROWS).map(|at| {
        let shade = |step: &Vec<u64>| {
            level_symbol(&SHADES, step[at * ranges..][..ranges].iter().copied().max().unwrap_or(0), most)
        };
        row(&format!("{}-{}", at * slots, (at + 1) * slots - 1), past.heat.iter().map(shade), "")
    });
    let title =
        format!("slots; the hottest is {}, with {} operations in a minute", hottest.slot, hottest.operations);
    std::iter::once(title).chain(rows).collect()
}

fn event_lines(past: &ClusterHistory) -> Vec<String> {
    let mut marks = vec![' '; past.heat.len()];
    past.events.iter().filter_map(|event| past.step_of(event.at_s)).for_each(|step| marks[step] = '^');
    let mut lines = vec!["events".to_owned(), row("", marks.into_iter(), "")];
    let earlier = past.events.len().saturating_sub(EVENTS_SHOWN);
    lines.extend((earlier > 0).then(|| format!("  {earlier} earlier ones: status --since TIME -o json")));
    lines.extend(
        past.events[earlier..]
            .iter()
            .map(|event| format!("  {}  {}", format_clock_time(event.at_s), event.what)),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_tells_missing_samples_from_zero_load_and_omits_out_of_range_times() {
        let minute = |at_s, operations| Sample { at_s, covered_ms: 60_000, operations, ..Sample::default() };
        let mut past = ClusterHistory::new("c0".into(), 810, 180, STEPS);
        past.add(
            "c0-0".into(),
            vec![minute(0, 9), minute(600, 0), minute(720, 300), minute(780, 600), minute(u64::MAX, 9)],
        );
        assert_eq!(lines(&past)[1..4], ["operations/s", "  c0-0             |. ▄█| 10", "events"]);
    }
}
