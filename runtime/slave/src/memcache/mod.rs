//! Serves memcached's protocols on a pair. It maps the requests that `dkc_memcache` parses to commands, and
//! their outcomes to replies. The first byte of a connection selects the binary or the text protocol.

mod answer;
mod binary;
mod detail;
mod flush;
mod listing;
mod statistics;
mod stats;
mod unbatched;
mod upstream;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dkc_kv::borrowed::RecordRef;
use dkc_kv::{Command, Expiry, Refusal, Reply, StoreMode, Winner, Write};
use dkc_memcache::binary::{BINARY_REQUEST, BinaryParser, Head, Packet, Status, write_failure};
use dkc_memcache::{
    Detail, Keys, LOGGED_IN, Login, LoginParser, MemcacheParseOutcome as Found, Meta, Parser, RequestKind,
    Verb, WRONG_LOGIN, write_server_error,
};
use dkc_platform::clock::of_servers;
use dkc_router::RouteError;
use futures::future::BoxFuture;
use listing::ListingProgress;
use serde::{Deserialize, Serialize};
use statistics::{CountedWrite, Statistics};

use crate::activity::Meter;
use crate::admission::{Admission, SavedLogin};
use crate::memory::MemoryShare;
use crate::output::Output;
use crate::protocol::{
    CommandTarget, Commands, Fallback, Flow, MultiGet, Outcome, ParseOutcome, Part, Protocol, Request,
    Service,
};
use crate::timeouts::WaitState;
use crate::upstream::Dialect;

/// The reply to `version`. The compatible memcached release comes first, because clients derive the supported
/// commands from it. dkc's own release follows.
pub(super) const VERSION: &str = concat!("1.6.18-dkcd.", env!("CARGO_PKG_VERSION"));

/// The error for the first request that is skipped because the client reads no replies and its pipeline no
/// longer fits into memory.
const PIPELINE_TOO_LONG: &str = "out of memory: the pipeline is too long, and this and all later commands were not \
    executed; read replies sooner or raise slave_memory_bytes";

/// The state of one memcached connection.
pub(super) struct Memcache {
    service: Arc<Service<Memcache>>,
    admission: Admission,
    meter: Meter,
    login: LoginParser,
    parser: Parser,
    /// `None` if the connection uses the text protocol.
    binary: Option<BinaryParser>,
    has_started: bool,
    /// The key listing in progress. No further request is parsed until it ends.
    walk: Option<ListingProgress>,
    /// The parser's result for a storage command, such as `set`, whose value was discarded for lack of
    /// memory. The next call of `parse` handles it instead of reading the input, so the error keeps its place
    /// among the replies.
    refused: Option<Found>,
    /// Like `refused`, for the binary protocol.
    refused_packet: Option<Packet>,
    /// `skip` has already counted the one `PIPELINE_TOO_LONG` error that the client receives.
    has_skipped: bool,
    /// The header of the binary request that is answered with `PIPELINE_TOO_LONG`.
    skipped_packet: Option<Head>,
}

/// The state that a connection keeps over a restart.
#[derive(Serialize, Deserialize)]
struct SavedClient {
    login: SavedLogin,
    has_started: bool,
    is_binary: bool,
}

/// How a request is answered.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    Text(&'static [u8]),
    Version,
    Get {
        with_version: bool,
        is_touch: bool,
    },
    Write {
        kind: CountedWrite,
        /// A plain `set`, which removes the old value if the new one cannot be stored.
        is_set: bool,
        noreply: bool,
    },
    /// The value of a `set` or `ms` was refused, for example because it is too large. As in memcached, the
    /// request deletes the key's old value instead, and the client gets the error text `why`.
    Unstored {
        reason: &'static [u8],
        noreply: bool,
    },
    Meta {
        meta: Meta,
        kind: Option<CountedWrite>,
    },
    Packet(Head, binary::Form),
}

/// A request that runs outside a batch.
pub(super) enum Alone {
    FlushAll { flush_time: Expiry, noreply: bool },
    Stats { word: Bytes },
    Detail(Detail),
    List(ListingProgress),
    Packet(Head, binary::AlonePacket),
}

/// The commands of a get: one per key, created lazily.
#[derive(Debug, Clone)]
pub(super) struct GetCommands {
    keys: Keys,
    touch: Option<Expiry>,
}

impl Iterator for GetCommands {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        Some(dkc_memcache::get_command(self.keys.next()?, self.touch))
    }
}

