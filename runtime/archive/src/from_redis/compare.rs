//! Compares the keys of the source and of the cluster, a page at a time, so that the migration can apply
//! commands in between.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher as _;

use bytes::Bytes;
use dkc_base::ordering::Gather;
use dkc_cluster::control::is_inside_collection;
use dkc_kv::Value;
use dkc_kv::change::StreamPartId;
use dkc_kv::operation::stream::StreamPart;
use dkc_kv::operation::{Content, KeyAct};
use dkc_kv::rdb::file::{SavedKey, decode_dump};
use dkc_platform::clock::now_ms;

use super::interface::{MigrateError, SourceKey};
use super::migration::Migration;
use super::source::{FetchedKey, KeyScan};
use super::target::Target;
use crate::whole_keys::KeyAssembler;

/// Keys and fields that expire within this time are not compared, because the two sides are not read at the
/// same instant. It is also the tolerance for the expiry times of a source without `PEXPIRETIME`.
const EXPIRY_MARGIN_MS: u64 = 2000;
/// The number of named keys that one step compares. Their values are in memory together.
const NAMED_KEYS_PER_STEP: usize = 100;
/// The most keys whose digests are remembered, in about 140 MiB. The cluster is asked about all others.
const CLUSTER_DIGESTS_MAX: usize = 14_000_000;

/// A key that the two sides do not agree on.
pub(crate) enum Finding {
    /// The source has another value.
    Differs(Box<FetchedKey>),
    /// The key needs a new copy, although no replay has failed. Either the cluster's value is too large to be
    /// read by name, or only the read counter of a consumer group differs.
    Unverified(SourceKey),
}

/// The recipient of the findings.
pub(crate) type Findings<'f, 'm> = &'f mut dyn FnMut(&mut Target<'m>, Finding) -> Result<(), MigrateError>;

pub(crate) struct Comparison {
    /// The databases whose keys in the cluster are still to be compared, last one first.
    databases: Vec<u64>,
    cursor: Option<String>,
    /// The search for keys that only the source has.
    scan: KeyScan,
    /// The digests of the keys that were found in the cluster. The search skips them.
    seen: HashSet<u64>,
    named: Vec<SourceKey>,
    needs_moments: bool,
    /// The number of keys that were compared so far.
    pub compared: u64,
}

impl Comparison {
    /// Starts to compare these keys, or all keys for `None`.
    pub(crate) fn new(
        migration: &Migration<'_>,
        keys: Option<HashSet<SourceKey>>,
        needs_moments: bool,
    ) -> Comparison {
        let databases: Vec<u64> =
            migration.state.get().claimed.iter().copied().filter(|_| keys.is_none()).collect();
        Comparison {
            scan: KeyScan::new(&migration.source, databases.iter().copied()),
            seen: HashSet::new(),
            databases,
            cursor: None,
            named: keys.into_iter().flatten().collect(),
            needs_moments,
            compared: 0,
        }
    }

