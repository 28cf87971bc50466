//! Stores where the backups of each cluster are, and to whom they are encrypted. The servers' hosts keep the
//! same record. The copy beside the inventory survives their loss, and is read without a login.
//!
//! *Invariant:* a record holds no credentials and no private key.
//!
//! *Invariant:* a record never decides where a backup is written.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Order;
use serde::{Deserialize, Serialize};

use super::{Store, files};
use crate::errors::CommandError;
use dkc_archive::{BackupLocation, seal};

/// File in the inventory's directory that lists the default recipients of encrypted backups.
pub(crate) const RECIPIENTS_FILE: &str = "backup-recipients.txt";
/// Each cluster has its own file here, because the timers of several clusters run at the same time.
const DIRECTORY: &str = "backup-places";
/// A script may name a new place every day, so only the most recently used places are kept.
const PLACES_MAX: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupRecord {
    pub places: Vec<RecordedPlace>,
    /// The public keys in the recipients file, sorted.
    pub recipients: Vec<String>,
    pub recipients_changed_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedPlace {
    pub place: String,
    /// The id under which the backups were made. `recover` gives a cluster a new id.
    pub cluster_id: ClusterId,
    /// The time of the newest backup, or 0 if none is left. The entry stays, to overrule older copies.
    pub newest_ms: u64,
    pub changed_ms: u64,
}

impl RecordedPlace {
    /// Returns `None` if the text is no absolute place, or has a password after a user's name.
    pub(crate) fn location(&self) -> Option<BackupLocation> {
        let location = BackupLocation::parse(&self.place).ok()?;
        let is_valid = match &location {
            BackupLocation::Directory(path) => path.is_absolute(),
            BackupLocation::Host { host, .. } => {
                host.rsplit_once('@').is_none_or(|(user, _)| !user.contains(':'))
            }
            BackupLocation::Bucket { .. } => true,
        };
        (is_valid && !self.place.contains(char::is_control)).then_some(location)
    }
}

impl BackupRecord {
    /// Takes the valid parts of another copy that are newer.
    pub(crate) fn merge(&mut self, other: BackupRecord) {
        if other.recipients_changed_ms > self.recipients_changed_ms
            && other.recipients.len() <= seal::RECIPIENTS_MAX
            && other.recipients.iter().all(|key| seal::parse_recipient(key).is_ok())
        {
            self.recipients = other.recipients;
            self.recipients_changed_ms = other.recipients_changed_ms;
        }
        self.places.extend(other.places.into_iter().filter(|entry| entry.location().is_some()));
        self.places.order_by_key(|entry| (Reverse(entry.changed_ms), entry.newest_ms));
        let mut seen = BTreeSet::new();
        self.places.retain(|entry| seen.insert((entry.place.clone(), entry.cluster_id)));
        self.places.truncate(PLACES_MAX);
    }

    /// Sets the time of a cluster's newest backup in a place.
    pub(crate) fn set_newest(
        &mut self,
        place: &BackupLocation,
        cluster_id: ClusterId,
        newest_ms: u64,
        now_ms: u64,
    ) {
        // Another operator's clock may be ahead.
        let changed_ms =
            self.places.iter().map(|entry| entry.changed_ms.saturating_add(1)).fold(now_ms, u64::max);
        let place = match place {
            BackupLocation::Directory(path) => PathBuf::from_iter(path.components()).display().to_string(),
            remote => remote.to_string(),
        };
        let places = vec![RecordedPlace { place, cluster_id, newest_ms, changed_ms }];
        self.merge(BackupRecord { places, ..BackupRecord::default() });
    }

    /// Returns the places that still have backups.
    pub(crate) fn used_places(&self) -> impl Iterator<Item = &RecordedPlace> {
        self.places.iter().filter(|entry| entry.newest_ms > 0)
    }
}

impl Store {
    fn backup_record_file(&self, cluster: &ClusterName) -> PathBuf {
        self.dir.join(DIRECTORY).join(format!("{cluster}.yaml"))
    }

    pub(crate) fn backup_record(&self, cluster: &ClusterName) -> Result<BackupRecord, CommandError> {
        let path = self.backup_record_file(cluster);
        let Some(text) = files::read(&path)? else { return Ok(BackupRecord::default()) };
        serde_yaml::from_str(&text).map_err(|error| {
            files::unreadable(&path, &std::io::Error::other(error))
                .next("correct the file, or delete it and run fetch")
        })
    }

    /// Returns all records. A cluster's record outlasts `unregister`, because its backups do.
    pub(crate) fn backup_records(&self) -> Result<BTreeMap<ClusterName, BackupRecord>, CommandError> {
        let mut records = BTreeMap::new();
        for entry in std::fs::read_dir(self.dir.join(DIRECTORY)).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().into_owned();
            if let Some(Ok(cluster)) = file.strip_suffix(".yaml").map(str::parse::<ClusterName>) {
                records.insert(cluster.clone(), self.backup_record(&cluster)?);
            }
        }
        Ok(records)
    }

    /// Changes a cluster's record, and returns the result.
    pub(crate) fn update_backup_record(
        &self,
        cluster: &ClusterName,
        change: impl FnOnce(&mut BackupRecord),
    ) -> Result<BackupRecord, CommandError> {
        let before = self.backup_record(cluster)?;
        let mut record = before.clone();
        change(&mut record);
        if record != before {
            let text =
                serde_yaml::to_string(&record).map_err(|error| CommandError::bug(error.to_string()))?;
            self.keep_out_of_git(DIRECTORY)?;
            files::replace(&self.backup_record_file(cluster), &text)?;
        }
        Ok(record)
    }

    /// Returns the sorted keys in the recipients file. The list is empty only if there is no such file.
    pub(crate) fn backup_recipients(&self) -> Result<Vec<String>, CommandError> {
        let path = self.dir.join(RECIPIENTS_FILE);
        if path.symlink_metadata().is_err() {
            return Ok(Vec::new());
        }
        Ok(Vec::from_iter(BTreeSet::from_iter(seal::read_recipients(&path)?)))
    }

    pub(crate) fn save_backup_recipients(&self, recipients: &[String]) -> Result<(), CommandError> {
        files::make_private_dir(&self.dir)?;
        files::replace(&self.dir.join(RECIPIENTS_FILE), &(recipients.join("\n") + "\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(mut record: BackupRecord, place: &str, newest_ms: u64, now_ms: u64) -> BackupRecord {
        record.set_newest(
            &BackupLocation::parse(place).unwrap(),
            ClusterId(uuid::Uuid::nil()),
            newest_ms,
            now_ms,
        );
        record
    }

    fn used(record: &BackupRecord) -> Vec<&str> {
        record.used_places().map(|entry| entry.place.as_str()).collect()
    }

    #[test]
    fn an_old_copy_does_not_bring_back_an_emptied_place() {
        let old = with(BackupRecord::default(), "/a", 5, 10);
        let mut emptied = with(old.clone(), "/a/", 0, 7);
        emptied.merge(with(old.clone(), "s3://bucket/b", 6, 20));
        assert_eq!(used(&emptied), ["s3://bucket/b"]);

        let (mut edited, mut merged) = (old.clone(), old);
        edited.places[0].newest_ms = 0;
        merged.merge(edited);
        assert!(used(&merged).is_empty());
    }

    #[test]
    fn a_record_is_bounded_and_takes_no_password_or_invalid_value() {
        let mut record = BackupRecord::default();
        for place in ["ssh://ann:secret@nas/b", "relative", "/a\nb", "ssh://ann@nas:22/b"] {
            record = with(record, place, 1, 1);
        }
        record.merge(BackupRecord {
            places: Vec::new(),
            recipients: vec!["age1x".into()],
            recipients_changed_ms: 9,
        });
        assert_eq!(used(&record), ["ssh://ann@nas:22/b"]);
        assert!(record.recipients.is_empty());
        let record = (0..40).fold(record, |record, day| with(record, &format!("/{day}"), 1, day));
        assert_eq!((record.places.len(), used(&record)[0]), (PLACES_MAX, "/39"));
    }
}
