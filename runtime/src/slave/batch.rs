//! Pipelined requests of one application that are executed together and answered in order. It knows which
//! keys are read and written and how much, and nothing of the protocol.
//!
//! *Invariant:* two requests of a batch that name the same key both only read it, so that an application that
//! pipelines sees its own writes, in its own order.
//! *Invariant:* a push or a delete is sent only after the connection's earlier writes of other kinds are
//! done. Applications use both as signals: a job must not appear before its data, and a lock must not
//! disappear before the writes that it protects.

use std::ops::Range;

use dkc_core::kv::operation::{Act, HashAct, KeyAct, ListAct, SetAct, SortedSetAct, StreamAct, StringAct};
use dkc_core::kv::{Adjustment, Command, Expiry, Read, Write};

use super::protocol::{Commands, Fetch, Outcome, Part, Protocol, Request, Touched};
use crate::router::Call;

/// Most requests, and commands, of a batch; a longer pipeline is executed in several.
pub(super) const BATCH_MAX: usize = 128;
/// Most bytes of values in all writes of a batch.
const WRITES_MAX_BYTES: usize = 8 * 1024 * 1024;

pub(super) struct PipelineBatch<P: Protocol> {
    calls: Vec<Call>,
    calls_max: usize,
    /// The key of each call.
    touched: Vec<Touched>,
    answers: Vec<Pending<P::Answer>>,
    /// The kind of the writes in the batch. A mix of kinds counts as `Data`, which every signal waits for.
    kind: Option<WriteKind>,
    written_bytes: usize,
}

/// A request of which all or some commands are in the batch.
pub(super) struct Pending<A> {
    pub answer: A,
    /// The positions of its commands.
    pub places: Range<usize>,
    pub is_last: bool,
}

impl<P: Protocol> PipelineBatch<P> {
    /// A batch of at most this many commands, one or more.
    pub fn new(calls_max: usize) -> PipelineBatch<P> {
        PipelineBatch {
            calls: Vec::new(),
            calls_max,
            touched: Vec::new(),
            answers: Vec::new(),
            kind: None,
            written_bytes: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        self.answers.len() >= BATCH_MAX
            || self.calls.len() >= self.calls_max
            || self.written_bytes >= WRITES_MAX_BYTES
    }

    /// Adds a request, or as many of its commands as there is room for. Returns the rest, which has to wait
    /// until this batch is answered.
    pub fn offer(&mut self, mut request: Request<P>) -> Option<Request<P>> {
        let may_write = P::may_write(&request.answer);
        if self.is_full() || !self.has_room_for(&request.commands, may_write) {
            return Some(request);
        }
        let first = self.calls.len();
        while self.calls.len() < self.calls_max {
            let Some(command) = request.commands.next() else { break };
            self.push(command, may_write);
        }
        let places = first..self.calls.len();
        if request.commands.is_empty() {
            self.answers.push(Pending { answer: request.answer, places, is_last: true });
            return None;
        }
        self.answers.push(Pending { answer: request.answer.clone(), places, is_last: false });
        Some(request)
    }

    fn push(&mut self, command: Command, may_write: bool) {
        let mut touched = touched(&command);
        touched.is_write |= may_write;
        if touched.is_write {
            let kind = WriteKind::of(&command);
            self.kind =
                Some(if self.kind.is_none_or(|before| before == kind) { kind } else { WriteKind::Data });
        }
        if let Command::Write(write) = &command {
            self.written_bytes += write.payload_bytes();
        }
        let reply_is_bounded = touched.fetch.is_some();
        self.touched.push(touched);
        self.calls.push(Call { reply_is_bounded, ..Call::from(command) });
    }

    /// Whether no command uses a key of the batch in conflict, and all of them fit or would not even fit into
    /// an empty batch.
    fn has_room_for(&self, commands: &Commands<P::Many>, may_write: bool) -> bool {
        match commands {
            Commands::None => true,
            Commands::One(command) => !self.must_wait(command, may_write),
            Commands::Many(_) if self.calls.is_empty() => true,
            Commands::Many(many) => {
                let room = self.calls_max - self.calls.len();
                let mut fitting = 0;
                many.clone().take(room + 1).all(|command| {
                    fitting += 1;
                    fitting <= room && !self.must_wait(&command, may_write)
                })
            }
        }
    }

    fn must_wait(&self, command: &Command, may_write: bool) -> bool {
        let overtakes = |before: WriteKind| ![WriteKind::Data, before].contains(&WriteKind::of(command));
        self.kind.is_some_and(overtakes) || self.is_in_use(command, may_write)
    }

    fn is_in_use(&self, command: &Command, may_write: bool) -> bool {
        let is_write = may_write || matches!(command, Command::Write(_));
        if !is_write && self.kind.is_none() {
            return false;
        }
        let Some(key) = command.key() else { return false };
        let clashes = |used: &Touched| (is_write || used.is_write) && used.key.as_ref() == Some(key);
        self.touched.iter().any(clashes)
    }

    pub fn take_calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.calls)
    }

    pub fn answers(&self) -> &[Pending<P::Answer>] {
        &self.answers
    }

    pub fn touched(&self, place: usize) -> &Touched {
        &self.touched[place]
    }

    /// The command that gets the large reply of the command at this position, if there is one.
    pub fn fetch(&self, place: usize) -> Option<Command> {
        let touched = &self.touched[place];
        Some(match touched.fetch.as_ref()? {
            Fetch::Record => Command::Read(Read::Get { key: touched.key.clone()? }),
            Fetch::Operations(operations) => Command::Read(Read::Operations(operations.clone())),
            Fetch::Touch(expiry) => {
                Command::Write(Write::GetAndTouch { key: touched.key.clone()?, expiry: *expiry })
            }
        })
    }

    /// The outcomes of a request's commands at these positions.
    pub fn part<'a>(
        &'a self,
        pending: &Pending<P::Answer>,
        places: Range<usize>,
        outcomes: &'a mut [Outcome],
    ) -> Part<'a> {
        Part {
            is_last: pending.is_last && places.end == pending.places.end,
            touched: &self.touched[places.clone()],
            outcomes: &mut outcomes[places],
        }
    }
}

