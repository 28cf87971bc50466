//! Serves RESP2 and RESP3 on a pair. It maps the commands that `dkc_resp` parses to operations, and their
//! outcomes to Redis's replies.
//!
//! *Invariant:* every command is atomic. Across slots, the slave turns commands such as `MSET` into a
//! transaction, and sends any other command unchanged to the tablet of its first key. Only a pair that allows
//! stale reads runs the former key by key.

mod all_pairs;
mod answer;
mod barriers;
mod blocking;
mod clients;
mod connection;
mod copy;
mod crossings;
mod flush;
mod inbox;
mod introspection;
mod key_events;
mod leader_queues;
mod look_ahead;
mod pubsub;
mod repeats;
mod saved;
mod scan;
mod scripting;
mod settings;
mod tracking;
mod transaction;
mod unbatched;
mod upstream;
mod waiters;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

pub(super) use all_pairs::RedisPairs;
use barriers::Form;
use blocking::WaitProgress;
use bytes::{Bytes, BytesMut};
use clients::{Client, ClientDetails, Clients};
use connection::reply_suppression::ReplySuppression;
use connection::users::Denials;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::operation::{Act, KeyAct, ReplyAggregation, SetAnswer, StringAct};
use dkc_kv::{Command, Key, Operation, Operations, Read, Refusal, Reply, StoreMode, Value, Write};
use dkc_platform::random;
pub(super) use dkc_resp::REDIS_VERSION;
use dkc_resp::acl::{ALWAYS_ALLOWED, User};
use dkc_resp::refusal::NO_ROOM;
use dkc_resp::settings::Library;
use dkc_resp::{BlockingCommand, ConnectionCommand, Derivation, Parser, Subscription, Version};
use dkc_router::RouteError;
use flush::FLUSH_ALL;
use futures::future::BoxFuture;
use introspection::discovery::ExpectedRole;
use introspection::role::ROLE;
use introspection::statistics::Statistics;
use look_ahead::LookAhead;
use pubsub::hub::Hubs;
use pubsub::subscriber::Subscriber;
use repeats::Repeats;
use saved::SavedSharedState;
use scan::collections::PrefixScan;
use scan::positions::ScanPositions;
use scripting::scripts::Scripts;
use settings::Settings;
use tracking::Tracking;
use tracking::broadcast::Broadcasts;
use transaction::Transaction;
use transaction::saved::QueuedWords;
use transaction::watch::Preamble;
use waiters::Waiters;

use crate::activity::Meter;
use crate::admission::Admission;
use crate::memory::MemoryShare;
use crate::output::Output;
use crate::protocol::{
    CommandTarget, Commands, Fallback, Flow, Outcome, ParseOutcome, Part, Protocol, Request, Service,
};
use crate::reach::CUT_OFF;
use crate::timeouts::WaitState;
use crate::upstream::Dialect;

const NOAUTH: &str = "NOAUTH Authentication required.";
const RESET: Value = Value::Word(Bytes::from_static(b"RESET"));
const SYNTAX: &str = "ERR syntax error";
/// Before the login, the slave closes a connection whose incomplete command would exceed this size. Redis
/// applies the same limit to each argument.
const BEFORE_LOGIN_MAX_BYTES: usize = 16 * 1024;

const PIPELINE_TOO_LONG: &str = "OOM the pipeline is too long, and this command was not executed; read replies sooner or raise slave_memory_bytes";

/// The state that all Redis connections of a pair share.
#[derive(Default)]
pub(super) struct SharedState {
    scan_positions: ScanPositions,
    scripts: Scripts,
    hubs: Hubs,
    broadcasts: Broadcasts,
    clients: Clients,
    waiters: Waiters,
    users: Settings<User>,
    libraries: Settings<Library>,
    denials: Denials,
    /// The random `run_id` that `INFO` reports.
    run: OnceLock<u64>,
}

/// A reply, or the text of an error.
type CommandResult = Result<Value, String>;

