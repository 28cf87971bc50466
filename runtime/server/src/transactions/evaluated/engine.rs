//! Connects the synchronous engine ([`dkc_tablet::across`]) to drafts that answer asynchronously.
//!
//! A small command is evaluated in its task. The engine stops at a call that has no answer yet, and starts
//! again once the answer has arrived. That costs quadratic time, so scripts and larger requests get a thread
//! that waits for each answer. The simulation has no threads, and repeats every evaluation.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::operation::Act;
use dkc_kv::{Operation, Operations, Value};
use dkc_platform::blocking::has_threads;
use dkc_platform::contain::catch;
use dkc_services::scripts::{ScriptEvaluator, SharedInterpreters, THREADS};
use dkc_tablet::across::{AnswerUse, Call, DraftChanges, Drafts, evaluate};
use dkc_tablet::evaluation::ScriptAbort;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::recording::{Interruption, Recording};
use crate::transactions::commit::{OVERTIME_MAX, Transaction};

/// The maximum number of threads for evaluations without locks. Evaluations with locks have a separate pool
/// of this size, because the other evaluations may be waiting for those locks.
const THREADS_MAX: usize = 16;
/// An evaluation moves to a thread once it has this many steps, or calls and answers of this size.
const REPEATED_STEPS_MAX: usize = 8;
const REPEATED_MAX_BYTES: usize = 2048;
/// The time for each command of a transaction, in addition to the time for its scripts.
const TIME_PER_COMMAND: Duration = Duration::from_millis(1);

/// The end of an evaluation.
pub(crate) enum Evaluation {
    Finished(Result<Value, ScriptAbort>, Box<Recording>),
    /// A script cannot be stopped, or the engine has panicked. This is the error for the client.
    Failed(Value),
    NoThread,
}

pub(crate) struct Engine {
    interpreters: SharedInterpreters,
    threads: [Arc<Semaphore>; 2],
    /// The namespaces of the scripts that could not be stopped. An entry is valid while its thread runs.
    abandoned: Mutex<Vec<Weak<Namespace>>>,
}

/// One request of the engine to its drafts.
#[derive(Clone, PartialEq)]
enum Step {
    Run(Namespace, Vec<Call>),
    MustRun(Namespace, Vec<Call>),
    Forget(usize),
}

type Answers = Result<Vec<Value>, ScriptAbort>;

/// Answers the engine from the steps of its earlier passes, and then from the drafts.
struct Replay {
    recording: Recording,
    history: Vec<(Step, Answers, DraftChanges)>,
    /// The number of steps in the current pass.
    position: usize,
    /// The step at which the current pass has stopped.
    pending: Option<Step>,
    /// The runtime on which to wait for answers. It is set only on a thread that may block.
    runtime: Option<Handle>,
}

impl Step {
    async fn carry_out(self, recording: &mut Recording) -> Answers {
        match self {
            Step::Run(namespace, calls) => return recording.run(&namespace, calls).await,
            Step::MustRun(namespace, calls) => recording.must_run(&namespace, calls).await?,
            Step::Forget(count) => recording.forget(count),
        }
        Ok(Vec::new())
    }
}

impl Replay {
    fn ask(&mut self, step: Step) -> Answers {
        self.position += 1;
        match (self.history.get(self.position - 1), &self.runtime) {
            (Some((earlier, answers, _)), _) if *earlier == step => answers.clone(),
            (Some(_), _) => Err(self.recording.interrupt(Interruption::Conflict)),
            (None, Some(runtime)) => runtime.block_on(step.carry_out(&mut self.recording)),
            (None, None) => {
                self.pending.get_or_insert(step);
                Err(ScriptAbort(String::new()))
            }
        }
    }

    /// Runs the engine from its start. Returns `None` if it has panicked.
    fn pass(
        &mut self,
        request: &Operations,
        evaluator: &ScriptEvaluator,
        abandoned: usize,
    ) -> Option<Result<Value, ScriptAbort>> {
        self.position = 0;
        catch(|| evaluate(request, self, &evaluator.leader(abandoned))).ok()
    }