/// Classes of writes for ordering. Writes of one kind to different keys run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Data,
    /// Adds an element that a worker may be waiting for.
    Push,
    /// Removes a key or a named element, which may be a lock.
    Delete,
}

impl WriteKind {
    /// A read counts as `Data`: it waits for no write to another key.
    fn of(command: &Command) -> WriteKind {
        let Command::Write(write) = command else { return WriteKind::Data };
        match write {
            Write::Operations(all) if all.has(is_push) => WriteKind::Push,
            Write::Operations(all) if all.has(is_delete) => WriteKind::Delete,
            Write::Delete { .. }
            | Write::Invalidate { .. }
            | Write::Touch { expiry: Expiry::After(0), .. }
            | Write::GetAndTouch { expiry: Expiry::After(0), .. } => WriteKind::Delete,
            _ => WriteKind::Data,
        }
    }
}

fn is_push(act: &Act) -> bool {
    matches!(
        act,
        Act::List(ListAct::Push { .. })
            | Act::Stream(StreamAct::Add { .. })
            | Act::SortedSet(SortedSetAct::Add { .. })
    )
}

fn is_delete(act: &Act) -> bool {
    matches!(
        act,
        Act::Key(KeyAct::Delete { .. } | KeyAct::Expire { expiry: Expiry::After(0) | Expiry::At(1), .. })
            | Act::String(StringAct::GetAndDelete)
            | Act::Hash(HashAct::Delete { .. })
            | Act::Set(SetAct::Remove { .. })
            | Act::SortedSet(SortedSetAct::Remove { .. })
            | Act::List(ListAct::Remove { .. })
    )
}

fn touched(command: &Command) -> Touched {
    let fetch = match command {
        Command::Read(Read::Get { .. }) => Some(Fetch::Record),
        Command::Read(Read::Operations(operations)) => Some(Fetch::Operations(operations.clone())),
        Command::Write(Write::GetAndTouch { expiry, .. }) => Some(Fetch::Touch(*expiry)),
        _ => None,
    };
    let update_only = match command {
        Command::Write(Write::Adjust { key, adjustment }) if adjustment.initial.is_some() => {
            let adjustment = Box::new(Adjustment { initial: None, ..**adjustment });
            Some(Box::new(Command::Write(Write::Adjust { key: key.clone(), adjustment })))
        }
        _ => None,
    };
    let is_write = matches!(command, Command::Write(_));
    Touched { key: command.key().cloned(), is_write, fetch, update_only }
}
