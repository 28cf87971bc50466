//! Defines the additions to the commit protocol for requests that the coordinator evaluates, such as `LMOVE`
//! and scripts.

use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::transaction::{AttemptId, ReadStamp};
use crate::Value;

/// The first answer to a `Prepare` with a check. No command has this answer.
pub const CHECKED: crate::Value = crate::Value::Boolean(true);

/// A hash of one answer or of a sequence of answers. It is stored in logs, so the function never changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(u128);

impl Digest {
    /// Hashes the part of an answer on which an evaluation depends.
    pub fn of(used: Option<&Value>) -> Digest {
        let Some(value) = used else { return Digest::default() };
        let mut encoded = BytesMut::new();
        value.encode(&mut encoded);
        Digest(xxh3_128(&encoded))
    }

    /// Appends an answer to the sequence.
    pub fn push(&mut self, next: Digest) {
        self.0 = xxh3_128([self.0.to_le_bytes(), next.0.to_le_bytes()].as_flattened());
    }
}

/// The treatment of the commands of an evaluated part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The tablet compares their answers, and applies them if the attempt commits.
    #[default]
    Commit,
    /// The tablet only compares their answers, because the evaluation was aborted.
    Compare,
    /// The tablet only locks their keys, before the evaluation.
    Lock,
}

/// The conditions of an evaluated `Prepare` or `Decide`. Such a `Decide` has the client's whole reply in
/// place of the other parts' answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The treatment of the commands.
    pub purpose: Purpose,
    /// Whether the part replaces one with [`Purpose::Lock`], which must still exist.
    pub replaces_lock: bool,
    /// Whether a full quota refuses the part.
    pub needs_space: bool,
    /// The digest of the answers that the drafts gave.
    pub digest: Digest,
    /// One bit for each command, which is set if only the command's error is compared.
    error_only: Vec<u8>,
}

impl Check {
    /// Adds the answer to the next command, which has this position in the part.
    pub fn expect(&mut self, position: usize, answer: Digest, is_error_only: bool) {
        self.digest.push(answer);
        if is_error_only {
            self.error_only.resize(position / 8 + 1, 0);
            self.error_only[position / 8] |= 1 << (position % 8);
        }
    }

    /// Adds the actual answer to the command at this position to `digest`.
    pub fn hash_answer(&self, position: usize, answer: &Value, digest: &mut Digest) {
        let is_exact = self.error_only.get(position / 8).is_none_or(|bits| bits & (1 << (position % 8)) == 0);
        let is_used = is_exact || matches!(answer, Value::Fault(_) | Value::Error(_));
        digest.push(Digest::of(is_used.then_some(answer)));
    }
}

/// Turns the step `Read` into a call of the attempt's draft, whose commands may write. The reply
/// has their answers and then a packed [`DraftReport`]. It is `RESTART` if the draft is lost or outdated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DraftCall {
    /// The id of the attempt's part.
    pub id: AttemptId,
    /// The number of earlier calls, counted from the first that has changed something.
    pub number: u32,
    /// The time of the attempt.
    pub now_ms: u64,
    /// See [`Timing::tolerance_ms`](super::terms::Timing::tolerance_ms).
    pub tolerance_ms: u64,
    /// How long the tablet keeps the draft for the next call.
    pub keep_ms: u64,
    /// Whether the call waits for locked keys and for the removal of expired ones.
    pub waits: bool,
}

/// Describes the result of a [`DraftCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DraftReport {
    /// The state of the call's keys in the tablet itself.
    pub stamp: ReadStamp,
    /// The number of commands that have changed the draft.
    pub writes: u64,
    /// The growth of the draft's data.
    pub growth_bytes: i64,
    /// The error with which the evaluation must end, for example because it exceeds a limit.
    pub abort: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_command, encode_command};
    use crate::operation::transaction::TransactionStep;
    use crate::operation::{KeyAct, Operation, Operations};
    use crate::{Command, Read};

    #[test]
    fn only_the_call_of_a_draft_can_carry_a_write_in_a_read() {
        let write =
            Operations::one(Default::default(), Operation { key: "k".into(), act: KeyAct::Persist.into() });
        let is_decoded = |operations: Operations| {
            let mut out = BytesMut::new();
            encode_command(&Command::Read(Read::Operations(Box::new(operations))), &mut out);
            decode_command(&out.freeze()).is_ok()
        };
        assert!(is_decoded(write.clone().in_draft(DraftCall::default())));
        assert!(!is_decoded(write.clone().with_step(TransactionStep::Read)));
        assert!(!is_decoded(write));
    }
}
