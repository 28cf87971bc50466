//! Evicts keys to enforce the quotas of namespaces. Each tablet has a *share* of a namespace's quota, and its
//! leader evicts keys while the namespace uses more than that share in the tablet. `dkc_tablet::eviction`
//! chooses the keys.
//!
//! *Invariant:* writers cannot add data faster than eviction removes it. When eviction begins, the tablet
//! gets a limit of its current usage plus a margin, above which writers must wait. Each eviction lowers the
//! limit by half of the freed bytes, down to the share plus the margin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{GroupId, Namespace};
use dkc_kv::layout::Serving;
use dkc_kv::quota::{Limit, Policy};
use dkc_kv::{Command, Operations, Write};
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::Group;
use dkc_router::Router;
use dkc_services::quotas::{Excess, Quotas};
use dkc_tablet::eviction::{EvictionHand, Usage};
use tokio::time::Instant;

use crate::state::replicas::Replicas;

/// The interval of quota checks when no write triggers one. These checks find a tablet that is over its share
/// after this server has become its leader, or after the last write before an idle period.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a pass over a tablet's keys that found nothing to evict, the next pass waits for this many times the
/// duration of that pass, and for at least `POLL_INTERVAL`. This bounds the processor time of futile
/// searches.
const PAUSE_FACTOR: u32 = 10;
/// The margin by which writers may run ahead of eviction before they must wait is the tablet's share of the
/// quota divided by this number.
const MARGIN_DIVISOR: u64 = 4;

/// The eviction progress of one namespace in one tablet.
#[derive(Default)]
struct Sweep {
    hand: EvictionHand,
    round_duration: Duration,
    rests_until: Option<Instant>,
}

pub(crate) async fn keep_quotas(quotas: &Quotas, replicas: &Replicas, router: Router) {
    let (mut sweeps, mut known) = (BTreeMap::<(GroupId, Namespace), Sweep>::new(), quotas.all());
    loop {
        let groups = replicas.tablets();
        // Every tablet has all twins, and a leader has their latest state.
        if let Some(group) = groups.iter().find(|group| group.is_leader()).or(groups.first()) {
            quotas.follow_moves(|name| {
                let serving = group.machine.serving_instead_of(name)?;
                group.machine.twin_of(name).filter(|twin| Serving::of(twin) == serving)
            });
        }
        let all = quotas.all();
        if all != known {
            (sweeps, known) = (BTreeMap::new(), all.clone());
            groups.iter().for_each(|group| group.excess.lock().clear());
        }
        let (mut before, mut steps) = (std::mem::take(&mut sweeps), Vec::new());
        for (group, limit) in groups.iter().flat_map(|group| all.iter().map(move |limit| (group, limit))) {
            let (namespace, quota) = (limit.name(), limit.quota);
            let id = (group.id, namespace.clone());
            let sweep = before.remove(&id).unwrap_or_default();
            let is_over = |usage: &Usage| {
                usage.bytes > usage.share_bytes && quota.policy != Policy::Refuse && group.is_leader()
            };
            match group.machine.usage(limit).filter(is_over) {
                Some(usage) if sweep.rests_until.is_none_or(|until| until <= Instant::now()) => {
                    let step = sweep.step(group, limit, usage, &router);
                    steps.push(async move { (id, step.await) });
                    continue;
                }
                Some(_) => {}
                None => drop(group.excess.lock().remove(namespace)),
            }
            sweeps.insert(id, sweep);
        }
        match steps.is_empty() {
            true if all.is_empty() => worker::idle(quotas.passed.notified()).await,
            true => drop(worker::idle(tokio::time::timeout(POLL_INTERVAL, quotas.passed.notified())).await),
            false => sweeps.extend(join_all(steps).await),
        }
    }
}

impl Sweep {
    async fn step(mut self, group: &Arc<Group>, limit: &Arc<Limit>, usage: Usage, router: &Router) -> Sweep {
        let namespace = limit.name();
        let (margin, started) = (usage.share_bytes / MARGIN_DIVISOR, Instant::now());
        let excess =
            *group.excess.lock().entry(namespace.clone()).or_insert(Excess::UpTo(usage.bytes + margin));
        let (target, limit) = (group.clone(), limit.clone());
        let searching = dkc_platform::task::spawn_blocking(move || {
            let victims =
                target.machine.victims(&limit, &mut self.hand, &|key| target.tuning.quotas.read_ms(key));
            (self, victims)
        });
        let Ok((mut sweep, victims)) = searching.await else { return Sweep::default() };
        sweep.round_duration += started.elapsed();
        let evict = |(database, operation)| {
            Command::Write(Write::Operations(Box::new(Operations::one(database, operation)))).into()
        };
        let outcomes = router.execute_all(victims.operations.into_iter().map(evict).collect()).await;
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            worker::failed!(warn, %error, "keys not evicted", group = %group.id, %namespace);
            sweep.rests_until = Some(Instant::now() + POLL_INTERVAL);
            return sweep;
        }
        if sweep.hand.is_at_rest() {
            let rest = POLL_INTERVAL.max(PAUSE_FACTOR * std::mem::take(&mut sweep.round_duration));
            sweep.rests_until = sweep.hand.has_found_none().then(|| Instant::now() + rest);
        }
        let excess = match excess {
            _ if sweep.hand.has_found_none() => Excess::Stuck,
            Excess::UpTo(bytes) => {
                Excess::UpTo(bytes.saturating_sub(victims.bytes / 2).max(usage.share_bytes + margin))
            }
            Excess::Stuck => Excess::UpTo(usage.bytes + margin),
        };
        group.excess.lock().insert(namespace.clone(), excess);
        sweep
    }
}
