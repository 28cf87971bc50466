//! Combines consecutive commands of a pipeline into one transaction, and divides its reply among them. They
//! then keep their order across tablets, and share their round trips. In one slot, they also share one retry
//! record, one admission check and one reply.

use dkc_cluster::ring::slot_of;
use dkc_kv::operation::{Act, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Fault, Operation, Operations, Read, Reply, StoreMode, Value, Write};

use crate::joint_transactions::OPERATIONS_MAX;

const PAYLOAD_MAX_BYTES: usize = 1024 * 1024;
/// More reads than this before the first write cost less in a round trip of their own.
const LEADING_READS_MAX: usize = 2;

/// Returns how many of the first commands fit into one transaction. Each comes with the size of its payload.
pub(crate) fn count_fitting<'c>(commands: impl Iterator<Item = (&'c Command, usize)>) -> usize {
    let (mut operations, mut bytes, mut namespace) = (0, 0, None);
    let fits = |(command, payload_bytes): &(&'c Command, usize)| {
        operations += command.command_count();
        bytes += payload_bytes;
        operations <= OPERATIONS_MAX
            && bytes <= PAYLOAD_MAX_BYTES
            && *namespace.get_or_insert(command.namespace()) == command.namespace()
            && is_combinable(command)
    };
    commands.take_while(fits).count()
}

/// Returns how many of the first commands make one transaction in a one-slot namespace, or 0. It ends with
/// the last write, because any other would need a second log entry. Reads join it only with `may_log_reads`.
pub(crate) fn count_in_one_slot<'c>(
    commands: impl Iterator<Item = (&'c Command, usize)> + Clone,
    may_log_reads: bool,
) -> usize {
    if commands.clone().next().is_none_or(|(first, _)| first.namespace().tag_hash().is_none()) {
        return 0;
    }
    let is_write = |(_, (command, _)): &(usize, (&Command, usize))| matches!(command, Command::Write(_));
    let writes = || commands.clone().enumerate().filter(is_write).map(|(place, _)| place);
    let (Some(first), Some(last)) = (writes().next(), writes().last()) else { return 0 };
    // A full quota or disk refuses a transaction as a whole, but leading deletes and pops must succeed.
    let mut frees = commands.clone().filter_map(|(command, _)| match command {
        Command::Write(write) => Some(write.only_frees()),
        Command::Read(_) => None,
    });
    if frees.next() == Some(true) && !frees.all(|only_frees| only_frees) {
        return 0;
    }
    let is_cheap = if may_log_reads { first <= LEADING_READS_MAX } else { writes().count() == last + 1 };
    if last > 0 && is_cheap && count_fitting(commands.take(last + 1)) > last { last + 1 } else { 0 }
}

/// Returns whether the command means the same in a transaction across slots, and needs no evaluation there.
pub(crate) fn is_combinable(command: &Command) -> bool {
    let Some(all) = command.operations() else {
        return matches!(
            command,
            Command::Read(Read::Get { .. })
                | Command::Write(Write::Store { mode: StoreMode::Set, flags: 0, .. })
                | Command::Write(Write::Delete { version: None, .. })
        );
    };
    let slot = |key: &[u8]| slot_of(&all.key.namespace, key);
    let is_in_one_slot = |it: &Operation| it.keys().skip(1).all(|key| slot(key) == slot(&it.key));
    !all.all.is_empty()
        && all.watched.as_ref().is_none_or(Vec::is_empty)
        && all.all.iter().all(|operation| operation.act.may_span_slots() && is_in_one_slot(operation))
}

/// Returns the transaction for commands that [`count_fitting`] has accepted.
pub(crate) fn transaction(commands: &[&Command]) -> Command {
    let mut all = Vec::with_capacity(commands.len());
    for command in commands {
        let (key, act) = match command {
            Command::Read(Read::Get { key }) => (key, Act::String(StringAct::Get)),
            Command::Write(Write::Store { key, value, expiry, .. }) => {
                let (value, expiry) = (value.clone(), Some(*expiry));
                (key, Act::String(StringAct::Set { value, condition: None, expiry, answer: SetAnswer::Okay }))
            }
            Command::Write(Write::Delete { key, .. }) => {
                (key, Act::Key(KeyAct::Delete { others: Vec::new() }))
            }
            other => {
                all.extend_from_slice(&other.operations().expect("it is combinable").all);
                continue;
            }
        };
        all.push(Operation { key: key.bytes.clone(), act });
    }
    let key = commands[0].key().expect("it is combinable").clone();
    let all = Box::new(Operations { key, watched: Some(Vec::new()), all });
    if commands.iter().any(|command| matches!(command, Command::Write(_))) {
        Command::Write(Write::Operations(all))
    } else {
        Command::Read(Read::Operations(all))
    }
}

/// Returns a `GET` as an operation, which a run can log without an evaluation by the leader.
pub(crate) fn for_run(command: &Command) -> Command {
    let Command::Read(Read::Get { key }) = command else { return command.clone() };
    let get = Operation { key: key.bytes.clone(), act: Act::String(StringAct::Get) };
    Command::Read(Read::Operations(Box::new(Operations::one(key.namespace.clone(), get))))
}

/// Returns the reply to `command`, given the reply to its form [`for_run`].
pub(crate) fn from_run(command: &Command, reply: Reply) -> Reply {
    match (command, reply) {
        (Command::Read(Read::Get { .. }), Reply::Value(Value::Nil)) => Reply::NotFound,
        (_, reply) => reply,
    }
}

/// Divides the reply to a [`transaction`] among its commands. Returns `None` if the transaction has had no
/// effect, because it has met a limit that the commands may not meet one by one.
pub(crate) fn replies(commands: &[&Command], reply: Reply) -> Option<impl Iterator<Item = Reply>> {
    let Reply::Value(Value::Array(answers)) = reply else { return None };
    if answers.contains(&Value::Fault(Fault::AnswerTooLarge))
        && commands.iter().all(|command| matches!(command, Command::Read(_)))
    {
        return None;
    }
    let mut answers = answers.into_iter();
    let reply = move |command: &&Command| {
        if let Some(Operations { watched: Some(_), all, .. }) = command.operations() {
            return Reply::Value(Value::Array(answers.by_ref().take(all.len()).collect()));
        }
        // A pair with an upstream looks for these two replies.
        match (command, answers.next().unwrap_or(Value::Nil)) {
            (Command::Read(Read::Get { .. }), Value::Nil) => Reply::NotFound,
            (Command::Write(Write::Store { .. }), Value::Word(_)) => Reply::Stored { version: 0 },
            (_, answer) => Reply::Value(answer),
        }
    };
    Some(commands.iter().map(reply))
}
