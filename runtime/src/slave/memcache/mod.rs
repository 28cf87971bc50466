//! memcached's protocols on a pair: maps requests parsed by `dkc_core::memcache` to commands, and outcomes to
//! memcached's replies. The first byte of a connection tells the binary protocol from text.

mod alone;
mod answer;
mod binary;
mod detail;
mod flush;
mod listing;
mod statistics;
mod stats;
mod upstream;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dkc_core::kv::{Command, Expiry, Key, Read, Reply, Winner, Write};
use dkc_core::memcache::binary::{BINARY_REQUEST, BinaryParser, Head, Packet};
use dkc_core::memcache::{
    Detail, Keys, LOGGED_IN, Login, LoginParser, Meta, Parsed as Found, Parser, RequestKind, WRONG_LOGIN,
};

use super::admission::Admission;
use super::memory::Share;
use super::output::Output;
use super::protocol::{Commands, Flow, Outcome, Parsed, Part, Protocol, Request, Service, Touched};
use super::upstream::Dialect;
use crate::clock;
use listing::Walk;
use statistics::{Statistics, WriteKind};

/// The reply to `version`: the compatible release of memcached, because clients check its digits for
/// supported commands, then our own.
pub(super) const VERSION: &str = concat!("1.6.18-dkcd.", env!("CARGO_PKG_VERSION"));

/// One connection.
pub(super) struct Memcache {
    service: Arc<Service<Memcache>>,
    admission: Admission,
    login: LoginParser,
    parser: Parser,
    /// `None` for text.
    binary: Option<BinaryParser>,
    has_begun: bool,
    /// A list of keys that is being written; nothing is parsed before its end.
    walk: Option<Walk>,
    /// What became of a value that there was no memory for, to be carried out next.
    refused: Option<Found>,
    refused_packet: Option<Packet>,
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
        kind: WriteKind,
        noreply: bool,
    },
    /// Of a value that was not stored; what the key held is removed.
    Unstored {
        why: &'static [u8],
        noreply: bool,
    },
    Meta {
        meta: Meta,
        kind: Option<WriteKind>,
    },
    Packet(Head, binary::Form),
}

/// Requests that run alone.
pub(super) enum Alone {
    FlushAll { when: Expiry, noreply: bool },
    Stats { word: Bytes },
    Detail(Detail),
    List(Walk),
    Packet(Head, binary::AlonePacket),
}

/// The commands of a get: one per key, created lazily.
#[derive(Debug, Clone)]
pub(super) struct Gets {
    keys: Keys,
    touch: Option<Expiry>,
}

impl Iterator for Gets {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        Some(get(self.keys.next()?, self.touch))
    }
}

fn get(key: Key, touch: Option<Expiry>) -> Command {
    match touch {
        None => Command::Read(Read::Get { key }),
        Some(expiry) => Command::Write(Write::GetAndTouch { key, expiry }),
    }
}

fn gets(keys: Keys, touch: Option<Expiry>) -> Commands<Gets> {
    match keys.single() {
        Ok(key) => Commands::One(get(key, touch)),
        Err(keys) => Commands::Many(Gets { keys, touch }),
    }
}

impl Protocol for Memcache {
    type Statistics = Statistics;
    type Common = ();
    type Many = Gets;
    type Answer = Answer;
    type Alone = Alone;

    const TOO_MANY_CONNECTIONS: &'static [u8] = b"ERROR Too many open connections\r\n";
    const UPSTREAM: &'static dyn Dialect = &upstream::MemcacheDialect;

    fn new(service: Arc<Service<Memcache>>, admission: Admission) -> Memcache {
        let parser = Parser::new(service.namespace.clone(), service.value_max_bytes);
        Memcache {
            service,
            admission,
            login: LoginParser::default(),
            parser,
            binary: None,
            has_begun: false,
            walk: None,
            refused: None,
            refused_packet: None,
        }
    }

    fn admission(&self) -> &Admission {
        &self.admission
    }

    fn parse(&mut self, input: &mut BytesMut) -> Parsed<Memcache> {
        if let (false, Some(first)) = (self.has_begun, input.first()) {
            self.has_begun = true;
            let parser = || BinaryParser::new(self.service.namespace.clone(), self.service.value_max_bytes);
            self.binary = (*first == BINARY_REQUEST).then(parser);
        }
        if let Some(parser) = &mut self.binary {
            if self.admission.is_over() {
                return Parsed::Close;
            }
            let refused = self.refused_packet.take();
            let packet = refused.unwrap_or_else(|| parser.next(input, self.admission.is_admitted()));
            return binary::understood(packet, &mut self.admission);
        }
        if !self.admission.is_admitted() {
            return self.log_in(input);
        }
        if let Some(walk) = self.walk.take() {
            return Parsed::Alone(Alone::List(walk));
        }
        let found = self.refused.take().unwrap_or_else(|| self.parser.next(input));
        match found {
            Found::NeedMore { bytes_min } => Parsed::NeedMore { bytes_min },
            Found::Request(request) => understood(request.kind, request.noreply),
            Found::Answer(text) => answered(text),
            Found::Close => Parsed::Close,
            Found::Foreign(what) => {
                tracing::warn!(protocol = %what, "client connection closed: not memcached's text protocol");
                Parsed::Close
            }
        }
    }

