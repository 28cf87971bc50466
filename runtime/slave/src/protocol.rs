//! The interface between an application protocol and the rest of a slave. A protocol parses bytes into
//! requests, writes outcomes as bytes, and keeps per-connection state. Reading, writing, routing, and what
//! may run concurrently are common to all protocols.
//!
//! To add a protocol: a folder next to this file with an implementation of `Protocol`, its line in
//! `endpoints`, and its row (name, default address) in `dkc_cluster::config`.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Instant;

use bytes::BytesMut;
use dkc_base::ids::Namespace;
use dkc_cluster::config::PasswordHash;
use dkc_kv::{Command, Expiry, Key, Operations, Reply};
/// The outcome of one command.
pub(crate) use dkc_router::Outcome;
use dkc_router::{RouteError, Router};

use crate::admission::Admission;
use crate::databases::Databases;
use crate::memory::{Memory, Share};
use crate::output::Output;
use crate::read_cache::ReadCache;
use crate::statistics::{Counters, Reset, Traffic};
use crate::timeouts::Timeouts;
use crate::upstream::{Dialect, Upstream};

/// A protocol's state of one connection.
pub(crate) trait Protocol: Sized + Send + Sync + 'static {
    /// Counters for `stats` and metrics, over all connections of a pair.
    type Statistics: Counters;
    /// What else the connections of a pair have in common.
    type Common: Default + Send + Sync;
    /// The commands of a request with several.
    type Many: Iterator<Item = Command> + Clone + Send + Sync;
    /// The part of a request needed to answer it: its form, and its flags (quiet, opaque, ...). Cloned for a
    /// request whose commands do not fit into one batch.
    type Answer: Clone + Send + Sync;
    /// A request that runs alone, after everything before it and before everything after it.
    type Alone: Send;

    /// The reply to a connection above the limit.
    const TOO_MANY_CONNECTIONS: &'static [u8];

    /// How an upstream of the pair is spoken to.
    const UPSTREAM: &'static dyn Dialect;

    /// The state of a new connection.
    fn new(service: Arc<Service<Self>>, admission: Admission) -> Self;

    fn admission(&self) -> &Admission;

    /// Parses the next request of the input. Before the connection is admitted only a password is one, and
    /// little is waited for.
    fn parse(&mut self, input: &mut BytesMut) -> Parsed<Self>;

    /// A request that `parse` has held back in the hope of more input. Called when no more input has arrived.
    fn take_deferred(&mut self) -> Option<Self::Alone> {
        None
    }

    /// What `next` brings may change what other requests see of the same keys: none of those runs at the same
    /// time.
    fn may_write(_answer: &Self::Answer) -> bool {
        false
    }

    /// Whether `next` brings a write if the request finds a stale record.
    fn may_recache(_answer: &Self::Answer) -> bool {
        false
    }

    /// Whether the request takes effect after all earlier commands and before all later ones, on any key.
    fn is_barrier(_answer: &Self::Answer) -> bool {
        false
    }

    /// The commands that a barrier's reply leaves for the slave to run before the batch is answered, each
    /// with the part of the reply that it belongs to.
    fn afterwards(_answer: &Self::Answer, _touched: &Touched, _reply: &Reply) -> Vec<(usize, Command)> {
        Vec::new()
    }

    /// Whether `afterwards` may bring a message, whatever the arguments of the request are.
    fn leaves_messages(_answer: &Self::Answer) -> bool {
        false
    }

    /// Records the outcome of a command of `afterwards` in its part of the reply. Called in their order.
    fn note_afterwards(_answer: &Self::Answer, _reply: &mut Reply, _part: usize, _outcome: Outcome) {}

    /// A command that has to follow one of a request, now that this is its reply. It goes by the same key.
    fn next(_answer: &Self::Answer, _touched: &Touched, _reply: &Reply) -> Option<Command> {
        None
    }

    /// Takes the outcome of the command of `next` into the one before it.
    fn follow(_answer: &Self::Answer, outcome: &mut Outcome, next: Outcome) {
        *outcome = next;
    }

    /// The command to run when a command of this request has failed with `error`.
    fn fallback(_answer: &Self::Answer, _touched: &Touched, _error: &RouteError) -> Option<Fallback> {
        None
    }

    /// Appends the reply to a request, or to a part of it. Called in request order.
    fn answer(&mut self, answer: &Self::Answer, part: Part<'_>, output: &mut Output) -> Flow;

    /// Executes a request alone and appends its reply. May wait for as long as the protocol allows. Large
    /// replies are reserved in the connection's share, which is released once the reply is sent.
    fn alone(
        &mut self,
        request: Self::Alone,
        share: &Arc<Share>,
        output: &mut Output,
    ) -> impl Future<Output = ()> + Send;

    /// There is no memory for the rest of the request at the beginning of the input: refuses it, and discards
    /// its remaining bytes. `Stop` ends the connection.
    fn refuse_unfinished(&mut self, input: &mut BytesMut, output: &mut Output) -> Flow;

    /// Removes requests from the input without executing them, because the pipeline is too long. Returns how
    /// many more errors the client has to get. `parse` is never called after this.
    fn skip(&mut self, input: &mut BytesMut) -> usize;

    /// Appends one of the errors that `skip` has counted.
    fn write_skipped(&self, output: &mut Output);

    /// Whether the request changes nothing, so that it can be dropped when the client has disconnected.
    fn only_reads(request: &Self::Alone) -> bool;

    /// Whether the client gets more than answers: then its silence is not idleness, and `pushed` is waited
    /// for beside its requests.
    fn is_subscribed(&self) -> bool {
        false
    }

    /// Waits until there is such output, and appends it. May be dropped meanwhile. `Stop` ends the
    /// connection.
    fn pushed(&mut self, _output: &mut Output) -> impl Future<Output = Flow> + Send {
        std::future::pending()
    }

    /// Ends when another client has this connection closed.
    fn killed(&self) -> impl Future<Output = ()> + Send + use<Self> {
        std::future::pending()
    }

    /// Whether the request waits for other applications. It then ends when the client closes the connection.
    fn waits_for_others(_request: &Self::Alone) -> bool {
        false
    }
}