fn get_commands(keys: Keys, touch: Option<Expiry>) -> Commands<GetCommands> {
    match keys.single() {
        Ok(key) => Commands::One(dkc_memcache::get_command(key, touch)),
        Err(keys) => Commands::Many(GetCommands { keys, touch }),
    }
}

impl Protocol for Memcache {
    type Statistics = Statistics;
    type SharedState = ();
    type Many = GetCommands;
    type Answer = Answer;
    type Alone = Alone;

    const TOO_MANY_CONNECTIONS: &'static [u8] = b"ERROR Too many open connections\r\n";
    const UPSTREAM: &'static dyn Dialect = &upstream::MemcacheDialect;

    fn new(service: Arc<Service<Memcache>>, admission: Admission) -> Memcache {
        let parser = Parser::new(service.namespace.clone(), service.value_max_bytes);
        Memcache {
            meter: Meter::new(admission.peer, service.namespace.clone()),
            service,
            admission,
            login: LoginParser::default(),
            parser,
            binary: None,
            has_started: false,
            walk: None,
            refused: None,
            refused_packet: None,
            has_skipped: false,
            skipped_packet: None,
        }
    }

    fn admission(&self) -> &Admission {
        &self.admission
    }

    fn meter(&mut self) -> &mut Meter {
        &mut self.meter
    }

