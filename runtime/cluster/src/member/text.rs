//! Renders the output of VERSION, SELFSTATUS, ALLSTATUS and DUMP in the layout of CHMPX.
//!
//! These fields of CHMPX have no equivalent in dkc and are omitted:
//!
//! - Control port, CUK, custom id seed, endpoints, and forward and reverse peers. A node is identified by its
//!   UUID and has one port.
//! - Message queues, which dkc does not have.
//! - Hash and pending hash. A node holds tablets instead of a position on a hash ring, so the output shows
//!   its replicas and leaders.
//! - Last update. The ring version shows how recent the state is.
//! - Bytes and times of links. See the metrics instead.

use std::fmt::Write;

use dkc_base::ids::{NodeId, TabletId};

use super::{ControlWord, MemberState};
use crate::control::{MemberView, NodeStatus, RoleStatus, ServerStatus, SlaveStatus, StateSize};
use crate::ring::{RingMap, TabletPlace};

/// The width of the name column in SELFSTATUS. `ALL_WIDTH` is the width in ALLSTATUS and DUMP.
const SELF_WIDTH: usize = 26;
const ALL_WIDTH: usize = 23;

/// Renders the reply to VERSION, SELFSTATUS, ALLSTATUS or DUMP. Returns `None` for all other commands.
pub fn status_text(word: &ControlWord, status: &NodeStatus, ring: Option<&RingMap>) -> Option<String> {
    match word {
        ControlWord::Version => Some(version(status)),
        ControlWord::SelfStatus => Some(self_status(status)),
        ControlWord::AllStatus => Some(all_status(status)),
        ControlWord::Dump => Some(dump(status, ring)),
        _ => None,
    }
}

/// Renders the reply to VERSION.
pub fn version(status: &NodeStatus) -> String {
    format!("Version {} with TLS\n", status.release)
}

/// Renders the reply to SELFSTATUS, which describes this node.
pub fn self_status(status: &NodeStatus) -> String {
    let mut block = Block::new(SELF_WIDTH);
    match &status.role {
        RoleStatus::Server(server) => write_server_status(&mut block, status, server),
        RoleStatus::Slave(slave) => write_slave_status(&mut block, status, slave),
    }
    block.text
}

fn write_server_status(block: &mut Block, status: &NodeStatus, server: &ServerStatus) {
    let own_member = server.members.iter().find(|member| member.node.node_id == server.node_id);
    block.line("Server Name", &server.address.host);
    write_common_lines(block, status, "Server");
    block.group("Status", |block| {
        block.line("Server Status", &own_state(server, own_member));
        if let Some(problem) = &server.trouble {
            block.line("Trouble", problem);
        }
    });
    block.group("Ring", |block| {
        block.line("Ring Version", &status.ring_version);
        block.line("Member Number", &server.number);
        block.line("Replicas", &own_member.map_or(0, |member| member.replicas));
        block.line("Leaders", &own_member.map_or(0, |member| member.leaders));
        block.line("Without Leader", &server.tablets_without_leader.len());
        block.line("Tolerates", &format!("{} failure(s)", server.tolerates));
    });
    block.group("Connection", |block| {
        block.line("Port", &server.address.port);
        block.line("SSL Connection", &"yes");
    });
    let records: u64 = server.tablets.iter().map(|tablet| tablet.records).sum();
    block.line("Connection Count", &status.connections);
    block.group("Stats", |block| {
        block.line("Records", &records);
        block.line("Memory", &memory_text(status));
        let StateSize { live_bytes, disk_bytes, .. } = server.state;
        block.line("State", &format!("{live_bytes} bytes in files of {disk_bytes} bytes"));
        block.line("Disk free", &format!("{} bytes", server.disk_free_bytes));
        block.line("Process", &format!("{} ({} s up)", status.pid, status.uptime_s));
    });
}

/// Formats this server's own member state. `own_member` is `None` while the ring map does not list the
/// server.
fn own_state(server: &ServerStatus, own_member: Option<&MemberView>) -> String {
    let Some(own_member) = own_member else { return "not on the ring".into() };
    let state =
        MemberState { is_suspended: server.trouble.is_some(), ..MemberState::of(&own_member.node, true) };
    state.with_code()
}

fn write_slave_status(block: &mut Block, status: &NodeStatus, slave: &SlaveStatus) {
    block.line("Slave ID", &slave.id);
    write_common_lines(block, status, "Slave");
    block.line("Ring Version", &status.ring_version);
    block.group("Connection", |block| {
        for listener in &slave.listeners {
            block.line("Listener", listener);
        }
        for upstream in &slave.upstreams {
            let found = format!("{} {} found of {}", upstream.address, upstream.found, upstream.asked);
            block.line("Upstream", &found);
        }
        for server in &slave.servers {
            let state = if server.is_connected { "connected" } else { "not connected" };
            let reason = server.error.as_deref().map_or_else(String::new, |reason| format!(": {reason}"));
            block.line("To Server", &format!("No.{} {} {state}{reason}", server.number, server.address));
        }
        block.line("SSL Connection", &"yes");
    });
    block.line("Connection Count", &slave.client_connections);
    block.group("Stats", |block| {
        block.line("Operations", &slave.operations);
        block.line("Memory", &memory_text(status));
        block.line("Process", &format!("{} ({} s up)", status.pid, status.uptime_s));
    });
}

fn memory_text(status: &NodeStatus) -> String {
    match status.memory_max_bytes {
        0 => format!("{} bytes", status.memory_bytes),
        most => format!("{} of {most} bytes", status.memory_bytes),
    }
}

fn write_common_lines(block: &mut Block, status: &NodeStatus, mode: &str) {
    block.line("Internal ID", &status.node_uuid);
    block.line("RING Name", &status.cluster);
    block.line("Mode", &mode);
}

