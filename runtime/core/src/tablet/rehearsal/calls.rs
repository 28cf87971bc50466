//! The commands of one write that is rehearsed: which of them a script may call, and the record of those that
//! wrote.

use bytes::Bytes;

use super::{Ended, Host, Leader};
use crate::kv::channels::Message;
use crate::kv::operation::{Act, OPERATIONS_MAX, Script};
use crate::kv::{Fault, KEY_MAX_BYTES, Key, OPERATIONS_ROOM_BYTES, Operation, VALUE_MAX_BYTES_LIMIT, Value};
use crate::resp::{self, Request};
use crate::ring::slot_of;
use crate::tablet::apply::ApplyContext;
use crate::tablet::rows::data_row;
use crate::tablet::{ELEMENTS_MAX, Rows};

/// Bytes of the commands with which one script writes, unless one value may be larger.
const WRITTEN_MAX_BYTES: usize = 4 * 1024 * 1024;
/// What they may add to the tablet: a short `SETRANGE` or `COPY` makes much.
const GROWTH_MAX_BYTES: u64 = 2 * VALUE_MAX_BYTES_LIMIT as u64;

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const UNDECLARED: &str = "ERR on a pair with an upstream a script may use only the keys that it declares";
const OTHER_SLOT: &str = "CROSSSLOT the script uses a key outside the slot of its first key; a namespace with a {tag} has all keys in one";

pub struct Calls<'c, 'a, R: Rows> {
    context: &'c mut ApplyContext<'a, R>,
    /// Names the namespace and the slot.
    key: &'c Key,
    leader: &'c dyn Leader,
    written: Vec<Operation>,
    written_bytes: usize,
    bytes_before: u64,
    failure: Option<R::Error>,
}

impl<'c, 'a, R: Rows> Calls<'c, 'a, R> {
    pub fn new(context: &'c mut ApplyContext<'a, R>, key: &'c Key, leader: &'c dyn Leader) -> Self {
        let bytes_before = context.tablet.size_bytes();
        Calls { context, key, leader, written: Vec::new(), written_bytes: 0, bytes_before, failure: None }
    }

    pub fn written(self) -> Result<Vec<Operation>, R::Error> {
        self.failure.map_or(Ok(self.written), Err)
    }

    pub fn script(&mut self, script: &Script) -> Result<Value, Ended> {
        let (leader, key) = (self.leader, self.key);
        let mut running = Running {
            calls: self,
            script,
            may_write: !script.is_read_only,
            seed: script.seed,
            unpublished: Vec::new(),
        };
        let returned = leader.run(&key.namespace, script, &mut running)?;
        Ok(Script::answer(returned, running.unpublished))
    }

    pub fn operation(&mut self, operation: Operation) -> Result<Value, Ended> {
        let answer = self.context.answer(&self.key.namespace, &operation);
        let mut answer = self.read(answer)?;
        if let Act::Publish(message) = &operation.act {
            answer = Value::Integer(self.leader.receivers(&self.key.namespace, message) as i64);
        }
        if operation.act.is_write() {
            self.count(&operation)?;
            self.written.push(operation);
        }
        Ok(answer)
    }

    /// An error of the rows ends the script, and then the rehearsal.
    fn read<T>(&mut self, read: Result<T, R::Error>) -> Result<T, Ended> {
        read.map_err(|error| {
            self.failure = Some(error);
            Ended::because("could not read")
        })
    }

    fn count(&mut self, operation: &Operation) -> Result<(), Ended> {
        let tablet = &*self.context.tablet;
        let bytes_max = WRITTEN_MAX_BYTES.max(tablet.value_max_bytes + OPERATIONS_ROOM_BYTES);
        self.written_bytes += postcard::experimental::serialized_size(operation).unwrap_or(0);
        if self.written_bytes > bytes_max || self.written.len() >= OPERATIONS_MAX {
            return Err(Ended::because(format_args!(
                "writes more than {bytes_max} bytes or {OPERATIONS_MAX} times"
            )));
        }
        if tablet.size_bytes() > self.bytes_before + GROWTH_MAX_BYTES {
            return Err(Ended::because(format_args!("adds more than {GROWTH_MAX_BYTES} bytes of data")));
        }
        Ok(())
    }

