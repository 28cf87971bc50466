//! Two operators confirm their plans at the same moment, and their shells advance in a random order.
//! Accidents happen after the question and between steps, and a shell may die with the cluster's leave.
//! In some races, a membership operation holds the ring's lock for a while.
//!
//! A plan that promised service must never take the quorum. Only an accident after its last check excuses it.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_cluster::control::RoleStatus;
use dkc_cluster::meta::{MetaCommand, MetaReply, OperationId};
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::planning::forecast::{Recheck, Turn};
use dkc_inventory::planning::{HostAction, Plan, Step};
use dkc_inventory::ring_facts::RingFacts;
use fastrand::Rng;

use super::shell::Command;
use super::world::{Power, RELEASES, World, name};
use super::{Violation, steps};

const SEEDS: u64 = 150;
/// A missing protection must be noticed within this many seeds.
const SEEDS_PER_PROTECTION_MAX: u64 = 1000;
/// Both plans must end within this many moves.
const MOVES_MAX: usize = 1000;

/// The protections that the shells use. Each includes the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Protection {
    None,
    AfterQuestion,
    BeforeTurns,
    Lock,
    Notices,
}

/// A shell that carries out a confirmed plan, one request at a time.
struct Shell<'a> {
    plan: &'a Plan,
    protection: Protection,
    recheck: Recheck<'a>,
    done: BTreeSet<u32>,
    has_started: bool,
    has_ended: bool,
    leave: Option<OperationId>,
    /// The hosts that have a notice while the shell has its leave.
    notices: BTreeSet<HostAddress>,
    /// Whether the next step has passed its check.
    is_admitted: bool,
    /// Whether an accident has followed the moment of the last check.
    is_surprised: bool,
    /// Whether the plan has met a cluster that had already lost a quorum.
    has_met_outage: bool,
}

impl Shell<'_> {
    fn promises_service(&self) -> bool {
        self.plan.impact.iter().any(|line| line.contains("keeps serving"))
            && !self.plan.command.contains("--allow-no-quorum")
    }

    fn end_leave(&mut self, world: &mut World) {
        if let Some(id) = self.leave.take() {
            world.meta.apply(&MetaCommand::EndOperation { id });
        }
    }

    /// Makes one move, or returns the reason why the plan ends.
    fn advance(&mut self, world: &mut World, other: &Shell<'_>) -> Result<(), String> {
        let step = self.plan.steps.get(self.done.len()).ok_or("done")?;
        self.has_met_outage |= outages(world) > 0;
        if !std::mem::replace(&mut self.has_started, true) && self.protection >= Protection::AfterQuestion {
            let checked = self.recheck.check_start(&world.inventory, &world.observe(), &self.done);
            return checked.map_err(|refused| format!("refused after the question: {refused}"));
        }
        let turn = self.recheck.turn_of(step).cloned();
        if let Some(turn) = turn.as_ref().filter(|it| !self.is_admitted && it.actions.is_disjoint(&self.done))
        {
            self.is_surprised = false;
            self.is_admitted = self.protection < Protection::BeforeTurns || self.check(turn, world, other)?;
            return Ok(());
        }
        self.is_admitted = false;
        carry_out(world, step)?;
        world.history.push(format!("    {}: {}", self.plan.operation, step.action.words()));
        self.done.insert(step.number);
        if turn.is_some_and(|turn| turn.actions.is_subset(&self.done)) {
            self.end_leave(world);
        }
        Ok(())
    }

    /// Returns whether the turn may begin. Otherwise, it has asked for the leave.
    fn check(&mut self, turn: &Turn, world: &mut World, other: &Shell<'_>) -> Result<bool, String> {
        let observed = observe(world, other.leave);
        let leaves = self.recheck.check_turn(turn, &world.inventory, &observed, &self.done);
        let leave = leaves.map_err(|refused| format!("refused before a turn: {refused}"))?.pop();
        let Some(leave) = leave.filter(|_| self.leave.is_none() && self.protection >= Protection::Lock)
        else {
            return Ok(true);
        };
        self.notices = leave.notice_roots.into_keys().collect();
        let sees_notice = other.leave.is_some() && !self.notices.is_disjoint(&other.notices);
        if sees_notice && self.protection == Protection::Notices {
            world.history.push(format!("    {} backs off", self.plan.operation));
            return Ok(false);
        }
        let begin = MetaCommand::BeginOperation { id: leave.id, holder: "ann".into(), what: leave.what };
        if !leave.takes_lock || world.meta.apply(&begin) == MetaReply::Done {
            self.leave = Some(leave.id);
        } else if let Some(lock) =
            RingFacts::of(&world.inventory, &observed, &name()).unwrap().abandoned_leave()
        {
            world.history.push("    an abandoned leave ends".into());
            world.meta.apply(&MetaCommand::EndOperation { id: lock.id });
        }
        Ok(false)
    }
}

fn outages(world: &World) -> usize {
    world.groups_without(&world.writers())
}

/// Observes a cluster that receives heartbeats only for the lock `live`.
fn observe(world: &World, live: Option<OperationId>) -> ObservedState {
    let mut observed = world.observe();
    for view in observed.hosts.values_mut() {
        let HostView::Facts(facts) = view else { continue };
        for status in facts.nodes.values_mut().filter_map(|view| view.status.as_mut()) {
            if let RoleStatus::Server(server) = &mut status.role
                && server.operation.as_ref().is_some_and(|lock| Some(lock.id) == live)
            {
                server.holder_silent_ms = Some(0);
            }
        }
    }
    observed
}

