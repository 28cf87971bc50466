//! Simulates the operator, who changes the members of the ring through the shell while faults occur and
//! applications write. Some operations are interrupted, as if by Ctrl-C or by a crash of the operator's
//! machine. Each operation is resumed until it is done or refused.
//!
//! The operator also brings a namespace into one slot and spreads it again. Every run starts with a change of
//! layout.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, MOVING_NAMESPACE, SERVERS, SPARES, address};
use crate::options::Options;
use crate::random::Chance;
use crate::{pause, since};

/// During faults, an operation may wait for a dead node. After this time it is interrupted and resumed.
const TIMEOUT_S: u64 = 40;
/// The longest time before a deliberate interruption, which models an impatient operator or a crash of the
/// operator's machine.
const IMPATIENCE_MAX_S: u64 = 8;
/// One in this many operations is interrupted.
const INTERRUPTED_ONE_IN: u64 = 4;
/// After the faults, the last operation must finish within this time.
const END_MAX: Duration = Duration::from_secs(60);
/// The longest pause between two operations or two attempts.
const REST_MAX_MS: u64 = 3_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Exit statuses of the shell.
pub const REFUSED: i32 = 4;
const UNKNOWN_NAME: i32 = 3;
const STALE: i32 = 6;

/// A membership operation, with its command line and its outcome.
pub struct MembershipChange {
    pub line: String,
    pub begin: u64,
    pub end: u64,
    /// The exit status of the last attempt.
    pub status: i32,
    pub attempts: u32,
    pub output: String,
}

/// A member, with the number that the shell gives it.
#[derive(Debug, Clone)]
struct Member {
    number: u64,
    host: &'static str,
}

pub fn operate(
    cluster: &Cluster,
    options: &Options,
    epoch: Instant,
    keep_on: &dyn Fn() -> bool,
) -> Vec<MembershipChange> {
    let mut operator = Operator { cluster, epoch, chance: Chance::new(options.seed, 2), keep_on };
    let mut all = Vec::new();
    while options.has_membership && keep_on() {
        let rest = operator.chance.below(REST_MAX_MS);
        pause(Duration::from_millis(rest), keep_on);
        let lines = if all.is_empty() { layout_changes() } else { operator.draw() };
        for line in lines {
            cluster.is_changing_layout.store(line.starts_with("modify namespace"), Ordering::Relaxed);
            let changed = operator.carry_out(line);
            cluster.is_changing_layout.store(false, Ordering::Relaxed);
            let is_done = changed.status == 0;
            all.push(changed);
            if !is_done {
                break;
            }
        }
    }
    all
}

fn layout_changes() -> Vec<String> {
    let line = |layout| format!("modify namespace {MOVING_NAMESPACE} -n c0 {layout} --allow-silent");
    vec![line("--one-slot"), line("--spread")]
}

/// Fails unless the shell has reported both layouts as the result of a change.
pub fn check_layout_changes(all: &[MembershipChange]) -> Result<(), String> {
    for result in [format!("{{{MOVING_NAMESPACE}}} is in one slot"), format!("{MOVING_NAMESPACE} is spread")]
    {
        if !all.iter().any(|change| change.status == 0 && change.output.contains(&result)) {
            return Err(format!("no change of layout has ended with \"{result}\""));
        }
    }
    Ok(())
}

struct Operator<'a> {
    cluster: &'a Cluster,
    epoch: Instant,
    chance: Chance,
    keep_on: &'a dyn Fn() -> bool,
}

