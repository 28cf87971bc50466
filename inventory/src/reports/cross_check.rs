//! Cross-checks the servers' views of each other. A server is good if it answers, has the newest ring map,
//! and all servers that answer agree that it is up.

use dkc_base::ids::{ClusterName, RingVersion};
use dkc_cluster::control::{NodeStatus, ServerStatus};
use dkc_cluster::member::MemberState;
use serde::Serialize;

use crate::LISTED_MAX;
use crate::deployment::divergence::has_left;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The maximum number of lines per server in [`brief_text`].
const BRIEF_LINES_MAX: usize = 3;

/// The result of the cross-check for one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServerCrossCheck {
    /// The server's member number.
    #[serde(rename = "No.")]
    pub number: u32,
    /// The server's host and node port.
    pub address: String,
    /// Whether the server answers, has the newest ring map, and all servers agree on its state.
    pub is_good: bool,
    /// The agreed state if the server is good, and otherwise one line per disagreement.
    pub lines: Vec<String>,
}

struct Answer<'a> {
    number: u32,
    ring_version: RingVersion,
    server: &'a ServerStatus,
}

/// Cross-checks every server of a cluster. The list is empty if no server that knows the ring answered.
pub fn sides(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Vec<ServerCrossCheck> {
    let servers = inventory.members_of(name);
    let answers: Vec<Answer<'_>> = servers
        .iter()
        .filter_map(|server| {
            let node = NodeName::Server(name.clone(), server.number);
            answer_from_status(server.number.0, observed.node(&node)?.status.as_deref()?)
        })
        .collect();
    let Some(newest) = answers.iter().map(|answer| answer.ring_version).max() else { return Vec::new() };
    let ring = RingFacts::of(inventory, observed, name);
    let members = servers.iter().filter(|server| !has_left(observed, name, ring.as_ref(), server));
    members.map(|server| cross_check_server(server, &answers, newest)).collect()
}

fn answer_from_status(number: u32, status: &NodeStatus) -> Option<Answer<'_>> {
    let server = status.server().filter(|server| server.is_founded)?;
    Some(Answer { number, ring_version: status.ring_version, server })
}

fn cross_check_server(server: &Server, answers: &[Answer<'_>], newest: RingVersion) -> ServerCrossCheck {
    let mut problems = Vec::new();
    match answers.iter().find(|answer| answer.number == server.number.0) {
        None => problems.push("it does not answer or does not know the ring".to_owned()),
        Some(own) if own.ring_version < newest => {
            problems.push(format!("it has ring version {}, the newest is {newest}", own.ring_version));
        }
        Some(_) => {}
    }
    let seen = |answer: &Answer<'_>| {
        let member = answer.server.members.iter().find(|member| member.node.uuid == server.node_uuid)?;
        Some(MemberState::of(&member.node, member.is_up))
    };
    let best = answers.iter().filter(|answer| answer.ring_version == newest).find_map(seen);
    for answer in answers {
        match (seen(answer), best) {
            (None, _) if answer.server.is_brief => {}
            (None, _) => problems.push(format!("No.{} does not have it in its ring map", answer.number)),
            (Some(state), _) if !state.is_up => problems.push(format!("No.{} sees it DOWN", answer.number)),
            (Some(state), Some(best)) if state.code() != MemberState { is_up: true, ..best }.code() => {
                problems.push(format!("No.{} sees it as {state}", answer.number));
            }
            _ => {}
        }
    }
    let is_good = problems.is_empty();
    let all = match answers.len() {
        1 => "1 server agrees".to_owned(),
        count => format!("{count} servers agree"),
    };
    let agreed = best.map(|state| format!("ring version {newest}, {state}; {all}"));
    let lines = if is_good { agreed.into_iter().collect() } else { problems };
    ServerCrossCheck { number: server.number.0, address: server.address.to_string(), is_good, lines }
}

/// Formats the results as a heading with the cluster's name, followed by one block per server.
pub fn text(name: &ClusterName, sides: &[ServerCrossCheck]) -> String {
    let mut out = format!("{name}: each server as the others see it\n");
    for side in sides {
        let mark = if side.is_good { "OK" } else { "NG" };
        out.push_str(&format!("  {mark}  No.{} {}\n", side.number, side.address));
        side.lines.iter().for_each(|line| out.push_str(&format!("        {line}\n")));
    }
    out
}

/// Formats the results for a terminal. With more than [`LISTED_MAX`] servers, the good ones are only counted.
pub fn brief_text(name: &ClusterName, sides: &[ServerCrossCheck]) -> String {
    if sides.len() <= LISTED_MAX {
        return text(name, sides);
    }
    let mut bad: Vec<ServerCrossCheck> = sides.iter().filter(|side| !side.is_good).cloned().collect();
    for side in bad.iter_mut().filter(|side| side.lines.len() > BRIEF_LINES_MAX) {
        let more = side.lines.split_off(BRIEF_LINES_MAX - 1).len();
        side.lines.push(format!("… and {more} more"));
    }
    format!("{}  OK  {} of {} servers\n", text(name, &bad), sides.len() - bad.len(), sides.len())
}
