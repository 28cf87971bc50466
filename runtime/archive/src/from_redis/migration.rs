//! Holds the two sides of one attempt, and decides which keys of the cluster it may delete.

use std::collections::BTreeSet;

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::text::count;

use super::finished::FinishedMigration;
use super::health::Health;
use super::history::History;
use super::interface::{MigrateError, Options, Shell};
use super::source::Source;
use super::state::StateFile;
use super::target::Target;
use crate::growth::exceeds_shown;

/// A source that lacks fewer keys than this has not lost its data, unless it is empty.
const LOSS_MIN_KEYS: u64 = 20;
/// The size of the sample that shows whether a restarted source still has the copied keys.
const SAMPLE_KEYS: usize = 200;
const SAMPLE_PAGES_MAX: usize = 64;
/// The migration fails if the keys at risk have grown during this many questions in a row.
const QUESTIONS_MAX: usize = 3;

pub(crate) struct Migration<'m> {
    pub options: &'m Options,
    pub shell: &'m dyn Shell,
    pub source: Source,
    pub target: Target<'m>,
    pub state: &'m mut StateFile,
    /// Whether this attempt has made the source fork for a snapshot.
    pub has_forked: bool,
    /// For each shard, the offset after the last write that was copied. Empty unless dkc follows the source.
    pub written_offsets: Vec<u64>,
}

/// The namespaces that a migration is about to take over.
#[derive(Default)]
pub(crate) struct Claims {
    databases: BTreeSet<u64>,
    /// The databases whose present keys are deleted.
    emptied: Vec<u64>,
    /// The keys for which the operator must confirm.
    pub at_risk: Vec<(Namespace, u64)>,
    /// Whether an earlier process has copied those keys.
    pub is_resuming: bool,
    /// The number of keys that move.
    pub keys: u64,
    /// A comparison of both sides, which precedes the question.
    pub warning: Option<String>,
}

impl Claims {
    /// Returns whether the cluster has gained keys, or the source has lost some, since `shown` was made.
    fn loses_more_than(&self, shown: &Claims) -> bool {
        self.at_risk.iter().any(|(namespace, keys)| {
            let before = shown.at_risk.iter().find(|(other, _)| other == namespace);
            exceeds_shown(before.map_or(0, |(_, keys)| *keys), *keys)
                || has_lost_keys(shown.keys, &[self.keys])
        })
    }
}

