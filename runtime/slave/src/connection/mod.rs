//! Serves one client connection. It parses the requests received so far into a batch, executes the batch, and
//! sends all its replies together, in order. There is one task per connection and none per command.
//!
//! *Invariant:* a client's disconnect does not cancel a write that the slave has received completely. The
//! exceptions are writes behind a blocking command, and writes that are skipped because the pipeline is too
//! long (see `sending.rs`).

mod backlog;
mod chain;
mod fallback;
mod in_order;
mod interrupt;
mod joining;
mod lanes;
pub(super) mod large_replies;
mod multi_get;
mod probes;
mod read_ahead;
mod recache;
mod saved;
mod sending;
mod socket;
mod stores;
mod touches;
mod unreachable;
mod upstream_first;
mod window;

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chain::Threshold;
use dkc_kv::{Command, Record, Reply};
use dkc_router::{AdmitValue, Call};
use interrupt::interruptible;
use large_replies::{ValueReservation, is_missing};
use read_ahead::ReadAhead;
pub(super) use saved::finish_closing;
pub(super) use socket::ClientStream;
use socket::Socket;
use window::Window;

use crate::activity::AnsweredBatch;
use crate::admission::Admission;
use crate::batch::PipelineBatch;
use crate::handover::SavedConnection;
use crate::memory::MemoryShare;
use crate::output::Output;
use crate::protocol::{Commands, Flow, Outcome, ParseOutcome, Protocol, Request, Service};
use crate::read_cache::ReadCache;
use crate::statistics::add;
use crate::timeouts::{WaitReason, WaitState};

/// The size of the read buffer for small requests.
const READ_BYTES: usize = 4 * 1024;
/// The input buffer grows by at most this many bytes for one read, so that a client cannot claim much memory
/// merely by announcing a large value.
const READ_AHEAD_MAX_BYTES: usize = 256 * 1024;
/// An input buffer with a larger capacity is freed once it is empty.
const BUFFER_KEEP_BYTES: usize = 16 * 1024;
/// How long a connection waits for memory before it replies with an out-of-memory error.
const MEMORY_WAIT: Duration = Duration::from_secs(5);
/// The factor by which a reservation exceeds the input's size. During execution the input is in memory twice:
/// in the input buffer and in the queue to the server.
const INPUT_COPIES: usize = 2;

/// How a connection has ended. It has a state if the slave's next program is to continue it.
pub(super) type Served = io::Result<Option<Box<SavedConnection>>>;

/// Serves one client until it disconnects, quits, or violates the protocol, or its pair stops. `saved` is its
/// state from the slave's previous program.
pub(super) async fn serve<P: Protocol>(
    stream: ClientStream,
    service: &Arc<Service<P>>,
    wait_state: Arc<WaitState>,
    admission: Admission,
    saved: Option<Box<SavedConnection>>,
) -> Served {
    let _counted = service.traffic.connection();
    let revoked = admission.until_revoked();
    let mut connection = Connection {
        socket: Socket::new(stream),
        service,
        share: service.memory.share(),
        wait_state: wait_state.clone(),
        protocol: P::new(service.clone(), admission),
        input: BytesMut::new(),
        has_filled_input: false,
        output: Output::default(),
        held: None,
        failed_multi_get: None,
        window: Window::default(),
        threshold: Threshold::default(),
        later_bytes: 0,
        last_batch_length: 0,
        skipped: None,
        names_generation: 0,
    };
    if let Some(saved) = saved {
        Box::pin(connection.restore(*saved)).await?;
    }
    let killed = connection.protocol.until_killed();
    let serving = pin!(async {
        let is_open = wait_state.unless_idle_at_end(pin!(connection.run())).await.unwrap_or(Ok(true))?;
        wait_state.set_idle(false);
        if is_open && let Some(saved) = connection.save() {
            return Ok(Some(Box::new(saved)));
        }
        tokio::select! {
            biased;
            closed = connection.close() => closed.map(|()| None),
            () = saved::until_restart(&wait_state, &service.handover) => {
                saved::save_closing(&mut connection.socket, &mut connection.output)
            }
        }
    });
    let dismissed = pin!(async {
        futures::future::select(pin!(killed), pin!(revoked)).await;
        Ok(None)
    });
    interruptible(serving, dismissed).await
}

