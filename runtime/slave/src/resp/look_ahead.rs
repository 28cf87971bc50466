//! Shares round trips among the blocking pops or the `SCAN` commands that follow each other in a pipeline.
//! They cannot join a batch, so the first one looks at the input, and does the work of the others too.
//!
//! Equal pops run as one transaction. Once one of them finds nothing, so do the later ones, and those run
//! again in their turn. Scans run concurrently, and `repeats.rs` keeps their replies.
//!
//! *Invariant:* a pop that has taken an element is answered, and leaves the input, before the connection does
//! anything else.

use bytes::{Bytes, BytesMut};
use dkc_kv::{Key, Operation, Operations, Reply, Value};
use dkc_resp::{Parser, Request, RespParseOutcome, Scan};
use dkc_router::RouteError;

use super::{Alone, Resp};
use crate::batch::BATCH_MAX;
use crate::output::Output;

/// The part of the input that is examined.
const INPUT_MAX_BYTES: usize = 16 * 1024;
/// The most keys that the scans ahead ask for together.
const SCANNED_KEYS_MAX: u64 = 10_000;
/// The number of pops in a connection's first transaction, while the size of its elements is unknown.
const FIRST_POPS: usize = 8;
/// The factor by which the next transaction may have more pops.
const POPS_GROWTH: usize = 16;
/// The expected size of the replies to one transaction of pops. No memory is reserved for them.
const POPPED_MAX_BYTES: usize = 1024 * 1024;

/// The commands at the start of the input that can share the work of the running one.
pub(super) struct LookAhead {
    /// The number of commands that equal the running pop.
    pops: usize,
    /// The most pops in the next transaction. After one element of a megabyte, the connection shares none.
    together_max: usize,
    pub scans: Vec<Scan>,
    /// The number of commands that already have their replies.
    answered: usize,
}

impl Default for LookAhead {
    fn default() -> LookAhead {
        LookAhead { pops: 0, together_max: FIRST_POPS, scans: Vec::new(), answered: 0 }
    }
}

/// The result of [`Resp::pop_together`].
pub(super) enum Pops {
    /// The running pop has its reply, and so may some of the next ones.
    Answered,
    Empty,
    /// No pop has had an effect.
    NotTried,
}

pub(super) fn is_empty_reply(answer: &Value) -> bool {
    matches!(answer, Value::Nil | Value::NilArray | Value::Integer(0))
}

impl Resp {
    /// Notes which of the next commands can share the work of this request.
    pub(super) fn look_ahead(&mut self, request: &Alone, input: &[u8]) {
        (self.ahead.pops, self.ahead.scans) = (0, Vec::new());
        if input.is_empty() || self.is_reply_suppressed || self.service.upstream.is_some() {
            return;
        }
        match (request, self.blocked.as_deref()) {
            (Alone::Blocking(blocking), Some((words, _)))
                if blocking.operation.act.is_write() && self.is_in_one_slot(blocking.operation.keys()) =>
            {
                let most = self.ahead.together_max.saturating_sub(1);
                self.ahead.pops = self.commands_in(input).take(most).take_while(|next| next == words).count();
            }
            (Alone::Server(Request::Scan(_)), _) => {
                let mut keys = 0;
                let as_scan = |words: Vec<Bytes>| {
                    let Ok(Request::Scan(scan)) = dkc_resp::request(&words, 0) else { return None };
                    keys += u64::from(scan.count);
                    (keys <= SCANNED_KEYS_MAX).then_some(scan)
                };
                self.ahead.scans = self.commands_in(input).take(BATCH_MAX - 1).map_while(as_scan).collect();
            }
            _ => {}
        }
    }

    /// Returns the complete commands at the start of the input, without consuming them.
    fn commands_in(&self, input: &[u8]) -> impl Iterator<Item = Vec<Bytes>> + use<> {
        let mut parser = Parser::new(self.service.value_max_bytes);
        let mut copy = BytesMut::from(&input[..input.len().min(INPUT_MAX_BYTES)]);
        std::iter::from_fn(move || match parser.next(&mut copy) {
            RespParseOutcome::Command(words) => Some(words),
            _ => None,
        })
    }

    /// Executes a pop together with the equal ones after it, and answers those that find an element.
    pub(super) async fn pop_together(&mut self, pop: &Operation, output: &mut Output) -> Pops {
        let count = 1 + std::mem::take(&mut self.ahead.pops);
        if count == 1 || self.service.memory.is_short() {
            return Pops::NotTried;
        }
        let key = Key { namespace: self.namespace.clone(), bytes: pop.key.clone() };
        let all = Operations { key, watched: Some(Vec::new()), all: vec![pop.clone(); count] };
        let answered = match self.write_through(all.into_command()).await {
            Ok(Reply::Value(Value::Array(answers))) => {
                let largest_bytes = answers.iter().map(Value::size_bytes).max().unwrap_or(1);
                self.ahead.together_max =
                    BATCH_MAX.min(POPS_GROWTH * count).min(POPPED_MAX_BYTES / largest_bytes);
                let found = answers.iter().take_while(|answer| !is_empty_reply(answer));
                found.map(|answer| self.write(answer, output)).count()
            }
            // The transaction has exceeded a limit.
            Ok(_) => {
                self.ahead.together_max = 0;
                return Pops::NotTried;
            }
            Err(RouteError::Refused(_)) => return Pops::NotTried,
            Err(error) => (0..count).map(|_| self.fail(&error, output)).count(),
        };
        let Some(later) = answered.checked_sub(1) else { return Pops::Empty };
        self.ahead.answered = later;
        Pops::Answered
    }

    /// Removes the commands that already have their replies from the input, and counts them.
    pub(super) fn drop_answered(&mut self, input: &mut BytesMut) {
        for _ in 0..std::mem::take(&mut self.ahead.answered) {
            let RespParseOutcome::Command(words) = self.parser.next(input) else {
                unreachable!("`look_ahead` has parsed the same bytes")
            };
            let name = dkc_resp::whole_name(&words);
            self.service.statistics.count_command();
            self.meter.count_call(name);
            self.feed_monitors(name, &words);
        }
    }
}