    /// Compares the next keys. Returns false if there were none left.
    pub(crate) fn step<'m>(
        &mut self,
        migration: &mut Migration<'m>,
        found: Findings<'_, 'm>,
    ) -> Result<bool, MigrateError> {
        let in_cluster = if let Some(&database) = self.databases.last() {
            self.next_cluster_keys(&migration.target, database)?
        } else if let Some(mut keys) = self.scan.next_page(&mut migration.source)? {
            keys.retain(|(database, name)| {
                !self.seen.contains(&self.seen.hasher().hash_one((database, name)))
            });
            missing_keys(&migration.target, keys)?
        } else if !self.named.is_empty() {
            let keys = self.named.split_off(self.named.len().saturating_sub(NAMED_KEYS_PER_STEP));
            read_by_name(&mut migration.target, keys, found)?
        } else {
            return Ok(false);
        };
        self.compared += in_cluster.len() as u64;
        let Migration { source, target, .. } = migration;
        let tolerance_ms = if source.has_exact_expiry { 0 } else { EXPIRY_MARGIN_MS };
        let mut in_cluster: HashMap<_, _> = in_cluster.into_iter().collect();
        source.fetch(
            in_cluster.keys().cloned().collect::<Vec<_>>(),
            self.needs_moments,
            &mut |in_source| {
                let horizon_ms = now_ms() + EXPIRY_MARGIN_MS;
                let in_cluster = in_cluster.remove(&in_source.key).flatten();
                let has_same_counters =
                    read_counters(in_cluster.as_ref()) == read_counters(in_source.value.as_ref());
                if !is_same(in_cluster, in_source.value.clone(), horizon_ms, tolerance_ms) {
                    found(target, Finding::Differs(Box::new(in_source)))
                } else if has_same_counters {
                    Ok(())
                } else {
                    found(target, Finding::Unverified(in_source.key))
                }
            },
        )?;
        Ok(true)
    }

    /// Reads the next keys of the cluster. It never stops inside a collection, which the commands that are
    /// applied before the next step could delete.
    fn next_cluster_keys(
        &mut self,
        target: &Target<'_>,
        database: u64,
    ) -> Result<Vec<ClusterKey>, MigrateError> {
        let (mut keys, mut assembler) = (Vec::new(), KeyAssembler::default());
        loop {
            let (records, next) = target.export(database, self.cursor.take())?;
            for record in &records {
                keys.extend(assembler.add(record).map_err(MigrateError::Refused)?);
            }
            self.cursor = next;
            if !self.cursor.as_deref().is_some_and(is_inside_collection) {
                break;
            }
        }
        keys.extend(assembler.finish());
        for saved in keys.iter().take(CLUSTER_DIGESTS_MAX.saturating_sub(self.seen.len())) {
            self.seen.insert(self.seen.hasher().hash_one((database, &saved.key)));
        }
        self.databases.pop_if(|_| self.cursor.is_none());
        Ok(keys
            .into_iter()
            .map(|saved| ((database, saved.key.clone()), Some(SavedKey { database, ..saved })))
            .collect())
    }
}

/// A key with its value in the cluster, if it has one.
type ClusterKey = (SourceKey, Option<SavedKey>);

/// Returns the given keys that do not exist in the cluster. It skips keys that the cluster cannot store.
fn missing_keys(target: &Target<'_>, mut keys: Vec<SourceKey>) -> Result<Vec<ClusterKey>, MigrateError> {
    keys.retain(|key| !target.left_out.contains_key(key));
    let answers = target.on_each(&keys, &[KeyAct::Exists { others: Vec::new() }.into()])?;
    let missing =
        keys.into_iter().zip(answers).filter(|(_, answers)| answers.as_deref() != Ok(&[Value::Integer(1)]));
    Ok(missing.map(|(key, _)| (key, None)).collect())
}

fn read_by_name<'m>(
    target: &mut Target<'m>,
    keys: Vec<SourceKey>,
    found: Findings<'_, 'm>,
) -> Result<Vec<ClusterKey>, MigrateError> {
    let answers =
        target.on_each(&keys, &[KeyAct::Dump.into(), KeyAct::ExpiresAt { in_seconds: false }.into()])?;
    let mut in_cluster = Vec::new();
    for (key, answers) in keys.into_iter().zip(answers) {
        match answers.as_deref() {
            Ok([Value::Nil, _]) => in_cluster.push((key, None)),
            Ok([Value::Text(payload), Value::Integer(at_ms)])
                if let Ok((content, field_expiries)) = decode_dump(payload) =>
            {
                let expires_at_ms = u64::try_from(*at_ms).ok();
                let saved =
                    SavedKey { database: key.0, key: key.1.clone(), content, expires_at_ms, field_expiries };
                in_cluster.push((key, Some(saved)));
            }
            _ => found(target, Finding::Unverified(key))?,
        }
    }
    Ok(in_cluster)
}

/// Returns the number of entries that each consumer group of a stream has read, on which its lag depends.
/// Redis 7.0 does not replicate these counters.
fn read_counters(saved: Option<&SavedKey>) -> HashMap<Bytes, Option<u64>> {
    let Some(SavedKey { content: Some(Content::Stream(parts)), .. }) = saved else { return HashMap::new() };
    let counter = |part: &StreamPart<Bytes>| match part {
        StreamPart::Group { group, entries_read, .. } => Some((group.clone(), *entries_read)),
        _ => None,
    };
    parts.iter().filter_map(counter).collect()
}