/// Returns whether the request changes nothing.
fn only_reads<P: Protocol>(request: &Request<P>) -> bool {
    let is_read = |command: &Command| matches!(command, Command::Read(_));
    !P::may_write(&request.answer)
        && match &request.commands {
            Commands::None => true,
            Commands::One(command) => is_read(command),
            Commands::Many(commands_iter) => commands_iter.clone().all(|command| is_read(&command)),
        }
}

pub(super) struct Connection<'a, P: Protocol> {
    socket: Socket,
    pub service: &'a Service<P>,
    pub share: Arc<MemoryShare>,
    wait_state: Arc<WaitState>,
    pub protocol: P,
    input: BytesMut,
    /// The last read has filled the buffer, so the socket probably holds more.
    has_filled_input: bool,
    pub output: Output,
    /// A parsed request, or its remaining commands, that could not join the current batch and starts the next
    /// one.
    held: Option<Request<P>>,
    /// The start of the held multi-get's deadline, if its direct attempt has failed (see `multi_get.rs`).
    failed_multi_get: Option<tokio::time::Instant>,
    window: Window,
    threshold: Threshold,
    /// The input of the batch that follows the one being answered. Its memory stays reserved.
    later_bytes: usize,
    /// The number of commands in the last batch, which the next one will probably have too.
    last_batch_length: usize,
    /// The number of errors that the client must still receive for skipped requests. Set once the pipeline
    /// was too long to buffer (see `sending.rs`).
    skipped: Option<usize>,
    /// The router's `names_generation` when the protocol last adopted the serving name.
    names_generation: u64,
}

/// The next action after a batch.
enum Next<P: Protocol> {
    /// Read more input. At least this many bytes are missing from the next request.
    Read(usize),
    /// Start the next batch without reading.
    Continue,
    Alone(P::Alone),
    /// Answer the held multi-get. The batch is empty.
    MultiGet,
    Close,
}

