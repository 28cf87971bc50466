//! Runs the standby driver on the server that leads the tablet with slot 0. The driver is active only while a
//! role change is requested, the cluster is a standby, or a former primary must still be fenced.

use std::sync::Arc;
use std::time::Duration;

use dkc_kv::standby::StandbyState;
use dkc_platform::clock::grid;
use dkc_raft::Group;
use dkc_router::Router;

use super::note::Note;
use super::session::{Activity, Context, Session};
use super::tablets::Tablets;

/// The interval at which a server checks whether it has become the driver.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Returns this server's replica of the tablet with slot 0.
pub fn first_replica(context: &Context) -> Option<Arc<Group>> {
    let tablet = context.feed.ring.map()?.tablet_of_slot(dkc_cluster::ring::SlotId(0));
    context.feed.replicas.get(tablet.group())
}

fn has_work(state: &Option<StandbyState>) -> bool {
    let is_busy = |state: &StandbyState| {
        Note::of(state).is_ok_and(|note| note.has_duties() || note.open_order(state).is_some())
    };
    state.as_ref().is_some_and(is_busy)
}

/// Runs the driver while this server leads the tablet with slot 0. Restarts it after an error, and when a new
/// order (a request to change the cluster's role) is stored. Never returns.
pub async fn run(context: &Context, router: &Router) {
    loop {
        let Some(group) = first_replica(context).filter(|group| group.is_leader()) else {
            *context.activity.lock() = Activity::default();
            grid::pause(POLL_INTERVAL).await;
            continue;
        };
        let mut state = group.machine.standby();
        if !has_work(&state.borrow_and_update()) {
            tokio::select! {
                biased;
                _ = state.changed() => {}
                () = grid::pause(POLL_INTERVAL) => {}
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
            result = drive(context, router) => if let Err(why) = result {
                context.report_trouble(Some(why));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn drive(context: &Context, router: &Router) -> Result<(), String> {
    let (tablets, state) = Tablets::claim(router.clone()).await?;
    let note = Note::of(&state)?;
    let order = note.open_order(&state);
    let mut session = Session::new(context, tablets, note);
    // Only a standby can have staged changes that the previous driver left unapplied. In the other roles the
    // mode of the tablets changes only for a requested role change, and `carry_out` then sets it in every
    // tablet.
    if session.note.role == dkc_cluster::feed::ClusterRole::Standby {
        session.take_over().await?;
    }
    if let Some((number, order)) = order {
        session.carry_out(number, order).await?;
        *context.activity.lock() = Activity::default();
    }
    session.do_duties().await
}