impl Operator<'_> {
    /// Chooses a group of related shell commands. They skip the checks of the network, because
    /// servers must also join during its faults.
    fn draw(&mut self) -> Vec<String> {
        let members = self.members();
        let is_free = |host: &&&str| members.iter().all(|member| member.host != **host);
        let mut spares: Vec<&str> = SERVERS.iter().chain(&SPARES).filter(is_free).copied().collect();
        if members.is_empty() {
            return Vec::new();
        }
        self.chance.shuffle(&mut spares);
        let victim = self.chance.pick(&members).number;
        let is_large = members.len() > SERVERS.len();
        match (self.chance.below(7), spares.first()) {
            (6, _) => layout_changes(),
            (4 | 5, _) => vec!["ring split -n c0".into()],
            (0, _) => vec![
                format!("ring serviceout -n c0 --no {victim}"),
                format!("ring servicein -n c0 --no {victim}"),
            ],
            (1, Some(spare)) => {
                vec![format!("replace -n c0 --no {victim} --address {}:8020 --skip-checks", address(spare))]
            }
            (_, Some(spare)) if !is_large => {
                vec![format!("grow -n c0 {}:8020 --skip-checks", address(spare))]
            }
            _ => vec![format!("shrink -n c0 --no {victim}")],
        }
    }

    /// Retries until the operation is done, unless the first attempt is refused. An operation that may have
    /// begun is never abandoned for another one, even if `resume` is blocked for now, because only one
    /// operation at a time can change the members.
    fn carry_out(&mut self, line: String) -> MembershipChange {
        let begin = since(self.epoch);
        let (mut status, mut output) = self.first_attempt(&line);
        let mut attempts = 1;
        let mut until = None;
        // Putting a member back into service and splitting a tablet succeed once the previous merge has
        // ended, so retry them even if they are refused. A change of layout succeeds once a fault has ended.
        let waits =
            ["ring servicein", "ring split", "modify namespace"].iter().any(|it| line.starts_with(it));
        while status != 0 && (status != REFUSED || waits || attempts > 1) {
            if !(self.keep_on)() && Instant::now() > *until.get_or_insert_with(|| Instant::now() + END_MAX) {
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
            if !waits {
                (status, output) = self.dkc("resume --yes", "INT", TIMEOUT_S);
            }
            // There is nothing to resume. The operation never began, or it finished and only its reply was
            // lost, or the unfinished operation is stale.
            if waits || status == UNKNOWN_NAME || status == STALE {
                (status, output) = self.dkc(&format!("{line} --yes"), "INT", TIMEOUT_S);
                // The member no longer exists, which was the goal of the operation.
                if status == UNKNOWN_NAME {
                    status = 0;
                }
            }
            attempts += 1;
        }
        self.follow_members();
        MembershipChange { line, begin, end: since(self.epoch), status, attempts, output }
    }

    fn first_attempt(&mut self, line: &str) -> (i32, String) {
        let line = format!("{line} --yes");
        if !self.chance.one_in(INTERRUPTED_ONE_IN) {
            return self.dkc(&line, "INT", TIMEOUT_S);
        }
        let signal = if self.chance.one_in(2) { "INT" } else { "KILL" };
        let timeout_s = 1 + self.chance.below(IMPATIENCE_MAX_S);
        self.dkc(&line, signal, timeout_s)
    }

    /// Runs the shell on the admin host, and interrupts it with `signal` after `timeout_s` seconds.
    fn dkc(&self, line: &str, signal: &str, timeout_s: u64) -> (i32, String) {
        let program = self.cluster.lab.dkc_line();
        let ran = self
            .cluster
            .lab
            .sh("admin", &format!("timeout -k 10 -s {signal} {timeout_s} {program} {line} 2>&1"));
        (ran.status, ran.stdout)
    }

    /// Updates the list of current members, from which faults choose their victims.
    fn follow_members(&self) {
        let hosts: Vec<&'static str> = self.members().iter().map(|member| member.host).collect();
        if hosts.len() >= SERVERS.len() - 1 {
            self.cluster.set_members(hosts);
        }
    }

    /// Reads the members from the inventory, which knows them even if no server answers.
    fn members(&self) -> Vec<Member> {
        members_of(&self.cluster.lab.dkc("show cluster c0 -o json").stdout)
    }
}

fn members_of(shown: &str) -> Vec<Member> {
    let clusters: serde_json::Value = serde_json::from_str(shown).unwrap_or_default();
    let servers = clusters[0]["server"].as_array().cloned().unwrap_or_default();
    let host = |shown: &str| SERVERS.iter().chain(&SPARES).find(|host| address(host) == shown).copied();
    let member = |server: &serde_json::Value| {
        let number = server["No."].as_u64()?;
        Some(Member { number, host: host(server["address"].as_str()?)? })
    };
    servers.iter().filter_map(member).collect()
}
