//! Checks a target before it is filled, and compares it with the source before the source is flushed.
//!
//! After a complete round, the target equals that round's snapshots, so a comparison needs no pause.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::units::format_size;
use dkc_cluster::ring::{SLOTS, slot_of};
use dkc_kv::Key;
use dkc_kv::layout::{Serving, Twins};
use dkc_kv::quota::{Limit, Policy};
use dkc_tablet::ListedValue;
use dkc_tablet::rows::split_data_row;

use super::copy::{Copier, Stop};
use super::snapshots::{Bounds, Snapshot, Snapshots, count};

/// A sample has this many pages of each namespace.
const SAMPLE_PAGES: usize = if cfg!(feature = "simulation") { 64 } else { 4 };

/// A full cache is never spread quite evenly, so a switch may evict this part of its quota.
const EVICTED_MAX_PERCENT: u64 = 5;

/// Returns why a twin cannot be linked, if its family has keys.
pub(crate) async fn occupied(
    snapshots: &Snapshots,
    twins: &Twins,
    twin: &Namespace,
) -> Result<Option<String>, String> {
    let (tablets, family) = (snapshots.survey(twin, &Bounds::new()).await?, twins.family(Serving::of(twin)));
    if tablets.iter().any(|it| !it.is_exact && family.iter().any(|name| it.counts.contains_key(name))) {
        return Err("a tablet is still counting its keys after a split".into());
    }
    let used = family.iter().find(|namespace| count(&tablets, namespace) > 0);
    Ok(used.map(|namespace| format!("namespace {namespace} already has keys; choose another name")))
}

/// Chooses the first keys by name as the sample, because both layouts can find them without a full scan. The
/// result has the source's names.
pub(crate) async fn choose_sample(snapshots: &Snapshots, copier: &Copier) -> Result<Bounds, String> {
    let is_source = copier.from.tag().is_some();
    let twin = if is_source { &copier.from } else { &copier.to };
    let (id, mut bounds) = (snapshots.take(slot_of(twin, &[])).await?, Bounds::new());
    for (from, to) in &copier.names {
        if count(&copier.sources, from) == 0 {
            continue;
        }
        let mut next = Some(Bytes::new());
        for _ in 0..SAMPLE_PAGES {
            let Some(row) = next.take() else { break };
            next = snapshots.keys(id, if is_source { from } else { to }, row, None).await?.1;
        }
        let below = next.map(|row| split_data_row(&row).map(|(_, key)| Bytes::copy_from_slice(key)));
        bounds.insert(from.clone(), below.transpose().map_err(|bad| bad.to_string())?);
    }
    snapshots.close(id).await;
    Ok(bounds)
}

/// Compares the numbers of keys, which the tablets count independently, and the keys within `bounds`.
pub(crate) async fn compare(snapshots: &Snapshots, copier: &Copier, bounds: &Bounds) -> Result<(), Stop> {
    let renamed: Bounds = bounds.iter().map(|(from, at)| (copier.names[from].clone(), at.clone())).gather();
    let targets = snapshots.survey(&copier.to, &renamed).await?;
    for (from, to) in copier.names.iter().filter(|(from, _)| !copier.flushed.contains(*from)) {
        if let Some(difference) = difference((&copier.sources[..], from), (&targets[..], to)) {
            return Err(Stop::Differs(format!(
                "the copy of namespace {from} {difference}; the data stays where it was; report this as a bug"
            )));
        }
    }
    Ok(())
}

/// Returns why the switch must wait, if a tablet's share of a quota is too small for its part of the copy.
pub(crate) async fn over_quota(
    snapshots: &Snapshots,
    copier: &Copier,
    limits: &[std::sync::Arc<Limit>],
) -> Result<Option<String>, String> {
    let is_filled = |name: &Namespace| name.tag().is_none() && copier.names.values().any(|to| to == name);
    let limits = Vec::from_iter(limits.iter().filter(|limit| limit.namespaces().iter().any(is_filled)));
    if limits.is_empty() {
        return Ok(None);
    }
    let tablets = snapshots.survey(&copier.to, &Bounds::new()).await?;
    Ok(limits.iter().find_map(|limit| quota_obstacle(&tablets, limit)))
}