impl<'m> Migration<'m> {
    pub(crate) fn new(
        options: &'m Options,
        shell: &'m dyn Shell,
        source: Source,
        state: &'m mut StateFile,
    ) -> Migration<'m> {
        Migration {
            options,
            shell,
            source,
            target: Target::new(options, shell),
            state,
            has_forked: false,
            written_offsets: Vec::new(),
        }
    }

    /// Returns the error that ends the migration because the cluster may hold the last copy. A later
    /// migration from another URL then stops too.
    pub(crate) fn keep_copy(&mut self, reason: String) -> MigrateError {
        if let Err(error) = self.state.set_copy_kept(true) {
            self.shell.warn(&error.to_string());
        }
        self.shell.keep_copy(reason)
    }

    /// Returns the databases that move and have keys, and the number of those keys.
    pub(crate) fn moving_databases(&mut self) -> Result<(Vec<u64>, u64), MigrateError> {
        let mut databases = self.source.databases()?;
        databases.retain(|database, _| self.options.namespace_of(*database).is_some());
        Ok((databases.keys().copied().collect(), databases.values().sum()))
    }

    /// Returns whether a database moves. If so, it makes sure that its namespace may be overwritten.
    pub(crate) fn claim(&mut self, database: u64) -> Result<bool, MigrateError> {
        if self.state.get().claimed.contains(&database) {
            return Ok(true);
        }
        let Some(namespace) = self.options.namespace_of(database) else { return Ok(false) };
        let Claims { emptied, .. } = self.confirm_claims(|migration| {
            let present = migration.target.count(database)?;
            let at_risk = Vec::from_iter((present > 0).then(|| (namespace.clone(), present)));
            Ok(Claims {
                emptied: Vec::from_iter((present > 0).then_some(database)),
                at_risk,
                ..Claims::default()
            })
        })?;
        emptied.into_iter().try_for_each(|database| self.target.empty(database))?;
        self.state.change(|state| state.claimed.extend([database]))?;
        Ok(true)
    }

    /// Returns the claims for the first database and all others that have keys now. It changes nothing.
    pub(crate) fn claims(&mut self) -> Result<Claims, MigrateError> {
        let is_first = !self.state.is_confirmed;
        let starts_over = is_first && self.options.starts_over;
        if !starts_over {
            self.protect_copy()?;
        }
        let (moving, keys) = self.moving_databases()?;
        let mut databases: BTreeSet<u64> =
            moving.into_iter().chain([self.options.url.database.unwrap_or(0)]).gather();
        let claimed = &self.state.get().claimed;
        if is_first {
            databases.extend(claimed);
        } else {
            databases.retain(|database| !claimed.contains(database));
        }
        let (mut at_risk, mut emptied) = (Vec::new(), Vec::new());
        for database in &databases {
            if let cluster_count @ 1.. = self.target.count(*database)? {
                at_risk.push((self.target.namespace(*database), cluster_count));
                emptied.extend((starts_over || !claimed.contains(database)).then_some(*database));
            }
        }
        let is_resuming = is_first && !starts_over && !claimed.is_empty();
        // These keys may be from a migration that has finished, or that has used another address.
        let cluster_count: u64 = at_risk.iter().map(|(_, keys)| keys).sum();
        if cluster_count > 0 && keys == 0 && !starts_over {
            return Err(
                self.keep_copy(format!("the source is empty, but dkc has {}", count(cluster_count, "key")))
            );
        }
        let counts =
            format!("dkc has {}, and the source has {}", count(cluster_count, "key"), count(keys, "key"));
        let is_protected = is_first && !starts_over && cluster_count > 0;
        if let Some(other) = self.state.other_kept_source.clone().filter(|_| is_protected) {
            return Err(
                self.keep_copy(format!("the migration from {other} has stopped and kept its copy; {counts}"))
            );
        }
        if is_protected {
            self.protect_finished_copy(&emptied)?;
        }
        let warning = if has_lost_keys(cluster_count, &[keys]) {
            Some(format!("{counts}; check that dkc does not hold the last copy"))
        } else {
            (!emptied.is_empty()).then_some(counts)
        };
        Ok(Claims { databases, emptied, at_risk, is_resuming, keys, warning })
    }

    /// Ends the migration if it would delete the copy of a finished one whose source has lost those keys.
    fn protect_finished_copy(&mut self, emptied: &[u64]) -> Result<(), MigrateError> {
        let now: Vec<History> = self.source.health()?.into_iter().map(|shard| shard.history).collect();
        let finished = FinishedMigration::read(self.options);
        let Some(finished) = finished.filter(|finished| finished.has_source(self.options, &now)) else {
            return Ok(());
        };
        let shards = self.source.keyspaces()?;
        for (&database, &copied) in finished.keys.iter().filter(|(database, _)| emptied.contains(database)) {
            let copied = copied.min(self.target.count(database)?);
            let source_counts: Vec<u64> =
                shards.iter().map(|all| all.get(&database).copied().unwrap_or(0)).collect();
            let loss = if has_lost_keys(copied, &source_counts) {
                format!("has only {} now", source_counts.iter().sum::<u64>())
            } else if copied > 0 && finished.is_history_lost(&now) && self.source_lacks_most_keys(database)? {
                "lacks most of them after a restart or a failover".into()
            } else {
                continue;
            };
            return Err(self.keep_copy(format!(
                "namespace {} has {} from an earlier migration, but database {database} of the source {loss}",
                self.target.namespace(database),
                count(copied, "key")
            )));
        }
        Ok(())
    }

    /// Looks up a sample of the cluster's keys in the source, which may have been filled with other keys.
    fn source_lacks_most_keys(&mut self, database: u64) -> Result<bool, MigrateError> {
        let (mut sample, mut cursor) = (Vec::new(), None);
        for _ in 0..SAMPLE_PAGES_MAX {
            let (records, next) = self.target.export(database, cursor)?;
            let names =
                records.iter().filter(|record| !record.continues).flat_map(|record| record.key.to_bytes());
            sample.extend(names.map(|name| (database, name.into())));
            cursor = next;
            if cursor.is_none() || sample.len() >= SAMPLE_KEYS {
                break;
            }
        }
        sample.truncate(SAMPLE_KEYS);
        let (all, mut missing) = (sample.len(), 0);
        self.source.fetch(sample, false, &mut |fetched| {
            missing += usize::from(fetched.value.is_none());
            Ok(())
        })?;
        Ok(2 * missing > all)
    }

    /// Returns claims that the operator has confirmed. Both sides can change while the question is open, so
    /// `find` runs again after it, and a larger loss needs another answer.
    fn confirm_claims(
        &mut self,
        find: impl Fn(&mut Self) -> Result<Claims, MigrateError>,
    ) -> Result<Claims, MigrateError> {
        let mut shown = find(self)?;
        if shown.at_risk.is_empty() {
            return Ok(shown);
        }
        for _ in 0..QUESTIONS_MAX {
            shown.warning.iter().for_each(|warning| self.shell.warn(warning));
            self.shell.confirm_loss(&shown.at_risk, shown.is_resuming)?;
            let now = find(self)?;
            if !now.loses_more_than(&shown) {
                return Ok(now);
            }
            self.shell.warn("the keys have changed since the question was asked");
            shown = now;
        }
        Err(MigrateError::Refused(
            "the keys that the migration would delete keep growing; stop the writes to dkc".into(),
        ))
    }

    /// Asks once for all claims, and deletes the keys that are no part of the copy. Returns the number of
    /// keys that move.
    pub(crate) fn claim_all(&mut self) -> Result<u64, MigrateError> {
        let Claims { databases, emptied, keys, .. } = self.confirm_claims(Self::claims)?;
        if self.options.starts_over && !self.state.is_confirmed {
            self.state.change(|state| (state.positions, state.histories) = (Vec::new(), Vec::new()))?;
        }
        emptied.into_iter().try_for_each(|database| self.target.empty(database))?;
        self.record_history()?;
        self.state.is_confirmed = true;
        self.state.change(|state| state.claimed.extend(databases))?;
        self.state.set_copy_kept(false)?;
        Ok(keys)
    }

    /// Returns the state of each shard. Ends the migration if the cluster has keys from a history that the
    /// source no longer continues.
    fn check_history(&mut self) -> Result<Vec<Health>, MigrateError> {
        let (health, copied) = (self.source.health()?, self.state.get().copied_histories());
        let now: Vec<History> = health.iter().map(|shard| shard.history.clone()).collect();
        if copied.iter().any(|history| history.is_lost(copied.len(), &now)) {
            let claimed = self.state.get().claimed.iter();
            let cluster_count =
                claimed.map(|database| self.target.count(*database)).sum::<Result<u64, _>>()?;
            if cluster_count > 0 {
                let is_restarted = |old: &History| {
                    now.iter().any(|new| new.address == old.address && new.run_id != old.run_id)
                };
                let event = if copied.iter().any(is_restarted) {
                    "was restarted"
                } else {
                    "has failed over or been replaced"
                };
                return Err(self.keep_copy(format!(
                    "the source {event}, and may have lost writes. dkc has copied {} from a history of writes \
                     that the source cannot show to be complete",
                    count(cluster_count, "key")
                )));
            }
        }
        Ok(health)
    }

    /// Checks the source's history, and saves the point that it has reached. Returns the state of each shard.
    pub(crate) fn record_history(&mut self) -> Result<Vec<Health>, MigrateError> {
        let health = self.check_history()?;
        self.state.change(|state| {
            // In a file without histories, the position of a replica may name the wrong database.
            if state.histories.is_empty() && health.iter().any(|shard| shard.history.is_replica) {
                state.positions.clear();
            }
            state.histories = health.iter().map(|shard| shard.history.clone()).collect();
            state.set_written(&self.written_offsets);
        })?;
        Ok(health)
    }

    /// Ends the migration if the source has lost many of the copied keys, or if its replication history has
    /// changed. dkc may then hold the last copy.
    pub(crate) fn protect_copy(&mut self) -> Result<(), MigrateError> {
        // The cluster is counted first, so that the source's count is at least as new.
        let count_in_cluster = |database: &u64| Ok((*database, self.target.count(*database)?));
        let copied: Vec<(u64, u64)> =
            self.state.get().claimed.iter().map(count_in_cluster).collect::<Result<_, MigrateError>>()?;
        let shards = self.source.keyspaces()?;
        let is_empty =
            copied.iter().all(|(database, _)| shards.iter().all(|all| !all.contains_key(database)));
        for (database, cluster_count) in copied {
            let source_counts: Vec<u64> =
                shards.iter().map(|all| all.get(&database).copied().unwrap_or(0)).collect();
            if cluster_count > 0 && is_empty || has_lost_keys(cluster_count, &source_counts) {
                return Err(self.keep_copy(format!(
                    "namespace {} has {}, but database {database} of the source has only {} now. The source may have \
                     restarted without its data, been flushed, or failed over to an empty server",
                    self.target.namespace(database),
                    count(cluster_count, "key"),
                    source_counts.iter().sum::<u64>()
                )));
            }
        }
        self.check_history().map(drop)
    }

    /// Returns whether an idle source may be taken as final. A pause does not show that its applications have
    /// stopped.
    pub(crate) fn may_end(&mut self) -> Result<bool, MigrateError> {
        if !self.options.awaits_clients {
            return Ok(true);
        }
        self.source.possible_writers()?.map_or(Ok(true), |doubt| self.shell.is_switch_confirmed(doubt))
    }

    /// Sends the replacements that are still buffered. It deletes keys only if the source still has its data.
    pub(crate) fn finish(&mut self) -> Result<(), MigrateError> {
        if self.target.has_deletions() {
            self.protect_copy()?;
        }
        self.target.finish()
    }

    /// Describes the keys of the source that have not moved, and gives its function libraries to the shell.
    pub(crate) fn left_out(&mut self) -> Result<Vec<String>, MigrateError> {
        let mut lines = self.target.describe_left_out();
        for (database, keys) in self.source.databases()? {
            if self.options.url.database.is_none() && self.options.namespace_of(database).is_none() {
                lines.push(format!(
                    "{keys} in database {database}: move it separately, with /{database} after the address"
                ));
            }
        }
        match self.source.libraries()? {
            Ok(libraries) if libraries.is_empty() => {}
            Ok(libraries) => self.shell.accept_libraries(libraries),
            Err(reason) => {
                lines.push(format!("any function libraries, which the source does not list: {reason}"))
            }
        }
        Ok(lines)
    }
}