    fn name_of(&self, answer: &Answer) -> &'static str {
        match answer {
            Answer::Get { is_touch: true, .. } => "gat",
            Answer::Get { .. } | Answer::Packet(_, binary::Form::Command(None)) => "get",
            Answer::Write { kind, .. } | Answer::Packet(_, binary::Form::Command(Some(kind))) => kind.name(),
            Answer::Unstored { .. } => "set",
            Answer::Meta { meta, .. } => match meta.verb {
                Verb::Get => "mg",
                Verb::Set => "ms",
                Verb::Delete => "md",
                Verb::Arithmetic => "ma",
                Verb::Debug => "me",
            },
            Answer::Text(_) | Answer::Version | Answer::Packet(..) => "",
        }
    }

    fn name_of_alone(&self, request: &Alone) -> Option<&'static str> {
        Some(match request {
            Alone::FlushAll { .. } | Alone::Packet(_, binary::AlonePacket::Flush(_)) => "flush_all",
            Alone::Stats { .. } | Alone::Detail(_) | Alone::Packet(_, binary::AlonePacket::Stats(_)) => {
                "stats"
            }
            Alone::List(_) => "lru_crawler",
        })
    }

    fn adopt_serving_name(&mut self) -> bool {
        if self.refused.is_some() || self.refused_packet.is_some() {
            return false;
        }
        self.parser.set_namespace(self.service.serving_name());
        self.binary.iter_mut().for_each(|parser| parser.set_namespace(self.service.serving_name()));
        true
    }

    fn parse(&mut self, input: &mut BytesMut) -> ParseOutcome<Memcache> {
        if let (false, Some(first)) = (self.has_started, input.first()) {
            self.has_started = true;
            let parser = || BinaryParser::new(self.service.serving_name(), self.service.value_max_bytes);
            self.binary = (*first == BINARY_REQUEST).then(parser);
        }
        if let Some(parser) = &mut self.binary {
            if self.admission.is_over() {
                return ParseOutcome::Close;
            }
            let refused = self.refused_packet.take();
            let packet = refused.unwrap_or_else(|| parser.next(input, self.admission.is_admitted()));
            return binary::translate_request(packet, &mut self.admission);
        }
        if !self.admission.is_admitted() {
            return self.log_in(input);
        }
        if let Some(walk) = self.walk.take() {
            return ParseOutcome::Alone(Alone::List(walk));
        }
        let found = self.refused.take().unwrap_or_else(|| self.parser.next(input));
        match found {
            Found::NeedMore { bytes_min } => ParseOutcome::NeedMore { bytes_min },
            Found::Request(request) => translate_request(request.kind, request.noreply),
            Found::Answer(text) => fixed_reply(text),
            Found::Close => ParseOutcome::Close,
            Found::Foreign(foreign) => {
                tracing::warn!(protocol = %foreign, "client connection closed: not memcached's text protocol");
                ParseOutcome::Close
            }
        }
    }

    fn may_write(answer: &Answer) -> bool {
        matches!(answer, Answer::Meta { meta, .. } if meta.may_write())
    }

    fn may_recache(answer: &Answer) -> bool {
        matches!(answer, Answer::Meta { meta, .. } if meta.verb == Verb::Get)
    }

    fn next(answer: &Answer, touched: &CommandTarget, reply: &Reply) -> Option<Command> {
        let Answer::Meta { meta, .. } = answer else { return None };
        meta.next(touched.key.as_ref()?, reply, of_servers::now_ms())
    }

    fn follow(answer: &Answer, outcome: &mut Outcome, next: Outcome) {
        match (answer, &mut *outcome, next) {
            (Answer::Meta { meta, .. }, Ok(reply), Ok(next)) => {
                meta.follow(reply, next, of_servers::now_ms())
            }
            // The write that claims the record has failed, but the value is still usable. Return it as if
            // another reader had the claim, so that this client does not recompute it.
            (_, Ok(Reply::Record(record)), Err(_)) => record.recache.winner = Winner::Other,
            // The namespace is over its quota, so `mg N` cannot create the missing record. Report an ordinary
            // miss, as a full memcached does.
            (_, Ok(Reply::NotFound), Err(error)) if is_over_quota(&error) => {}
            (_, _, next) => *outcome = next,
        }
    }

    /// Imitates a full memcached when the namespace is over its quota. It removes the old value that a `set`
    /// could not replace, and still updates existing counters.
    fn fallback(answer: &Answer, touched: &CommandTarget, error: &RouteError) -> Option<Fallback> {
        if !is_over_quota(error) {
            return None;
        }
        if let Some(update) = &touched.substitute {
            return Some(Fallback::Retry(Command::clone(update)));
        }
        let is_set = match answer {
            Answer::Write { is_set, .. } => *is_set,
            Answer::Meta { meta, .. } => meta.verb == Verb::Set,
            Answer::Packet(head, binary::Form::Command(_)) => head.is_set(),
            _ => false,
        };
        let key = touched.key.clone().filter(|_| is_set)?;
        Some(Fallback::CleanUp(Command::Write(Write::Delete { key, version: None })))
    }

    fn answer(&mut self, answer: &Answer, part: Part<'_>, output: &mut Output) -> Flow {
        answer::answer(&self.service, answer, part, output)
    }

    fn is_multi_get(request: &Request<Memcache>) -> bool {
        let Commands::Many(GetCommands { keys, touch: None }) = &request.commands else { return false };
        keys.names().next().is_some()
    }

    fn multi_get(request: &Request<Memcache>, keys_max: usize) -> Option<MultiGet<'_>> {
        let Commands::Many(GetCommands { keys: all, touch: None }) = &request.commands else { return None };
        let (mut names, mut keys) = (all.names(), Vec::with_capacity(keys_max));
        keys.extend(names.by_ref().take(keys_max));
        (!keys.is_empty()).then(|| MultiGet {
            namespace: all.namespace(),
            keys,
            is_last: names.next().is_none(),
        })
    }

    fn answer_multi_get(
        &mut self,
        answer: &Answer,
        gets: &MultiGet<'_>,
        records: &[Option<RecordRef<'_>>],
        output: &mut Output,
    ) {
        let with_version = matches!(answer, Answer::Get { with_version: true, .. });
        answer::answer_multi_get(&self.service, gets, records, with_version, output);
    }

    async fn execute_alone(
        &mut self,
        request: Alone,
        _: &Arc<MemoryShare>,
        _: &WaitState,
        output: &mut Output,
    ) {
        self.walk = unbatched::carry_out(&self.service, request, output).await;
    }

    fn refuse_unfinished(&mut self, input: &mut BytesMut, _: &mut Output) -> Flow {
        if !self.admission.is_admitted() {
            return Flow::Stop;
        }
        if let Some(parser) = &mut self.binary {
            self.refused_packet = parser.refuse_value(input);
            return if self.refused_packet.is_some() { Flow::Continue } else { Flow::Stop };
        }
        match self.parser.refuse_value(input) {
            Some(refused) => {
                self.refused = Some(refused);
                Flow::Continue
            }
            None => Flow::Stop,
        }
    }

    /// Counts an error only for the first skipped request, because memcached clients stop at the first error.
    fn skip(&mut self, input: &mut BytesMut) -> usize {
        if let (false, Some(parser)) = (self.has_skipped, &mut self.binary) {
            let packet = self.refused_packet.take().unwrap_or_else(|| parser.next(input, true));
            let packet = match packet {
                Packet::NeedMore { .. } => parser.refuse_value(input),
                complete => Some(complete),
            };
            match packet {
                Some(Packet::Request(head, _)) => self.skipped_packet = Some(head),
                Some(Packet::Close) => self.has_skipped = true,
                Some(Packet::NeedMore { .. }) | None => return 0,
            }
        }
        input.clear();
        usize::from(!std::mem::replace(&mut self.has_skipped, true))
    }

    fn write_skipped(&self, output: &mut Output) {
        match self.skipped_packet {
            Some(head) => write_failure(output.buffer(), head, Status::OutOfMemory, PIPELINE_TOO_LONG),
            None => write_server_error(output.buffer(), PIPELINE_TOO_LONG),
        }
    }

    fn only_reads(request: &Alone) -> bool {
        matches!(request, Alone::List(_))
    }

    fn is_between_requests(&self) -> bool {
        self.parser.is_replaceable()
            && self.login.is_replaceable()
            && self.binary.as_ref().is_none_or(BinaryParser::is_replaceable)
            && self.walk.is_none()
            && self.refused.is_none()
            && self.refused_packet.is_none()
            && !self.admission.is_over()
    }

    fn save(&self) -> Option<(Vec<u8>, serde_json::Value)> {
        let (login, is_binary) = (self.admission.save(), self.binary.is_some());
        let saved = SavedClient { login, has_started: self.has_started, is_binary };
        Some((Vec::new(), serde_json::to_value(saved).ok()?))
    }

    fn restore(&mut self, saved: serde_json::Value) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let saved: SavedClient = serde_json::from_value(saved).map_err(|error| error.to_string())?;
            let parser = || BinaryParser::new(self.service.namespace.clone(), self.service.value_max_bytes);
            self.binary = saved.is_binary.then(parser);
            self.has_started = saved.has_started;
            if self.admission.restore(saved.login, false) {
                Ok(())
            } else {
                Err("its login is no longer valid".to_owned())
            }
        })
    }
}