/// The state of one Redis connection.
pub(super) struct Resp {
    service: Arc<Service<Resp>>,
    admission: Admission,
    meter: Meter,
    /// The name of the command that was parsed last, for statistics. It is empty if the command was invalid
    /// or was refused at once, for example by the ACL check.
    command: &'static str,
    /// The last command's name and the length of the open transaction, until `CLIENT LIST` shows them.
    unshown: Option<(&'static str, Option<usize>)>,
    parser: Parser,
    version: Version,
    /// The name under which the selected database serves. Passwords need [`Service::name_in_pair`].
    namespace: Namespace,
    /// The selected database.
    database: u32,
    /// Bit N is set once the slave knows that its certificate allows the namespace of database N. `SELECT`
    /// then skips asking a server.
    databases_allowed: u32,
    client: Arc<Client>,
    /// The ACL user and its name, or `None` for the user `default`.
    user: Option<(String, Arc<User>)>,
    /// Whether the connection has yet to find out that the user `default` is on (see `default_user.rs`).
    is_default_unchecked: bool,
    tracking: Option<Tracking>,
    purpose: ExpectedRole,
    has_answered_info: bool,
    /// A parsed command and its raw arguments, set aside while [`Alone::Prepare`] does the waiting that the
    /// command needs, for example for the end of `CLIENT PAUSE`.
    held: Option<Box<(Vec<Bytes>, dkc_resp::Request)>>,
    /// The seed for commands that need random numbers, such as `SPOP`.
    seed: u64,
    transaction: Transaction,
    queued_words: QueuedWords,
    /// The words and the progress of the blocking command that is being executed, for a restart.
    blocked: Option<Box<(Vec<Bytes>, WaitProgress)>>,
    /// Whether the last blocking command ended without waiting. The queue then probably has more elements,
    /// so the next one pops without a read first.
    has_popped_at_once: bool,
    /// After a restart, the progress of the next command, which was blocked in the previous program.
    resumed_wait: Option<Box<WaitProgress>>,
    /// Counts the replies that the slave holds back while it defers a `WATCH`: those to the `WATCH`, and to
    /// the `MULTI` and queued commands after it (see `watch.rs`).
    preamble: Preamble,
    /// A parsed request that waits until the deferred `WATCH` before it has run.
    postponed: Option<Box<ParseOutcome<Resp>>>,
    /// Present while the connection has subscriptions.
    subscriber: Option<Subscriber>,
    unanswered: ReplySuppression,
    /// True if `CLIENT REPLY` suppresses the reply to the command that was parsed last.
    is_reply_suppressed: bool,
    repeats: Repeats,
    ahead: LookAhead,
    /// Partial results of a multi-key command that continues in the next batch.
    gathered: Vec<Value>,
    /// The number of elements that the slave has yet to write for an `MGET` across slots, after the array's
    /// header. It is 0 between such replies.
    elements_left: usize,
    is_closing: bool,
}

/// How a request is answered.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    Known(Value),
    Error(Arc<str>),
    /// The reply is the outcome of a single command.
    One {
        is_read: bool,
        /// True for `DEL` or `UNLINK` of one key, whose reply for a missing key is 0 instead of nil.
        is_count: bool,
        /// True for `MGET` of one key, whose reply is an array even if the key is missing.
        is_mget: bool,
    },
    /// The outcome of a single read must go through [`Derivation::reply`].
    Derived(Derivation),
    /// The request, such as an `MGET` across slots, was split into one command per key. The fields say how to
    /// combine the outcomes into one reply, and how many commands there are.
    Gathered(ReplyAggregation, usize),
    /// The reply to a *barrier*: a request, such as a script or a transaction, that runs after all earlier
    /// commands of its batch and before all later ones. The reply is built from the outcome of its single
    /// command.
    Barrier {
        form: Form,
        wants_reply: bool,
        leaves_messages: bool,
        /// The replies to a deferred `WATCH`, `MULTI` and the queued commands, which must be written before
        /// this reply.
        preamble: Preamble,
    },
    /// `CLIENT REPLY` suppresses the reply.
    Suppressed,
}

/// A request that runs outside a batch, unless [`Resp::as_barrier`] lets it join one.
pub(super) enum Alone {
    Operation(Operation),
    PrefixScan(Box<PrefixScan>),
    Blocking(Box<BlockingCommand>),
    Server(dkc_resp::Request),
    FlushAll,
    /// Prepares the command in `Resp::held`: waits for the end of `CLIENT PAUSE`, reloads outdated ACL users
    /// and function libraries, and notes the given keys for `CLIENT TRACKING`.
    Prepare(Vec<Bytes>),
    Watch {
        keys: Vec<Bytes>,
    },
    DeferredWatch(Preamble),
    Exec,
    Script(Operation),
    Subscription(Subscription),
    /// Finishes a `RESET` after the earlier requests have their replies: ends the subscriptions, and returns
    /// to RESP2.
    EndReset(Option<Box<Subscriber>>),
}

