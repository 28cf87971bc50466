//! Implements `CLIENT TRACKING BCAST`. One task for each namespace polls the leader of every tablet for the
//! keys that have changed, and passes them to the clients whose prefixes match.
//!
//! *Invariant:* a client gets an invalidation for every change after its `CLIENT TRACKING` was answered. If
//! the slave cannot tell which keys have changed, it invalidates all of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::{RingMap, slot_of};
use dkc_kv::channels::{ChangePosition, ChangedKeys, LeaderQuery, LeaderQueryKind};
use dkc_kv::{Command, Key, Read, Reply, Value};
use dkc_platform::retry::Retry;
use dkc_platform::worker;
use dkc_router::{MOVES_MAX, RouteError, Router};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::protocol::{Protocol, Service};
use crate::resp::answer::unpack_reply;
use crate::tracked::InvalidationSink;

/// The pause after a failed poll.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The `BCAST` polling tasks of one pair, by namespace. Each task runs as long as a client uses it.
#[derive(Default)]
pub(crate) struct Broadcasts(tokio::sync::Mutex<HashMap<Namespace, Weak<Broadcast>>>);

pub(crate) struct Broadcast {
    receivers: Arc<Receivers>,
    /// Dropping the set ends the task.
    _task: JoinSet<()>,
}

/// The key prefixes that a client tracks, and the destination for its invalidations.
type Receiver = (Vec<Bytes>, Weak<dyn InvalidationSink>);

#[derive(Default)]
struct Receivers(Mutex<Vec<Receiver>>);

/// For each tablet, a key that routes a poll to it, and the position in the tablet's list of changed keys at
/// which the next poll continues.
type Positions = Vec<(Key, ChangePosition)>;

impl Broadcasts {
    /// Starts sending invalidations to `sink` for changed keys with one of these prefixes. The caller must
    /// keep both `sink` and the returned `Broadcast` alive for as long as it wants them.
    pub(crate) async fn join(
        &self,
        service: &Service<impl Protocol>,
        namespace: &Namespace,
        prefixes: Vec<Bytes>,
        sink: &Arc<dyn InvalidationSink>,
    ) -> Result<Arc<Broadcast>, RouteError> {
        let mut all = self.0.lock().await;
        let broadcast = match all.get(namespace).and_then(Weak::upgrade) {
            Some(broadcast) => broadcast,
            None => {
                let (receivers, mut task) = (Arc::<Receivers>::default(), JoinSet::new());
                let positions = start(&service.router, namespace).await?;
                let work = follow(service.router.clone(), namespace.clone(), positions, receivers.clone());
                service.workers.spawn(&mut task, &format!("broadcast {} {namespace}", service.listen), work);
                Arc::new(Broadcast { receivers, _task: task })
            }
        };
        all.insert(namespace.clone(), Arc::downgrade(&broadcast));
        let mut receivers = broadcast.receivers.0.lock();
        receivers.retain(|(_, sink)| sink.strong_count() > 0);
        receivers.push((prefixes, Arc::downgrade(sink)));
        drop(receivers);
        Ok(broadcast)
    }
}

impl Receivers {
    /// Invalidates these keys, or all keys for `None`.
    fn invalidate(&self, keys: Option<&[Bytes]>) {
        for (prefixes, sink) in self.0.lock().iter() {
            let Some(sink) = sink.upgrade() else { continue };
            let is_wanted = |key: &&Bytes| prefixes.iter().any(|prefix| key.starts_with(prefix));
            match keys {
                Some(keys) => {
                    keys.iter().filter(is_wanted).for_each(|key| sink.invalidate(Some(key.clone())))
                }
                None => sink.invalidate(None),
            }
        }
    }
}