fn quota_obstacle(tablets: &[Snapshot], limit: &Limit) -> Option<String> {
    let (namespace, quota) = (limit.name(), limit.quota);
    let (mut excess_bytes, mut needed_bytes) = (0, 0_u64);
    for tablet in tablets {
        let bytes: u64 = limit.namespaces().iter().filter_map(|name| tablet.sizes.get(name)).sum();
        let slots = tablet.position.slots;
        let share = f64::from(slots.last - slots.first + 1) / f64::from(SLOTS);
        excess_bytes += bytes.saturating_sub((quota.bytes_max as f64 * share) as u64);
        needed_bytes = needed_bytes.max((bytes as f64 / share) as u64);
    }
    let (tolerated_bytes, effect) = match quota.policy {
        Policy::Refuse => (0, "refuse writes"),
        Policy::Lru | Policy::Ttl => (quota.bytes_max / 100 * EVICTED_MAX_PERCENT, "evict keys"),
    };
    (excess_bytes > tolerated_bytes).then(|| {
        format!(
            "a tablet would {effect}, because its keys exceed its share of the quota; raise the quota of \
             {namespace} well above {}, or abort",
            format_size(needed_bytes)
        )
    })
}

type Side<'s> = (&'s [Snapshot], &'s Namespace);

fn sample_of((snapshots, namespace): Side<'_>) -> BTreeMap<&Bytes, &ListedValue> {
    let all = snapshots.iter().flat_map(|snapshot| &snapshot.sample);
    all.filter(|(key, _)| key.namespace == *namespace).map(|(key, value)| (&key.bytes, value)).gather()
}

fn difference(source: Side<'_>, target: Side<'_>) -> Option<String> {
    let (wanted, found) = (count(source.0, source.1), count(target.0, target.1));
    if wanted != found && source.0.iter().chain(target.0).all(|snapshot| snapshot.is_exact) {
        return Some(format!("has {found} keys instead of {wanted}"));
    }
    let (wanted, found) = (sample_of(source), sample_of(target));
    // A digest ignores the order of elements, which an older storage format of the source may not keep.
    let seed = Key { namespace: source.1.clone(), bytes: Bytes::new() };
    let is_same = |pair: (&&ListedValue, &&ListedValue)| match pair {
        (ListedValue::Whole(one), ListedValue::Whole(other)) => one.digest(&seed) == other.digest(&seed),
        (ListedValue::Large(one), ListedValue::Large(other)) => one == other,
        _ => true,
    };
    let is_equal = wanted.keys().eq(found.keys()) && wanted.values().zip(found.values()).all(is_same);
    (!is_equal).then(|| "differs in a sample of its keys".into())
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{NodeId, TabletId};
    use dkc_cluster::feed::TabletPosition;
    use dkc_kv::change::{Edit, Slots};

    use super::*;
    use crate::consistent_snapshot::snapshots::SnapshotId;

    #[test]
    fn a_missing_key_and_another_value_are_noticed() {
        let name = Namespace::default();
        let tablet = |keys: u64, value: &'static str| Snapshot {
            id: SnapshotId { node: NodeId(1), number: 1 },
            position: TabletPosition { tablet: TabletId(0), slots: Slots { first: 0, last: 0 }, index: 1 },
            counts: [(name.clone(), keys)].into(),
            sizes: BTreeMap::new(),
            is_exact: true,
            report: Default::default(),
            sample: vec![(
                Key { namespace: name.clone(), bytes: "k".into() },
                ListedValue::Whole(Edit::String(Default::default(), value.into())),
            )],
        };
        let differs =
            |copy: Snapshot| difference((&[tablet(2, "v")][..], &name), (&[copy][..], &name)).is_some();
        assert!(!differs(tablet(2, "v")) && !differs(Snapshot { is_exact: false, ..tablet(1, "v") }));
        assert!(differs(tablet(1, "v")) && differs(tablet(2, "w")));
        assert!(differs(Snapshot { sample: Vec::new(), ..tablet(2, "v") }));
    }
}
