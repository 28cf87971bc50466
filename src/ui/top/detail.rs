//! Draws the full-screen details of one server, tablet or slave.

use dkc_cluster::control::{Latency, NodeStatus, ServerStatus, SlaveStatus};
use dkc_inventory::live::{Dashboard, ServerLine, SlaveLine, TabletLine};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Modifier;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Wrap};

use super::overview::{Palette, voters};
use super::view::{Subject, View};
use crate::ui::in_one_line;
use crate::ui::numbers::{self, bytes, duration, latency, rate};

/// Lines that each show a label and its value, in two columns.
struct Fields(Vec<Line<'static>>);
impl Fields {
    fn add(&mut self, name: &str, value: impl AsRef<str>) {
        if !value.as_ref().is_empty() {
            self.0.push(Line::raw(format!("{name:<18}{}", in_one_line(value.as_ref().as_bytes()))));
        }
    }
    fn head(&mut self, line: String) {
        self.0.push(Line::raw(""));
        self.0.push(Line::styled(line, Modifier::BOLD));
    }
}

pub(crate) fn draw(frame: &mut Frame<'_>, dashboard: &Dashboard, view: &View, palette: Palette) {
    let [all, keys] = Layout::vertical([Constraint::Min(3), Constraint::Length(1)]).areas(frame.area());
    let mut fields = Fields(Vec::new());
    let title = match view.subject(dashboard) {
        Some(Subject::Server(server)) => server_fields(&mut fields, server, dashboard),
        Some(Subject::Tablet(tablet)) => tablet_fields(&mut fields, tablet, dashboard),
        Some(Subject::Slave(slave)) => slave_fields(&mut fields, slave),
        None => "nothing is chosen".into(),
    };
    let title = Line::styled(
        format!("{} {title}", dashboard.name),
        palette.state(dashboard.state).add_modifier(Modifier::BOLD),
    );
    let lines: Vec<Line<'_>> = [title].into_iter().chain(fields.0).collect();
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), all);
    frame.render_widget(Paragraph::new("Esc back  Up/Down next row  q end"), keys);
}

fn server_fields(fields: &mut Fields, server: &ServerLine, dashboard: &Dashboard) -> String {
    fields.add("state", format!("{} {}", server.state, server.ring));
    fields.add("why", &server.what);
    fields.add("address", &server.address);
    if let Some(rates) = &server.rates {
        fields.add("reads/s", rate(Some(rates.reads_per_s)));
        fields.add("writes/s", rate(Some(rates.writes_per_s)));
        fields.add("write latency", quantiles(&rates.write_latency));
    }
    if let Some(status) = &server.said {
        add_process_fields(fields, status);
        fields.add("connections", status.connections.to_string());
        if let Some(status) = status.server() {
            add_storage_fields(fields, status, dashboard);
        }
    }
    format!("server {}", server.number)
}

fn add_process_fields(fields: &mut Fields, status: &NodeStatus) {
    fields.add("release", &status.release);
    fields.add("uptime", duration(status.uptime_s));
    let most = match status.memory_max_bytes {
        0 => String::new(),
        most => format!(" of {}", bytes(most)),
    };
    fields.add("memory", format!("{}{most}", bytes(status.memory_bytes)));
}

fn quantiles(of: &Latency) -> String {
    let [p50, p90, p99, p999] = [500, 900, 990, 999].map(|per_mille| latency(of.per_mille_us(per_mille)));
    format!("p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}")
}

fn add_storage_fields(fields: &mut Fields, status: &ServerStatus, dashboard: &Dashboard) {
    fields.add("disk free", bytes(status.disk_free_bytes));
    let sent = |transfer: &dkc_cluster::control::Transfer| {
        let share = dkc_inventory::ring_facts::transfer_progress(transfer);
        format!(
            "tablet {} to node {}: {share}, {}/s",
            transfer.tablet,
            transfer.to,
            bytes(transfer.bytes_per_s)
        )
    };
    status.transfers.iter().for_each(|transfer| fields.add("sends", sent(transfer)));
    fields.head(format!(
        "{:<8}{:<8}{:<10}{:<12}{:<10}{}",
        "tablet", "leader", "term", "records", "size", "applied of"
    ));
    for tablet in &status.tablets {
        let of_ring = dashboard.tablets.iter().find(|line| line.tablet == tablet.tablet);
        let leader = of_ring.and_then(|line| line.leader).map_or("-".into(), |number| number.to_string());
        fields.0.push(Line::raw(format!(
            "{:<8}{leader:<8}{:<10}{:<12}{:<10}{} of {}",
            tablet.tablet.to_string(),
            tablet.term,
            tablet.records,
            bytes(tablet.bytes),
            tablet.applied_index,
            tablet.last_index
        )));
    }
}

fn tablet_fields(fields: &mut Fields, tablet: &TabletLine, dashboard: &Dashboard) -> String {
    let (first, count) = tablet.slots;
    fields.add("slots", format!("{first} to {} ({count})", first + count.saturating_sub(1)));
    fields.add("leader", tablet.leader.map_or("none known".into(), |number| format!("server {number}")));
    fields.add("servers", voters(tablet));
    fields.add("operations/s", rate(tablet.operations_per_s));
    fields.add("records", tablet.records.to_string());
    fields.add("size", bytes(tablet.bytes));
    fields.add("lag", numbers::count(tablet.lag, "entry"));
    fields.head(format!("{:<10}{:<10}{:<12}{}", "server", "term", "records", "applied of"));
    for server in &dashboard.servers {
        let Some(status) = server.said.as_ref().and_then(|status| status.server()) else { continue };
        let Some(held) = status.tablets.iter().find(|held| held.tablet == tablet.tablet) else { continue };
        fields.0.push(Line::raw(format!(
            "{:<10}{:<10}{:<12}{} of {}",
            server.number.to_string(),
            held.term,
            held.records,
            held.applied_index,
            held.last_index
        )));
    }
    format!("tablet {}", tablet.tablet)
}

fn slave_fields(fields: &mut Fields, slave: &SlaveLine) -> String {
    fields.add("state", slave.state.to_string());
    fields.add("why", &slave.what);
    fields.add("host", &slave.address);
    fields.add("operations/s", rate(slave.operations_per_s));
    if let Some(of_slave) = &slave.latency {
        fields.add("latency", quantiles(of_slave));
    }
    if let Some(status) = &slave.said {
        add_process_fields(fields, status);
        fields.add("clients", slave.connections.to_string());
        if let Some(status) = status.slave() {
            add_link_fields(fields, status);
        }
    }
    format!("slave {}", slave.id)
}

fn add_link_fields(fields: &mut Fields, status: &SlaveStatus) {
    fields.add("listens on", status.listeners.join(", "));
    for upstream in &status.upstreams {
        let counts = format!(
            "{}: {} keys asked for, {} found, {} failed",
            upstream.address, upstream.asked, upstream.found, upstream.failed
        );
        fields.add("upstream", counts);
    }
    fields.head(format!("{:<10}{:<28}{}", "server", "address", "connection"));
    for link in &status.servers {
        let state = match (&link.error, link.is_connected) {
            (_, true) => "up".to_owned(),
            (Some(error), false) => format!("down: {error}"),
            (None, false) => "not connected".to_owned(),
        };
        let (number, address) = (link.number.to_string(), link.address.to_string());
        fields.0.push(Line::raw(format!("{number:<10}{address:<28}{}", in_one_line(state.as_bytes()))));
    }
}