/// Returns one made-up key for each tablet that holds a part of the namespace. The keys only serve to route
/// polls to the tablets.
fn routing_keys(ring: &RingMap, namespace: &Namespace) -> Vec<Key> {
    let wanted = if namespace.tag().is_some() { 1 } else { ring.tablets.len() };
    let mut keys: BTreeMap<TabletId, Bytes> = BTreeMap::new();
    for name in (0_u32..).map(|number| Bytes::from(number.to_string())) {
        keys.entry(ring.tablet_of_slot(slot_of(namespace, &name))).or_insert(name);
        if keys.len() >= wanted {
            break;
        }
    }
    keys.into_values().map(|bytes| Key { namespace: namespace.clone(), bytes }).collect()
}

async fn poll(router: &Router, key: &Key, since: Option<ChangePosition>) -> Result<ChangedKeys, RouteError> {
    let query = LeaderQuery { key: key.clone(), question: LeaderQueryKind::Changes(since) };
    match router.execute(Command::Read(Read::Channels(Box::new(query)))).await? {
        Reply::Value(Value::Text(packed)) => unpack_reply(&packed, "changed keys"),
        other => Err(RouteError::Refused(format!("unexpected reply: {other:?}"))),
    }
}

/// Sends a first poll to each tablet of the namespace, which makes its leader start recording changed keys.
/// Returns the positions from which to continue polling.
async fn start(router: &Router, namespace: &Namespace) -> Result<Positions, RouteError> {
    let mut moves = 0;
    loop {
        match first_polls(router, &router.resolve(namespace)).await {
            Err(error) if error.moved().is_some() && moves < MOVES_MAX => moves += 1,
            started => return started,
        }
    }
}

async fn first_polls(router: &Router, namespace: &Namespace) -> Result<Positions, RouteError> {
    router.tablets().await?;
    let ring = router.ring().borrow().clone();
    let keys = ring.iter().flat_map(|ring| routing_keys(ring, namespace));
    try_join_all(keys.map(|key| async move { poll(router, &key, None).await.map(|first| (key, first.next)) }))
        .await
}

async fn follow(router: Router, namespace: Namespace, mut positions: Positions, receivers: Arc<Receivers>) {
    let mut switches = router.switches();
    loop {
        let mut ring = router.ring();
        let count = positions.len();
        let is_spread = positions.iter().any(|(key, _)| key.namespace.tag().is_none());
        let tablets =
            try_join_all(positions.iter().map(|(key, at)| follow_tablet(&router, key, *at, &receivers)));
        // After a tablet split, the slave restarts polling, so that the new tablet is polled too. A namespace
        // whose keys are all in one slot needs no restart, because its only poll is routed by that slot.
        let has_split = |ring: &Option<Arc<RingMap>>| {
            is_spread && ring.as_ref().is_some_and(|ring| ring.tablets.len() != count)
        };
        tokio::select! {
            ended = tablets => if ended.is_ok() { return },
            is_stopping = async { ring.wait_for(has_split).await.is_err() } => if is_stopping { return },
            Ok(()) = switches.changed() => {}
        }
        positions = loop {
            let started = start(&router, &namespace).await;
            receivers.invalidate(None);
            match started {
                Ok(positions) => break positions,
                Err(error) => worker::record_error(error),
            }
            worker::sleep(RETRY_PAUSE).await;
        };
    }
}

/// Polls one tablet. Fails when the namespace serves under another name.
async fn follow_tablet(
    router: &Router,
    key: &Key,
    mut position: ChangePosition,
    receivers: &Receivers,
) -> Result<(), ()> {
    let mut retry = Retry::unlimited(RETRY_PAUSE);
    while router.resolve(&key.namespace) == key.namespace {
        match worker::idle(poll(router, key, Some(position))).await {
            Ok(ChangedKeys { next, keys }) => {
                position = next;
                receivers.invalidate(keys.as_deref());
            }
            Err(error) if error.moved().is_some() => break,
            Err(error) => {
                worker::record_error(error);
                receivers.invalidate(None);
                retry.sleep().await;
            }
        }
    }
    Err(())
}