/// Renders the reply to ALLSTATUS, which describes every server as this node sees it. A slave reports only
/// whether it is connected to each server.
pub(crate) fn all_status(status: &NodeStatus) -> String {
    let mut block = Block::new(ALL_WIDTH);
    block.line("RING Name", &status.cluster);
    match &status.role {
        RoleStatus::Server(server) => {
            for member in &server.members {
                member_block(&mut block, server, member);
            }
        }
        RoleStatus::Slave(slave) => {
            for link in &slave.servers {
                block.head(&format!("No.{}", link.number), |block| {
                    block.line("Server Name", &link.address.host);
                    block.line("Port", &link.address.port);
                    block.line("Connected", &if link.is_connected { "yes" } else { "no" });
                });
            }
        }
    }
    block.text
}

fn member_block(block: &mut Block, server: &ServerStatus, member: &MemberView) {
    let is_self = member.node.node_id == server.node_id;
    let state = MemberState {
        is_suspended: is_self && server.trouble.is_some(),
        ..MemberState::of(&member.node, member.is_up)
    };
    block.head(&format!("No.{}", member.node.number), |block| {
        block.line("Server Name", &member.node.address.host);
        block.nested(|block| {
            block.line("Internal ID", &member.node.uuid);
            block.line("Port", &member.node.address.port);
            if let Some(zone) = &member.node.zone {
                block.line("Zone", zone);
            }
            block.line("Use SSL", &"yes");
            block.line("Server Status", &state.with_code());
            block.line("Replicas", &member.replicas);
            block.line("Leaders", &member.leaders);
        });
    });
}

/// Renders the reply to DUMP: this node, all members, and each tablet of the ring map.
pub fn dump(status: &NodeStatus, ring: Option<&RingMap>) -> String {
    let mut text = format!("{}{}", self_status(status), all_status(status));
    let Some(ring) = ring else {
        text.push_str("RING MAP               = none yet\n");
        return text;
    };
    let mut block = Block::new(ALL_WIDTH);
    block.group("RING MAP", |block| {
        block.line("Cluster", &ring.cluster);
        block.line("Version", &ring.version);
        block.line("Replicas wanted", &ring.replicas);
        for place in &ring.tablets {
            block.line(&format!("Tablet {}", place.tablet), &tablet_line(ring, place, &status.role));
        }
        for tablet in unlisted_tablets(ring, &status.role) {
            let line = format!("being split off or dropped{}", local_replica_text(tablet, &status.role));
            block.line(&format!("Tablet {tablet}"), &line);
        }
    });
    text + &block.text
}

/// Formats a tablet, such as `slots 0-1365 epoch 1 on No.1 No.2 No.3, preferred No.1`, followed by the state
/// of the local replica.
fn tablet_line(ring: &RingMap, place: &TabletPlace, role: &RoleStatus) -> String {
    let number = |node: &NodeId| match ring.node(*node) {
        Some(node) => format!("No.{}", node.number),
        None => format!("node {node}"),
    };
    let numbers = |nodes: &[NodeId]| nodes.iter().map(number).collect::<Vec<_>>().join(" ");
    let mut line = format!(
        "slots {}-{} epoch {} on {}, preferred {}",
        place.first_slot.0,
        place.last_slot.0,
        place.epoch,
        numbers(&place.voters),
        number(&place.preferred_leader)
    );
    if !place.learners.is_empty() {
        let _ = write!(line, ", catching up {}", numbers(&place.learners));
    }
    line + &local_replica_text(place.tablet, role)
}

/// Returns the tablets that this node holds but the ring map does not list.
fn unlisted_tablets(ring: &RingMap, role: &RoleStatus) -> Vec<TabletId> {
    let RoleStatus::Server(server) = role else { return Vec::new() };
    let held = server.tablets.iter().map(|status| status.tablet);
    held.filter(|tablet| ring.place_of(*tablet).is_none()).collect()
}

fn local_replica_text(tablet: TabletId, role: &RoleStatus) -> String {
    let RoleStatus::Server(server) = role else { return String::new() };
    let Some(local) = server.tablets.iter().find(|status| status.tablet == tablet) else {
        return String::new();
    };
    let (term, applied, last, records) = (local.term, local.applied_index, local.last_index, local.records);
    format!(", here: term {term}, index {applied}/{last}, {records} records")
}

/// A builder for `name = value` lines. The `=` signs are aligned at every level of indentation.
struct Block {
    text: String,
    indent: usize,
    width: usize,
}

impl Block {
    fn new(width: usize) -> Block {
        Block { text: String::new(), indent: 0, width }
    }

    fn line(&mut self, name: &str, value: &dyn std::fmt::Display) {
        let width = self.width.saturating_sub(self.indent);
        // Control characters are replaced to keep the value on one line. Writing to a `String` cannot fail.
        let value = value.to_string().replace(char::is_control, " ");
        let _ = writeln!(self.text, "{:indent$}{name:<width$}= {value}", "", indent = self.indent);
    }

    /// Writes `name = {`, the inner lines indented by four spaces, and `}`.
    fn group(&mut self, name: &str, inside: impl FnOnce(&mut Block)) {
        self.line(name, &"{");
        self.indent += 4;
        inside(self);
        self.indent -= 4;
        let _ = writeln!(self.text, "{:indent$}}}", "", indent = self.indent);
    }

    /// Writes a heading, and the inner lines indented by two spaces.
    fn head(&mut self, headline: &str, inside: impl FnOnce(&mut Block)) {
        let _ = writeln!(self.text, "{headline}");
        self.nested(inside);
    }

    fn nested(&mut self, inside: impl FnOnce(&mut Block)) {
        self.indent += 2;
        inside(self);
        self.indent -= 2;
    }
}
