//! Defines the interface between an application protocol and the rest of a slave. A protocol parses bytes
//! into requests, writes outcomes as bytes, and keeps per-connection state. Socket I/O, routing and the
//! ordering of commands are common to all protocols.
//!
//! To add a protocol, implement [`Protocol`] in a folder next to this file, add a match arm in
//! `endpoints.rs`, and add its name and default address in `dkc_cluster::config`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Instant;

use bytes::BytesMut;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::slot_of;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::operation::{Act, NamespaceAct};
use dkc_kv::{Command, Operation, Operations, Refusal, Reply, Value, Write};
use dkc_platform::worker::Workers;
/// The outcome of one command.
pub(crate) use dkc_router::Outcome;
use dkc_router::{MOVES_MAX, RouteError, Router};
use futures::future::BoxFuture;

use crate::activity::{Meter, PairActivity};
use crate::admission::Admission;
pub(crate) use crate::command_target::{CommandTarget, Fetch};
use crate::credentials::Credentials;
use crate::emulation::PairEmulation;
use crate::handover::Handover;
use crate::joint_transactions::JointTransactions;
use crate::memory::{Memory, MemoryShare};
use crate::outage::Outage;
use crate::output::Output;
use crate::reach::Reach;
use crate::read_cache::ReadCache;
use crate::statistics::{CounterBaseline, Counters, Traffic};
use crate::timeouts::{Timeouts, WaitState};
use crate::twin_pairs::TwinPairs;
use crate::upstream::{Dialect, Upstream};