/// The commands of a request on several keys. Every batch clones this iterator, so the clones share one list
/// of commands instead of copying it.
#[derive(Clone)]
pub(super) struct MultiKeyCommands {
    commands: Arc<Vec<Command>>,
    taken: usize,
}

impl Iterator for MultiKeyCommands {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        let command = self.commands.get(self.taken)?.clone();
        self.taken += 1;
        Some(command)
    }
}

impl Protocol for Resp {
    type Statistics = Statistics;
    type SharedState = SharedState;
    type Many = MultiKeyCommands;
    type Answer = Answer;
    type Alone = Alone;

    const TOO_MANY_CONNECTIONS: &'static [u8] = b"-ERR max number of clients reached\r\n";
    const UPSTREAM: &'static dyn Dialect = &upstream::RedisDialect;
    const KEEPS_ORDER: bool = true;

    fn new(service: Arc<Service<Resp>>, admission: Admission) -> Resp {
        let meter = Meter::new(admission.peer, service.namespace.clone());
        let client = service.common.clients.add(service.statistics.next_client(), &meter);
        Resp {
            is_default_unchecked: !admission.is_of_control_socket(),
            admission,
            meter,
            command: "",
            unshown: None,
            parser: Parser::new(service.value_max_bytes),
            version: Version::Two,
            namespace: service.namespace.clone(),
            database: 0,
            databases_allowed: 1,
            client,
            user: None,
            tracking: None,
            purpose: ExpectedRole::Unknown,
            has_answered_info: false,
            held: None,
            transaction: Transaction::default(),
            queued_words: QueuedWords::default(),
            blocked: None,
            has_popped_at_once: false,
            resumed_wait: None,
            preamble: Preamble::default(),
            postponed: None,
            subscriber: None,
            seed: random::unique_u64(),
            unanswered: ReplySuppression::default(),
            is_reply_suppressed: false,
            repeats: Repeats::None,
            ahead: LookAhead::default(),
            gathered: Vec::new(),
            elements_left: 0,
            is_closing: false,
            service,
        }
    }

    fn admission(&self) -> &Admission {
        &self.admission
    }

    fn meter(&mut self) -> &mut Meter {
        &mut self.meter
    }

