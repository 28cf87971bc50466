//! Collects the pipelined requests of one connection into a batch, which is executed together and answered in
//! order. A batch knows the keys and sizes of its commands, but nothing about the protocol.
//!
//! A batch of Redis commands is a *sequence*, whose commands take effect in the order in which they were sent
//! (`sequence.rs`).
//!
//! For memcached, and for a pair that allows stale reads, only some commands depend on each other
//! (`order.rs`). A *lane* consists of the batch's commands for one tablet, and exists only if some of them
//! do. The lane's writes, and the reads that must precede them, are sent as a *run*, which the leader
//! executes in order, normally in one log entry. The lane's other reads are sent after the run. A
//! transaction across slots belongs to the lane of its first key. It is a barrier, so its batch has no
//! commands for other tablets.
//!
//! *Invariant:* if a command depends on another command of the batch, both are in the same sequence or lane,
//! and take effect in order. All other commands run concurrently.

pub(crate) mod combined;
mod division;
mod order;
mod sequence;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dkc_base::ids::TabletId;
use dkc_cluster::ring::slot_of;
use dkc_kv::{Command, Key, Read, Write};
use dkc_router::{Call, Placement, Router};
use dkc_tablet::transactions::spans_slots;
pub(super) use order::SMALL_MAX_BYTES;
use order::{PredictedKeyState, Role, Summary};

use crate::command_target::fallback_write;
use crate::protocol::{CommandTarget, Commands, Fetch, Outcome, Part, Protocol, Request};

/// The most commands in a batch. A longer pipeline is executed in several batches.
pub(super) const BATCH_MAX: usize = 128;
/// The most requests in a batch. `BATCH_MAX` does not limit the requests that have no command, such as those
/// that a transaction queues.
const REQUESTS_MAX: usize = 8 * BATCH_MAX;
/// In a batch with fewer commands, a search for dependencies is cheaper than a `Summary`.
const SUMMARY_MIN: usize = 16;
/// A batch is full once the values of its writes reach this size.
const WRITES_MAX_BYTES: usize = 8 * 1024 * 1024;

/// The requests that a connection executes together. `calls`, `touched` and `roles` have one element for each
/// command, and `answers` has one for each request.
pub(super) struct PipelineBatch<P: Protocol> {
    calls: Vec<Call>,
    reads_max: usize,
    calls_max: usize,
    /// The key of each call, and how to fetch its reply again.
    touched: Vec<CommandTarget>,
    roles: Vec<Role>,
    summary: Option<Box<Summary>>,
    answers: Vec<PendingRequest<P::Answer>>,
    has_writes: bool,
    /// True while no command writes, or may do so in a follow-up.
    has_reads_only: bool,
    written_bytes: usize,
    /// Created when a command first depends on another one.
    lanes: Option<Lanes>,
    /// A script or transaction of the batch may produce pub/sub messages that the slave publishes only after
    /// the batch. A command that must not overtake them waits for the next batch.
    leaves_messages: bool,
    /// The keys that the commands need have already been fetched from the pair's upstream.
    pub is_prepared: bool,
    /// Whether commands in different slots are independent, whatever their roles.
    pub orders_by_slot: bool,
    /// Whether every command depends on all earlier ones, as in Redis.
    pub is_sequence: bool,
    /// Whether the connection has recently read a value that is not worth saving a round trip for.
    pub has_seen_large_values: bool,
    /// Whether the connection's reads return values that are cheap to log.
    pub expects_small_values: bool,
    /// Whether further input has arrived after the request that is offered.
    pub has_more_input: bool,
    /// The size of the requests in the client's input.
    pub input_bytes: usize,
    /// The commands that depend on each other must be executed as separate batches.
    must_divide: bool,
}

#[derive(Clone)]
struct Lanes {
    placement: Placement,
    /// The tablet of each call that [`Self::locate`] has processed so far. `None` for a call without a key.
    tablets: Vec<Option<TabletId>>,
    /// The tablets that have a lane, because some of their commands depend on each other.
    open: BTreeSet<TabletId>,
}

impl Lanes {
    fn locate(&mut self, touched: &[CommandTarget]) {
        let keys = touched[self.tablets.len()..].iter().map(|touched| touched.key.as_ref());
        self.tablets.extend(keys.map(|key| key.map(|key| self.placement.tablet_of(key))));
    }
}

