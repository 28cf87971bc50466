//! Evaluates scripts on the leader, which then replicates their effects (see [`dkc_tablet::evaluation`]).
//!
//! This module provides the Lua interpreters, the thread and the time limits. Released public names call an
//! evaluation a "rehearsal".
//!
//! *Invariant:* a script blocks only the writes of its own tablet, and only for a limited time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::channels::{LeaderQueryKind, Message};
use dkc_kv::operation::Script;
use dkc_kv::{Capability, Value};
use dkc_platform::warm_threads::WarmThreads;
use dkc_script::{Interpreter, too_slow};
use dkc_tablet::batch::{BATCH_BYTES_MAX, ITEM_REST_MAX_BYTES};
use dkc_tablet::evaluation::{EvaluatedBatch, Host, Leader, ScriptAbort, Shortage};
use dkc_tablet::{Batch, Item};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::ServiceHost;
use crate::leader_query::describe_channels;
use crate::space::{Space, Verdict};

/// How long the leader waits beyond a script's timeout before it abandons the script's thread. Lua cannot be
/// interrupted while it matches a pattern.
const ABANDON_DELAY: Duration = Duration::from_secs(1);
/// While this many abandoned script threads of a tablet are still running, its scripts fail with a `BUSY`
/// error. That limits the threads that stuck scripts can occupy.
const ABANDONED_MAX: usize = 2;
/// A tablet caches one Lua interpreter for each of at most this many namespaces. Beyond that, the least
/// recently used interpreter is dropped.
const INTERPRETERS_MAX: usize = 8;
/// The same limit for all scripts across slots of a server, several of which run at once.
const SHARED_INTERPRETERS_MAX: usize = 32;

/// The threads that run scripts. A tablet uses one at a time, plus one for each stuck script.
pub static THREADS: WarmThreads = WarmThreads::new("script", dkc_script::STACK_BYTES);

/// The cached interpreters, with the most recently used one last. Every running evaluation holds a reference,
/// so the reference count reveals abandoned threads.
type Interpreters = Arc<Mutex<Vec<(Namespace, Interpreter)>>>;

/// The cached interpreters for the scripts across slots of a server.
#[derive(Default)]
pub struct SharedInterpreters(Interpreters);

/// Evaluates batches on the leader of one tablet.
pub struct ScriptEvaluator {
    host: Arc<dyn ServiceHost>,
    space: Space,
    interpreters: Interpreters,
}

/// The state of one batch's evaluation.
struct BatchEvaluation {
    host: Arc<dyn ServiceHost>,
    space: Space,
    batch: Arc<Batch>,
    interpreters: Interpreters,
    interpreters_max: usize,
    abandoned: usize,
    started: Instant,
    timeout: Duration,
    entry_time_max: Duration,
    /// The position in the batch of the item that is being evaluated. After a timeout, it identifies the
    /// stuck script.
    place: AtomicUsize,
    entry_bytes: AtomicUsize,
}

impl ScriptEvaluator {
    pub fn new(host: Arc<dyn ServiceHost>, space: Space) -> ScriptEvaluator {
        ScriptEvaluator { host, space, interpreters: Arc::default() }
    }

    /// Creates an evaluator for commands across slots.
    pub fn sharing(host: Arc<dyn ServiceHost>, space: Space, shared: &SharedInterpreters) -> ScriptEvaluator {
        ScriptEvaluator { host, space, interpreters: shared.0.clone() }
    }

    /// Returns the services for one evaluation across slots. `abandoned` is the number of stuck scripts.
    pub fn leader(&self, abandoned: usize) -> impl Leader + use<> {
        let batch = Batch { now_ms: self.host.now_ms(), ..Batch::default() };
        let interpreters_max = SHARED_INTERPRETERS_MAX;
        BatchEvaluation { abandoned, interpreters_max, ..self.begin(Arc::new(batch)) }
    }

    /// Returns the time after which the thread of an evaluation is abandoned, and the error for its client.
    pub fn time_limit(&self) -> (Duration, Value) {
        let timeout = self.host.script_timeout();
        (self.host.entry_time_max() + timeout + ABANDON_DELAY, Value::error(too_slow(timeout).0))
    }

    fn begin(&self, batch: Arc<Batch>) -> BatchEvaluation {
        BatchEvaluation {
            batch,
            host: self.host.clone(),
            space: self.space.clone(),
            abandoned: Arc::strong_count(&self.interpreters) - 1,
            interpreters: self.interpreters.clone(),
            interpreters_max: INTERPRETERS_MAX,
            started: Instant::now(),
            timeout: self.host.script_timeout(),
            entry_time_max: self.host.entry_time_max(),
            place: AtomicUsize::new(0),
            entry_bytes: AtomicUsize::new(0),
        }
    }

