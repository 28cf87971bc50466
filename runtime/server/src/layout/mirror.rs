//! Makes the tablets of a standby follow the layout record, which arrives with the primary's data.

use std::sync::Arc;

use dkc_cluster::layout::{LayoutRecord, Link};
use dkc_kv::codec::unpack;
use dkc_kv::layout::{LayoutAction, Report, Serving};
use dkc_kv::standby::{Mode, StandbyState};
use dkc_kv::{Read, Reply, Value};
use dkc_router::Router;

use super::record::{self, Step, Stored, twins_of};
use super::snapshots::Snapshots;
use super::tablets::Tablets;
use crate::feed::Feed;

/// Gives all tablets the record's links, unless they equal `known`, and returns the links. It writes nothing
/// in a cluster that has never had twins.
pub(crate) async fn follow_record(
    feed: &Arc<Feed>,
    router: &Router,
    known: Option<&[Link]>,
) -> Result<Vec<Link>, String> {
    // Unlike an ordinary read, a snapshot is available while a batch is applied.
    let snapshots = Snapshots::new(feed.clone());
    let id = snapshots.take(record::slot()).await?;
    let read = |read: Read| feed.cuts.snapshots().read(id, read);
    let get = Read::Get { key: LayoutRecord::key() };
    let replies = futures::future::join3(read(get), read(Read::LayoutReport), read(Read::Standby)).await;
    snapshots.close(id).await;
    let (Some(stored), Some(report), Some(Reply::Value(Value::Text(state)))) = replies else {
        return Err("the tablet with the layout record does not answer".into());
    };
    // A replaced driver of the standby must not end a pause that has begun after the promotion.
    let state: StandbyState = unpack(&state, "state of the standby").map_err(|bad| bad.to_string())?;
    if state.settings.mode == Mode::Primary {
        return Err("another server has taken over".into());
    }
    let links = Stored::of_reply(stored)?.record.links;
    if known == Some(&links[..]) {
        return Ok(links);
    }
    let report = Report::of_reply(&report).unwrap_or_default();
    // The record may be missing, so the tablet's version counter stands for its version.
    let epoch = Step::Standby.epoch(report.position);
    let tablets = |twins| Tablets { router: router.clone(), twins, epoch };
    for old in report.links {
        if links.iter().all(|link| twins_of(&link.serving, &link.other) != old.twins) {
            tablets(old.twins).write_all(LayoutAction::Unlink, 0).await?;
        }
    }
    for Link { serving, other } in &links {
        tablets(twins_of(serving, other)).link(Serving::of(serving)).await?;
    }
    Ok(links)
}