    /// The keys of a namespace that lies in one slot; `None` if they are too many to look at.
    fn keys(&self, pattern: &[u8], kind: Option<&[u8]>) -> Result<Option<Vec<Bytes>>, R::Error> {
        let view = self.context.view();
        let key_of = |bytes| Key { namespace: self.key.namespace.clone(), bytes };
        let fixed = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
        let fixed = &fixed[..fixed.len().min(KEY_MAX_BYTES)];
        let (mut matching, mut seen) = (Vec::new(), 0);
        view.scan(&data_row(&key_of(Bytes::new())), fixed, &mut |name, _| {
            if resp::matches(pattern, name) {
                matching.push(Bytes::copy_from_slice(name));
            }
            seen += 1;
            name.starts_with(fixed) && seen <= ELEMENTS_MAX
        })?;
        if seen > ELEMENTS_MAX {
            return Ok(None);
        }
        let mut keys = Vec::new();
        for name in matching {
            let found = view.find_row(&key_of(name))?;
            let word = found.head().map_or("string", |head| head.kind.word());
            if found.live().is_some() && kind.is_none_or(|kind| kind == word.as_bytes()) {
                keys.push(found.key.bytes);
            }
        }
        Ok(Some(keys))
    }
}

/// One script among the calls.
struct Running<'r, 'c, 'a, R: Rows> {
    calls: &'r mut Calls<'c, 'a, R>,
    script: &'r Script,
    may_write: bool,
    seed: u64,
    unpublished: Vec<Message>,
}

impl<R: Rows> Host for Running<'_, '_, '_, R> {
    fn call(&mut self, words: &[Bytes]) -> Result<Value, Ended> {
        self.seed = resp::next_seed(self.seed);
        let request = match resp::request_of_script(words, self.seed) {
            Ok(request) => request,
            Err(why) => return Ok(Value::error(why)),
        };
        let now_ms = self.calls.context.tablet.clock_ms();
        let answer = match request {
            Request::Operation(operation) => self.operation(operation)?,
            Request::Blocking(blocking) => self.operation(blocking.operation)?,
            Request::Matching { operation, pattern, in_pairs } => {
                resp::matching(self.operation(operation)?, &pattern, in_pairs)
            }
            Request::Known(value) => value,
            Request::Connection(command) if command.name == "time" => resp::time(now_ms),
            Request::Keys { pattern } => self.keys(&pattern, None, Value::texts)?,
            Request::Count => self.keys(b"*", None, |keys| Value::count(keys.len()))?,
            Request::Scan(scan) => {
                let whole = |keys| Value::Array(vec![Value::Text("0".into()), Value::texts(keys)]);
                self.keys(scan.pattern.as_deref().unwrap_or(b"*"), scan.kind.as_deref(), whole)?
            }
            _ => Value::error(NOT_ALLOWED),
        };
        Ok(match answer {
            Value::Remaining { until_ms, in_seconds } => {
                Value::Integer(resp::remaining(until_ms, in_seconds, now_ms))
            }
            answer => answer,
        })
    }

    fn forbid_writes(&mut self) {
        self.may_write = false;
    }
}

impl<R: Rows> Running<'_, '_, '_, R> {
    fn operation(&mut self, operation: Operation) -> Result<Value, Ended> {
        if operation.act.is_write() && !self.may_write {
            return Ok(Value::error("ERR Write commands are not allowed from read-only scripts."));
        }
        let Key { namespace, bytes } = self.calls.key;
        let slot = slot_of(namespace, bytes);
        let is_here = operation.keys().all(|key| slot_of(namespace, key) == slot);
        match &operation.act {
            Act::Publish(message) if !is_here => {
                self.calls.count(&operation)?;
                self.unpublished.push(message.clone());
                Ok(Value::Integer(0))
            }
            Act::Publish(_) => self.calls.operation(operation),
            _ if !is_here => Ok(Value::error(OTHER_SLOT)),
            _ if operation.keys().any(|key| key.len() > KEY_MAX_BYTES) => {
                Ok(Value::error(format!("ERR a key has at most {KEY_MAX_BYTES} bytes")))
            }
            _ if self.script.has_upstream && operation.keys().any(|key| !self.script.keys.contains(key)) => {
                Ok(Value::error(UNDECLARED))
            }
            _ => self.calls.operation(operation),
        }
    }

    fn keys(
        &mut self,
        pattern: &[u8],
        kind: Option<&[u8]>,
        answer: fn(Vec<Bytes>) -> Value,
    ) -> Result<Value, Ended> {
        if self.script.has_upstream {
            return Ok(Value::error(UNDECLARED));
        }
        if self.calls.key.namespace.tag().is_none() {
            return Ok(Value::error(OTHER_SLOT));
        }
        let keys = self.calls.keys(pattern, kind);
        Ok(self.calls.read(keys)?.map_or(Value::Fault(Fault::TooManyElements), answer))
    }
}
