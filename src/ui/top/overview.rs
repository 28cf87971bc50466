//! Draws the overview of a cluster: its state, the ring, load graphs, running merges and splits, and one
//! list.

use dkc_base::ids::MemberNo;
use dkc_cluster::control::ACTIVITY_ROWS_MAX;
use dkc_cluster::ring::SLOTS;
use dkc_inventory::live::{ClusterMonitor, Dashboard, Event, Rates, TabletLine};
use dkc_inventory::status::State;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Borders, Clear, LineGauge, Paragraph, Row, Sparkline, Table, TableState};

use super::view::{PANES, Pane, View};
use crate::ui::numbers::{bytes, duration, interval, latency, memory, rate};
use crate::ui::{activity, in_one_line};

/// Height of the graphs, including their titles.
const CURVES_ROWS: u16 = 4;
/// Number of recent events shown below the list, unless the list itself shows events.
const EVENTS_SHOWN: u16 = 4;
/// Colours of servers in the picture of the ring.
const SERVER_COLORS: [Color; 6] =
    [Color::Cyan, Color::Yellow, Color::Green, Color::Magenta, Color::Blue, Color::Red];

const HELP: [&str; 13] = [
    "Tab, arrows   next list; choose a row",
    "Enter         open the row",
    "Esc           back",
    "a             slow commands, hot and big keys, busy clients",
    "d             the last day; arrows scroll",
    "p, Space      pause, go on",
    "+, -          refresh slower, faster",
    "q, Ctrl-C     end",
    "",
    "000, 0>3      in the ring: No.0 leads; it sends a replica to No.3",
    "leads/holds   tablets it leads / replicas it holds",
    "p50, p99      half of the writes, 99 of 100, took no longer",
    "any key ends this help",
];

/// Chooses the colours, or plain styles if colour is disabled.
#[derive(Clone, Copy)]
pub(crate) struct Palette {
    pub has_color: bool,
}

impl Palette {
    pub(crate) fn color(self, color: Color) -> Style {
        if self.has_color { Style::new().fg(color) } else { Style::new() }
    }

    pub(crate) fn state(self, state: State) -> Style {
        self.color(match state {
            State::Running => Color::Green,
            State::Merging | State::Maintenance => Color::Cyan,
            State::Degraded | State::Unknown => Color::Yellow,
            State::Stopped | State::Error => Color::Red,
        })
    }

    fn server(self, number: MemberNo) -> Style {
        self.color(SERVER_COLORS[number.0 as usize % SERVER_COLORS.len()])
    }
}