/// An application protocol. A value of the implementing type is the state of one connection.
pub(crate) trait Protocol: Sized + Send + Sync + 'static {
    /// Counters for `stats` and metrics, over all connections of a pair.
    type Statistics: Counters;
    /// Other state that the connections of a pair share.
    type SharedState: Default + Send + Sync;
    /// An iterator over the commands of a request that has several, such as a multi-get.
    type Many: Iterator<Item = Command> + Clone + Send + Sync;
    /// The data that the protocol keeps from parsing a request until it writes the reply, such as memcached's
    /// `noreply` flag. It is cloned for a request whose commands do not fit into one batch.
    type Answer: Clone + Send + Sync;
    /// A request that runs outside any batch, after all earlier requests and before all later ones.
    type Alone: Send;

    /// The reply to a connection that is refused because of `connections_max` or the limit on open files.
    const TOO_MANY_CONNECTIONS: &'static [u8];

    /// The client side of this protocol, which the pair uses to talk to its upstream.
    const UPSTREAM: &'static dyn Dialect;

    /// Whether all commands of a connection take effect in the order in which they were sent.
    const KEEPS_ORDER: bool = false;

    /// Creates the state of a new connection.
    fn new(service: Arc<Service<Self>>, admission: Admission) -> Self;

    fn admission(&self) -> &Admission;

    fn meter(&mut self) -> &mut Meter;

    /// Returns the command name of the request that [`Self::parse`] has just returned, for the latency
    /// statistics. It is empty for a request that they ignore, such as an invalid command.
    fn name_of(&self, answer: &Self::Answer) -> &'static str;

    /// Like [`Self::name_of`], for a request that runs outside a batch. Returns `None` if the request mostly
    /// waits for other clients, so that its duration must not count as latency.
    fn name_of_alone(&self, request: &Self::Alone) -> Option<&'static str>;

    /// Parses the next request from the input. Until the connection is admitted, an implementation must
    /// accept only logins and must reject large requests, so that an unauthenticated client costs little
    /// memory.
    fn parse(&mut self, input: &mut BytesMut) -> ParseOutcome<Self>;

    /// Returns whether [`Self::parse`] may be called while earlier batches have no replies yet.
    fn may_parse_ahead(&self) -> bool {
        false
    }

    /// Makes later commands use the name under which the namespace serves now. Returns false if that must
    /// wait. The router renames the commands meanwhile.
    fn adopt_serving_name(&mut self) -> bool;

    /// Returns a request that [`Self::parse`] has held back to see which request follows it, such as a Redis
    /// `WATCH`. The connection calls this when the input has no further complete request, and runs the
    /// result.
    fn take_deferred(&mut self) -> Option<Self::Alone> {
        None
    }

    /// Returns the work that must be done before the requests that have been parsed so far are executed.
    fn prepare_requests(&mut self) -> Option<BoxFuture<'_, ()>> {
        None
    }

    /// Returns whether the follow-up from [`Self::next`] may create or change the key, as for memcached's
    /// `mg` with the flag `N` or `R`. The request is then ordered like a write, and later requests for its
    /// key wait for the next batch.
    fn may_write(_answer: &Self::Answer) -> bool {
        false
    }

    /// Returns whether [`Self::next`] issues a write if the request finds a stale record that no reader has
    /// claimed. That write claims the job of recomputing the value, as memcached's `mg` does.
    fn may_recache(_answer: &Self::Answer) -> bool {
        false
    }

    /// Returns whether [`Self::answer`] accepts `Reply::Texts` for the request.
    fn keeps_texts(_answer: &Self::Answer) -> bool {
        false
    }

    /// Returns whether the request is a *barrier*, which takes effect after all earlier commands and before
    /// all later ones, regardless of their keys.
    fn is_barrier(_answer: &Self::Answer) -> bool {
        false
    }

    /// Returns the commands that publish the pub/sub messages of a script or transaction, whose tablet could
    /// not publish them because the channels are in another slot. The slave runs them before it answers the
    /// batch. Each comes with the index of the element of `reply` to which its outcome belongs.
    fn messages_to_publish(
        _answer: &Self::Answer,
        _touched: &CommandTarget,
        _reply: &Reply,
    ) -> Vec<(usize, Command)> {
        Vec::new()
    }

    /// Returns whether [`Self::messages_to_publish`] may return messages for this request, as for a script
    /// that may call `PUBLISH`. The batch then accepts no command whose message could overtake them.
    fn leaves_messages(_answer: &Self::Answer) -> bool {
        false
    }

    /// Records the outcome of a command from [`Self::messages_to_publish`] in the element `part` of the
    /// reply. Called in the order of the commands.
    fn record_published(_answer: &Self::Answer, _reply: &mut Reply, _part: usize, _outcome: Outcome) {}

    /// Returns the *follow-up*, if any: a further command on the same key that must run before the request is
    /// answered. For example, memcached's `mg N` creates the record after a miss.
    fn next(_answer: &Self::Answer, _touched: &CommandTarget, _reply: &Reply) -> Option<Command> {
        None
    }

    /// Merges the outcome of a follow-up command from [`Self::next`] into the previous outcome.
    fn follow(_answer: &Self::Answer, outcome: &mut Outcome, next: Outcome) {
        *outcome = next;
    }

    /// Returns the command to run, if any, after a command of this request has failed with `error`.
    fn fallback(_answer: &Self::Answer, _touched: &CommandTarget, _error: &RouteError) -> Option<Fallback> {
        None
    }

    /// Appends the reply to a request, or to the commands of it that are in `part`. Called in request order.
    /// [`Flow::Stop`] means that the reply is complete, so the request's remaining commands are dropped.
    fn answer(&mut self, answer: &Self::Answer, part: Part<'_>, output: &mut Output) -> Flow;

    /// Returns whether to try [`Self::multi_get`]. It checks only the next key, and does not allocate.
    fn is_multi_get(_request: &Request<Self>) -> bool {
        false
    }

    /// Returns the next keys of a request that only gets several keys, but at most `keys_max` of them.
    fn multi_get(_request: &Request<Self>, _keys_max: usize) -> Option<MultiGet<'_>> {
        None
    }

    /// Like [`Self::answer`], for the keys from [`Self::multi_get`]. A key that does not exist has no record.
    fn answer_multi_get(
        &mut self,
        _answer: &Self::Answer,
        _gets: &MultiGet<'_>,
        _records: &[Option<RecordRef<'_>>],
        _output: &mut Output,
    ) {
    }

    /// Executes a request outside any batch and appends its reply. It may block, as `BLPOP` does. It reserves
    /// the memory for a large reply in `share`, and the connection releases that after sending the reply.
    /// It marks the waits as idle in which a stopping pair may cancel it.
    fn execute_alone(
        &mut self,
        request: Self::Alone,
        share: &Arc<MemoryShare>,
        wait_state: &WaitState,
        output: &mut Output,
    ) -> impl Future<Output = ()> + Send;

    /// Removes the requests from the input that [`Self::execute_alone`] has answered besides its own.
    fn finish_alone(&mut self, _input: &mut BytesMut) {}

    /// Refuses the incomplete request at the start of the input, because there is no memory for the rest of
    /// it, and discards its remaining bytes. [`Flow::Stop`] ends the connection.
    fn refuse_unfinished(&mut self, input: &mut BytesMut, output: &mut Output) -> Flow;

    /// Removes requests from the input without executing them, because the client reads no replies and its
    /// backlog is full. Returns how many errors the client must receive for the requests that this call has
    /// removed. [`Self::parse`] is never called after this.
    fn skip(&mut self, input: &mut BytesMut) -> usize;

    /// Appends one of the errors that [`Self::skip`] has counted.
    fn write_skipped(&self, output: &mut Output);

    /// Returns whether the request changes nothing, so that it can be dropped if the client has disconnected.
    fn only_reads(request: &Self::Alone) -> bool;

    /// Returns whether the connection can end or be saved now, because the input has everything that is still
    /// to be executed.
    fn is_between_requests(&self) -> bool;

    /// Returns the bytes that must go back to the start of the input, and the state for the slave's next
    /// program. It is called between requests or in an idle wait. `None` closes the connection.
    fn save(&self) -> Option<(Vec<u8>, serde_json::Value)>;

    /// Restores the state from [`Self::save`] on a new connection. An error closes the connection.
    fn restore(&mut self, saved: serde_json::Value) -> BoxFuture<'_, Result<(), String>>;

    /// Like [`Self::save`], for the state that the connections of a pair share.
    fn save_shared(_service: &Service<Self>) -> serde_json::Value {
        serde_json::Value::Null
    }

    /// Restores the state from [`Self::save_shared`], before the pair has any connection.
    fn restore_shared(_service: &Service<Self>, _saved: serde_json::Value) {}

    /// Returns whether the client expects pushes, as a pub/sub subscriber does. If so, the idle timeout does
    /// not apply, and the connection awaits [`Self::next_pushes`] as well as requests.
    fn is_subscribed(&self) -> bool {
        false
    }

    /// Returns whether a client that is not subscribed may still get pushes, such as invalidations that
    /// another client redirects to it. The connection then awaits [`Self::next_pushes`], but the idle timeout
    /// applies.
    fn may_get_pushes(&self) -> bool {
        false
    }

    /// Appends the pushes that must be sent together with the replies in the output. `is_last_unanswered` is
    /// true if the request that was parsed last has no complete reply yet.
    fn finish_replies(&mut self, _is_last_unanswered: bool, _output: &mut Output) {}

    /// Waits for pushed messages and appends them. The future must be cancel-safe. [`Flow::Stop`] ends the
    /// connection.
    fn next_pushes(&mut self, _output: &mut Output) -> impl Future<Output = Flow> + Send {
        std::future::pending()
    }

    /// Completes when another client kills this connection.
    fn until_killed(&self) -> impl Future<Output = ()> + Send + use<Self> {
        std::future::pending()
    }

    /// Returns whether the request blocks until another client acts, as `BLPOP` does. Such a request is
    /// cancelled when its client disconnects.
    fn waits_for_others(_request: &Self::Alone) -> bool {
        false
    }
}