    fn finish(mut self, result: Option<Result<Value, ScriptAbort>>) -> Evaluation {
        let Some(result) = result else {
            let error = "ERR the command ran into a bug in the server, and has changed nothing";
            return Evaluation::Failed(Value::error(error));
        };
        if self.position < self.history.len() {
            self.recording.interrupt(Interruption::Conflict);
        }
        Evaluation::Finished(result, Box::new(self.recording))
    }

    fn is_small(&self) -> bool {
        self.history.len() < REPEATED_STEPS_MAX && self.recording.bytes() < REPEATED_MAX_BYTES
    }
}

impl Drafts for Replay {
    fn run(&mut self, namespace: &Namespace, calls: Vec<Call>) -> Answers {
        self.ask(Step::Run(namespace.clone(), calls))
    }

    fn must_run(&mut self, namespace: &Namespace, writes: Vec<Operation>) -> Result<(), ScriptAbort> {
        let calls = writes.into_iter().map(|operation| Call { operation, answer_use: AnswerUse::ErrorOnly });
        self.ask(Step::MustRun(namespace.clone(), calls.collect())).map(drop)
    }

    fn forget(&mut self, count: usize) {
        if count > 0 {
            drop(self.ask(Step::Forget(count)));
        }
    }

    fn require_space(&mut self) {
        self.recording.needs_space = true;
    }

    fn now_ms(&self) -> u64 {
        self.recording.call.now_ms
    }

    fn changes(&self) -> DraftChanges {
        let Some(last) = self.position.checked_sub(1) else { return DraftChanges::default() };
        self.history.get(last).map_or(self.recording.changes, |(_, _, changes)| *changes)
    }
}

impl Engine {
    pub(crate) fn new() -> Engine {
        let threads = [(); 2].map(|()| Arc::new(Semaphore::new(THREADS_MAX)));
        Engine { interpreters: SharedInterpreters::default(), threads, abandoned: Mutex::default() }
    }

    pub(crate) async fn evaluate(&self, transaction: &Transaction, recording: Recording) -> Evaluation {
        let (request, evaluator) =
            (&transaction.operations, transaction.group.evaluator_with(&self.interpreters));
        let mut replay = Replay { recording, history: Vec::new(), position: 0, pending: None, runtime: None };
        let has_script = request.has(|act| matches!(act, Act::Script(_)));
        let is_simple = !has_script && request.payload_bytes() < REPEATED_MAX_BYTES;
        while (is_simple && replay.is_small()) || !has_threads() {
            let result = replay.pass(request, &evaluator, 0);
            let Some(step) = replay.pending.take() else { return replay.finish(result) };
            let answers = step.clone().carry_out(&mut replay.recording).await;
            replay.history.push((step, answers, replay.recording.changes));
        }
        let (script_time, too_slow) = evaluator.time_limit();
        let limit = if has_script {
            script_time + TIME_PER_COMMAND * request.all.len() as u32
        } else {
            2 * OVERTIME_MAX
        };
        let threads = self.threads[usize::from(replay.recording.holds_locks())].clone();
        let Ok(Ok(permit)) = timeout(replay.recording.patience, threads.acquire_owned()).await else {
            return Evaluation::NoThread;
        };
        let (request, namespace) = (request.clone(), Arc::new(request.key.namespace.clone()));
        let (abandoned, entry) = (self.count_abandoned(&namespace), Arc::downgrade(&namespace));
        replay.runtime = Some(Handle::current());
        let running = THREADS.run(move || {
            let _held = (permit, namespace);
            let result = replay.pass(&request, &evaluator, abandoned);
            replay.finish(result)
        });
        if let Ok(evaluation) = timeout(limit, running).await {
            return evaluation.unwrap_or(Evaluation::NoThread);
        }
        let namespace = &transaction.operations.key.namespace;
        tracing::warn!(%namespace, "a script cannot be stopped; its thread is abandoned");
        self.abandoned.lock().push(entry);
        Evaluation::Failed(too_slow)
    }

    fn count_abandoned(&self, namespace: &Namespace) -> usize {
        let mut abandoned = self.abandoned.lock();
        abandoned.retain(|entry| entry.strong_count() > 0);
        abandoned.iter().filter_map(Weak::upgrade).filter(|other| **other == *namespace).count()
    }
}