    fn name_of(&self, _: &Answer) -> &'static str {
        self.command
    }

    fn name_of_alone(&self, request: &Alone) -> Option<&'static str> {
        match request {
            Alone::Blocking(_) | Alone::Prepare(_) => None,
            Alone::DeferredWatch(_) => Some("watch"),
            _ => Some(self.command),
        }
    }

    fn parse(&mut self, input: &mut BytesMut) -> ParseOutcome<Resp> {
        let parsed = match self.postponed.take() {
            Some(parsed) => *parsed,
            None if self.is_closing => return ParseOutcome::Close,
            None => loop {
                let mut parsed = self.next(input);
                self.apply_suppression(&mut parsed);
                if self.preamble.is_empty() && matches!(parsed, ParseOutcome::Request(_)) {
                    return parsed;
                }
                if let Some(parsed) = self.defer_watch(parsed) {
                    break parsed;
                }
            },
        };
        if let ParseOutcome::Alone(request) = &parsed {
            self.look_ahead(request, input);
        }
        self.as_barrier(parsed)
    }

    /// Returns false while `CLIENT TRACKING` is on. The replies to a batch then include an invalidation
    /// message for every write parsed so far. If the next batch were already parsed, the client would receive
    /// its invalidation messages before its writes had run.
    fn may_parse_ahead(&self) -> bool {
        self.tracking.is_none()
    }

    fn adopt_serving_name(&mut self) -> bool {
        self.service.twin_pairs.update();
        let is_ready = self.postponed.is_none() && !self.transaction.is_open();
        if is_ready {
            self.follow_move();
        }
        is_ready
    }

    fn take_deferred(&mut self) -> Option<Alone> {
        self.take_deferred_watch()
    }

    fn prepare_requests(&mut self) -> Option<BoxFuture<'_, ()>> {
        if let Some((name, queued)) = self.unshown.take() {
            let mut shown = self.client.shown.lock();
            (shown.last, shown.queued) = (Some((name, tokio::time::Instant::now())), queued);
        }
        let keys = self.take_unregistered()?;
        Some(Box::pin(self.register_tracked(keys)))
    }

    fn keeps_texts(answer: &Answer) -> bool {
        matches!(answer, Answer::One { is_read: true, is_mget: false, .. })
    }

    fn is_barrier(answer: &Answer) -> bool {
        matches!(answer, Answer::Barrier { .. })
    }

    fn messages_to_publish(answer: &Answer, touched: &CommandTarget, reply: &Reply) -> Vec<(usize, Command)> {
        let Answer::Barrier { form, .. } = answer else { return Vec::new() };
        form.publications(touched, reply)
    }

    fn leaves_messages(answer: &Answer) -> bool {
        matches!(answer, Answer::Barrier { leaves_messages: true, .. })
    }

    fn record_published(answer: &Answer, reply: &mut Reply, part: usize, outcome: Outcome) {
        if let Answer::Barrier { form, .. } = answer {
            form.note_publication(reply, part, outcome);
        }
    }

    /// Repeats a command that changes nothing, such as `XPENDING`, as a read if a standby has refused it.
    fn fallback(answer: &Answer, touched: &CommandTarget, error: &RouteError) -> Option<Fallback> {
        let is_standby = error.refusal() == Some(Refusal::ReadOnly);
        let read = touched.substitute.as_deref().filter(|_| is_standby && !Self::leaves_messages(answer))?;
        Some(Fallback::Retry(read.clone()))
    }

    fn answer(&mut self, answer: &Answer, part: Part<'_>, output: &mut Output) -> Flow {
        self.write_answer(answer, part, output)
    }

    async fn execute_alone(
        &mut self,
        request: Alone,
        share: &Arc<MemoryShare>,
        wait_state: &WaitState,
        output: &mut Output,
    ) {
        let mut discarded = Output::default();
        // `CLIENT REPLY` does not suppress subscription confirmations. It does not affect a deferred `WATCH`
        // either, because a `WATCH` is deferred only if its reply is wanted.
        // `EXEC` suppresses its reply itself, because a queued command may turn replies on.
        let wants_reply = !self.is_reply_suppressed
            || matches!(request, Alone::Subscription(_) | Alone::DeferredWatch(_) | Alone::Exec);
        let output = if wants_reply { output } else { &mut discarded };
        self.carry_out(request, share, wait_state, output).await;
    }

    fn finish_alone(&mut self, input: &mut BytesMut) {
        self.drop_answered(input);
    }

    fn refuse_unfinished(&mut self, input: &mut BytesMut, output: &mut Output) -> Flow {
        if self.parser.refuse(input) {
            return Flow::Continue;
        }
        dkc_resp::write_error(output.buffer(), NO_ROOM);
        Flow::Stop
    }

    /// Discards the commands in the input, and counts one error reply for each. A single error would not do,
    /// because Redis clients read one reply per pipelined command before they report any error.
    fn skip(&mut self, input: &mut BytesMut) -> usize {
        let mut count = usize::from(self.held.take().is_some() | self.postponed.take().is_some());
        loop {
            match self.parser.next(input) {
                dkc_resp::RespParseOutcome::Command(_)
                | dkc_resp::RespParseOutcome::TooLarge
                | dkc_resp::RespParseOutcome::NoRoom => count += 1,
                // The rest of an unfinished command is discarded as it arrives.
                dkc_resp::RespParseOutcome::NeedMore { .. } if self.parser.refuse(input) => {}
                dkc_resp::RespParseOutcome::NeedMore { .. } => return count,
                dkc_resp::RespParseOutcome::Broken(_) | dkc_resp::RespParseOutcome::Foreign => {
                    input.clear();
                    return count;
                }
            }
        }
    }

    fn write_skipped(&self, output: &mut Output) {
        dkc_resp::write_error(output.buffer(), PIPELINE_TOO_LONG);
    }

    fn only_reads(request: &Alone) -> bool {
        match request {
            Alone::Operation(operation) => !operation.act.is_write(),
            Alone::PrefixScan(_) => true,
            Alone::Server(request) => {
                matches!(request, dkc_resp::Request::Scan(_) | dkc_resp::Request::Keys { .. })
            }
            _ => false,
        }
    }

    fn is_between_requests(&self) -> bool {
        self.parser.is_replaceable() && self.held.is_none() && self.postponed.is_none() && !self.is_closing
    }

    fn save(&self) -> Option<(Vec<u8>, serde_json::Value)> {
        let (input, saved) = self.save_client()?;
        Some((input, serde_json::to_value(saved).ok()?))
    }

    fn restore(&mut self, saved: serde_json::Value) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let saved = serde_json::from_value(saved).map_err(|error| error.to_string())?;
            self.restore_client(saved).await
        })
    }

    fn save_shared(service: &Service<Resp>) -> serde_json::Value {
        serde_json::to_value(SavedSharedState::of(service)).unwrap_or_default()
    }

    fn restore_shared(service: &Service<Resp>, saved: serde_json::Value) {
        if let Ok(saved) = serde_json::from_value::<SavedSharedState>(saved) {
            saved.restore(service);
        }
    }

    fn is_subscribed(&self) -> bool {
        self.subscriber.is_some() || self.client.inbox.get().is_some()
    }

    /// Every RESP3 connection must watch for pushes, because another client can name it in
    /// `CLIENT TRACKING ... REDIRECT` at any time.
    fn may_get_pushes(&self) -> bool {
        self.version == Version::Three
    }

    fn finish_replies(&mut self, is_last_unanswered: bool, output: &mut Output) {
        // A push must not interrupt the elements of an `MGET`.
        if self.tracking.is_some() && self.elements_left == 0 {
            self.invalidate_own_writes(is_last_unanswered || self.postponed.is_some(), output);
        }
    }

    fn until_killed(&self) -> impl Future<Output = ()> + Send + use<> {
        let client = self.client.clone();
        async move { client.killed.notified().await }
    }

    async fn next_pushes(&mut self, output: &mut Output) -> Flow {
        self.next_messages(output).await
    }

    fn waits_for_others(request: &Alone) -> bool {
        matches!(request, Alone::Blocking(_))
    }
}