impl Memcache {
    fn log_in(&mut self, input: &mut BytesMut) -> ParseOutcome<Memcache> {
        if self.admission.is_over() {
            return ParseOutcome::Close;
        }
        match self.login.next(input) {
            Login::NeedMore { bytes_min } => ParseOutcome::NeedMore { bytes_min },
            Login::Refused(text) => fixed_reply(text),
            Login::Shown { user, password } => {
                fixed_reply(if self.admission.log_in(&user, &password) { LOGGED_IN } else { WRONG_LOGIN })
            }
            Login::Close => ParseOutcome::Close,
        }
    }
}

/// Returns whether a write was refused because of a quota, which the slave answers like a full memcached. A
/// full disk does not count: it is reported as an outage, and a failed `set` keeps the old value.
fn is_over_quota(error: &RouteError) -> bool {
    error.refusal() == Some(Refusal::QuotaUsed)
}

/// Returns a request that needs no command and has this fixed reply.
fn fixed_reply(text: &'static [u8]) -> ParseOutcome<Memcache> {
    ParseOutcome::Request(Request { commands: Commands::None, answer: Answer::Text(text) })
}

fn translate_request(kind: RequestKind, noreply: bool) -> ParseOutcome<Memcache> {
    let (commands, answer) = match kind {
        RequestKind::Get { keys, with_version } => {
            let answer = Answer::Get { with_version, is_touch: false };
            (get_commands(keys, None), answer)
        }
        RequestKind::GetAndTouch { keys, expiry, with_version } => {
            let answer = Answer::Get { with_version, is_touch: true };
            (get_commands(keys, Some(expiry)), answer)
        }
        RequestKind::Write(write) => {
            let kind = CountedWrite::of(&write);
            let is_set = matches!(write, Write::Store { mode: StoreMode::Set, .. });
            (Commands::One(Command::Write(write)), Answer::Write { kind, is_set, noreply })
        }
        RequestKind::Unstored { key, why } => {
            let delete = Command::Write(Write::Delete { key, version: None });
            (Commands::One(delete), Answer::Unstored { reason: why, noreply })
        }
        RequestKind::Meta { command, meta } => {
            let kind = CountedWrite::of_command(&command);
            (Commands::One(command), Answer::Meta { meta, kind })
        }
        RequestKind::FlushAll { when } => {
            return ParseOutcome::Alone(Alone::FlushAll { flush_time: when, noreply });
        }
        RequestKind::Version => (Commands::None, Answer::Version),
        RequestKind::Stats { word } => return ParseOutcome::Alone(Alone::Stats { word }),
        RequestKind::Detail(detail) => return ParseOutcome::Alone(Alone::Detail(detail)),
        RequestKind::List(listing) => return ParseOutcome::Alone(Alone::List(ListingProgress::new(listing))),
    };
    ParseOutcome::Request(Request { commands, answer })
}
