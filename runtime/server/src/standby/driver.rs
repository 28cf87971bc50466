//! Runs the standby driver on the server that leads the tablet with slot 0. The driver is active only while a
//! role change is requested, the cluster is a standby or is paused, or a former primary must still be fenced.

use std::sync::Arc;
use std::time::Duration;

use dkc_kv::standby::StandbyState;
use dkc_platform::clock::grid;
use dkc_platform::retry::Retry;
use dkc_platform::worker;
use dkc_raft::Group;
use dkc_router::Router;
use tokio::time::Instant;

use super::note::Note;
use super::session::{Activity, Context, Session};
use super::tablets::Tablets;
use super::terms::Promotions;

/// The interval at which a server checks whether it has become the driver.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The interval at which the driver checks the deadline and the heartbeats of a planned promotion.
const PROMOTION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Returns this server's replica of the tablet with slot 0.
pub(crate) fn first_replica(context: &Context) -> Option<Arc<Group>> {
    let tablet = context.feed.ring.map()?.tablet_of_slot(dkc_cluster::ring::SlotId(0));
    context.feed.replicas.get(tablet.group())
}

fn has_work(state: &Option<StandbyState>) -> bool {
    let is_busy = |state: &StandbyState| {
        Note::from_state(state).is_ok_and(|note| note.has_duties() || note.open_order(state).is_some())
    };
    state.as_ref().is_some_and(is_busy)
}

/// Runs the driver while this server leads the tablet with slot 0. Restarts it after an error, and when a new
/// order (a request to change the cluster's role) is stored. Never returns.
pub(crate) async fn run(context: &Context, promotions: &Promotions, router: &Router) {
    loop {
        let Some(group) = first_replica(context).filter(|group| group.is_leader()) else {
            *context.activity.lock() = Activity::default();
            worker::tick(POLL_INTERVAL).await;
            continue;
        };
        let mut state = group.machine.standby();
        if !has_work(&state.borrow_and_update()) {
            tokio::select! {
                biased;
                _ = state.changed() => {}
                () = worker::tick(POLL_INTERVAL) => {}
            }
            continue;
        }
        let order = state.borrow().as_ref().map(|state| state.order.clone());
        let has_new_order = async {
            let _ = state.wait_for(|state| state.as_ref().map(|state| &state.order) != order.as_ref()).await;
        };
        let is_deposed = async {
            while group.is_leader() && first_replica(context).is_some_and(|now| Arc::ptr_eq(&now, &group)) {
                grid::pause(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = has_new_order => {}
            () = is_deposed => {}
            result = drive(context, promotions, router) => if let Err(why) = result {
                context.report_problem(Some(why));
                worker::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn drive(context: &Context, promotions: &Promotions, router: &Router) -> Result<(), String> {
    let (tablets, state) = Tablets::claim(router.clone()).await?;
    let note = Note::from_state(&state)?;
    let order = note.open_order(&state);
    let promotion = promotions.open(&note, &state, context.feed.now_ms());
    let promotion = promotion.as_ref();
    let ending = || promotions.abort_reason(promotion?, Instant::now(), context.feed.now_ms());
    let mut session = Session::new(context, tablets, note);
    // This comes before `take_over`, which may have a large batch to finish.
    if let Some((open, ending)) = promotion.zip(ending()) {
        session.end_promotion(open.number, ending).await?;
        context.report_problem(None);
        return Ok(());
    }
    let has_ended = async {
        if promotion.is_none() {
            std::future::pending::<()>().await;
        }
        Retry::unlimited(PROMOTION_CHECK_INTERVAL).until(|| ending().is_some()).await;
    };
    let working = async {
        // Only a standby can have staged changes that the previous driver left unapplied. In the other roles
        // the mode of the tablets changes only for an order or at the end of a pause, and is then set in
        // every tablet.
        if session.note.role == dkc_cluster::feed::ClusterRole::Standby {
            session.take_over().await?;
        }
        let may_start = || promotion.is_none_or(|open| promotions.may_start(open));
        Retry::unlimited(PROMOTION_CHECK_INTERVAL).until(may_start).await;
        if let Some((number, order)) = order {
            session.carry_out(number, order).await?;
            *context.activity.lock() = Activity::default();
        }
        Ok::<_, String>(())
    };
    tokio::select! {
        biased;
        // The interrupted session is unusable. The next one decides from the stored note whether the
        // promotion fails or must be finished.
        () = has_ended => return Ok(()),
        result = working => result?,
    }
    session.do_duties().await
}