impl Drop for Resp {
    fn drop(&mut self) {
        self.service.common.clients.remove(self.client.id);
    }
}

fn text(text: impl Into<String>) -> Value {
    Value::Text(Bytes::from(text.into()))
}

fn error(reason: impl Into<Arc<str>>) -> ParseOutcome<Resp> {
    local_answer(Answer::Error(reason.into()))
}

fn fixed_reply(value: Value) -> ParseOutcome<Resp> {
    local_answer(Answer::Known(value))
}

fn local_answer(answer: Answer) -> ParseOutcome<Resp> {
    ParseOutcome::Request(Request { commands: Commands::None, answer })
}

impl Resp {
    fn next(&mut self, input: &mut BytesMut) -> ParseOutcome<Resp> {
        self.command = "";
        if let Some(tracking) = &mut self.tracking {
            tracking.start_request();
        }
        if let Some(held) = self.held.take() {
            let (args, request) = *held;
            return self.begin(dkc_resp::whole_name(&args), args, request);
        }
        let parsed = self.parser.next(input);
        if !self.admission.is_admitted()
            && let Some(refused) = self.refused_before_login(&parsed, input.len())
        {
            return refused;
        }
        match parsed {
            dkc_resp::RespParseOutcome::NeedMore { bytes_min } => {
                self.repeats = Repeats::None;
                ParseOutcome::NeedMore { bytes_min }
            }
            dkc_resp::RespParseOutcome::Command(args) => self.translate_command(args),
            dkc_resp::RespParseOutcome::TooLarge => self.refuse(self.parser.too_large_error()),
            dkc_resp::RespParseOutcome::NoRoom => self.refuse(NO_ROOM.to_owned()),
            dkc_resp::RespParseOutcome::Broken(reason) => {
                self.is_closing = true;
                error(reason)
            }
            dkc_resp::RespParseOutcome::Foreign => {
                tracing::warn!(protocol = "HTTP", "client connection closed: not RESP");
                ParseOutcome::Close
            }
        }
    }

