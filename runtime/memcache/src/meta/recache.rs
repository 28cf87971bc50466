//! What follows from the record that a `mg` has found, or from finding none: this reader may have to make it,
//! and is told so (`W`), or that another one does (`Z`). The read comes first, so that only what changes
//! something costs a write; whether it does the tablet decides, by the version that was read.

use bytes::Bytes;
use dkc_kv::{Command, Expiry, Key, Read, Recache, Record, Reply, StoreMode, Winner, Write};

use super::{Meta, Verb};

/// What `mg` begins with.
pub fn get(key: Key, touch: Option<Expiry>) -> Command {
    match touch {
        None => Command::Read(Read::Get { key }),
        Some(expiry) => Command::Write(Write::GetAndTouch { key, expiry }),
    }
}

/// What `N` and `R` ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    /// `T`, for a record that another reader has made meanwhile.
    pub touch: Option<Expiry>,
    /// What is not found is made, and lives so long.
    pub vivify: Option<Expiry>,
    /// What has less time left than this is made anew.
    pub recache: Option<Expiry>,
}

impl Meta {
    /// What follows may change what other requests see of the key.
    pub fn may_write(&self) -> bool {
        self.renewal.is_some()
    }

    /// The next command, after one with this reply. Its own reply goes to `follow`.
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
            // Another reader was faster.
            Reply::NotStored => get(key(), self.renewal.as_ref()?.touch),
            Reply::Record(record) if self.is_due(record, now_ms) => {
                Command::Write(Write::Win { key: key(), version: record.version })
            }
            _ => return None,
        })
    }

    /// Takes what the command of `next` was answered into the reply before it.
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
            // Somebody has won meanwhile, or has already made the record anew.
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

    /// Milliseconds since the Unix epoch.
    fn time(&self, of: impl Fn(&Renewal) -> Option<Expiry>, now_ms: u64) -> Option<u64> {
        match self.renewal.as_deref().and_then(of)? {
            Expiry::Never => None,
            Expiry::At(ms) => Some(ms),
            Expiry::After(ms) => Some(now_ms.saturating_add(ms)),
        }
    }
}

/// Until a record expires, the second that has begun counted; `None` for never.
pub fn seconds_left(expires_at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms).div_ceil(1000))
}