pub(crate) fn draw(
    frame: &mut Frame<'_>,
    live: &ClusterMonitor,
    dashboard: &Dashboard,
    view: &View,
    palette: Palette,
) {
    let moving = moving_rows(dashboard);
    let events = if view.pane == Pane::Events { 0 } else { EVENTS_SHOWN };
    let worst = activity::lines(&live.activity, 1);
    let [head, ring, curves, moves, causes, tabs, list, below, keys] = Layout::vertical([
        Constraint::Length(2),
        Constraint::Length(2),
        Constraint::Length(CURVES_ROWS),
        Constraint::Length(moving),
        Constraint::Length(worst.len() as u16),
        Constraint::Length(1),
        Constraint::Min(3),
        Constraint::Length(events),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(Paragraph::new(heading(dashboard, palette).to_vec()), head);
    frame.render_widget(Paragraph::new(ring_lines(&dashboard.tablets, ring.width, palette)), ring);
    draw_curves(frame, live, curves, palette);
    draw_moves(frame, dashboard, moves, palette);
    frame.render_widget(Text::from_iter(worst), causes);
    frame.render_widget(Paragraph::new(tab_line(live, dashboard, view)), tabs);
    draw_list(frame, live, dashboard, view, palette, list);
    let newest = live.events.iter().rev().take(usize::from(events));
    let newest: Vec<Line<'_>> = newest.map(|event| event_line(event, live, palette)).collect();
    frame.render_widget(Paragraph::new(newest), below);
    frame.render_widget(Paragraph::new(shortcuts_line(view)), keys);
}

fn heading(dashboard: &Dashboard, palette: Palette) -> [Line<'static>; 2] {
    let state = palette.state(dashboard.state).add_modifier(Modifier::BOLD);
    let ring = dashboard.ring_version.map(|version| format!("  ring {version}")).unwrap_or_default();
    let rates = describe_rates(dashboard.rates.as_ref());
    [
        Line::from(vec![
            Span::styled(format!("{}: {}", dashboard.name, dashboard.state), state),
            Span::raw(format!("{ring}  {rates}")),
        ]),
        Line::raw(in_one_line(dashboard.trouble.as_ref().unwrap_or(&dashboard.words).as_bytes())),
    ]
}

fn shortcuts_line(view: &View) -> String {
    let pace = if view.is_paused { "paused".into() } else { format!("every {}", interval(view.interval)) };
    format!("q end  Tab list  Enter open  a activity  d day  p pause  +/- {pace}  ? help")
}

fn describe_rates(rates: Option<&Rates>) -> String {
    let Some(rates) = rates else { return "measuring".into() };
    let quantile = |per_mille| latency(rates.write_latency.per_mille_us(per_mille));
    format!(
        "{} reads/s  {} writes/s  write p50 {} p99 {}",
        rate(Some(rates.reads_per_s)),
        rate(Some(rates.writes_per_s)),
        quantile(500),
        quantile(990)
    )
}

/// Draws the slots from left to right in two lines. The first marks where each tablet begins. The second
/// shows the leader's member number, or `0>3` while member 0 sends a replica to member 3.
fn ring_lines(tablets: &[TabletLine], width: u16, palette: Palette) -> Vec<Line<'static>> {
    let width = u32::from(width);
    let of_column = |column: u32| {
        let slot = (u64::from(column) * u64::from(SLOTS) / u64::from(width.max(1))) as u32;
        tablets.iter().find(|tablet| (tablet.slots.0..tablet.slots.0 + tablet.slots.1).contains(&slot))
    };
    let columns: Vec<Option<&TabletLine>> = (0..width).map(of_column).collect();
    let leaders =
        columns.iter().enumerate().map(|(column, tablet)| match tablet.and_then(|tablet| tablet.leader) {
            Some(_)
                if column % 4 > 0
                    && let Some(learner) = tablet.and_then(|tablet| tablet.learners.first()) =>
            {
                let sign = [">", &last_digit(*learner), " "][column % 4 - 1].to_owned();
                Span::styled(sign, palette.server(*learner))
            }
            Some(number) => Span::styled(last_digit(number), palette.server(number)),
            None => Span::styled("-", palette.color(Color::Red)),
        });
    vec![Line::raw(tablet_marks(&columns)), Line::from(leaders.collect::<Vec<_>>())]
}

fn last_digit(number: MemberNo) -> String {
    (number.0 % 10).to_string()
}

/// Marks the start of each tablet, as in `|0      |1      |2     `. Ids are shown where they fit.
fn tablet_marks(columns: &[Option<&TabletLine>]) -> String {
    let mut marks = String::new();
    let mut last = None;
    for (column, tablet) in columns.iter().enumerate() {
        let id = tablet.map(|tablet| tablet.tablet);
        if id == last && column > 0 {
            if marks.chars().count() <= column {
                marks.push(' ');
            }
            continue;
        }
        last = id;
        marks = marks.chars().take(column).collect();
        marks.push('|');
        marks.push_str(&id.map(|id| id.to_string()).unwrap_or_default());
    }
    marks.chars().take(columns.len()).collect()
}

fn draw_curves(frame: &mut Frame<'_>, live: &ClusterMonitor, area: Rect, palette: Palette) {
    let [left, right] = Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)]).areas(area);
    let now = |numbers: &std::collections::VecDeque<u64>| numbers.back().copied();
    let operations = format!(" operations/s {} ", rate(now(&live.operations)));
    let p99 = format!(" write p99 {} ", latency(now(&live.write_p99_us).filter(|us| *us > 0)));
    for (title, numbers, color, area) in
        [(operations, &live.operations, Color::Cyan, left), (p99, &live.write_p99_us, Color::Yellow, right)]
    {
        let width = usize::from(area.width);
        let shown: Vec<u64> = numbers.iter().skip(numbers.len().saturating_sub(width)).copied().collect();
        let block = Block::new().borders(Borders::TOP).title(title);
        frame.render_widget(Sparkline::default().block(block).data(shown).style(palette.color(color)), area);
    }
}