    fn refused_before_login(
        &mut self,
        parsed: &dkc_resp::RespParseOutcome,
        input_bytes: usize,
    ) -> Option<ParseOutcome<Resp>> {
        match parsed {
            dkc_resp::RespParseOutcome::Command(args) if is_login(&args[0]) => None,
            dkc_resp::RespParseOutcome::Broken(_) | dkc_resp::RespParseOutcome::Foreign => None,
            dkc_resp::RespParseOutcome::NeedMore { bytes_min }
                if input_bytes + bytes_min <= BEFORE_LOGIN_MAX_BYTES =>
            {
                None
            }
            dkc_resp::RespParseOutcome::NeedMore { .. } => {
                self.is_closing = true;
                Some(error("ERR Protocol error: unauthenticated bulk length"))
            }
            _ => Some(error(NOAUTH)),
        }
    }

    /// Returns an error reply for a command that is refused before it is sent, and makes an open transaction
    /// fail at `EXEC`.
    fn refuse(&mut self, reason: impl Into<Arc<str>>) -> ParseOutcome<Resp> {
        let reason: Arc<str> = reason.into();
        self.transaction.mark_aborted();
        self.transaction.note_error(&reason);
        error(reason)
    }

    fn translate_command(&mut self, args: Vec<Bytes>) -> ParseOutcome<Resp> {
        self.service.statistics.count_command();
        self.seed = dkc_resp::next_seed(self.seed);
        let call = match dkc_resp::Call::of(&args) {
            Ok(call) => call,
            Err(reason) => return self.refuse(reason.into_owned()),
        };
        let name = call.name();
        let request = match call.request(self.seed).and_then(|request| self.check_transfer(request)) {
            Ok(request) => request,
            Err(reason) => return self.refuse(reason.into_owned()),
        };
        let keys = self.keys_to_track(&request);
        let is_paused = self.service.common.clients.paused_until(|| self.is_write(&request)).is_some();
        if is_paused
            || (!keys.is_empty() && !self.may_track_now())
            || !self.is_user_fresh()
            || self.lacks_library(&request)
            || self.must_check_default(&request)
        {
            self.held = Some(Box::new((args, request)));
            return ParseOutcome::Alone(Alone::Prepare(keys));
        }
        if !keys.is_empty() {
            self.track(keys);
        }
        self.begin(name, args, request)
    }

    fn is_write(&self, request: &dkc_resp::Request) -> bool {
        request.is_write()
            || *request == dkc_resp::Request::Exec
                && self.transaction.operations().any(|queued| queued.act.is_write())
    }

    fn lacks_library(&self, request: &dkc_resp::Request) -> bool {
        let dkc_resp::Request::Script { script, .. } = request else { return false };
        let is_missing = |name| {
            self.service
                .common
                .libraries
                .if_fresh()
                .is_none_or(|all| scripting::functions::find(&all, name).is_none())
        };
        script.caller.function.as_deref().is_some_and(is_missing)
    }

    fn begin(
        &mut self,
        name: &'static str,
        args: Vec<Bytes>,
        mut request: dkc_resp::Request,
    ) -> ParseOutcome<Resp> {
        if let Some(progress) = self.resumed_wait.take()
            && let dkc_resp::Request::Blocking(blocking) = &mut request
        {
            progress.apply_to(blocking);
        }
        if let Err(reason) = self.check_rights(&args, &request) {
            return self.refuse(reason);
        }
        if self.service.upstream.is_some()
            && request.operation().is_some_and(|operation| operation.act.has_patterns())
        {
            return self.refuse("ERR on a pair with an upstream SORT takes no patterns");
        }
        self.command = name;
        self.meter.count_call(name);
        self.count_crossing(&request);
        self.feed_monitors(name, &args);
        if self.tracking.is_some() {
            self.note_own_writes(&request);
        }
        let parsed = self.route(&args, request);
        let queued = self.transaction.length().filter(|_| name != "exec");
        if matches!(parsed, ParseOutcome::Alone(Alone::Blocking(_))) {
            self.blocked = Some(Box::new((args, WaitProgress::default())));
        } else {
            self.queued_words.record(queued, args);
        }
        self.unshown = Some((name, queued));
        parsed
    }

