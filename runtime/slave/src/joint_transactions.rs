//! Joins the transactions across tablets of several connections into one. Alone, each would pay for its own
//! two-phase commit, and would restart whenever it shares a key with another.
//!
//! Transactions that need the same tablets wait while one of them is running, and then go together. They take
//! effect in their order of arrival, so each stays atomic and isolated. If the running one has a single
//! member, one more may run beside it.
//!
//! *Invariant:* no member is refused for another's reason. All members need the same tablets. If their joint
//! transaction is refused, is rolled back or reaches its deadline without an effect, each member goes on
//! alone. Only an unknown outcome is shared.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{Namespace, TabletId};
use dkc_kv::{Command, Key, Operations, Reply, Value, Write};
use dkc_platform::task;
use dkc_router::{Outcome, RouteError, Router};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::outage::Outage;

/// A transaction that the slave forms must stay short, because it locks its keys.
pub(crate) const OPERATIONS_MAX: usize = 4096;
/// From 128 KiB on, a coordinator waits for locks beyond the deadline. The outcome would then be unknown.
const PAYLOAD_MAX_BYTES: usize = 127 * 1024;
/// A larger transaction runs alone, because too few would fit together.
const MEMBER_MAX_BYTES: usize = PAYLOAD_MAX_BYTES / 4;
/// The longest time for which a running transaction holds up the next one. It may be waiting for a lock.
const TURN_MAX: Duration = Duration::from_millis(250);
/// How long all transactions run alone after one has reached its deadline. Its key may stay locked.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(60);

/// A namespace, and tablets in ascending order.
type Scope = (Namespace, Vec<TabletId>);

/// The permission for one transaction to join others.
pub(crate) struct Admission {
    scope: Scope,
    payload_bytes: usize,
}

/// Why a transaction has had no effect, and is left to its connection.
#[derive(Clone, Copy)]
pub(crate) enum NotJoined {
    /// Its joint transaction was refused or rolled back, so it must run alone.
    Refused,
    /// Its joint transaction has waited for the whole deadline, perhaps for another member's key.
    TimedOut,
}

#[derive(Default)]
pub(crate) struct JointTransactions {
    /// The scopes that have a running transaction.
    queues: Mutex<BTreeMap<Scope, Queue>>,
    outage: Outage,
}

struct Queue {
    waiting: Vec<Member>,
    /// Whether the running transaction has one member, and none runs beside it. The next one then goes at
    /// once, because two clients would only take turns.
    is_quiet: bool,
}

struct Member {
    operations: Box<Operations>,
    payload_bytes: usize,
    outcome: oneshot::Sender<Result<Outcome, NotJoined>>,
}

impl JointTransactions {
    /// Returns `None` if the transaction should run alone. It must write, and need no watch or evaluation.
    pub(crate) fn admit(&self, router: &Router, operations: &Operations) -> Option<Admission> {
        let payload_bytes = operations.payload_bytes();
        let may_join = payload_bytes <= MEMBER_MAX_BYTES && !self.outage.is_recent();
        let placement = router.placement().filter(|_| may_join)?;
        let namespace = operations.key.namespace.clone();
        let tablet_of = |bytes| placement.tablet_of(&Key { namespace: namespace.clone(), bytes });
        let mut tablets = Vec::from_iter(operations.all.iter().map(|it| tablet_of(it.key.clone())));
        tablets.sort_unstable();
        tablets.dedup();
        let scope = (namespace, tablets);
        let is_quiet =
            self.queues.lock().get_mut(&scope).is_some_and(|queue| std::mem::take(&mut queue.is_quiet));
        (!is_quiet).then_some(Admission { scope, payload_bytes })
    }

    pub(crate) async fn execute(
        self: &Arc<Self>,
        router: &Router,
        Admission { scope, payload_bytes }: Admission,
        operations: Box<Operations>,
    ) -> Result<Outcome, NotJoined> {
        let (outcome, receiver) = oneshot::channel();
        let member = Member { operations, payload_bytes, outcome };
        match self.queues.lock().entry(scope) {
            Entry::Occupied(mut queue) => queue.get_mut().waiting.push(member),
            Entry::Vacant(idle) => {
                task::spawn(self.clone().run(router.clone(), idle.key().clone()));
                idle.insert(Queue { waiting: vec![member], is_quiet: false });
            }
        }
        // The sender is dropped only when the process ends.
        let Ok(outcome) = receiver.await else { return std::future::pending().await };
        outcome
    }

    /// Executes the members of a scope until none is left.
    async fn run(self: Arc<Self>, router: Router, scope: Scope) {
        while let Some(members) = self.take_waiting(&scope) {
            let execute = |members| self.clone().execute_together(router.clone(), members);
            let mut running = join_all(within_limits(members).map(execute));
            if tokio::time::timeout(TURN_MAX, &mut running).await.is_err() {
                task::spawn(running);
            }
        }
    }

    /// Takes the waiting members, or ends the scope.
    fn take_waiting(&self, scope: &Scope) -> Option<Vec<Member>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(scope)?;
        let mut members = std::mem::take(&mut queue.waiting);
        // `CLIENT KILL` or a revocation has ended such a connection.
        members.retain(|member| !member.outcome.is_closed());
        queue.is_quiet = members.len() == 1;
        if members.is_empty() {
            queues.remove(scope);
            return None;
        }
        Some(members)
    }

    async fn execute_together(self: Arc<Self>, router: Router, members: Vec<Member>) {
        let key = members[0].operations.key.clone();
        let mut all = Vec::with_capacity(members.iter().map(|member| member.operations.all.len()).sum());
        let senders = Vec::from_iter(members.into_iter().map(|mut member| {
            let count = member.operations.all.len();
            all.append(&mut member.operations.all);
            (count, member.outcome)
        }));
        let joint = Write::Operations(Box::new(Operations { key, watched: Some(Vec::new()), all }));
        let outcome = router.execute(Command::Write(joint)).await;
        if matches!(outcome, Err(RouteError::Unreachable { .. } | RouteError::Unknown { .. })) {
            self.outage.note(PAUSE_AFTER_TIMEOUT);
        }
        let results = match outcome {
            outcome if senders.len() == 1 => vec![Ok(outcome)],
            Ok(Reply::Value(Value::Array(answers))) => {
                let mut answers = answers.into_iter();
                let mut next = |count| Reply::Value(Value::Array(answers.by_ref().take(count).collect()));
                senders.iter().map(|(count, _)| Ok(Ok(next(*count)))).collect()
            }
            Ok(_) | Err(RouteError::Refused(_)) => vec![Err(NotJoined::Refused); senders.len()],
            Err(RouteError::Unreachable { .. }) => vec![Err(NotJoined::TimedOut); senders.len()],
            Err(error) => vec![Ok(Err(error)); senders.len()],
        };
        // A failed send means that the member's connection has ended.
        senders.into_iter().zip(results).for_each(|((_, sender), result)| drop(sender.send(result)));
    }
}

/// Divides the members into transactions.
fn within_limits(mut members: Vec<Member>) -> impl Iterator<Item = Vec<Member>> {
    std::iter::from_fn(move || {
        members.first()?;
        let (mut operations, mut bytes) = (0, 0);
        let fits = |member: &&Member| {
            operations += member.operations.all.len();
            bytes += member.payload_bytes;
            operations <= OPERATIONS_MAX && bytes <= PAYLOAD_MAX_BYTES
        };
        let count = members.iter().take_while(fits).count().max(1);
        Some(members.drain(..count).collect())
    })
}
