//! Holds the quotas of the namespaces on one server, and records when keys were last used for LRU eviction.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_kv::quota::{Limit, Policy, Quota, used_keys};
use dkc_kv::{Key, Read, Write, fingerprint};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

/// The number of cells in the hash table that records when keys were last used. The table takes 8 MiB. A key
/// that loses its cell to another key counts as last used when it was written.
const LAST_USE_CELLS: usize = 1 << 20;
/// The bits of a cell in the table of last uses that hold the time in milliseconds. The higher bits come from
/// the key's fingerprint (hash), and show which key has the cell.
const TIME_MASK: u64 = (1 << 42) - 1;

/// The quotas and the table of last uses, shared by all tablets of a server.
#[derive(Default)]
pub struct Quotas {
    /// Whether any quota is set. Without quotas, reading this flag is the only cost per request.
    has_any: AtomicBool,
    /// The quotas under their names in the configuration.
    configured: RwLock<BTreeMap<Namespace, Quota>>,
    in_effect: RwLock<InEffect>,
    /// When a write to each namespace was last refused at its present quota, in seconds since the Unix epoch.
    refused_s: Mutex<BTreeMap<Namespace, u64>>,
    reads: OnceLock<Box<[AtomicU64]>>,
    /// Wakes the eviction task when a quota is exceeded or the quotas are set.
    pub passed: Notify,
}

/// The quotas in effect.
#[derive(Default)]
struct InEffect {
    quotas: BTreeMap<Namespace, Quota>,
    limits: Arc<[Arc<Limit>]>,
    /// The limit that counts each namespace.
    by_namespace: BTreeMap<Namespace, Arc<Limit>>,
}

impl InEffect {
    fn new(quotas: BTreeMap<Namespace, Quota>) -> InEffect {
        let limits: Arc<[_]> =
            quotas.iter().map(|(name, quota)| Arc::new(Limit::new(name, *quota, &quotas))).collect();
        let members = limits
            .iter()
            .flat_map(|limit| limit.namespaces().iter().map(|name| (name.clone(), limit.clone())));
        InEffect { by_namespace: members.gather(), quotas, limits }
    }
}

/// How far a namespace may exceed its share of the quota in one tablet while keys are being evicted.
#[derive(Debug, Clone, Copy)]
pub enum Excess {
    /// Once the namespace uses more than this many bytes in the tablet, writes that add data are answered
    /// with `Busy` until eviction has caught up.
    UpTo(u64),
    /// No key can be evicted, so writes that add data are refused.
    Stuck,
}

impl Quotas {
    pub fn set(&self, all: BTreeMap<Namespace, Quota>) {
        self.has_any.store(!all.is_empty(), Ordering::Relaxed);
        let mut configured = self.configured.write();
        self.refused_s.lock().retain(|namespace, _| configured.get(namespace) == all.get(namespace));
        configured.clone_from(&all);
        *self.in_effect.write() = InEffect::new(all);
        self.passed.notify_one();
    }

    /// Gives the quota of each old name to the twin that `serving` returns, unless that twin has its own. The
    /// configuration can lag behind a change of layout, for example in a standby.
    pub fn follow_moves(&self, serving: impl Fn(&Namespace) -> Option<Namespace>) {
        let configured = self.configured.read();
        let inherited = configured.iter().filter_map(|(name, quota)| Some((serving(name)?, *quota)));
        let mut all: BTreeMap<_, _> = inherited.gather();
        all.extend(configured.clone());
        if self.in_effect.read().quotas != all {
            *self.in_effect.write() = InEffect::new(all);
        }
    }

    pub fn all(&self) -> Arc<[Arc<Limit>]> {
        self.in_effect.read().limits.clone()
    }

    /// Returns the limit that counts the namespace's keys.
    pub fn limit_of(&self, namespace: &Namespace) -> Option<Arc<Limit>> {
        self.has_any
            .load(Ordering::Relaxed)
            .then(|| self.in_effect.read().by_namespace.get(namespace).cloned())?
    }

    /// Like [`Self::limit_of`], for only the quota.
    pub fn of(&self, namespace: &Namespace) -> Option<Quota> {
        let quota = || Some(self.in_effect.read().by_namespace.get(namespace)?.quota);
        self.has_any.load(Ordering::Relaxed).then(quota)?
    }

    pub(crate) fn note_refusal(&self, namespace: &Namespace) {
        let Some(limit) = self.limit_of(namespace) else { return };
        self.refused_s.lock().insert(limit.name().clone(), dkc_platform::clock::now_ms() / 1000);
    }

    /// Returns the time of each namespace's last refusal, in seconds since the Unix epoch.
    pub fn refusals_s(&self) -> BTreeMap<String, u64> {
        self.refused_s.lock().iter().map(|(namespace, at_s)| (namespace.to_string(), *at_s)).gather()
    }

    fn cell_of(&self, fingerprint: u64) -> &AtomicU64 {
        &self.reads.get_or_init(|| (0..LAST_USE_CELLS).map(|_| AtomicU64::new(0)).collect())
            [fingerprint as usize % LAST_USE_CELLS]
    }

    /// Records a use of the key, if its namespace has an LRU quota.
    pub fn note_use(&self, namespace: &Namespace, key: &[u8], now_ms: u64) {
        if self.of(namespace).is_some_and(|quota| quota.policy == Policy::Lru) {
            let fingerprint = fingerprint(namespace.as_str(), key);
            self.cell_of(fingerprint).store(fingerprint & !TIME_MASK | now_ms & TIME_MASK, Ordering::Relaxed);
        }
    }

    pub fn note_read(&self, read: &Read, now_ms: u64) {
        match read {
            Read::Get { key: Key { namespace, bytes } } => self.note_use(namespace, bytes, now_ms),
            Read::Operations(read) if self.has_any.load(Ordering::Relaxed) => {
                used_keys(read).for_each(|key| self.note_use(&read.key.namespace, key, now_ms))
            }
            _ => {}
        }
    }

    /// Records a use of the keys that a write may access without changing them, such as by a touch. A changed
    /// key needs no such record, because its time of writing counts as a use.
    pub fn note_write(&self, write: &Write, now_ms: impl FnOnce() -> u64) {
        if !self.has_any.load(Ordering::Relaxed) {
            return;
        }
        let (namespace, now_ms) = (write.namespace(), now_ms());
        match write {
            Write::Touch { key, .. } | Write::GetAndTouch { key, .. } => {
                self.note_use(namespace, &key.bytes, now_ms)
            }
            Write::Operations(all) => used_keys(all).for_each(|key| self.note_use(namespace, key, now_ms)),
            _ => {}
        }
    }

    /// Returns when the key with this fingerprint was last used, or 0 if that is unknown.
    pub fn read_ms(&self, fingerprint: u64) -> u64 {
        let recorded = self.cell_of(fingerprint).load(Ordering::Relaxed);
        if (recorded ^ fingerprint) & !TIME_MASK == 0 { recorded & TIME_MASK } else { 0 }
    }
}
