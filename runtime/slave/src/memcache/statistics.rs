//! Counts memcached commands under memcached's names for the counters.

use std::sync::atomic::AtomicU64;

use dkc_kv::{Command, Delta, Reply, StoreMode, Write};
use dkc_memcache::AccessTable;

use super::detail::{PrefixAccess, Prefixes};
use crate::statistics::{Counters, add, counters};

counters!(
    /// The command counters of one pair, over all keys.
    CommandCounters:
    cmd_get,
    cmd_set,
    cmd_flush,
    cmd_touch,
    cmd_meta,
    total_items,
    get_hits,
    get_misses,
    delete_hits,
    delete_misses,
    incr_hits,
    incr_misses,
    decr_hits,
    decr_misses,
    touch_hits,
    touch_misses,
    cas_hits,
    cas_misses,
    cas_badval,
);

/// The memcached statistics of one pair.
#[derive(Default)]
pub(crate) struct Statistics {
    pub commands: CommandCounters,
    pub prefixes: Prefixes,
    /// The recent accesses to keys through this pair, from which `mg` and `me` report whether and when a key
    /// was last accessed. As in memcached, `stats reset` does not clear it.
    pub uses: AccessTable,
}

impl Counters for Statistics {
    fn counters(&self) -> Vec<(&'static str, &AtomicU64)> {
        self.commands.counters()
    }
}

impl Statistics {
    pub(crate) fn count_get(&self, key: &[u8], is_hit: bool) {
        self.count_gets(std::iter::once((key, is_hit)));
    }

    /// Counts gets, each with its key and whether it was a hit.
    pub(crate) fn count_gets<'k>(&self, gets: impl Iterator<Item = (&'k [u8], bool)>) {
        let (mut hits, mut misses) = (0, 0);
        for (key, is_hit) in gets {
            *(if is_hit { &mut hits } else { &mut misses }) += 1;
            self.prefixes.note(key, if is_hit { PrefixAccess::Hit } else { PrefixAccess::Miss });
        }
        add(&self.commands.cmd_get, hits + misses);
        add(&self.commands.get_hits, hits);
        add(&self.commands.get_misses, misses);
    }

    /// Counts a write that got this reply.
    pub(crate) fn count_write(&self, key: &[u8], kind: CountedWrite, reply: &Reply) {
        self.commands.count_write(kind, reply);
        match kind {
            CountedWrite::Store | CountedWrite::Cas => self.prefixes.note(key, PrefixAccess::Set),
            CountedWrite::Delete => self.prefixes.note(key, PrefixAccess::Delete),
            _ => {}
        }
    }
}

impl CommandCounters {
    pub(crate) fn count_touch(&self, is_hit: bool) {
        add(&self.cmd_touch, 1);
        add(if is_hit { &self.touch_hits } else { &self.touch_misses }, 1);
    }

    fn count_write(&self, kind: CountedWrite, reply: &Reply) {
        if matches!((kind, reply), (CountedWrite::Store | CountedWrite::Cas, Reply::Stored { .. })) {
            add(&self.total_items, 1);
        }
        let is_found = !matches!(reply, Reply::NotFound);
        let (hits, misses): (&AtomicU64, &AtomicU64) = match kind {
            CountedWrite::Store => return add(&self.cmd_set, 1),
            CountedWrite::Cas => {
                add(&self.cmd_set, 1);
                return match reply {
                    Reply::Stored { .. } => add(&self.cas_hits, 1),
                    Reply::Exists => add(&self.cas_badval, 1),
                    _ => add(&self.cas_misses, 1),
                };
            }
            CountedWrite::Touch => return self.count_touch(is_found),
            CountedWrite::Delete => (&self.delete_hits, &self.delete_misses),
            CountedWrite::Increment => (&self.incr_hits, &self.incr_misses),
            CountedWrite::Decrement => (&self.decr_hits, &self.decr_misses),
        };
        add(if is_found { hits } else { misses }, 1);
    }
}

/// The class of a write, which selects the counters that it increments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CountedWrite {
    Store,
    Cas,
    Touch,
    Delete,
    Increment,
    Decrement,
}

impl CountedWrite {
    /// Returns `None` for a read.
    pub(crate) fn of_command(command: &Command) -> Option<CountedWrite> {
        if let Command::Write(write) = command { Some(CountedWrite::of(write)) } else { None }
    }

    /// Returns the command name under which statistics report all writes of this kind. For example, `add` and
    /// `append` appear as `set`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            CountedWrite::Store => "set",
            CountedWrite::Cas => "cas",
            CountedWrite::Touch => "touch",
            CountedWrite::Delete => "delete",
            CountedWrite::Increment => "incr",
            CountedWrite::Decrement => "decr",
        }
    }

    pub(crate) fn of(write: &Write) -> CountedWrite {
        match write {
            Write::Store {
                mode:
                    StoreMode::Cas(_)
                    | StoreMode::CasOrStale(_)
                    | StoreMode::AppendIf(_)
                    | StoreMode::PrependIf(_),
                ..
            } => CountedWrite::Cas,
            Write::Delete { .. } | Write::Invalidate { .. } => CountedWrite::Delete,
            Write::Increment { is_decrement: false, .. } => CountedWrite::Increment,
            Write::Increment { is_decrement: true, .. } => CountedWrite::Decrement,
            Write::Adjust { adjustment, .. } => match adjustment.delta {
                Delta::Unsigned { is_decrement: true, .. } => CountedWrite::Decrement,
                _ => CountedWrite::Increment,
            },
            Write::Touch { .. } | Write::GetAndTouch { .. } => CountedWrite::Touch,
            Write::Store { .. }
            | Write::Flush { .. }
            | Write::Operations(_)
            | Write::Effects(_)
            | Write::Win { .. }
            | Write::Standby(_)
            | Write::Layout(_)
            | Write::LoadTable { .. }
            | Write::Notify { .. } => CountedWrite::Store,
        }
    }
}