    fn may_write(answer: &Answer) -> bool {
        matches!(answer, Answer::Meta { meta, .. } if meta.may_write())
    }

    fn next(answer: &Answer, touched: &Touched, reply: &Reply) -> Option<Command> {
        let Answer::Meta { meta, .. } = answer else { return None };
        meta.next(touched.key.as_ref()?, reply, clock::now_ms())
    }

    fn follow(answer: &Answer, outcome: &mut Outcome, next: Outcome) {
        match (answer, &mut *outcome, next) {
            (Answer::Meta { meta, .. }, Ok(reply), Ok(next)) => meta.follow(reply, next, clock::now_ms()),
            // The value can be had all the same; another reader makes it anew.
            (_, Ok(Reply::Record(record)), Err(_)) => record.recache.winner = Winner::Other,
            (_, _, next) => *outcome = next,
        }
    }

    fn answer(&mut self, answer: &Answer, part: Part<'_>, output: &mut Output) -> Flow {
        answer::answer(&self.service, answer, part, output)
    }

    async fn alone(&mut self, request: Alone, _: &Arc<Share>, output: &mut Output) {
        self.walk = alone::carry_out(&self.service, request, output).await;
    }

    fn refuse_unfinished(&mut self, input: &mut BytesMut, _: &mut Output) -> Flow {
        if !self.admission.is_admitted() {
            return Flow::Stop;
        }
        if let Some(parser) = &mut self.binary {
            self.refused_packet = parser.refuse_value(input);
            return if self.refused_packet.is_some() { Flow::GoOn } else { Flow::Stop };
        }
        match self.parser.refuse_value(input) {
            Some(refused) => {
                self.refused = Some(refused);
                Flow::GoOn
            }
            None => Flow::Stop,
        }
    }
}

impl Memcache {
    fn log_in(&mut self, input: &mut BytesMut) -> Parsed<Memcache> {
        if self.admission.is_over() {
            return Parsed::Close;
        }
        match self.login.next(input) {
            Login::NeedMore { bytes_min } => Parsed::NeedMore { bytes_min },
            Login::Refused(text) => answered(text),
            Login::Shown { user, password } => {
                answered(if self.admission.log_in(&user, &password) { LOGGED_IN } else { WRONG_LOGIN })
            }
            Login::Close => Parsed::Close,
        }
    }
}

/// The answer is known.
fn answered(text: &'static [u8]) -> Parsed<Memcache> {
    Parsed::Request(Request { commands: Commands::None, answer: Answer::Text(text) })
}

fn understood(kind: RequestKind, noreply: bool) -> Parsed<Memcache> {
    let (commands, answer) = match kind {
        RequestKind::Get { keys, with_version } => {
            let answer = Answer::Get { with_version, is_touch: false };
            (gets(keys, None), answer)
        }
        RequestKind::GetAndTouch { keys, expiry, with_version } => {
            let answer = Answer::Get { with_version, is_touch: true };
            (gets(keys, Some(expiry)), answer)
        }
        RequestKind::Write(write) => {
            let kind = WriteKind::of(&write);
            (Commands::One(Command::Write(write)), Answer::Write { kind, noreply })
        }
        RequestKind::Unstored { key, why } => {
            let delete = Command::Write(Write::Delete { key, version: None });
            (Commands::One(delete), Answer::Unstored { why, noreply })
        }
        RequestKind::Meta { command, meta } => {
            let kind = match &command {
                Command::Read(_) => None,
                Command::Write(write) => Some(WriteKind::of(write)),
            };
            (Commands::One(command), Answer::Meta { meta, kind })
        }
        RequestKind::FlushAll { when } => return Parsed::Alone(Alone::FlushAll { when, noreply }),
        RequestKind::Version => (Commands::None, Answer::Version),
        RequestKind::Stats { word } => return Parsed::Alone(Alone::Stats { word }),
        RequestKind::Detail(detail) => return Parsed::Alone(Alone::Detail(detail)),
        RequestKind::List(listing) => return Parsed::Alone(Alone::List(Walk::new(listing))),
    };
    Parsed::Request(Request { commands, answer })
}