/// A command that runs after another command on the same key has failed.
pub(crate) enum Fallback {
    /// Cleans up after the failure. The client receives the original error, or the clean-up's error if that
    /// fails too.
    CleanUp(Command),
    /// Tries a weaker form of the failed command. The client gets this command's outcome, or the original
    /// error if the key does not exist.
    Retry(Command),
}

/// The result of parsing the beginning of the input.
pub(crate) enum ParseOutcome<P: Protocol> {
    /// The input has no complete request yet. At least `bytes_min` bytes are missing.
    NeedMore {
        bytes_min: usize,
    },
    Request(Request<P>),
    Alone(P::Alone),
    /// Close the connection once all earlier requests are answered.
    Close,
}

/// A request that can join a batch with other requests.
pub(crate) struct Request<P: Protocol> {
    pub commands: Commands<P::Many>,
    pub answer: P::Answer,
}

/// The commands of a request. All of them may run concurrently.
pub(crate) enum Commands<M> {
    /// The request needs no command, because its reply is already known.
    None,
    One(Command),
    Many(M),
}

impl<M: Iterator<Item = Command> + Clone> Commands<M> {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Commands::None => true,
            Commands::One(_) => false,
            Commands::Many(commands_iter) => commands_iter.clone().next().is_none(),
        }
    }
}