fn moving_rows(dashboard: &Dashboard) -> u16 {
    u16::from(dashboard.merge.is_some()) + u16::from(!dashboard.splits.is_empty())
}

fn draw_moves(frame: &mut Frame<'_>, dashboard: &Dashboard, area: Rect, palette: Palette) {
    let mut rows = area.rows();
    if let Some(merge) = &dashboard.merge
        && let Some(row) = rows.next()
    {
        let share = match merge.bytes {
            0 => merge.tablets_done as f64 / merge.tablets.max(1) as f64,
            bytes => merge.bytes_done as f64 / bytes as f64,
        };
        let gauge =
            LineGauge::default().ratio(share.clamp(0.0, 1.0)).label(in_one_line(merge.words().as_bytes()));
        frame.render_widget(gauge.filled_style(palette.color(Color::Cyan)), row);
    }
    if !dashboard.splits.is_empty()
        && let Some(row) = rows.next()
    {
        frame.render_widget(Paragraph::new(format!("splitting {}", dashboard.splits.join(", "))), row);
    }
}

fn tab_line(live: &ClusterMonitor, dashboard: &Dashboard, view: &View) -> Line<'static> {
    let tab = |pane: Pane| {
        let (name, count) = match pane {
            Pane::Servers => ("servers", dashboard.servers.len()),
            Pane::Tablets => ("tablets", dashboard.tablets.len()),
            Pane::Slaves => ("slaves", dashboard.slaves.len()),
            Pane::Events => ("events", live.events.len()),
        };
        let style =
            if pane == view.pane { Style::new().add_modifier(Modifier::REVERSED) } else { Style::new() };
        [Span::styled(format!(" {name} {count} "), style), Span::raw(" ")]
    };
    Line::from(PANES.into_iter().flat_map(tab).collect::<Vec<_>>())
}

fn draw_list(
    frame: &mut Frame<'_>,
    live: &ClusterMonitor,
    dashboard: &Dashboard,
    view: &View,
    palette: Palette,
    area: Rect,
) {
    let (head, widths, rows): (&[&str], &[u16], Vec<Row<'static>>) = match view.pane {
        Pane::Servers => {
            (&SERVER_HEAD, &SERVER_WIDTHS, dashboard.servers.iter().map(|s| server_row(s, palette)).collect())
        }
        Pane::Tablets => (&TABLET_HEAD, &TABLET_WIDTHS, dashboard.tablets.iter().map(tablet_row).collect()),
        Pane::Slaves => {
            (&SLAVE_HEAD, &SLAVE_WIDTHS, dashboard.slaves.iter().map(|s| slave_row(s, palette)).collect())
        }
        Pane::Events => {
            let newest_first = live.events.iter().rev();
            (
                &[""],
                &[1],
                newest_first.map(|event| Row::new(vec![event_line(event, live, palette)])).collect(),
            )
        }
    };
    let widths = match view.pane {
        Pane::Servers => fit_columns(widths, &SERVER_HIDE_ORDER, area.width),
        // A slave that joined with a token has an id of seven or more digits.
        Pane::Slaves => {
            let digits = dashboard.slaves.iter().map(|slave| slave.id.to_string().len() as u16);
            std::iter::once(digits.fold(widths[0], u16::max)).chain(widths[1..].iter().copied()).collect()
        }
        _ => widths.to_vec(),
    };
    // The last column takes the remaining width.
    let (last, before) = widths.split_last().unwrap_or((&1, &[]));
    let widths = before.iter().map(|width| Constraint::Length(*width)).chain([Constraint::Min(*last)]);
    let table = Table::new(rows, widths).row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let table = match view.pane {
        Pane::Events => table,
        _ => table.header(Row::new(head.iter().map(|word| Line::raw(*word))).style(Modifier::BOLD)),
    };
    let mut state = TableState::new().with_selected(Some(view.row));
    frame.render_stateful_widget(table, area, &mut state);
}

