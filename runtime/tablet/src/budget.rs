//! The budget of a log entry: how much memory its commands may use for answers, for the data that they load
//! and for the rows that they change.
//!
//! A command that exceeds the budget gets an error and is rolled back before the entry is committed. A
//! transaction or script counts as one command. Once the commands of an entry have together used
//! `ENTRY_FULL_BYTES`, the remaining ones are not started, and their senders retry them. An entry therefore
//! needs at most that much plus the budget of one command.
//!
//! *Invariant (R1):* only the lengths of rows and answers are counted, so all replicas decide alike.

use std::cell::Cell;

use bytes::Bytes;
use dkc_kv::{Fault, OPERATIONS_ROOM_BYTES, Value};

use crate::stop::EarlyExit;

/// The maximum number of elements that one operation reads or changes, so that no log entry blocks its tablet
/// for long.
pub const ELEMENTS_MAX: usize = 1_000_000;
/// The maximum size of the answer to one command or transaction, unless a single value may be larger.
pub const ANSWER_MAX_BYTES: usize = 32 * 1024 * 1024;
/// A scan step or an exported part with several elements stays within this size, so that it fits an answer.
pub(crate) const PART_MAX_BYTES: usize = ANSWER_MAX_BYTES * 3 / 4;
/// The maximum number of bytes that one operation may load. The same limit applies to the rows that one
/// command changes.
pub const WORK_MAX_BYTES: usize = 256 * 1024 * 1024;
/// Counted for each loaded element and each changed row, in addition to its length.
pub(crate) const ROW_COST_BYTES: usize = 64;
/// Once a log entry has produced this many bytes of answers and changed rows, its remaining commands are not
/// started.
pub(crate) const ENTRY_FULL_BYTES: usize = 32 * 1024 * 1024;
/// A log entry without a budget drops its large answers once all its answers exceed this size. That changes
/// no row, and it lets a server replay an entry on which an earlier release ran out of memory.
pub(crate) const UNBUDGETED_ANSWERS_MAX_BYTES: usize = 128 * 1024 * 1024;
/// The data that an operation may load while the leader tries whether it has an effect.
const TRIAL_MAX_BYTES: usize = 64 * 1024;

/// Returns the limit on one answer. It fits a value of `value_max_bytes`, so that every value can be popped.
pub fn answer_max_bytes(value_max_bytes: usize) -> usize {
    ANSWER_MAX_BYTES.max(value_max_bytes.saturating_add(OPERATIONS_ROOM_BYTES))
}

/// Returns the limit on the answer of a script in one tablet, from state format 13 on. This *double answer*
/// fits a value twice, because Laravel's queue pops a job together with its reserved copy.
pub fn double_answer_max_bytes(value_max_bytes: usize) -> usize {
    answer_max_bytes(value_max_bytes.saturating_mul(2))
}

/// The memory budget of one command, and the bytes that its current operation has used.
pub(crate) struct Meter {
    /// False for log entries without a budget, which are applied as earlier releases apply them, and for the
    /// effects of scripts, which the leader has already measured. Removing expired data has no budget either.
    pub is_enforced: bool,
    /// Whether only the leader runs the command, in an evaluation.
    pub is_evaluation: bool,
    pub answer_max_bytes: usize,
    /// The limit on the rows that the command changes.
    pub changed_max_bytes: usize,
    loaded_max_bytes: usize,
    loaded_bytes: Cell<usize>,
    answer_bytes: Cell<usize>,
}

impl Meter {
    /// Creates a meter that enforces the budget.
    pub(crate) fn enforced(value_max_bytes: usize) -> Meter {
        Meter {
            is_enforced: true,
            answer_max_bytes: answer_max_bytes(value_max_bytes),
            ..Meter::unenforced()
        }
    }

    /// Creates a meter with a lower limit for both the answer and the loaded data. Its errors name the usual
    /// limits, so they must not reach a client.
    pub(crate) fn limited_to(bytes_max: usize) -> Meter {
        Meter {
            is_enforced: true,
            answer_max_bytes: bytes_max,
            loaded_max_bytes: bytes_max,
            ..Meter::unenforced()
        }
    }

    /// Creates a meter that stops a command at its first change, or once it has loaded a little data.
    pub(crate) fn for_trial() -> Meter {
        Meter { changed_max_bytes: 0, ..Meter::limited_to(TRIAL_MAX_BYTES) }
    }

    pub(crate) fn unenforced() -> Meter {
        Meter {
            is_enforced: false,
            is_evaluation: false,
            answer_max_bytes: ANSWER_MAX_BYTES,
            changed_max_bytes: WORK_MAX_BYTES,
            loaded_max_bytes: WORK_MAX_BYTES,
            loaded_bytes: Cell::new(0),
            answer_bytes: Cell::new(0),
        }
    }

    /// Starts the next operation. The data that the last one loaded has been freed.
    pub(crate) fn reset(&self) {
        self.loaded_bytes.set(0);
        self.answer_bytes.set(0);
    }

    /// Counts one element of this size that the operation keeps in memory.
    pub(crate) fn count_loaded(&self, bytes: usize) {
        self.loaded_bytes.set(self.loaded_bytes.get().saturating_add(ROW_COST_BYTES + bytes));
    }

    /// Copies an element out of a scan, and counts it.
    pub(crate) fn load(&self, element: &[u8]) -> Bytes {
        self.count_loaded(element.len());
        Bytes::copy_from_slice(element)
    }

    /// Counts bytes that will be part of the answer, so that an operation ends as soon as it cannot succeed.
    pub(crate) fn count_answer(&self, bytes: usize) {
        self.answer_bytes.set(self.answer_bytes.get().saturating_add(bytes));
    }

    /// Counts bytes like `count_answer`, and fails if the budget is exceeded.
    pub(crate) fn reserve_answer<E>(&self, bytes: usize) -> Result<(), EarlyExit<E>> {
        self.count_answer(bytes);
        self.check()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_enforced
            && (self.answer_bytes.get() > self.answer_max_bytes
                || self.loaded_bytes.get() > self.loaded_max_bytes)
    }

    pub(crate) fn check<E>(&self) -> Result<(), EarlyExit<E>> {
        if !self.is_exceeded() {
            Ok(())
        } else if self.answer_bytes.get() > self.answer_max_bytes {
            Err(EarlyExit::Fault(Fault::AnswerTooLarge))
        } else {
            Err(EarlyExit::Refused(work_limit_error()))
        }
    }

    /// Turns the result of an operation into its answer. A value that is too large, like any failure of the
    /// operation, becomes an error reply. Only a failure of the storage stays an `Err`.
    pub(crate) fn answer<E>(&self, ran: Result<Value, EarlyExit<E>>) -> Result<Value, E> {
        match ran {
            Ok(value) if value.size_bytes() > self.answer_max_bytes => {
                Ok(Value::Fault(Fault::AnswerTooLarge))
            }
            Ok(value) => Ok(value),
            Err(EarlyExit::Fault(fault)) => Ok(Value::Fault(fault)),
            Err(EarlyExit::Refused(message)) => Ok(Value::error(message)),
            Err(EarlyExit::Rows(error)) => Err(error),
        }
    }
}

/// The error for a command that exceeds `WORK_MAX_BYTES`.
pub(crate) fn work_limit_error() -> String {
    format!(
        "ERR the command would load or change more than {} MiB and has changed nothing; \
         work on a smaller part of the data",
        WORK_MAX_BYTES >> 20
    )
}