impl<M: Iterator<Item = Command>> Iterator for Commands<M> {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        if let Commands::Many(commands_iter) = self {
            return commands_iter.next();
        }
        match std::mem::replace(self, Commands::None) {
            Commands::One(command) => Some(command),
            _ => None,
        }
    }
}

/// Some or all keys of a multi-get, but at least one.
pub(crate) struct MultiGet<'a> {
    pub namespace: &'a Namespace,
    pub keys: Vec<&'a [u8]>,
    /// No further keys of this request follow.
    pub is_last: bool,
}

/// The outcomes of some or all commands of one request, in order.
pub(crate) struct Part<'a> {
    pub touched: &'a [CommandTarget],
    pub outcomes: &'a mut [Outcome],
    /// No further commands of this request follow.
    pub is_last: bool,
}

/// Whether to continue. From `Protocol::answer` it refers to the rest of the request, and from other methods
/// to the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// Do not continue, for example because an error has completed the reply.
    Stop,
}

/// The state that the connections of one pair share.
pub(crate) struct Service<P: Protocol> {
    pub router: Router,
    pub listen: String,
    /// The name with which the pair was opened. Passwords and shared tasks keep it after a change of layout,
    /// while commands use [`Service::serving_name`].
    pub namespace: Namespace,
    /// The passwords of the pair and of its other databases.
    pub credentials: Arc<Credentials>,
    pub twin_pairs: Arc<TwinPairs>,
    pub activity: Arc<PairActivity>,
    pub emulation: Arc<PairEmulation>,
    /// Whether commands such as `MSET` run as a transaction if their keys are in different slots.
    pub is_atomic: Arc<AtomicBool>,
    /// Whether a pipeline keeps its order only within each slot.
    pub orders_by_slot: bool,
    pub joint_transactions: Arc<JointTransactions>,
    pub outage: Outage,
    /// An outage of the tablet that stores the users.
    pub users_outage: Outage,
    pub reach: Arc<Reach>,
    /// The store from which applications are migrating, if any.
    pub upstream: Option<Arc<Upstream>>,
    /// The pair's access to the read cache and to follower reads.
    pub read_cache: ReadCache,
    pub value_max_bytes: usize,
    pub traffic: Arc<Traffic>,
    pub memory: Arc<Memory>,
    pub timeouts: Arc<Timeouts>,
    pub statistics: Arc<P::Statistics>,
    pub common: P::SharedState,
    /// The counter values at the last `stats reset` or `CONFIG RESETSTAT`.
    pub reset: CounterBaseline,
    pub connections_max: Arc<AtomicU32>,
    /// When the slave started, for `uptime`.
    pub started: Instant,
    pub workers: Arc<Workers>,
    pub handover: Arc<Handover>,
}

