//! Decides which reader of an `mg` recomputes a record that is missing, stale or about to expire. The winner
//! gets the flag `W`, and other readers get `Z`.
//!
//! The slave reads first, so that only a change of state costs a write. The tablet decides the winner by
//! comparing the version that was read.

use bytes::Bytes;
use dkc_kv::{Command, Expiry, Key, Read, Recache, Record, Reply, StoreMode, Winner, Write};

use super::{Meta, Verb};

/// Returns the command that reads a record. It is a write only if `touch` sets an expiry.
pub fn get_command(key: Key, touch: Option<Expiry>) -> Command {
    match touch {
        None => Command::Read(Read::Get { key }),
        Some(expiry) => Command::Write(Write::GetAndTouch { key, expiry }),
    }
}

/// The options of an `mg` with the flag `N` or `R`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The value of `T`. It is needed to repeat the read if another reader creates the record first.
    pub touch: Option<Expiry>,
    /// The expiry of the empty record that is created on a miss (`N`).
    pub vivify: Option<Expiry>,
    /// The threshold of `R`. A record with less time to live than this must be recomputed.
    pub recache: Option<Expiry>,
}

impl Meta {
    /// Returns whether the command has the flag `N` or `R`, whose follow-up commands may change the key.
    pub fn may_write(&self) -> bool {
        self.renewal.is_some()
    }

    /// Returns the follow-up command that this reply requires, if any. Pass its reply to [`Meta::follow`],
    /// and repeat until the result is `None`.
    pub fn next(&self, key: &Key, reply: &Reply, now_ms: u64) -> Option<Command> {
        if self.verb != Verb::Get {
            return None;
        }
        let key = || key.clone();
        Some(match reply {
            Reply::NotFound => Command::Write(Write::Store {
                key: key(),
                mode: StoreMode::AddAs(Recache::WON),
                flags: 0,
                expiry: self.renewal.as_ref()?.vivify?,
                value: Bytes::new(),
            }),
            // Another reader created the record first, so read it again.
            Reply::NotStored => get_command(key(), self.renewal.as_ref()?.touch),
            Reply::Record(record) if self.is_due(record, now_ms) => {
                Command::Write(Write::Win { key: key(), version: record.version })
            }
            _ => return None,
        })
    }

    /// Merges `next`, the reply to the command from [`Meta::next`], into `reply`.
    pub fn follow(&self, reply: &mut Reply, next: Reply, now_ms: u64) {
        match (&mut *reply, next) {
            (Reply::NotFound, Reply::Stored { version }) => {
                *reply = Reply::Record(Record {
                    value: Bytes::new(),
                    flags: 0,
                    version,
                    expires_at_ms: self.time(|renewal| renewal.vivify, now_ms),
                    modified_at_ms: now_ms,
                    recache: Recache { is_stale: false, winner: Winner::Reader },
                });
            }
            (Reply::Record(record), Reply::Stored { .. }) => record.recache.winner = Winner::Reader,
            // Another reader has won in the meantime, or has already recomputed the record.
            (Reply::Record(record), _) => record.recache.winner = Winner::Other,
            (_, next) => *reply = next,
        }
    }

    fn is_due(&self, record: &Record, now_ms: u64) -> bool {
        let limit_s = seconds_left(self.time(|renewal| renewal.recache, now_ms), now_ms);
        let left_s = seconds_left(record.expires_at_ms, now_ms);
        let is_old = left_s.zip(limit_s).is_some_and(|(left_s, limit_s)| left_s < limit_s);
        record.recache.winner == Winner::Nobody && (record.recache.is_stale || is_old)
    }

    /// Returns the selected option as a time in milliseconds since the Unix epoch.
    fn time(&self, select: impl Fn(&Renewal) -> Option<Expiry>, now_ms: u64) -> Option<u64> {
        match self.renewal.as_deref().and_then(select)? {
            Expiry::Never => None,
            Expiry::At(ms) => Some(ms),
            Expiry::After(ms) => Some(now_ms.saturating_add(ms)),
        }
    }
}

/// Returns the seconds until a record expires, rounded up, or `None` if it never expires.
pub(crate) fn seconds_left(expires_at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms).div_ceil(1000))
}
