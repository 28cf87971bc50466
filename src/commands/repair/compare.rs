//! Asks the leaders of a cluster to compare the replicas of their tablets, for `check --data` and after a
//! rebuild. The servers keep the results, and `status` reports the differences.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{ClusterName, MemberNo, TabletId};
use dkc_cluster::control::{ControlReply, ReplicaRequest};
use dkc_inventory::replicas::{listed, number_of};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;

use super::servers::Servers;
use crate::errors::CommandError;
use crate::execution::session::Session;

/// Maximum number of attempts per tablet. An attempt can fail because the leader changes.
const ROUNDS: u32 = 4;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The number of tablets with each result of a comparison.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub equal: usize,
    pub differing: usize,
    /// Tablets in which no difference was found, but not every replica returned a checksum.
    pub incomplete: usize,
}

/// Compares one tablet, or all. Each leader compares one tablet at a time.
pub(crate) async fn compare(
    session: &mut Session,
    cluster: &ClusterName,
    only: Option<TabletId>,
) -> Result<Summary, CommandError> {
    let mut summary = Summary::default();
    // The tablets that have not been compared yet, each with the reason.
    let mut left: BTreeMap<TabletId, String> = BTreeMap::new();
    let mut retry = Retry::times(ROUNDS, ROUND_PAUSE);
    while let Some(round) = retry.next_attempt().await {
        let servers = Servers::observe(session, "compare", cluster).await?;
        let (session, ring) = (&*session, servers.ring_facts()?);
        if round == 0 {
            let all = ring.view.ring.tablets.iter().map(|place| place.tablet);
            let wanted = all.filter(|tablet| only.is_none_or(|only| only == *tablet));
            left.extend(wanted.map(|tablet| (tablet, "it has no leader".into())));
        }
        let mut by_leader: BTreeMap<MemberNo, Vec<TabletId>> = BTreeMap::new();
        for tablet in left.keys() {
            if let Some(leader) = servers.tablet(*tablet)?.leader {
                by_leader.entry(leader).or_default().push(*tablet);
            }
        }
        let in_turn = async |(leader, tablets): (MemberNo, Vec<TabletId>)| {
            let mut replies = Vec::new();
            for tablet in tablets {
                replies.push((tablet, servers.query(session, leader, tablet, ReplicaRequest::Compare).await));
            }
            replies
        };
        let replies = join_all(by_leader.into_iter().map(in_turn)).await;
        for (tablet, reply) in replies.into_iter().flatten() {
            let comparison = match reply {
                Ok(ControlReply::Compared(comparison)) => comparison,
                Ok(_) => return Err(CommandError::bug("no comparison in the reply")),
                Err(error) => {
                    left.insert(tablet, error.what.trim_start_matches("compare: ").to_owned());
                    continue;
                }
            };
            left.remove(&tablet);
            let missing: Vec<_> =
                comparison.missing.iter().filter_map(|item| number_of(&ring, *item)).collect();
            if !missing.is_empty() {
                session.ui.warn(&format!("tablet {tablet}: no checksum from {}", listed(&missing)));
            }
            match (comparison.differs(), comparison.missing.is_empty()) {
                (true, _) => summary.differing += 1,
                (false, true) => summary.equal += 1,
                (false, false) => summary.incomplete += 1,
            }
        }
        if left.is_empty() {
            break;
        }
    }
    for (tablet, reason) in &left {
        session.ui.warn(&format!("tablet {tablet} was not compared: {reason}"));
    }
    summary.incomplete += left.len();
    let Summary { equal, differing, incomplete } = summary;
    session.ui.say(&format!(
        "{cluster}: tablets with equal replicas: {equal}, with different replicas: {differing}, not fully compared: \
         {incomplete}"
    ));
    Ok(summary)
}