impl<P: Protocol> Connection<'_, P> {
    /// Returns whether the connection must end because its pair has stopped. A request that has been parsed
    /// is finished first.
    fn is_over(&self) -> bool {
        self.wait_state.is_ending() && self.held.is_none() && self.protocol.is_between_requests()
    }

    /// Serves requests. Returns true when the pair has stopped, and false when the connection must end for
    /// another reason.
    async fn run(&mut self) -> io::Result<bool> {
        while !self.is_over() {
            if !self.step().await? {
                return Ok(false);
            }
            self.wait_state.set_idle(false);
        }
        Ok(true)
    }

    fn new_batch(&mut self) -> PipelineBatch<P> {
        // A batch must not mix the names of twins, because it orders commands by their keys.
        let generation = self.service.router.names_generation();
        if generation != self.names_generation && self.held.is_none() && self.protocol.adopt_serving_name() {
            self.names_generation = generation;
        }
        let mut batch = PipelineBatch::new(self.window.calls_max(), self.window.calls_with_writes_max());
        batch.orders_by_slot = self.service.orders_by_slot;
        batch.is_sequence = P::KEEPS_ORDER && !self.service.read_cache.may_be_stale();
        batch.has_seen_large_values = self.window.has_seen_large_values();
        batch.expects_small_values = self.window.expects_small_values();
        if !self.input.is_empty() {
            batch.reserve(self.last_batch_length);
        }
        batch
    }

    /// Adds the requests that have arrived to the batch, and prepares their execution.
    async fn collect(&mut self, batch: &mut PipelineBatch<P>) -> Next<P> {
        let (mut next, mut read_ahead) = (self.fill(batch), ReadAhead::default());
        while let Next::Read(bytes_min) = next
            && batch.has_writes()
            && self.read_ahead(&mut read_ahead, bytes_min).await
        {
            next = self.fill(batch);
        }
        if let Next::Read(_) = next
            && let Some(request) = self.protocol.take_deferred()
        {
            next = Next::Alone(request);
        }
        self.last_batch_length = batch.targets().len();
        if let Some(preparation) = self.protocol.prepare_requests() {
            self.service.timeouts.note(&self.wait_state, WaitReason::NotWaiting);
            preparation.await;
        }
        next
    }

    /// Executes and answers one batch or a chain of them, then reads more input if needed. Returns false when
    /// the connection must end.
    async fn step(&mut self) -> io::Result<bool> {
        let mut batch = self.new_batch();
        let mut next = self.collect(&mut batch).await;
        while self.should_begin_chain(&batch) {
            (batch, next) = Box::pin(self.run_chain(batch, next)).await;
        }
        let has_writes = batch.has_writes();
        if let Next::MultiGet = next {
            self.get_directly().await;
        } else if batch.has_dependencies() && (self.service.upstream.is_some() || !batch.is_sequence) {
            Box::pin(self.prepare_and_execute(batch)).await;
        } else {
            self.carry_out(batch).await;
            self.failed_multi_get = None;
        }
        let is_last_unanswered = self.held.is_some() || matches!(next, Next::Alone(_));
        self.protocol.finish_replies(is_last_unanswered, &mut self.output);
        // If this batch only read small values and another batch follows at once, keep the replies and send
        // them with that batch's, which saves a system call. Otherwise send them now. In particular, a
        // request that runs alone may block for a long time.
        let is_continued = self.held.is_some() && matches!(next, Next::Continue);
        let is_small = self.window.expects_small_values() && self.output.len() <= READ_BYTES;
        if has_writes || !is_continued || !is_small {
            self.write().await;
        }
        match next {
            Next::Read(_) if self.skipped.is_some() => Ok(false),
            Next::Read(bytes_min) => self.read(bytes_min).await,
            Next::Continue | Next::MultiGet => Ok(true),
            Next::Alone(request) => Ok(self.run_alone(request).await),
            Next::Close => Ok(false),
        }
    }

    /// Executes a request outside any batch. Returns false if the connection must end.
    async fn run_alone(&mut self, request: P::Alone) -> bool {
        let (name, started, bytes_before) =
            (self.protocol.name_of_alone(&request), Instant::now(), self.output.len());
        if P::waits_for_others(&request) {
            // The client must have all earlier replies before the request blocks.
            self.flush().await;
            if let Some(skipped) = &mut self.skipped {
                *skipped += 1;
                return false;
            }
            if self.socket.is_broken() {
                return false;
            }
            self.note(WaitReason::Others);
            let (wait_state, mut has_begun) = (&self.wait_state, false);
            let mut work =
                pin!(self.protocol.execute_alone(request, &self.share, wait_state, &mut self.output));
            let is_closed = tokio::select! {
                biased;
                () = self.socket.until_closed(&mut self.input, READ_BYTES, &self.service.memory) => true,
                () = async {
                    has_begun = true;
                    work.as_mut().await
                } => false,
            };
            // A pop may be under way, and a client that has only ended its input still reads the reply.
            if is_closed && !(has_begun && wait_state.finishes_before_idle(work).await) {
                return false;
            }
        } else if !(self.socket.is_broken() && P::only_reads(&request)) {
            self.note(WaitReason::NotWaiting);
            self.protocol.execute_alone(request, &self.share, &self.wait_state, &mut self.output).await;
        }
        self.protocol.finish_alone(&mut self.input);
        let bytes = self.output.len().saturating_sub(bytes_before);
        self.service.activity.record_alone(self.protocol.meter(), name, started, bytes);
        self.protocol.finish_replies(false, &mut self.output);
        self.write().await;
        true
    }

    /// Parses requests into the batch until it is full, the next request cannot join it, or the input runs
    /// out.
    fn fill(&mut self, batch: &mut PipelineBatch<P>) -> Next<P> {
        loop {
            if batch.is_full() {
                return Next::Continue;
            }
            let unparsed_bytes = self.input.len();
            let request = match self.held.take() {
                Some(request) => request,
                None if self.skipped.is_some() => return Next::Close,
                None => match self.protocol.parse(&mut self.input) {
                    ParseOutcome::Request(request) => request,
                    ParseOutcome::NeedMore { bytes_min } => return Next::Read(bytes_min),
                    ParseOutcome::Alone(request) => return Next::Alone(request),
                    ParseOutcome::Close => return Next::Close,
                },
            };
            if self.socket.is_broken() && only_reads(&request) {
                continue;
            }
            if batch.answers().is_empty() && self.may_get_directly(&request) {
                self.held = Some(request);
                return Next::MultiGet;
            }
            // If the pair mirrors writes, the upstream receives the writes of a batch in any order. Commands
            // that depend on each other must then be in separate batches.
            let is_mirrored = self.service.upstream.as_ref().is_some_and(|upstream| upstream.copies_writes());
            let name = self.protocol.name_of(&request.answer);
            batch.has_more_input = !self.input.is_empty();
            batch.input_bytes += unparsed_bytes - self.input.len();
            self.held = batch.offer(request, name, (!is_mirrored).then_some(&self.service.router));
            if self.held.is_some() {
                return Next::Continue;
            }
        }
    }

    /// Executes a batch with dependencies. It first fetches the keys from the upstream, if any, and probes
    /// the records of `mg` and `gat` commands (see `probes.rs`). If either step shows that the commands
    /// cannot be sent as runs, it splits the batch, and executes and answers the parts in turn.
    async fn prepare_and_execute(&mut self, mut batch: PipelineBatch<P>) {
        self.note(WaitReason::NotWaiting);
        if let Some(upstream) = &self.service.upstream {
            upstream_first::prepare(upstream, &mut batch).await;
        }
        let may_divide = !batch.has_dependencies()
            || probes::probe(&self.service.router, &mut batch, self.window.calls_max()).await;
        while may_divide && let Some(rest) = batch.divide() {
            self.carry_out(std::mem::replace(&mut batch, rest)).await;
            self.write().await;
        }
        self.carry_out(batch).await;
    }

    async fn carry_out(&mut self, mut batch: PipelineBatch<P>) {
        if batch.answers().is_empty() {
            return;
        }
        self.note(WaitReason::NotWaiting);
        let (plan, calls) = (batch.take_plan(&self.service.router), batch.take_calls());
        let has_plan = plan.is_some();
        let started = self.failed_multi_get.map_or_else(Instant::now, Into::into);
        let mut outcomes = if calls.is_empty() {
            Vec::new()
        } else {
            let outcomes = match (plan, &self.service.upstream) {
                (None, _) => self.execute_with_upstream(calls, batch.requests()).await,
                (Some(plan), None) => Box::pin(lanes::execute(self, &batch, calls, plan, Vec::new())).await,
                (Some(plan), Some(upstream)) => {
                    Box::pin(upstream_first::execute_plan(self, upstream, &batch, calls, plan)).await
                }
            };
            self.service.traffic.latency.record(started.elapsed(), 1);
            outcomes
        };
        if !has_plan && outcomes.iter().any(Result::is_err) {
            // Boxed, so that this rare case does not enlarge the future of every connection.
            Box::pin(fallback::carry_out(self, &batch, |_| true, &mut outcomes)).await;
        }
        self.conclude(&batch, outcomes, started).await;
    }

    /// Fetches large values, runs follow-ups, and appends the replies of a batch that has been executed.
    async fn conclude(&mut self, batch: &PipelineBatch<P>, mut outcomes: Vec<Outcome>, started: Instant) {
        self.window.learn(&outcomes);
        let sizes = batch.targets().iter().zip(&outcomes);
        let sizes = Vec::from_iter(
            sizes.map(|(target, outcome)| target.payload_bytes + window::value_bytes(outcome)),
        );
        let flow = if !outcomes.iter().any(is_missing) {
            recache::carry_out(self, batch, 0..outcomes.len(), &mut outcomes).await;
            self.answer(batch, outcomes)
        } else {
            large_replies::answer(self, batch, outcomes).await
        };
        self.finish_batch(batch, &sizes, started, flow);
    }

    /// Records the statistics of an answered batch, whose commands and replies have these sizes.
    fn finish_batch(&mut self, batch: &PipelineBatch<P>, sizes: &[usize], started: Instant, flow: Flow) {
        let key_at = |at: usize| batch.targets()[at].key.as_ref().map(|key| (&key.namespace, &key.bytes[..]));
        let answered = AnsweredBatch { key_at: &key_at, sizes, started };
        let mut requests = batch.answers().iter().map(|pending| (pending.name, pending.positions.clone()));
        self.service.activity.record_batch(self.protocol.meter(), answered, &mut requests);
        if flow == Flow::Stop {
            self.held = None;
        }
    }

    /// Executes calls, involving the upstream if the pair has one. `requests` yields the positions of each
    /// request's calls.
    async fn execute_with_upstream(
        &self,
        calls: Vec<Call>,
        requests: impl Iterator<Item = Range<usize>>,
    ) -> Vec<Outcome> {
        match &self.service.upstream {
            None => self.execute(calls).await,
            Some(upstream) => {
                let requests: Vec<Range<usize>> = requests.collect();
                upstream_first::execute(self, upstream, calls, &requests).await
            }
        }
    }

    async fn execute(&self, calls: Vec<Call>) -> Vec<Outcome> {
        match self.service.read_cache() {
            None => self.send_calls(calls).await,
            Some(read_cache) => self.send_through_cache(read_cache, calls).await,
        }
    }

    /// Answers calls from the read cache where possible, and sends the others to the servers, as follower
    /// reads if the pair allows that. It also records the writes and caches the records that were read.
    async fn send_through_cache(&self, read_cache: &ReadCache, calls: Vec<Call>) -> Vec<Outcome> {
        // Record the writes first, because a read may follow a write of its key in the same batch.
        calls.iter().for_each(|call| read_cache.own.note(&call.command));
        let cached: Vec<Option<Record>> = calls.iter().map(|call| read_cache.cached(&call.command)).collect();
        let left = calls.into_iter().zip(&cached).filter(|(_, cached)| cached.is_none());
        let mut left: Vec<Call> = left.map(|(call, _)| call).collect();
        let mut fetched = Vec::new();
        if !left.is_empty() {
            let pending = read_cache.prepare(&mut left);
            fetched = self.send_calls(left).await;
            read_cache.learn(&pending, &fetched);
        }
        let mut fetched = fetched.into_iter();
        let outcome = |cached: Option<Record>| match cached {
            Some(record) => Ok(Reply::Record(record)),
            None => fetched.next().expect("one for each call that was left"),
        };
        cached.into_iter().map(outcome).collect()
    }

    async fn send_calls(&self, calls: Vec<Call>) -> Vec<Outcome> {
        if calls.iter().any(touches::needs_size) {
            return Box::pin(touches::execute_calls(self, calls)).await;
        }
        if stores::may_share_a_frame(&self.service.router, &calls) {
            return Box::pin(stores::execute(&self.service.router, calls)).await;
        }
        if let [call] = &calls[..]
            && let Some(admission) = self.admit_to_join(&call.command)
            && let Some(outcome) = Box::pin(self.join_or_probe(admission, &call.command)).await
        {
            return vec![outcome];
        }
        self.route(calls).await
    }

    /// Passes the calls to the router. For a value above `REPLY_BOUNDED_MAX_BYTES` a server normally returns
    /// only the size, which costs a second read. To avoid that, this function asks for whole values if recent
    /// values were that large and it can reserve memory for them without waiting.
    async fn route(&self, mut calls: Vec<Call>) -> Vec<Outcome> {
        let (router, share) = (&self.service.router, &self.share);
        if let Some(bytes) = self.window.expected_bytes(&calls)
            && let Some(_turn) = self.service.memory.try_acquire_permit(bytes)
            && share.try_take(bytes)
        {
            calls.iter_mut().for_each(|call| call.reply_is_bounded = false);
            return router.execute_admitted(calls, Some(ValueReservation::new(share.clone(), bytes))).await;
        }
        let admit: Arc<dyn AdmitValue> = share.clone();
        router
            .execute_with_start_time(
                self.failed_multi_get.unwrap_or_else(tokio::time::Instant::now),
                calls,
                Some(admit),
            )
            .await
    }

    /// Appends the replies. Returns `Stop` if the batch's last request has commands left for the next batch,
    /// but an error has already ended its reply. The caller then drops those commands.
    fn answer(&mut self, batch: &PipelineBatch<P>, mut outcomes: Vec<Outcome>) -> Flow {
        let mut flow = Flow::Continue;
        for pending in batch.answers() {
            let part = batch.part(pending, pending.positions.clone(), &mut outcomes);
            let of_this = self.protocol.answer(&pending.answer, part, &mut self.output);
            if !pending.is_last {
                flow = of_this;
            }
        }
        flow
    }

    /// Reads more input, or appends pushed messages for a subscriber. Returns false when the connection must
    /// end.
    async fn read(&mut self, bytes_min: usize) -> io::Result<bool> {
        if self.input.is_empty() && self.input.capacity() > BUFFER_KEEP_BYTES {
            self.input = BytesMut::new();
        } else if self.input.is_empty() {
            // The start of the buffer is likelier to be in the processor's cache than its unused part.
            let _ = self.input.try_reclaim(READ_BYTES);
        }
        let spare = self.input.capacity() - self.input.len();
        let wanted = bytes_min.clamp(READ_BYTES / 4, READ_AHEAD_MAX_BYTES);
        if spare < wanted {
            let wanted = wanted.max(READ_BYTES);
            if !self.has_room_for(self.input.len() + wanted).await {
                let flow = self.protocol.refuse_unfinished(&mut self.input, &mut self.output);
                self.share.settle(0);
                self.write().await;
                return Ok(flow == Flow::Continue);
            }
            self.input.reserve(wanted);
        }
        let has_partial_request = !self.input.is_empty() || bytes_min > 1;
        let is_subscribed = self.protocol.is_subscribed();
        self.wait_state.set_idle(self.protocol.is_between_requests());
        let count = if (is_subscribed || self.protocol.may_get_pushes()) && !has_partial_request {
            self.note(if is_subscribed { WaitReason::Others } else { WaitReason::Request });
            tokio::select! {
                count = self.socket.read(&mut self.input) => count?,
                flow = self.protocol.next_pushes(&mut self.output) => return Ok(flow == Flow::Continue),
            }
        } else {
            self.note(if has_partial_request { WaitReason::Rest } else { WaitReason::Request });
            self.socket.read(&mut self.input).await?
        };
        self.has_filled_input = self.input.len() == self.input.capacity();
        self.count_read(count);
        Ok(count > 0)
    }

    /// Reserves memory for an input of this many bytes. Returns false if there is none within `MEMORY_WAIT`.
    async fn has_room_for(&self, bytes: usize) -> bool {
        if bytes <= READ_BYTES {
            return true;
        }
        self.note(WaitReason::NotWaiting);
        let before = self.share.used_bytes();
        self.share.take((bytes * INPUT_COPIES).saturating_sub(before), MEMORY_WAIT).await
    }

    fn count_read(&mut self, bytes: usize) {
        add(&self.service.traffic.counters.bytes_read, bytes as u64);
        add(&self.protocol.meter().totals.bytes_read, bytes as u64);
    }

    /// Records the event that the connection now waits for, which selects its timeout. Until the connection
    /// is admitted, the login timeout always applies.
    fn note(&self, waiting: WaitReason) {
        let is_admitted = self.protocol.admission().is_admitted();
        let waiting = if is_admitted { waiting } else { WaitReason::Login };
        self.service.timeouts.note(&self.wait_state, waiting);
    }
}