/// The execution plan of a batch with a barrier, sequences or lanes. All lists hold positions of commands.
#[derive(Default)]
pub(super) struct Plan {
    /// Commands that take effect in this order. There are several sequences only with `pipelines_by_slot`.
    pub sequences: Vec<Vec<usize>>,
    /// For each lane, its writes and the reads that must come before one of them.
    pub runs: Vec<Vec<usize>>,
    /// The commands outside the lanes. They run at the same time as the runs.
    pub concurrent: Vec<usize>,
    /// The lanes' other reads, and their get-and-touch commands whose values may be too large for a run. They
    /// are sent as ordinary commands once the runs have finished.
    pub reads: Vec<usize>,
    pub has_barrier: bool,
}

/// A request of which all or some commands are in the batch.
pub(super) struct PendingRequest<A> {
    pub answer: A,
    /// The name of the command, for statistics.
    pub name: &'static str,
    /// The positions of its commands.
    pub positions: Range<usize>,
    /// False if the request has further commands, which wait for the next batch.
    pub is_last: bool,
}

impl<P: Protocol> PipelineBatch<P> {
    /// Creates a batch for at most `reads_max` commands, or `calls_max` once it has a write. Both limits must
    /// be at least 1.
    pub(crate) fn new(reads_max: usize, calls_max: usize) -> PipelineBatch<P> {
        PipelineBatch {
            calls: Vec::new(),
            reads_max,
            calls_max,
            touched: Vec::new(),
            roles: Vec::new(),
            summary: None,
            answers: Vec::new(),
            has_writes: false,
            has_reads_only: true,
            written_bytes: 0,
            lanes: None,
            leaves_messages: false,
            is_prepared: false,
            orders_by_slot: false,
            is_sequence: false,
            has_seen_large_values: false,
            expects_small_values: false,
            has_more_input: false,
            input_bytes: 0,
            must_divide: false,
        }
    }

    /// Makes room for this many requests of one command each.
    pub(crate) fn reserve(&mut self, requests: usize) {
        self.calls.reserve(requests);
        self.touched.reserve(requests);
        self.roles.reserve(requests);
        self.answers.reserve(requests);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.answers.len() >= REQUESTS_MAX
            || self.free_capacity() == 0
            || self.written_bytes >= WRITES_MAX_BYTES
    }

    fn free_capacity(&self) -> usize {
        (if self.has_writes { self.calls_max } else { self.reads_max }).saturating_sub(self.calls.len())
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.has_writes
    }

    /// Returns whether the batch is complete once its commands have run: no request continues in the next
    /// batch, and the slave has no pub/sub messages to publish afterwards.
    pub(crate) fn ends_with_its_commands(&self) -> bool {
        !self.leaves_messages && self.answers.last().is_none_or(|pending| pending.is_last)
    }

    /// Adds a request, or returns it if it has to wait for the next batch. A request is split only if it has
    /// too many commands for an empty batch. Its remaining commands are then returned. If `router` is `None`,
    /// the batch forms no lanes, so a request that depends on an earlier one has to wait.
    pub(crate) fn offer(
        &mut self,
        mut request: Request<P>,
        name: &'static str,
        router: Option<&Router>,
    ) -> Option<Request<P>> {
        if self.is_full() || !self.try_make_room_for(&request, router) {
            return Some(request);
        }
        let first = self.calls.len();
        while self.free_capacity() > 0 {
            let Some(command) = request.commands.next() else { break };
            self.push(command, &request.answer);
        }
        let positions = first..self.calls.len();
        if request.commands.is_empty() {
            self.answers.push(PendingRequest { answer: request.answer, name, positions, is_last: true });
            return None;
        }
        self.answers.push(PendingRequest { answer: request.answer.clone(), name, positions, is_last: false });
        Some(request)
    }

    fn role(&self, command: &Command, answer: &P::Answer) -> Role {
        let mut role = Role::classify(command, P::may_write(answer), P::is_barrier(answer));
        if self.orders_by_slot && !spans_slots(command) && !order::publishes_to_shard(command) {
            role.slot = command.key().map(|key| slot_of(&key.namespace, &key.bytes));
        }
        // A get-and-touch of a large value and an `mg` of a stale record both need a further write after the
        // batch. Predict from the batch's earlier writes to the key whether that can happen.
        let is_touch = matches!(command, Command::Write(Write::GetAndTouch { .. }));
        if !role.has_sequel && (is_touch || P::may_recache(answer)) {
            let earlier = if self.has_writes { &self.calls[..] } else { &[] };
            match order::forecast(command.key(), earlier.iter().map(|call| &call.command)) {
                PredictedKeyState::SmallAndFresh => {}
                PredictedKeyState::IfAtMost(bytes) => {
                    (role.has_sequel, role.probe_max_bytes) = (true, Some(bytes))
                }
                PredictedKeyState::Unknown => role.has_sequel = true,
            }
        }
        role
    }

