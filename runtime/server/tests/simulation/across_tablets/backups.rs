//! Checks N5: the sum of the accounts is 0 in every consistent snapshot and at every marker of the feed.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::control::SnapshotPart;
use dkc_cluster::feed::{FeedPosition, FeedReply, FeedRequest};
use dkc_kv::change::{Change, Edit};
use dkc_kv::{Read, Reply};

use crate::accounts::{ACCOUNTS, account, check_sum, parse};
use crate::cluster::Cluster;
use crate::feed::{ask, changes};
use crate::record::Record;

/// The limit on requests for the first marker, which fail until all tablets have leaders.
const START_ATTEMPTS_MAX: usize = 20;
const START_PAUSE: Duration = Duration::from_millis(100);

/// Takes a consistent snapshot and checks it. Returns `None` if it could not be taken or read.
pub async fn check_snapshot(cluster: &Cluster, record: &Record) -> Option<()> {
    let (member, request) = (cluster.any_running()?, record.now());
    let server = member.server()?;
    let (id, parts) = member.ask(async move { server.cuts().take(request).await.ok() }).await??;
    let balances = read_snapshot(cluster, record, id, &parts).await;
    if let Some(server) = member.server() {
        member.ask(async move { server.cuts().end(id).await }).await;
    }
    check_sum(record, &format!("N5: the snapshot {parts:?}"), &balances?);
    record.count("snapshots checked");
    Some(())
}

async fn read_snapshot(
    cluster: &Cluster,
    record: &Record,
    id: u64,
    parts: &[SnapshotPart],
) -> Option<[i64; ACCOUNTS]> {
    let mut balances = [0_i64; ACCOUNTS];
    for &SnapshotPart { tablet, node } in parts {
        let member = cluster.running().into_iter().find(|member| member.id() == node)?;
        let server = member.server()?;
        let reading = async move {
            let reader = server.cuts().open(id, tablet).ok()?;
            let get = |number| reader.read(&Read::Get { key: account(number) }).ok();
            (0..ACCOUNTS).map(get).collect::<Option<Vec<Reply>>>()
        };
        // A tablet reports the accounts of other tablets as absent.
        for (balance, reply) in balances.iter_mut().zip(member.ask(reading).await??) {
            if let Reply::Record(found) = reply {
                *balance += parse(record, &found.value);
            }
        }
    }
    Some(balances)
}

async fn mark(cluster: &Cluster) -> Option<FeedPosition> {
    match ask(cluster, FeedRequest::Mark(None)).await? {
        FeedReply::Marker(marker, _) => Some(marker.position),
        _ => None,
    }
}

/// A consumer that rebuilds the balances from the change feed.
pub struct FeedReader {
    reached: FeedPosition,
    /// The balances by account. After a gap, an account is missing until it changes again.
    balances: BTreeMap<usize, i64>,
}

impl FeedReader {
    /// Takes the first marker. No account may have been written yet.
    pub async fn start(cluster: &Cluster) -> Result<FeedReader, String> {
        for _ in 0..START_ATTEMPTS_MAX {
            if let Some(reached) = mark(cluster).await {
                return Ok(FeedReader {
                    reached,
                    balances: (0..ACCOUNTS).map(|number| (number, 0)).collect(),
                });
            }
            tokio::time::sleep(START_PAUSE).await;
        }
        Err("a new cluster gives out no marker".into())
    }

    /// Advances to a new marker and checks it. Returns `None` if there is none, or if a balance is unknown.
    pub async fn check_marker(&mut self, cluster: &Cluster, record: &Record) -> Option<()> {
        let position = mark(cluster).await?;
        match changes(cluster, record, Some(&self.reached), &position).await? {
            Some(changes) => changes.into_iter().for_each(|change| self.apply(record, change)),
            None => self.balances.clear(),
        }
        self.reached = position;
        if self.balances.len() < ACCOUNTS {
            record.count("markers unchecked after a gap");
            return None;
        }
        let balances: Vec<i64> = self.balances.values().copied().collect();
        check_sum(record, &format!("N5: the marker {:?}", self.reached), &balances);
        record.count("markers checked");
        Some(())
    }

    fn apply(&mut self, record: &Record, change: Change) {
        let Change::Key(key, edit) = change else { return };
        let Some(number) = (0..ACCOUNTS).find(|number| account(*number) == key) else { return };
        let balance = match edit {
            Edit::String(_, value) => parse(record, &value),
            Edit::Delete => 0,
            other => return record.violate(format!("C1: the feed has {other:?} for account {number}")),
        };
        self.balances.insert(number, balance);
    }
}