    fn route(&mut self, args: &[Bytes], request: dkc_resp::Request) -> ParseOutcome<Resp> {
        if let Some(answer) =
            self.repeats.take_reply(&request).or_else(|| self.answer_to_subscriber(args, &request))
        {
            return fixed_reply(answer);
        }
        // The parser's constant reply to `ROLE` serves scripts, which run only on a primary.
        let request = match self.command {
            ROLE => dkc_resp::Request::Connection(ConnectionCommand { name: ROLE, words: Vec::new() }),
            "ping" if self.service.reach.is_cut_off() && self.purpose != ExpectedRole::Sentinel => {
                dkc_resp::Request::Known(Value::error(format!("MASTERDOWN {CUT_OFF}")))
            }
            _ => request,
        };
        if self.transaction.is_open()
            && !matches!(request, dkc_resp::Request::Quit | dkc_resp::Request::Reset)
        {
            return self.within_transaction(request, args.iter().map(Bytes::len).sum());
        }
        match request {
            dkc_resp::Request::Operation(operation) => self.operation(operation),
            dkc_resp::Request::Blocking(blocking) => ParseOutcome::Alone(Alone::Blocking(blocking)),
            dkc_resp::Request::Derived { operation, derivation } => {
                if let Some(scan) = PrefixScan::of(&operation, &derivation) {
                    return ParseOutcome::Alone(Alone::PrefixScan(scan));
                }
                let commands = Commands::One(command(&self.namespace, *operation));
                ParseOutcome::Request(Request { commands, answer: Answer::Derived(derivation) })
            }
            dkc_resp::Request::Known(value) => fixed_reply(value),
            dkc_resp::Request::Script { script, is_by_digest } => {
                match self.script_operation(script, is_by_digest) {
                    Ok(operation) => ParseOutcome::Alone(Alone::Script(operation)),
                    Err(reason) => error(reason),
                }
            }
            dkc_resp::Request::Subscription(change) => ParseOutcome::Alone(Alone::Subscription(change)),
            // Some clients send `CLIENT CACHING` before each read. Answering it here keeps those reads in one
            // batch.
            dkc_resp::Request::Connection(ConnectionCommand { name: "client|caching", words }) => {
                fixed_reply(self.client_caching(&words[0]).unwrap_or_else(Value::error))
            }
            dkc_resp::Request::Flush if self.command == FLUSH_ALL => ParseOutcome::Alone(Alone::FlushAll),
            dkc_resp::Request::Channels(_)
            | dkc_resp::Request::Scan(_)
            | dkc_resp::Request::Keys { .. }
            | dkc_resp::Request::RandomKey
            | dkc_resp::Request::Count
            | dkc_resp::Request::Flush
            | dkc_resp::Request::Connection(_) => ParseOutcome::Alone(Alone::Server(request)),
            dkc_resp::Request::Multi => {
                self.transaction.open();
                fixed_reply(Value::OKAY)
            }
            dkc_resp::Request::Exec => error("ERR EXEC without MULTI"),
            dkc_resp::Request::Discard => error("ERR DISCARD without MULTI"),
            dkc_resp::Request::Watch { keys } => ParseOutcome::Alone(Alone::Watch { keys }),
            dkc_resp::Request::Unwatch => {
                self.transaction = Transaction::default();
                fixed_reply(Value::OKAY)
            }
            dkc_resp::Request::Quit => {
                self.is_closing = true;
                fixed_reply(Value::OKAY)
            }
            dkc_resp::Request::Reset => {
                let subscriber = self.subscriber.take();
                self.reset();
                if subscriber.is_none() && self.version == Version::Two {
                    return fixed_reply(RESET);
                }
                ParseOutcome::Alone(Alone::EndReset(subscriber.map(Box::new)))
            }
            dkc_resp::Request::Replies(replies) => {
                self.unanswered.choose(replies);
                fixed_reply(Value::OKAY)
            }
        }
    }

    fn connections_max(&self) -> u32 {
        self.service.connections_max.load(Ordering::Relaxed)
    }