const SERVER_HEAD: [&str; 10] =
    ["No.", "state", "address", "reads/s", "writes/s", "p50", "p99", "leads/holds", "memory", "what"];
const SERVER_WIDTHS: [u16; 10] = [4, 9, 21, 8, 8, 7, 7, 11, 15, 10];
/// Indexes of the columns to hide on a narrow terminal, in this order: memory, p50, leads/holds.
const SERVER_HIDE_ORDER: [usize; 3] = [8, 5, 7];

/// Hides the `spare` columns one by one until the other columns fit without being truncated.
fn fit_columns(widths: &[u16], spare: &[usize], available: u16) -> Vec<u16> {
    let mut widths = widths.to_vec();
    for column in spare {
        let gaps = widths.len() as u16 - 1;
        if widths.iter().sum::<u16>() + gaps > available {
            widths[*column] = 0;
        }
    }
    widths
}

fn server_row(server: &dkc_inventory::live::ServerLine, palette: Palette) -> Row<'static> {
    let rates = server.rates.as_ref();
    let quantile = |per_mille| latency(rates.and_then(|rates| rates.write_latency.per_mille_us(per_mille)));
    let load = server.leads.zip(server.replicas).map(|(leads, holds)| format!("{leads}/{holds}"));
    let memory = server.said.as_deref().map(memory);
    Row::new(vec![
        Line::raw(server.number.to_string()),
        Line::styled(server.state.to_string(), palette.state(server.state)),
        Line::raw(server.address.clone()),
        Line::raw(rate(rates.map(|rates| rates.reads_per_s))),
        Line::raw(rate(rates.map(|rates| rates.writes_per_s))),
        Line::raw(quantile(500)),
        Line::raw(quantile(990)),
        Line::raw(load.unwrap_or_default()),
        Line::raw(memory.unwrap_or_default()),
        Line::raw(in_one_line(server.what.as_bytes())),
    ])
}

const TABLET_HEAD: [&str; 8] =
    ["tablet", "leader", "voters", "operations/s", "records", "size", "lag", "slots"];
const TABLET_WIDTHS: [u16; 8] = [7, 7, 12, 13, 10, 8, 8, 12];

fn tablet_row(tablet: &TabletLine) -> Row<'static> {
    let (first, count) = tablet.slots;
    Row::new(vec![
        tablet.tablet.to_string(),
        tablet.leader.map_or("-".into(), |number| number.to_string()),
        voters(tablet),
        rate(tablet.operations_per_s),
        tablet.records.to_string(),
        bytes(tablet.bytes),
        tablet.lag.to_string(),
        format!("{first}-{}", first + count.saturating_sub(1)),
    ])
}

/// Lists a tablet's replicas, as in `0 1 2 +3`. A `+` marks a learner.
pub(crate) fn voters(tablet: &TabletLine) -> String {
    let voters = tablet.voters.iter().map(MemberNo::to_string);
    let learners = tablet.learners.iter().map(|number| format!("+{number}"));
    voters.chain(learners).collect::<Vec<_>>().join(" ")
}

const SLAVE_HEAD: [&str; 8] = ["id", "state", "host", "operations/s", "p99", "clients", "servers", "what"];
const SLAVE_WIDTHS: [u16; 8] = [4, 9, 21, 13, 7, 8, 8, 10];

fn slave_row(slave: &dkc_inventory::live::SlaveLine, palette: Palette) -> Row<'static> {
    let if_reported = |text: String| Line::raw(if slave.said.is_some() { text } else { "-".into() });
    let p99 = slave.latency.as_ref().and_then(|latency| latency.per_mille_us(990));
    Row::new(vec![
        Line::raw(slave.id.to_string()),
        Line::styled(slave.state.to_string(), palette.state(slave.state)),
        Line::raw(slave.address.clone()),
        Line::raw(rate(slave.operations_per_s)),
        Line::raw(latency(p99)),
        if_reported(slave.connections.to_string()),
        if_reported(format!("{}/{}", slave.servers.0, slave.servers.1)),
        Line::raw(in_one_line(slave.what.as_bytes())),
    ])
}

