//! Simulates an operator who changes the layout of a namespace, and sometimes aborts the change.

use std::rc::Rc;
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_cluster::layout::{LayoutRecord, LayoutRequest, Phase};
use dkc_kv::layout::{Serving, Twins};
use dkc_platform::simulation::world;
use tokio::time::{Instant, sleep};

use crate::clients::pause;
use crate::cluster::{Cluster, Member};
use crate::record::Record;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which a change must end. It exceeds a run's faults and the longest wait for a pause.
const CHANGE_MAX: Duration = Duration::from_secs(90);
const ABORT_PERCENT: u64 = 15;
const ABORT_DELAY_MAX_MS: u64 = 300;

/// The names under which the ends of changes are counted.
pub const OUTCOMES: [&str; 3] =
    ["namespaces spread", "namespaces brought into one slot", "layout changes aborted"];

/// Returns a server that believes itself to be the driver.
pub fn driver(members: &[Rc<Member>]) -> Option<Rc<Member>> {
    members.iter().find(|member| member.leads(&LayoutRecord::key())).cloned()
}

/// Repeats a request until it succeeds. The driver is asked first, because it then starts at once.
async fn ask(cluster: &Cluster, request: LayoutRequest, until: Instant) -> Result<LayoutRecord, String> {
    let (mut next, mut reply) = (driver(&cluster.running()), None);
    while Instant::now() < until {
        if let Some(member) = next
            && let Some(server) = member.server()
        {
            let request = request.clone();
            reply = member.ask(async move { server.layouts().serve(request).await }).await;
        }
        if let Some(Ok(layouts)) = reply {
            return Ok(layouts);
        }
        sleep(POLL_INTERVAL).await;
        next = cluster.any_running();
    }
    Err(format!("{request:?} keeps failing with {reply:?}"))
}

/// Moves the data to the other layout, and waits for the end. `first` is the name before any change.
pub async fn change(
    cluster: &Cluster,
    record: &Record,
    first: &Namespace,
    aborts: bool,
) -> Result<(), String> {
    let until = Instant::now() + CHANGE_MAX;
    let before = ask(cluster, LayoutRequest::Status, until).await?;
    let from = before.link_of(first).map_or(first, |link| &link.serving).clone();
    let to = Twins::of(first).expect("twins").rename(&from, Serving::of(&from).other()).expect("a name");
    let mut layouts = ask(cluster, LayoutRequest::Start(from.clone(), to), until).await?;
    if aborts {
        pause(ABORT_DELAY_MAX_MS).await;
        record.count("aborts ordered");
        layouts = ask(cluster, LayoutRequest::Abort(from), until).await?;
    }
    while let Some(running) = layouts.running().cloned() {
        sleep(POLL_INTERVAL).await;
        let status = ask(cluster, LayoutRequest::Status, until).await;
        layouts = status.map_err(|_| format!("a change of layout does not end: {running:?}"))?;
    }
    let ended = layouts.change.ok_or("the layout record has lost its change")?;
    // An order that has timed out can still abort a later change.
    let may_abort = record.counts.borrow().contains_key("aborts ordered");
    let has_differed = ended.obstacle.as_ref().is_some_and(|reason| reason.contains("bug"));
    let [spread, one_slot, aborted] = OUTCOMES;
    match ended.phase {
        Phase::Done => record.count(if ended.to.tag().is_none() { spread } else { one_slot }),
        _ if may_abort && !has_differed => record.count(aborted),
        _ => record.violate(format!("C1: the driver has given up its copy: {ended:?}")),
    }
    Ok(())
}

pub async fn change_or_abort(cluster: &Cluster, record: &Record, first: &Namespace) -> Result<(), String> {
    let aborts = world().chance(ABORT_PERCENT);
    change(cluster, record, first, aborts).await
}
