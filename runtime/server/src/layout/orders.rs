//! Checks the shell's orders, and stores them in the record.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_cluster::layout::{LayoutChange, LayoutError, LayoutRecord, LayoutReply, LayoutRequest, Link, Phase};
use dkc_kv::layout::{Serving, records};
use dkc_kv::standby::staging;
use dkc_platform::retry::Retry;
use dkc_router::{RouteError, Router};

use super::record::{Stored, twins_of};
use super::snapshots::Snapshots;
use super::{Layouts, check};

/// How long an order is retried if it conflicts with the driver's writes, and how long `Adopt` waits for its
/// completion.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);
const ORDER_POLL_INTERVAL: Duration = Duration::from_millis(20);

fn failure(error: RouteError) -> LayoutError {
    match error {
        RouteError::Refused(reason) => LayoutError::Refused(reason),
        other => LayoutError::Unavailable(other.to_string()),
    }
}

impl Layouts {
    pub(super) async fn order(&self, router: &Router, request: &LayoutRequest) -> LayoutReply {
        let (mut retry, mut is_checked) = (Retry::within(ORDER_TIMEOUT, ORDER_POLL_INTERVAL), false);
        while retry.next_attempt().await.is_some() {
            let stored = Stored::read(router).await.map_err(failure)?;
            let mut record = stored.record.clone();
            apply(&mut record, request).map_err(LayoutError::Refused)?;
            if record != stored.record {
                if let Some(change) = record.running()
                    && !is_checked
                    && !matches!(request, LayoutRequest::Abort(_))
                {
                    self.check_start(change, is_adoption(&record)).await?;
                    is_checked = true;
                }
                if matches!(request, LayoutRequest::Check(..)) {
                    return Ok(stored.record);
                }
                let ordered = Stored { record: record.clone(), checkpoint: None, version: stored.version };
                if ordered.write(router).await.map_err(failure)?.is_none() {
                    continue;
                }
                self.has_order.notify_one();
                // If the driver finds keys and undoes an adoption, the next pass must check again and refuse.
                is_checked = false;
            }
            let is_linking =
                |it: &LayoutChange| matches!(it.phase, Phase::Linking | Phase::CleaningUp | Phase::Unlinking);
            if !matches!(request, LayoutRequest::Adopt(_)) || !record.running().is_some_and(is_linking) {
                return Ok(record);
            }
        }
        Err(LayoutError::Unavailable("the cluster is still working on it".into()))
    }

    async fn check_start(&self, change: &LayoutChange, adopts: bool) -> Result<(), LayoutError> {
        self.partner.check_twins().await.map_err(LayoutError::Refused)?;
        let twins = twins_of(&change.from, &change.to);
        if !change.is_first {
            return Ok(());
        }
        let hidden = if adopts { &change.from } else { &change.to };
        let snapshots = Snapshots::new(self.feed.clone());
        let occupied = check::occupied(&snapshots, &twins, hidden).await;
        snapshots.close_except(&[]);
        occupied.map_err(LayoutError::Unavailable)?.map_or(Ok(()), |reason| Err(LayoutError::Refused(reason)))
    }
}

/// Changes the record as a request orders, or returns the reason for its refusal.
fn apply(record: &mut LayoutRecord, request: &LayoutRequest) -> Result<(), String> {
    match request {
        LayoutRequest::Check(from, to) | LayoutRequest::Start(from, to) => {
            let is_under_way = record.running().is_some_and(|change| {
                (&change.from, &change.to) == (from, to)
                    && !matches!(change.phase, Phase::Aborting | Phase::Unlinking)
            });
            let is_done = record.links.contains(&Link { serving: to.clone(), other: from.clone() })
                && record.running().is_none_or(|change| change.from != *to);
            if is_under_way || is_done { Ok(()) } else { begin(record, from, to, false) }
        }
        LayoutRequest::Adopt(Link { serving, other }) => {
            if record.link_of(serving).is_some() && record.link_of(serving) == record.link_of(other) {
                return Ok(());
            }
            begin(record, other, serving, true)
        }
        LayoutRequest::Abort(twin) => {
            let Some(change) = record.change.as_mut().filter(|it| it.from == *twin || it.to == *twin) else {
                return Ok(());
            };
            change.phase = match change.phase {
                // The target is not yet known to be empty, so it must not be flushed.
                Phase::Linking => Phase::Unlinking,
                Phase::Copying | Phase::CatchingUp => Phase::Aborting,
                Phase::CleaningUp => return Err(format!("the data has already moved to {}", change.to)),
                _ => return Ok(()),
            };
            change.obstacle = Some("an operator has aborted the change".into());
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns whether the running change only links an old name to the target, without a copy.
pub(crate) fn is_adoption(record: &LayoutRecord) -> bool {
    let change = record.running().filter(|change| change.phase == Phase::Linking);
    change.is_some_and(|change| record.links.iter().any(|link| link.serving == change.to))
}

fn begin(record: &mut LayoutRecord, from: &Namespace, to: &Namespace, adopts: bool) -> Result<(), String> {
    if let Some(other) = record.running() {
        return Err(format!("the change from {} to {} has not ended; wait for it", other.from, other.to));
    }
    let twins = twins_of(from, to);
    if Serving::of(from) == Serving::of(to) || from.is_settings() || to.is_settings() {
        return Err(format!("{from} and {to} are not a one-slot namespace and a spread one"));
    }
    if twins.side_of(records()).or(twins.side_of(staging())).is_some() {
        return Err(format!("the name {} is reserved", twins.spread));
    }
    if !adopts && twins.family(Serving::of(to)).len() < twins.family(Serving::of(from)).len() {
        return Err(format!("the name {to} is too long for the databases of {from}; choose a shorter one"));
    }
    let known = record.links.iter().find(|link| twins_of(&link.serving, &link.other).overlaps(&twins));
    if let Some(link) = known.filter(|link| twins_of(&link.serving, &link.other) != twins) {
        return Err(format!("{} and {} are already two names of one namespace", link.serving, link.other));
    }
    let is_first = known.is_none();
    if is_first {
        let (serving, other) = if adopts { (to, from) } else { (from, to) };
        record.links.push(Link { serving: serving.clone(), other: other.clone() });
    }
    record.change = Some(LayoutChange {
        from: from.clone(),
        to: to.clone(),
        phase: Phase::Linking,
        is_first,
        copied_keys: 0,
        copied_bytes: 0,
        total_keys: 0,
        obstacle: None,
        pause_ms: None,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_can_be_repeated_and_never_give_a_namespace_a_second_twin() {
        let start = |from: &str, to: &str| LayoutRequest::Start(from.parse().unwrap(), to.parse().unwrap());
        let mut record = LayoutRecord::default();
        for (from, to) in [("a", "b"), ("{a}", "dkc-layouts"), ("{a}", "a.settings")] {
            assert!(apply(&mut record, &start(from, to)).is_err(), "{to}");
        }
        apply(&mut record, &start("{a}", "a")).unwrap();
        let started = record.clone();
        apply(&mut record, &start("{a}", "a")).unwrap();
        assert!(apply(&mut record, &start("a", "{a}")).is_err());
        assert_eq!(record, started);
        apply(&mut record, &LayoutRequest::Abort("a".parse().unwrap())).unwrap();
        assert_eq!(record.change.take().unwrap().phase, Phase::Unlinking);
        for (from, to) in [("{a}", "b"), ("{b}", "a-1")] {
            assert!(apply(&mut record, &start(from, to)).is_err(), "{to}");
        }
        apply(&mut record, &start("a", "{a}")).unwrap();
        assert_eq!(record.change, None, "that twin serves already");
    }
}