    /// Evaluates a batch and returns the entry to propose. The result has no items if the state changed
    /// during the evaluation. A batch with a script runs on a blocking thread. If a script cannot be stopped,
    /// that thread is abandoned and the entry holds only the script's timeout error. See
    /// [`ServiceHost::evaluate`] for `is_ahead`.
    pub async fn evaluate(&self, batch: Arc<Batch>, is_ahead: bool) -> EvaluatedBatch {
        let evaluation = Arc::new(self.begin(batch));
        if !evaluation.batch.items.iter().any(|item| item.write.has_script()) {
            return evaluation.evaluate(is_ahead);
        }
        let running = THREADS.run({
            let evaluation = evaluation.clone();
            move || evaluation.evaluate(is_ahead)
        });
        match tokio::time::timeout(evaluation.entry_time_max + evaluation.timeout + ABANDON_DELAY, running)
            .await
        {
            Ok(evaluated) => evaluated.unwrap_or_default(),
            Err(_) => evaluation.timeout_entry().unwrap_or_default(),
        }
    }
}

impl BatchEvaluation {
    fn evaluate(&self, is_ahead: bool) -> EvaluatedBatch {
        self.host.evaluate(&self.batch, self, is_ahead).unwrap_or_default()
    }

    /// Returns an entry that records a timeout error for the stuck script, so that retries do not run it
    /// again.
    fn timeout_entry(&self) -> Option<EvaluatedBatch> {
        let first = self.place.load(Ordering::Relaxed);
        let stuck = self.batch.items.get(first).filter(|item| item.write.has_script())?;
        tracing::warn!(namespace = %stuck.write.namespace(), "a script cannot be stopped; its thread is abandoned");
        let item = stuck.with_effects(
            self.host.next_index(),
            stuck.write.key()?,
            Vec::new(),
            Some(Value::error(too_slow(self.timeout).0)),
        );
        Some(EvaluatedBatch {
            first,
            batch: Batch { items: vec![item], ..*self.batch },
            ..EvaluatedBatch::default()
        })
    }
}

impl Leader for BatchEvaluation {
    fn run(&self, namespace: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        if self.abandoned >= ABANDONED_MAX {
            return Err(ScriptAbort(
                "BUSY earlier scripts of this tablet cannot be stopped; wait, or restart its leader".into(),
            ));
        }
        // A transaction may hold many scripts, each with its own timeout. To bound their total time, no
        // script starts once the batch has run for this long.
        if self.started.elapsed() > self.entry_time_max + self.timeout {
            return Err(too_slow(self.timeout));
        }
        let kept = self.interpreters.lock().extract_if(.., |(owner, _)| owner == namespace).next();
        let mut interpreter = kept.map_or_else(Interpreter::new, |(_, interpreter)| Ok(interpreter))?;
        let returned = interpreter.run(script, self.timeout, host).inspect_err(|ScriptAbort(reason)| {
            // A coordinator gives no reason if it will run the script again.
            if !reason.is_empty() {
                tracing::warn!(%namespace, script = ?script.digest, why = reason, "script ended");
            }
        })?;
        if interpreter.is_worth_keeping() {
            let mut interpreters = self.interpreters.lock();
            if interpreters.len() == self.interpreters_max {
                interpreters.remove(0);
            }
            interpreters.push((namespace.clone(), interpreter));
        }
        Ok(returned)
    }

    fn refusal_of(&self, capability: Capability) -> Option<String> {
        self.host.refusal_of(capability)
    }

    fn receivers(&self, namespace: &Namespace, message: &Message) -> u64 {
        self.host.channels().receivers(namespace, message)
    }

    fn describe_channels(&self, namespace: &Namespace, query: &LeaderQueryKind) -> Option<Value> {
        describe_channels(self.host.channels(), namespace, query)
    }

    fn shortage(&self, namespace: &Namespace) -> Option<Shortage> {
        match self.space.judge(&*self.host, namespace) {
            Verdict::Short(shortage) => Some(shortage),
            Verdict::Room | Verdict::Wait => None,
        }
    }

    fn note_use(&self, namespace: &Namespace, key: &[u8]) {
        self.host.quotas().note_use(namespace, key, self.batch.now_ms);
    }

    fn takes_more(&self, items: &[Item]) -> bool {
        let Some(last) = items.last() else { return true };
        let bytes = ITEM_REST_MAX_BYTES + last.write.payload_bytes();
        let has_room = self.entry_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes < BATCH_BYTES_MAX
            && self.started.elapsed() < self.entry_time_max;
        if has_room {
            self.place.store(items.len(), Ordering::Relaxed);
        }
        has_room
    }
}