impl<P: Protocol> Service<P> {
    pub(crate) fn serving_name(&self) -> Namespace {
        self.router.resolve(&self.namespace)
    }

    /// Returns the name that a database of this pair had when the pair was opened.
    pub(crate) fn name_in_pair(&self, database: &Namespace) -> Namespace {
        self.router.in_family_of(&self.namespace, database)
    }

    /// Returns the pair's access to the cache and to follower reads, or `None` if no pair of the slave has
    /// ever enabled either. A pair that enables neither needs it too, to record its writes for the other
    /// pairs.
    pub(crate) fn read_cache(&self) -> Option<&ReadCache> {
        self.read_cache.own.is_needed().then_some(&self.read_cache)
    }

    /// Records a write, so that later reads of its keys get no older value from the cache or a follower. Call
    /// this for every write that does not go through `Connection::execute`, which records its writes itself.
    pub(crate) fn note_write(&self, command: &Command) {
        self.read_cache().into_iter().for_each(|read_cache| read_cache.own.note(command));
    }

    /// Empties a namespace in the upstream, if there is one, and then on every tablet. The delay applies only
    /// to the tablets. Without one, they flush in one transaction if the servers support that.
    pub(crate) async fn flush(&self, namespace: &Namespace, after_ms: u64) -> Result<(), RouteError> {
        if let Some(upstream) = &self.upstream {
            upstream.flush(namespace).await?;
        }
        let mut moves = 0;
        loop {
            match self.flush_tablets(&self.router.resolve(namespace), after_ms).await {
                Err(error) if error.moved().is_some() && moves < MOVES_MAX => moves += 1,
                Err(error) if moves > 0 || self.upstream.is_some() => return Err(partly_done(error)),
                result => return result,
            }
        }
    }

    async fn flush_tablets(&self, namespace: &Namespace, after_ms: u64) -> Result<(), RouteError> {
        let flush = Command::Write(Write::Flush { namespace: namespace.clone(), after_ms });
        if after_ms == 0 && namespace.tag().is_none() {
            let all = Operations {
                watched: Some(Vec::new()),
                ..Operations::one(namespace.clone(), flush_operation())
            };
            let outcome = self.router.execute(all.on_all_tablets().into_command()).await;
            self.note_write(&flush);
            return match outcome? {
                Reply::Value(Value::Array(_)) => Ok(()),
                other => Err(RouteError::Refused(format!("unexpected reply: {other:?}"))),
            };
        }
        let outcomes = self.router.execute_on_each_tablet(flush.clone()).await.map_err(partly_done);
        self.note_write(&flush);
        for (tablet, outcome) in (0..).map(TabletId).zip(outcomes?) {
            match outcome {
                Err(error) if error.moved().is_none() => return Err(partly_done(error)),
                // A second flush would remove newer keys, so retry only if a refusing tablet may hold keys.
                Err(moved) if self.may_hold_keys(tablet, namespace) => return Err(moved),
                _ => {}
            }
        }
        Ok(())
    }

    fn may_hold_keys(&self, tablet: TabletId, namespace: &Namespace) -> bool {
        let ring = self.router.ring().borrow().clone();
        namespace.tag().is_none()
            || ring.is_none_or(|ring| ring.tablet_of_slot(slot_of(namespace, b"")) == tablet)
    }
}

pub(crate) fn flush_operation() -> Operation {
    Operation { key: Default::default(), act: Act::Namespace(NamespaceAct::Flush) }
}

/// Turns a definite error into an unknown outcome, because other keys or tablets may have been written.
pub(crate) fn partly_done(error: RouteError) -> RouteError {
    match error {
        RouteError::Unreachable { after_ms, why } => RouteError::Unknown { after_ms, why },
        // The read-only error of a standby cluster stays definite. All its tablets refuse writes, so nothing
        // else can have been written.
        RouteError::Refused(why) if Refusal::of(&why) != Refusal::ReadOnly => {
            RouteError::Unknown { after_ms: 0, why: dkc_router::Why::Other(why) }
        }
        other => other,
    }
}