    fn push(&mut self, command: Command, answer: &P::Answer) {
        let (mut touched, role) = (target_of(&command), self.role(&command, answer));
        touched.is_write = role.is_write();
        self.has_reads_only &= !role.is_write();
        self.leaves_messages |= P::leaves_messages(answer);
        self.has_writes |= matches!(command, Command::Write(_));
        self.written_bytes += touched.payload_bytes;
        let reply_is_bounded = touched.fetch.is_some();
        self.touched.push(touched);
        self.roles.push(role);
        self.calls.push(Call {
            reply_is_bounded,
            keeps_texts: P::keeps_texts(answer),
            ..Call::from(command)
        });
    }

    /// Returns whether the request can join the batch, and if so creates the lanes that it needs. A batch
    /// without commands accepts any request. Otherwise all the request's commands must fit, and each must be
    /// able to join the lane of all commands that it depends on.
    fn try_make_room_for(&mut self, request: &Request<P>, router: Option<&Router>) -> bool {
        if self.calls.is_empty() {
            return true;
        }
        let mut needed = Vec::new();
        let capacity = self.free_capacity();
        let mut can_join = |command: &Command| self.can_join(command, &request.answer, router, &mut needed);
        let has_room = match &request.commands {
            Commands::None => true,
            Commands::One(command) => can_join(command),
            Commands::Many(commands_iter) => commands_iter
                .clone()
                .enumerate()
                .all(|(count, command)| count < capacity && can_join(&command)),
        };
        if has_room && let Some(lanes) = &mut self.lanes {
            lanes.open.extend(needed);
        }
        has_room
    }

    /// Returns whether one command can join the batch, and adds the lane that it needs to `needed`.
    fn can_join(
        &mut self,
        command: &Command,
        answer: &P::Answer,
        router: Option<&Router>,
        needed: &mut Vec<TabletId>,
    ) -> bool {
        let (role, key) = (self.role(command, answer), command.key());
        if self.is_sequence {
            return self.can_extend_sequence(command, role, router.is_some());
        }
        if self.has_reads_only && !role.is_write() {
            return true;
        }
        if self.leaves_messages && order::may_publish_at_once(command) {
            return false;
        }
        if self.calls.len() >= SUMMARY_MIN && self.is_independent(role, key) {
            return true;
        }
        let is_before =
            |place: &usize| role.depends_on(key, self.roles[*place], self.touched[*place].key.as_ref());
        let mut before = (0..self.calls.len()).filter(is_before).peekable();
        if before.peek().is_none() {
            return true;
        }
        // The command depends on an earlier one. If the batch has no write so far, leave a write for the next
        // batch. That costs no extra log entry, whereas a run would put the earlier reads into the log.
        if !self.has_writes {
            return false;
        }
        // A command without a key cannot join a lane.
        let Some(key) = key else { return false };
        if self.lanes.is_none() {
            let placement = router.and_then(Router::placement);
            self.lanes =
                placement.map(|placement| Lanes { placement, tablets: Vec::new(), open: BTreeSet::new() });
        }
        let Some(lanes) = &mut self.lanes else { return false };
        lanes.locate(&self.touched);
        let tablet = lanes.placement.tablet_of(key);
        let can_follow = before.all(|place| {
            let Role { has_sequel, probe_max_bytes, .. } = self.roles[place];
            lanes.tablets[place] == Some(tablet) && (!has_sequel || probe_max_bytes.is_some())
        });
        needed.push(tablet);
        can_follow && (lanes.open.contains(&tablet) || lanes.placement.takes_runs(key))
    }

    /// Updates the summary, and returns true if it rules out a dependency of this command.
    fn is_independent(&mut self, role: Role, key: Option<&Key>) -> bool {
        let summary = self.summary.get_or_insert_with(|| Box::new(Summary::with_capacity(BATCH_MAX)));
        for place in summary.count..self.roles.len() {
            summary.add(self.roles[place], self.touched[place].key.as_ref());
        }
        summary.is_independent(role, key)
    }

    /// Returns whether the batch has dependent commands that it plans to execute together.
    pub(crate) fn has_dependencies(&self) -> bool {
        let has_lanes = self.lanes.as_ref().is_some_and(|lanes| !lanes.open.is_empty());
        !self.must_divide && (has_lanes || (self.is_sequence && self.calls.len() > 1))
    }