/// A command that runs after another command on the same key has failed.
pub(crate) enum Fallback {
    /// The client still gets the error.
    CleanUp(Command),
    /// The client gets this command's reply, unless the key does not exist.
    Retry(Command),
}

/// The result of parsing the beginning of the input.
pub(crate) enum Parsed<P: Protocol> {
    /// No complete request yet; at least this many bytes are missing.
    NeedMore {
        bytes_min: usize,
    },
    Request(Request<P>),
    Alone(P::Alone),
    /// Close the connection once everything before it is answered.
    Close,
}

/// A request whose commands may run concurrently with those of others.
pub(crate) struct Request<P: Protocol> {
    pub commands: Commands<P::Many>,
    pub answer: P::Answer,
}

/// The commands of a request. All of them may run concurrently.
pub(crate) enum Commands<M> {
    /// None: the reply is known.
    None,
    One(Command),
    Many(M),
}

impl<M: Iterator<Item = Command> + Clone> Commands<M> {
    pub fn is_empty(&self) -> bool {
        match self {
            Commands::None => true,
            Commands::One(_) => false,
            Commands::Many(many) => many.clone().next().is_none(),
        }
    }
}

impl<M: Iterator<Item = Command>> Iterator for Commands<M> {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        if let Commands::Many(many) = self {
            return many.next();
        }
        match std::mem::replace(self, Commands::None) {
            Commands::One(command) => Some(command),
            _ => None,
        }
    }
}

/// The key of a command, and its effect on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Touched {
    pub key: Option<Key>,
    pub is_write: bool,
    /// How to get a reply that was too large for the batch; `None` if the reply is always sent.
    pub fetch: Option<Fetch>,
    /// For an increment that creates a missing counter: the same increment without the initial value.
    pub update_only: Option<Box<Command>>,
}

/// The command that gets a large reply once memory is reserved for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fetch {
    /// Repeats a read of the key's record.
    Record,
    /// Repeats operations that change nothing.
    Operations(Box<Operations>),
    /// Runs a get-and-touch that was postponed. It has an effect, so it runs only once.
    Touch(Expiry),
}

impl Touched {
    /// Whether the reply may be dropped and read again.
    pub fn is_repeatable(&self) -> bool {
        matches!(self.fetch, Some(Fetch::Record | Fetch::Operations(_)))
    }

    /// Empty for a command without a key.
    pub fn name(&self) -> &[u8] {
        self.key.as_ref().map_or(&[], |key| &key.bytes)
    }
}

/// Outcomes of one request's commands, in their order.
pub(crate) struct Part<'a> {
    pub touched: &'a [Touched],
    pub outcomes: &'a mut [Outcome],
    /// No further commands of this request follow.
    pub is_last: bool,
}

/// Whether the rest of a request is still to be executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    GoOn,
    /// The reply is complete, for example an error.
    Stop,
}

/// Shared by the connections of one pair.
pub(crate) struct Service<P: Protocol> {
    pub router: Router,
    pub listen: String,
    pub namespace: Namespace,
    /// What applications have to show.
    pub password: Option<PasswordHash>,
    /// What other pairs say of the namespaces that can be reached from this one.
    pub databases: Databases,
    /// The store that applications move away from.
    pub upstream: Option<Arc<Upstream>>,
    /// Reads that need not go to the leader.
    pub near: ReadCache,
    pub value_max_bytes: usize,
    pub traffic: Arc<Traffic>,
    pub memory: Arc<Memory>,
    pub timeouts: Arc<Timeouts>,
    pub statistics: Arc<P::Statistics>,
    pub common: P::Common,
    pub reset: Reset,
    pub connections_max: Arc<AtomicU32>,
    /// The start of `uptime`.
    pub started: Instant,
}

impl<P: Protocol> Service<P> {
    /// `None` while all reads of the slave go to the leaders.
    pub fn near(&self) -> Option<&ReadCache> {
        self.near.own.is_needed().then_some(&self.near)
    }

    /// Called when a write has ended that was not part of a batch.
    pub fn note_write(&self, command: &Command) {
        self.near().into_iter().for_each(|near| near.own.note(command));
    }
}
