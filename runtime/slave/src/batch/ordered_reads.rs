//! Combines reads that must keep their order, such as a pipeline of read-only transactions, into one
//! transaction. They then all see the same state, and share one round trip.

use dkc_kv::operation::{Act, StringAct};
use dkc_kv::{Command, Fault, Operation, Operations, Read, Reply, Value};

use super::PipelineBatch;
use super::order::Role;
use crate::protocol::{Outcome, Protocol};

/// A command with more operations is not combined, so that the transaction stays short. Across slots, it may
/// have to lock its keys.
const OPERATIONS_MAX: usize = 16;

impl<P: Protocol> PipelineBatch<P> {
    /// Returns whether a command can be a part of the combined transaction.
    pub(super) fn can_read_together(&self, command: &Command, role: Role) -> bool {
        let is_simple = match command {
            Command::Read(Read::Get { .. }) => true,
            Command::Read(Read::Operations(all)) => {
                (1..=OPERATIONS_MAX).contains(&all.all.len())
                    && all.step().is_none()
                    && all.watched.as_ref().is_none_or(Vec::is_empty)
                    && !all.has(|act| matches!(act, Act::Namespace(_)) || act.has_patterns())
            }
            _ => false,
        };
        is_simple && !role.is_write() && command.namespace() == self.calls[0].command.namespace()
    }

    pub fn has_ordered_reads(&self) -> bool {
        self.has_ordered_reads
    }

    /// Returns one read-only transaction with the operations of all commands.
    pub fn combined_read(&self) -> Option<Command> {
        let mut all = Vec::new();
        for call in &self.calls {
            match &call.command {
                Command::Read(Read::Get { key }) => {
                    all.push(Operation { key: key.bytes.clone(), act: Act::String(StringAct::Get) });
                }
                command => all.extend_from_slice(&command.operations()?.all),
            }
        }
        let key = self.calls.first()?.command.key()?.clone();
        Some(Command::Read(Read::Operations(Box::new(Operations { key, watched: Some(Vec::new()), all }))))
    }

    /// Divides the outcome of [`Self::combined_read`] among the commands. Returns `None` if it is an error or
    /// has met a limit that the commands may not meet one by one.
    pub fn outcomes_of_combined_read(&self, outcome: Outcome) -> Option<Vec<Outcome>> {
        let Ok(Reply::Value(Value::Array(answers))) = outcome else { return None };
        if answers.contains(&Value::Fault(Fault::AnswerTooLarge)) {
            return None;
        }
        let mut answers = answers.into_iter();
        let outcomes = self.calls.iter().map(|call| {
            let answer = match call.command.operations() {
                Some(Operations { watched: Some(_), all, .. }) => {
                    Value::Array(all.iter().map(|_| answers.next()).collect::<Option<_>>()?)
                }
                _ => answers.next()?,
            };
            Some(Ok(Reply::Value(answer)))
        });
        outcomes.collect()
    }
}