    fn reset(&mut self) {
        self.admission.log_out(self.connections_max());
        self.is_default_unchecked = !self.admission.is_of_control_socket();
        self.transaction = Transaction::default();
        self.unanswered.reset();
        if self.database != 0 {
            self.use_database(0, self.service.serving_name());
        }
        self.meter.set_name(b"");
        (self.user, self.tracking) = (None, None);
        self.service.common.clients.end_monitor(self.client.id);
        while self
            .client
            .inbox
            .get()
            .and_then(|inbox| inbox.take())
            .is_some_and(|letters| !letters.is_empty())
        {}
        *self.client.shown.lock() = ClientDetails::default();
    }

    fn use_database(&mut self, number: u32, namespace: Namespace) {
        self.transaction.switch_database(&self.namespace, &namespace);
        self.meter.namespace = namespace.clone();
        (self.namespace, self.database) = (namespace, number);
        self.client.shown.lock().database = number;
    }

    /// Returns whether all keys are in the same slot.
    fn is_in_one_slot<'k>(&self, mut keys: impl Iterator<Item = &'k Bytes>) -> bool {
        let Some(first) = keys.next() else { return true };
        let slot = slot_of(&self.namespace, first);
        keys.all(|key| key == first || slot_of(&self.namespace, key) == slot)
    }

    fn operation(&mut self, operation: Operation) -> ParseOutcome<Resp> {
        // A subscriber may react to a message by reading keys that the publisher wrote just before, on any
        // tablet. `PUBLISH` must therefore wait for all earlier commands, and is not treated as a single-key
        // command. Nor is a `SORT` with patterns, which reads keys that it does not name.
        let is_single = operation.keys().nth(1).is_none()
            && !matches!(operation.act, Act::Publish(_))
            && !operation.act.has_patterns();
        if is_single {
            let is_read = !operation.act.is_write();
            let is_count = matches!(operation.act, Act::Key(KeyAct::Delete { .. }));
            let is_mget = is_mget(&operation);
            let command = command(&self.namespace, operation);
            return ParseOutcome::Request(Request {
                commands: Commands::One(command),
                answer: Answer::One { is_read, is_count, is_mget },
            });
        }
        if self.is_in_one_slot(operation.keys()) {
            // A batch orders ordinary commands by their single key. This one has several keys or is a
            // `PUBLISH`, so `as_barrier` later turns it into a barrier, which keeps its order with all other
            // commands.
            return ParseOutcome::Alone(Alone::Operation(operation));
        }
        let Some((operations, gather)) = operation.split() else {
            return ParseOutcome::Alone(Alone::Operation(operation));
        };
        if self.service.is_atomic.load(Ordering::Relaxed) {
            return self.atomic_request(operations, gather);
        }
        let commands: Vec<Command> =
            operations.into_iter().map(|operation| command(&self.namespace, operation)).collect();
        let count = commands.len();
        ParseOutcome::Request(Request {
            commands: Commands::Many(MultiKeyCommands { commands: Arc::new(commands), taken: 0 }),
            answer: Answer::Gathered(gather, count),
        })
    }
}

fn is_login(name: &Bytes) -> bool {
    ALWAYS_ALLOWED.iter().any(|word| name.eq_ignore_ascii_case(word.as_bytes()))
}

fn is_mget(operation: &Operation) -> bool {
    matches!(operation.act, Act::String(StringAct::GetMany { .. }))
}

/// Converts an operation into a command. Plain `GET`, `SET` and `DEL` use the simple commands that all
/// protocols share.
fn command(namespace: &Namespace, operation: Operation) -> Command {
    let Operation { key, act } = operation;
    let full_key = |key: Bytes| Key { namespace: namespace.clone(), bytes: key };
    match act {
        Act::String(StringAct::Get) => Command::Read(Read::Get { key: full_key(key) }),
        Act::String(StringAct::Set {
            value,
            condition: None,
            expiry: Some(expiry),
            answer: SetAnswer::Okay,
        }) => {
            Command::Write(Write::Store { key: full_key(key), mode: StoreMode::Set, flags: 0, expiry, value })
        }
        Act::Key(KeyAct::Delete { others }) if others.is_empty() => {
            Command::Write(Write::Delete { key: full_key(key), version: None })
        }
        act => {
            let operations = Operations::one(namespace.clone(), Operation { key, act });
            operations.into_command()
        }
    }
}