/// Carries out a step, unless an accident has taken its host, its directory or its daemon.
fn carry_out(world: &mut World, step: &Step) -> Result<(), String> {
    let host = &world.hosts[&step.host];
    let needs_daemon = matches!(step.action.on_host(), Some(HostAction::ReloadNode { .. }));
    let is_gone = |node| !host.facts.node(node).exists || (needs_daemon && !world.running.contains_key(node));
    if host.power != Power::On || step.node.as_ref().is_some_and(is_gone) {
        return Err(format!("{} failed", step.action.words()));
    }
    world.carry_out(step)
}

fn some_plan(world: &mut World, random: &mut Rng, operation: &str) -> Option<Plan> {
    let member = random.choice(world.members())?;
    let (number, host) = (member.number, member.address.host.clone());
    let line = match random.u8(..9) {
        0 | 1 => format!("stop cluster --no {number}"),
        2 => format!("restart cluster --no {number}"),
        3 => format!("restart cluster --no {number} --allow-no-quorum"),
        4 => "restart cluster --rolling --at-once 3".into(),
        5 => "upgrade".into(),
        6 => format!("maintenance run --host {host}"),
        _ => format!("maintenance enter --host {host}"),
    };
    world.history.push(format!("{operation}: {line}"));
    let command = Command { line: &line, release: RELEASES[2], dies_after: None };
    let (_, plan) = world.plan(&world.inventory.clone(), &world.observe(), command).ok()?;
    Some(changed!(plan, operation: operation.into()))
}

/// Runs one race, and returns its history.
fn race(seed: u64, protection: Protection) -> Result<String, Violation> {
    let random = &mut Rng::with_seed(seed);
    let world = &mut World::new(random);
    steps::create(world, random)?;
    let plans = ["op-0000000a", "op-0000000b"].map(|operation| some_plan(world, random, operation));
    let [Some(first), Some(second)] = &plans else { return Ok(String::new()) };
    let mut shells = [first, second].map(|plan| Shell {
        plan,
        protection,
        recheck: Recheck::new(plan, &BTreeSet::new()),
        done: BTreeSet::new(),
        has_started: false,
        has_ended: false,
        leave: None,
        notices: BTreeSet::new(),
        is_admitted: false,
        is_surprised: false,
        has_met_outage: false,
    });
    let grow = OperationId(uuid::Uuid::from_u128(1));
    let grow_moves = seed.is_multiple_of(3).then(|| random.usize(..40));
    if grow_moves.is_some() {
        world.meta.apply(&MetaCommand::BeginOperation {
            id: grow,
            holder: "bob".into(),
            what: "grow".into(),
        });
    }
    for index in 0..MOVES_MAX {
        if grow_moves == Some(index) {
            world.meta.apply(&MetaCommand::EndOperation { id: grow });
        }
        if random.u8(..if index == 0 { 4 } else { 25 }) == 0 {
            steps::accident(world, random);
            shells.iter_mut().for_each(|shell| shell.is_surprised = true);
        }
        random.shuffle(&mut shells);
        shells.sort_by_key(|shell| shell.has_ended);
        let [shell, other] = &mut shells;
        if shell.has_ended {
            return Ok(world.history.join("\n"));
        }
        if shell.leave.is_some() && random.u8(..20) == 0 {
            (shell.leave, shell.has_ended) = (None, true);
            continue;
        }
        let (before, running, had_leave) = (outages(world), world.running.len(), shell.leave.is_some());
        if let Err(reason) = shell.advance(world, other) {
            world.history.push(format!("    {}: {reason}", shell.plan.operation));
            shell.has_ended = true;
            shell.end_leave(world);
        }
        if world.running.len() >= running {
            continue;
        }
        if !shell.promises_service() || shell.has_met_outage {
            // An outage that one operator has accepted is an accident for the other.
            other.is_surprised |= !had_leave && protection >= Protection::Lock;
        } else if outages(world) > before && !shell.is_surprised {
            return Err(format!("seed {seed}: a stop took the quorum\n{}", world.history.join("\n")));
        }
    }
    Err(format!("seed {seed}: a shell waits forever\n{}", world.history.join("\n")))
}

#[test]
fn plans_keep_the_quorum_despite_accidents_and_a_second_operator() {
    let first = super::setting("OPERATOR_FIRST").unwrap_or(0);
    let seeds = super::setting("OPERATOR_SEEDS").unwrap_or(SEEDS);
    let run = |seed| race(seed, Protection::Notices).unwrap_or_else(|violation| panic!("{violation}"));
    let histories: String = (first..first + seeds).map(run).collect();
    let events = [
        ": done",
        "begin the maintenance",
        "after the question",
        "before a turn",
        "abandoned leave",
        "backs off",
    ];
    for event in events.into_iter().filter(|_| seeds >= SEEDS) {
        assert!(histories.contains(event), "no race has '{event}'");
    }
}

#[test]
fn a_race_takes_the_quorum_without_the_rechecks_or_the_leave() {
    for protection in [Protection::None, Protection::AfterQuestion, Protection::BeforeTurns, Protection::Lock]
    {
        let fails = |seed| race(seed, protection).is_err_and(|text| text.contains("took the quorum"));
        assert!((0..SEEDS_PER_PROTECTION_MAX).any(fails), "{protection:?} is enough");
    }
}