/// Formats an event with its age.
fn event_line(event: &Event, live: &ClusterMonitor, palette: Palette) -> Line<'static> {
    let newest = live.events.back().map_or(event.at_ms, |newest| newest.at_ms);
    let ago = match (live.now_ms().unwrap_or(newest).saturating_sub(event.at_ms)) / 1_000 {
        0 => "now".into(),
        seconds => format!("{} ago", duration(seconds)),
    };
    let style = if event.is_bad { palette.color(Color::Red) } else { Style::new() };
    Line::styled(format!("{ago:>10}  {}", in_one_line(event.words.as_bytes())), style)
}

/// Fills the screen with all slow commands, hot keys, big keys and busy clients that fit.
pub(crate) fn draw_activity(frame: &mut Frame<'_>, live: &ClusterMonitor) {
    let [list, keys] = Layout::vertical([Constraint::Min(0), Constraint::Length(1)]).areas(frame.area());
    let mut choices = (1..=ACTIVITY_ROWS_MAX).rev().map(|rows| activity::lines(&live.activity, rows));
    let mut lines = choices.find(|lines| lines.len() <= usize::from(list.height)).unwrap_or_default();
    if lines.is_empty() {
        lines.push("no registered slave reports recent requests".into());
    }
    frame.render_widget(Text::from_iter(lines), list);
    frame.render_widget(Text::raw("q end  Esc back  p pause"), keys);
}

pub(crate) fn draw_help(frame: &mut Frame<'_>) {
    let width = HELP.iter().map(|line| line.len()).max().unwrap_or(0) as u16 + 4;
    let height = HELP.len() as u16 + 2;
    let area = frame.area();
    let area = Rect {
        x: area.width.saturating_sub(width) / 2,
        y: area.height.saturating_sub(height) / 2,
        width: width.min(area.width),
        height: height.min(area.height),
    };
    let lines: Vec<Line<'_>> = HELP.iter().map(|line| Line::raw(format!(" {line}"))).collect();
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(lines).block(Block::bordered().title(" keys ")), area);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tutorials_picture_of_a_moving_replica_matches_the_screen() {
        let tablet = |(id, learners): (u16, &[u32])| TabletLine {
            tablet: dkc_base::ids::TabletId(id),
            slots: (u32::from(id) * 5461, 5461),
            leader: Some(MemberNo(id.into())),
            voters: Vec::new(),
            learners: learners.iter().copied().map(MemberNo).collect(),
            records: 0,
            bytes: 0,
            operations_per_s: None,
            lag: 0,
        };
        let lines =
            ring_lines(&[(0, &[3][..]), (1, &[]), (2, &[])].map(tablet), 48, Palette { has_color: false });
        let drawn = format!("{}\n{}\n", lines[0].to_string().trim_end(), lines[1]);
        for page in ["docs/src/tutorial.md", "docs/ja/src/tutorial.md"] {
            assert!(
                drawn.contains("0>3") && std::fs::read_to_string(page).unwrap().contains(&drawn),
                "{drawn}"
            );
        }
    }

    #[test]
    fn a_narrow_terminal_shows_whole_addresses_and_fewer_columns() {
        let check = |available: u16, gone: &[usize]| {
            let widths = fit_columns(&SERVER_WIDTHS, &SERVER_HIDE_ORDER, available);
            let without: Vec<usize> = (0..widths.len()).filter(|column| widths[*column] == 0).collect();
            assert_eq!(without, gone, "{available}");
            assert!(widths.iter().sum::<u16>() + widths.len() as u16 - 1 <= available);
        };
        check(120, &[]);
        check(100, &[8]);
        check(80, &[5, 7, 8]);
    }
}
