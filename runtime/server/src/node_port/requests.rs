//! Handles key-value requests at the node port. Each request is checked against the ring map, passed to its
//! tablet's group, and answered on the same connection. Reads that arrive together share one leadership
//! check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::GroupId;
use dkc_base::mutant::Mutant;
use dkc_cluster::meta::middle_of;
use dkc_cluster::ring::{RingMap, TabletPlace, slot_of};
use dkc_cluster::wire;
use dkc_cluster::wire::{Answer, Frame, Kind, Progress, ReadAny, Request, Run, WriteId};
use dkc_kv::layout::Serving;
use dkc_kv::operation::transaction::UNDECIDED;
use dkc_kv::{Command, Operations, Read, Write};
use dkc_net::{Alpn, Connection};
use dkc_raft::chain::ChainLink;
use dkc_raft::{Group, QueuedRead, QueuedWrite, ReplySender};
use dkc_tablet::Item;
use dkc_tablet::transactions::spans_slots;
use tokio::time::Instant;

use super::access::Access;
use super::chains::InChain;
use super::following_reads::FollowingReads;
use super::hidden_twin;
use crate::disk::Disk;
use crate::state::known_ring::KnownRing;
use crate::state::local_node::LocalNode;
use crate::state::replicas::Replicas;
use crate::transactions::Coordinator;

/// The longest timeout that a request can have. A longer one is shortened to this.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// A larger frame is not kept for the log entry, because its write would then be in memory twice.
const REUSED_FRAME_MAX_BYTES: usize = 64 * 1024;

/// The reads from one batch of frames, by group.
pub(crate) type Reads = BTreeMap<GroupId, (Arc<Group>, Vec<QueuedRead>)>;

pub(crate) struct Requests {
    local: Arc<LocalNode>,
    ring: Arc<KnownRing>,
    replicas: Arc<Replicas>,
    disk: Arc<Disk>,
    pub coordinator: Coordinator,
    reads: AtomicU64,
    writes: AtomicU64,
}

/// Registers the key of each `Get` in `commands` with the tablet, which then tells the slave on this
/// connection to drop the key from its cache when it changes.
fn track_read_keys(group: &Group, connection: &Connection, commands: &[Command]) {
    let keys = commands.iter().filter_map(|command| match command {
        Command::Read(Read::Get { key }) => Some(key.fingerprint()),
        _ => None,
    });
    group.machine.tracking.track(&connection.sender, keys);
}

/// Returns whether the peer's writes may skip the log if they change nothing. A server may be relaying them,
/// or using the late reply itself.
fn accepts_no_entry(connection: &Connection) -> bool {
    connection.alpn == Alpn::Slave
}

fn retry_of(request: &Request) -> Option<WriteId> {
    request.is_retry.then(|| request.write_id())
}

/// Returns the deadline of a request, which is the sender's `timeout_ms` from now, but at most `TIMEOUT_MAX`.
pub(super) fn request_deadline(timeout_ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(u64::from(timeout_ms)).min(TIMEOUT_MAX)
}