fn is_same(
    mut in_cluster: Option<SavedKey>,
    in_source: Option<SavedKey>,
    horizon_ms: u64,
    tolerance_ms: u64,
) -> bool {
    // The tolerance comes first, because the horizon may lie between the two times.
    if let (
        Some(SavedKey { expires_at_ms: Some(one), .. }),
        Some(SavedKey { expires_at_ms: Some(other), .. }),
    ) = (&mut in_cluster, &in_source)
        && one.abs_diff(*other) <= tolerance_ms
    {
        *one = *other;
    }
    let [in_cluster, in_source] = [in_cluster, in_source].map(|saved| normalise(saved?, horizon_ms));
    in_cluster == in_source
}

/// Brings a value into a form in which equal values are identical. Returns `None` if all of it expires before
/// `horizon_ms`.
fn normalise(mut saved: SavedKey, horizon_ms: u64) -> Option<SavedKey> {
    let due = saved.field_expiries.extract_if(.., |(_, at_ms)| *at_ms < horizon_ms);
    let due: BTreeSet<Bytes> = due.map(|(field, _)| field).gather();
    saved.field_expiries.sort_unstable();
    match &mut saved.content {
        Some(Content::Hash(pairs)) => {
            pairs.retain(|(field, _)| !due.contains(field));
            pairs.first()?;
            pairs.sort_unstable();
        }
        Some(Content::Set(members)) => members.sort_unstable(),
        Some(Content::SortedSet(members)) => {
            // Adding zero turns -0 into 0. Redis keeps the sign only in large sets.
            members.iter_mut().for_each(|(score, _)| score.0 += 0.0);
            members.sort_unstable_by(|(_, one), (_, other)| one.cmp(other));
        }
        Some(Content::Stream(parts)) => normalise_stream(parts),
        Some(Content::String(_) | Content::List(_)) | None => {}
    }
    saved.expires_at_ms.is_none_or(|at_ms| at_ms >= horizon_ms).then_some(saved)
}

/// Sorts the parts, and drops the statistics that not even a Redis replica shares with its primary.
fn normalise_stream(parts: &mut [StreamPart<Bytes>]) {
    for part in parts.iter_mut() {
        match part {
            StreamPart::Group { entries_read, .. } => *entries_read = None,
            StreamPart::Consumer { seen_ms: time, .. } => *time = 0,
            StreamPart::Pending { delivered_ms, deliveries, .. } => (*delivered_ms, *deliveries) = (0, 0),
            StreamPart::Entry { .. } | StreamPart::State { .. } => {}
        }
    }
    parts.sort_by_cached_key(StreamPartId::of);
}

#[cfg(test)]
mod tests {
    use dkc_kv::Score;

    use super::*;

    fn saved_key(content: Content, expires_at_ms: Option<u64>) -> Option<SavedKey> {
        Some(SavedKey {
            database: 0,
            key: "k".into(),
            content: Some(content),
            expires_at_ms,
            field_expiries: Vec::new(),
        })
    }

    #[test]
    fn comparison_ignores_set_order_and_expired_keys_but_not_list_order_or_expiry_times() {
        let same = |in_cluster, in_source| is_same(in_cluster, in_source, 1000, 0);
        let texts = |all: [&'static str; 2]| all.map(Bytes::from).to_vec();
        let (set, list) = (
            |all| saved_key(Content::Set(texts(all)), None),
            |all| saved_key(Content::List(texts(all)), None),
        );
        assert!(same(set(["a", "b"]), set(["b", "a"])) && !same(list(["a", "b"]), list(["b", "a"])));
        assert!(!same(set(["a", "b"]), list(["a", "b"])) && !same(None, set(["a", "b"])));
        let scored = |score| saved_key(Content::SortedSet(vec![(Score(score), "m".into())]), None);
        assert!(same(scored(-0.0), scored(0.0)) && !same(scored(1.0), scored(2.0)));
        let string = |at_ms| saved_key(Content::String("v".into()), at_ms);
        assert!(same(string(Some(999)), None) && !same(string(Some(1000)), None));
        assert!(!same(string(Some(5000)), string(None)) && !same(string(Some(5000)), string(Some(5001))));
        assert!(is_same(string(Some(999)), string(Some(1001)), 1000, 2));
    }
}