    pub(crate) fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// Returns the positions of each request's commands.
    pub(crate) fn requests(&self) -> impl Iterator<Item = Range<usize>> {
        self.answers.iter().map(|pending| pending.positions.clone())
    }

    /// Arranges the commands for execution. Returns `None` if the batch has no dependencies and no barrier,
    /// so that all commands run concurrently.
    pub(crate) fn take_plan(&mut self, router: &Router) -> Option<Plan> {
        let lanes = self.lanes.take().filter(|lanes| !lanes.open.is_empty());
        let has_barrier = self.roles.iter().any(|role| role.is_barrier);
        let mut plan = Plan { has_barrier, ..Plan::default() };
        if self.is_sequence && self.calls.len() > 1 {
            return Some(Plan { sequences: self.sequences(router), ..plan });
        }
        let Some(mut lanes) = lanes else {
            return has_barrier.then(|| Plan { concurrent: (0..self.calls.len()).collect(), ..plan });
        };
        lanes.locate(&self.touched);
        let mut runs: BTreeMap<TabletId, Vec<usize>> = BTreeMap::new();
        // Backwards, because a read belongs to the run only if a later command of the run depends on it.
        for place in (0..self.calls.len()).rev() {
            let Some(tablet) = lanes.tablets[place].filter(|tablet| lanes.open.contains(tablet)) else {
                plan.concurrent.push(place);
                continue;
            };
            let run = runs.entry(tablet).or_default();
            let key = |place: usize| self.touched[place].key.as_ref();
            let is_needed_by =
                |later: &usize| self.roles[*later].depends_on(key(*later), self.roles[place], key(place));
            let is_write = matches!(self.calls[place].command, Command::Write(_));
            if (is_write && !self.roles[place].has_sequel) || run.iter().any(is_needed_by) {
                run.push(place);
                // Forbid fetching this reply again, because a second read would see the run's later writes.
                self.touched[place].fetch = None;
            } else {
                plan.reads.push(place);
            }
        }
        plan.runs = runs.into_values().collect();
        plan.runs
            .iter_mut()
            .chain([&mut plan.concurrent, &mut plan.reads])
            .for_each(|positions| positions.reverse());
        Some(plan)
    }

    pub(crate) fn take_calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.calls)
    }

    pub(crate) fn answers(&self) -> &[PendingRequest<P::Answer>] {
        &self.answers
    }

    pub(crate) fn targets(&self) -> &[CommandTarget] {
        &self.touched
    }

    pub(crate) fn target_at(&self, place: usize) -> &CommandTarget {
        &self.touched[place]
    }

    /// Returns the command that fetches the reply at this position after only its size has arrived. Returns
    /// `None` if the reply cannot be fetched again.
    pub(crate) fn fetch(&self, place: usize) -> Option<Command> {
        let touched = &self.touched[place];
        Some(match touched.fetch.as_ref()? {
            Fetch::Record => Command::Read(Read::Get { key: touched.key.clone()? }),
            Fetch::Operations(operations) => Command::Read(Read::Operations(operations.clone())),
            Fetch::Touch(expiry) => {
                Command::Write(Write::GetAndTouch { key: touched.key.clone()?, expiry: *expiry })
            }
        })
    }

    /// Returns the outcomes of a request's commands at these positions.
    pub(crate) fn part<'a>(
        &'a self,
        pending: &PendingRequest<P::Answer>,
        positions: Range<usize>,
        outcomes: &'a mut [Outcome],
    ) -> Part<'a> {
        Part {
            is_last: pending.is_last && positions.end == pending.positions.end,
            touched: &self.touched[positions.clone()],
            outcomes: &mut outcomes[positions],
        }
    }
}

fn target_of(command: &Command) -> CommandTarget {
    let fetch = match command {
        Command::Read(Read::Get { .. }) => Some(Fetch::Record),
        Command::Read(Read::Operations(operations)) => Some(Fetch::Operations(operations.clone())),
        Command::Write(Write::GetAndTouch { expiry, .. }) => Some(Fetch::Touch(*expiry)),
        _ => None,
    };
    let (is_write, substitute) = match command {
        Command::Write(write) => (true, fallback_write(write).map(Box::new)),
        Command::Read(_) => (false, None),
    };
    CommandTarget {
        key: command.key().cloned(),
        is_write,
        payload_bytes: payload_bytes(command),
        fetch,
        substitute,
    }
}

fn payload_bytes(command: &Command) -> usize {
    if let Command::Write(write) = command { write.payload_bytes() } else { 0 }
}