impl Requests {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        ring: Arc<KnownRing>,
        replicas: Arc<Replicas>,
        disk: Arc<Disk>,
        coordinator: Coordinator,
    ) -> Requests {
        Requests {
            local,
            ring,
            replicas,
            disk,
            coordinator,
            reads: AtomicU64::new(0),
            writes: AtomicU64::new(0),
        }
    }

    /// Returns the number of reads accepted since this process started.
    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(super) fn count_reads(&self, count: usize) {
        self.reads.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn count_write(&self, write: &Write) {
        self.writes.fetch_add(write.command_count() as u64, Ordering::Relaxed);
    }

    /// Returns the number of writes accepted since this process started. Each command of a transaction that
    /// writes counts as one.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    fn access<'a>(&'a self, connection: &'a Connection, tablet: GroupId) -> Access<'a> {
        Access { peer: &connection.peer, tablet, replicas: &self.replicas, ring: &self.ring }
    }

    /// Checks one request, and answers it at once if a check fails. Otherwise a write goes into its group's
    /// queue, and a read is added to `reads` for the caller to execute.
    pub(crate) fn take(
        &self,
        frame: Frame,
        witnessed_term: Option<u64>,
        connection: &Connection,
        reads: &mut Reads,
        following: &mut FollowingReads,
        chain: Option<InChain<'_>>,
    ) {
        let mut respond = ReplySender::connection(connection.sender.clone(), frame.id, frame.group);
        let mut request = Request::decode(frame.body.clone());
        if let Ok(request) = &request {
            following.attach(request.write_id(), &mut respond);
        }
        if let Ok(request) = &mut request
            && let Err(unknown) = connection.sender.script_sources().restore(&mut request.command)
        {
            respond.send(Answer::Busy);
            return connection.sender.close(&unknown.to_string());
        }
        if let (Some(chain), Ok(request @ Request { command, .. })) = (chain, &request) {
            // Only a tablet's proposer keeps the order of a chain.
            let is_for_proposer = matches!(command, Command::Write(_)) && !spans_slots(command);
            let is_transaction = command.operations().is_some_and(|all| all.watched.is_some());
            match chain.link(frame.group, request.write_id(), is_transaction).filter(|_| is_for_proposer) {
                Some(link) => respond.join_chain(link),
                None => return respond.send(Answer::Busy),
            }
        }
        match self.access(connection, frame.group).admit(request, |request| request) {
            Ok(request) => self.route(&frame, request, witnessed_term, connection, respond, reads),
            Err(answer) => respond.send(answer),
        }
    }

    /// Accepts a frame with several reads on one tablet. They are answered in one frame.
    pub(crate) fn take_reads(
        &self,
        frame: Frame,
        witnessed_term: Option<u64>,
        connection: &Connection,
        reads: &mut Reads,
    ) {
        let (sender, id) = (connection.sender.clone(), frame.group);
        let decoded = wire::Reads::decode(frame.body).map_err(|error| Answer::Refused(error.to_string()));
        let is_permitted = |decoded: &wire::Reads| {
            decoded.commands.iter().all(|command| self.access(connection, id).check(command).is_ok())
        };
        let checked = decoded.and_then(|decoded| {
            // If the peer may not use the namespace of some read, answer the whole frame with `Busy`. The
            // sender then retries the reads one by one, so that only the forbidden ones are refused.
            if !is_permitted(&decoded) {
                return Err(Answer::Busy);
            }
            Ok((self.check(id, decoded.epoch, &decoded.commands)?, decoded))
        });
        let (group, wire::Reads { epoch, timeout_ms, are_tracked, commands }) = match checked {
            Ok(checked) => checked,
            Err(answer) => return ReplySender::connection(sender, frame.id, id).send(answer),
        };
        if are_tracked {
            track_read_keys(&group, connection, &commands);
        }
        self.count_reads(commands.len());
        let until = request_deadline(timeout_ms);
        let responds = ReplySender::together(sender, frame.id, id, commands.len());
        let taken = commands.into_iter().zip(responds).filter_map(|(command, respond)| match command {
            Command::Read(read) => {
                Some(QueuedRead { read, epoch, reply_is_bounded: true, witnessed_term, until, respond })
            }
            Command::Write(_) => None,
        });
        reads.entry(id).or_insert_with(|| (group, Vec::new())).1.extend(taken);
    }

    /// Queues the writes of a run (pipelined commands that must be applied in order), up to the first write
    /// that fails a check. If that is the run's first write, the sender gets the failure. A later write and
    /// those after it get no answer, and the sender sends them again. Refusing it now could be wrong, because
    /// the writes before it may free the space that it needs.
    pub(crate) fn take_run(&self, frame: Frame, connection: &Connection, chain: Option<InChain<'_>>) {
        let responds = |count| ReplySender::run(connection.sender.clone(), frame.id, frame.group, count);
        let fail = |answer: Answer| responds(1).for_each(|respond: ReplySender| respond.send(answer.clone()));
        let Run { epoch, session, answered_below, is_retry, timeout_ms, writes } =
            match Run::decode(frame.body.clone())
                .map(|run| connection.sender.script_sources().restore_run(run))
            {
                Ok(Ok(run)) => run,
                Ok(Err(unknown)) => {
                    fail(Answer::Busy);
                    return connection.sender.close(&unknown.to_string());
                }
                Err(error) => return fail(Answer::Refused(error.to_string())),
            };
        let first = WriteId { session, sequence: writes[0].0 };
        let Some(ChainLink { mut predecessor, mut end }) =
            chain.map_or(Some(ChainLink::default()), |chain| chain.link(frame.group, first, false))
        else {
            return fail(Answer::Busy);
        };
        let (ring, count) = (self.ring.map(), writes.len());
        let (mut target, mut items) = (None, Vec::with_capacity(writes.len()));
        for (sequence, write) in writes {
            let (command, retry) = (Command::Write(write), is_retry.then_some(WriteId { session, sequence }));
            let checked = self
                .access(connection, frame.group)
                .check(&command)
                .and_then(|()| self.check_in_run(ring.as_deref(), frame.group, epoch, &command, &mut target));
            let Command::Write(write) = command else { unreachable!("it came from a write") };
            let shortage = || target.as_ref().and_then(|(_, group)| self.lacks_space(group, &write, retry));
            match checked.and_then(|()| shortage().map_or(Ok(()), Err)) {
                Ok(()) => {
                    let forgets = is_retry && !items.is_empty() && Mutant::RunRepeated.is_active();
                    let session = if forgets { 0 } else { session };
                    items.push(Item { session, sequence, answered_below, is_retry, write });
                }
                Err(answer) if items.is_empty() => return fail(answer),
                Err(_) => break,
            }
        }
        items.iter().for_each(|item| self.count_write(&item.write));
        let (until, responds) = (request_deadline(timeout_ms), responds(items.len()));
        let responds = responds.zip(1..).map(|(mut respond, number)| {
            let link = ChainLink { predecessor: predecessor.take(), end: end.take_if(|_| number == count) };
            if link.predecessor.is_some() || link.end.is_some() {
                respond.join_chain(link);
            }
            respond.accepting_no_entry(accepts_no_entry(connection))
        });
        let queued = |(item, respond)| QueuedWrite::new(item, epoch, until, respond);
        if let Some((_, group)) = target {
            let run = items.into_iter().zip(responds).map(queued);
            group.write_run(run);
        }
    }

    /// Checks one write of a run in the same way as a single request. The first write looks up the tablet and
    /// its leader, and leaves the tablet in `target` for the others.
    fn check_in_run<'r>(
        &self,
        ring: Option<&'r RingMap>,
        id: GroupId,
        epoch: u32,
        command: &Command,
        target: &mut Option<(&'r TabletPlace, Arc<Group>)>,
    ) -> Result<(), Answer> {
        let commands = std::slice::from_ref(command);
        match target {
            Some((place, group)) => self.check_commands(place, Some(&**group), commands)?,
            None => {
                *target =
                    Some((self.find_place(ring, id, epoch, commands)?, self.check(id, epoch, commands)?))
            }
        }
        Ok(())
    }

    /// Checks a read that any replica may answer, and returns it with its group and the staleness that the
    /// sender accepts. Returns `None` if the read failed a check and has already been answered.
    pub(crate) fn take_any(
        &self,
        frame: Frame,
        connection: &Connection,
    ) -> Option<(Arc<Group>, QueuedRead, Duration)> {
        let respond = ReplySender::connection(connection.sender.clone(), frame.id, frame.group);
        let decoded = self
            .access(connection, frame.group)
            .admit(ReadAny::decode(frame.body), |decoded| &decoded.request);
        let checked = decoded.and_then(|decoded| {
            let Request { epoch, command, .. } = &decoded.request;
            Ok((self.check_replica(frame.group, *epoch, std::slice::from_ref(command))?, decoded))
        });
        let (group, ReadAny { staleness_max_ms, request }) = match checked {
            Ok(checked) => checked,
            Err(answer) => {
                respond.send(answer);
                return None;
            }
        };
        if request.is_tracked {
            track_read_keys(&group, connection, std::slice::from_ref(&request.command));
        }
        let until = request_deadline(request.timeout_ms);
        let Command::Read(read) = request.command else {
            respond.send(Answer::Refused("only reads may go to any replica".into()));
            return None;
        };
        self.count_reads(1);
        let Request { epoch, reply_is_bounded, .. } = request;
        let read = QueuedRead { read, epoch, reply_is_bounded, witnessed_term: None, until, respond };
        Some((group, read, Duration::from_millis(u64::from(staleness_max_ms))))
    }

    /// Tells the sender of a slow request whether this server still leads the request's tablet, and if so
    /// whether it is replicating or executing. The sender uses this to decide whether to keep waiting.
    pub(crate) fn report_progress(&self, id: GroupId, connection: &Connection) {
        let progress = self.replicas.get(id).map_or(Progress::NotLeading, |group| group.request_progress());
        // Ignore a failed send. The connection is then broken, which its task notices when it next reads a
        // frame.
        let _ = connection.sender.send(Kind::ProgressIs, 0, id, &progress.encode());
    }

    fn route(
        &self,
        frame: &Frame,
        request: Request,
        witnessed_term: Option<u64>,
        connection: &Connection,
        respond: ReplySender,
        reads: &mut Reads,
    ) {
        let id = frame.group;
        let group = match self.check(id, request.epoch, std::slice::from_ref(&request.command)) {
            Ok(group) => group,
            Err(answer) => return respond.send(answer),
        };
        if request.is_tracked {
            track_read_keys(&group, connection, std::slice::from_ref(&request.command));
        }
        let until = request_deadline(request.timeout_ms);
        if spans_slots(&request.command) {
            return self.coordinate(group, request, until, respond);
        }
        let retry = retry_of(&request);
        match request.command {
            Command::Read(read) => {
                self.count_reads(1);
                reads.entry(id).or_insert_with(|| (group, Vec::new())).1.push(QueuedRead {
                    read,
                    epoch: request.epoch,
                    reply_is_bounded: request.reply_is_bounded,
                    witnessed_term,
                    until,
                    respond,
                });
            }
            Command::Write(write) if self.coordinator.asks_about_running_attempt(&write) => {
                respond.send(Answer::Reply(UNDECIDED));
            }
            Command::Write(write) => {
                if let Some(answer) = self.lacks_space(&group, &write, retry) {
                    return respond.send(answer);
                }
                self.count_write(&write);
                let Request { session, sequence, answered_below, is_retry, epoch, reply_is_bounded, .. } =
                    request;
                // A frame may lack the source of a script.
                let encoded = (frame.body.len() <= REUSED_FRAME_MAX_BYTES && !write.has_script())
                    .then(|| Request::command_in(&frame.body));
                let item = Item { session, sequence, answered_below, is_retry, write };
                let respond = respond.accepting_no_entry(accepts_no_entry(connection));
                let write = QueuedWrite { item, encoded, epoch, until, reply_is_bounded, respond };
                group.write(write);
            }
        }
    }

    fn coordinate(&self, group: Arc<Group>, request: Request, until: Instant, respond: ReplySender) {
        match group.machine.serving_instead_of(request.command.namespace()) {
            None => {}
            Some(Serving::Neither) => return respond.send(Answer::Busy),
            Some(_) => {
                dkc_platform::task::spawn(async move {
                    respond.send(hidden_twin::refusal(group, request, until).await)
                });
                return;
            }
        }
        if let Command::Write(write) = &request.command {
            // Each other tablet checks the space for its own part. `MOVE` adds nothing to its source.
            let may_add = write.step().is_none()
                || request.command.operations().is_some_and(Operations::flushes_across_tablets);
            if let Some(answer) = self.lacks_space(&group, write, retry_of(&request)).filter(|_| may_add) {
                return respond.send(answer);
            }
            self.count_write(write);
        }
        self.coordinator.begin(group, request, until, respond);
    }

    fn lacks_space(&self, group: &Group, write: &Write, retry: Option<WriteId>) -> Option<Answer> {
        if self.disk.is_short() {
            return Some(group.disks_are_full().unwrap_or(Answer::Busy));
        }
        group.lacks_space(write, retry)
    }

    /// Returns the group that should execute these commands, or the reply that redirects or refuses them.
    fn check(&self, id: GroupId, epoch: u32, commands: &[Command]) -> Result<Arc<Group>, Answer> {
        let group = self.check_replica(id, epoch, commands)?;
        match group.leader() {
            // No leader is known, so there is no server to redirect to. Pass the request to the group, which
            // does not wait for an election. It answers `NotLeader` unless this server has become the leader.
            None => Ok(group),
            Some(leader) if leader == self.local.id() => Ok(group),
            Some(leader) => {
                Err(Answer::NotLeader { leader: Some(leader), ring_version: self.ring.version() })
            }
        }
    }

    /// Checks the commands' epoch and slots against the ring map, and their sizes against the limits. Returns
    /// the local replica even if it is not the leader, or a redirect to the preferred leader if there is no
    /// local replica. It also counts the commands towards the load of their slot and tablet.
    fn check_replica(&self, id: GroupId, epoch: u32, commands: &[Command]) -> Result<Arc<Group>, Answer> {
        let ring = self.ring.map();
        let place = self.find_place(ring.as_deref(), id, epoch, commands)?;
        let group = self.replicas.get(id);
        self.check_commands(place, group.as_deref(), commands)?;
        group.ok_or_else(|| Answer::NotLeader {
            leader: Some(place.preferred_leader),
            ring_version: self.ring.version(),
        })
    }

    fn not_here(&self) -> Answer {
        Answer::NotHere { ring_version: self.ring.version() }
    }

    /// Returns the tablet's entry in the ring map, if it has this epoch.
    fn find_place<'r>(
        &self,
        ring: Option<&'r RingMap>,
        id: GroupId,
        epoch: u32,
        commands: &[Command],
    ) -> Result<&'r TabletPlace, Answer> {
        ring.and_then(|ring| ring.place_of_with(id.tablet()?, commands.first().and_then(Command::key)))
            .filter(|place| place.epoch == epoch || Mutant::EpochUnchecked.is_active())
            .ok_or_else(|| self.not_here())
    }

    /// Checks the commands' sizes and slots, and counts their load if there is a local replica.
    fn check_commands(
        &self,
        place: &TabletPlace,
        group: Option<&Group>,
        commands: &[Command],
    ) -> Result<(), Answer> {
        let middle = middle_of(place);
        for command in commands {
            // Check the size limits before queueing, so that an oversized request costs no log write and
            // every log entry fits into a Raft append message.
            command
                .check_limits(self.local.config().parameters.value_max_bytes as usize)
                .map_err(|over| Answer::Refused(over.to_string()))?;
            let Some(key) = command.key() else { continue };
            let slot = slot_of(&key.namespace, &key.bytes);
            if !place.holds(slot) {
                return Err(self.not_here());
            }
            if let Some(group) = group {
                dkc_platform::activity::used(slot, command.command_count());
                group.operations.count(middle.is_some_and(|middle| slot >= middle), command.command_count());
            }
        }
        Ok(())
    }
}