/// Returns whether a shard seems to have lost its data, given the keys in the cluster and in each shard. Then
/// the source lacks more than half of one shard's share, and some shard has less than half of its share.
fn has_lost_keys(cluster_count: u64, source_counts: &[u64]) -> bool {
    let (half_share, missing) = (
        cluster_count / (2 * source_counts.len() as u64),
        cluster_count.saturating_sub(source_counts.iter().sum()),
    );
    missing >= LOSS_MIN_KEYS && missing > half_share && source_counts.iter().any(|keys| *keys < half_share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_covers_small_changes_but_no_larger_loss() {
        let claims = |namespace: &str, present, keys| Claims {
            at_risk: vec![(namespace.parse().unwrap(), present)],
            keys,
            ..Claims::default()
        };
        let is_larger = |now: Claims| now.loses_more_than(&claims("a", 100, 100));
        assert!(!is_larger(claims("a", 110, 80)) && !is_larger(Claims::default()));
        assert!(is_larger(claims("a", 111, 100)) && is_larger(claims("b", 1, 100)));
        assert!(is_larger(claims("a", 100, 1)), "the source was flushed");
    }

    #[test]
    fn an_emptied_shard_is_a_loss_and_ordinary_deletions_are_not() {
        assert!(has_lost_keys(5000, &[0]) && has_lost_keys(5000, &[2000]));
        assert!(has_lost_keys(9000, &[3000, 10, 3000]), "one of three shards has restarted");
        assert!(!has_lost_keys(5000, &[3000]) && !has_lost_keys(10, &[1]) && !has_lost_keys(0, &[5000]));
        assert!(!has_lost_keys(9000, &[2000, 2000, 2000]), "keys have expired in all shards");
        assert!(!has_lost_keys(9000, &[8900, 0, 0]), "all keys have one hash tag");
    }
}
