//! Opens and checks the backup from which `restore` and `launch` load records. The whole backup is read
//! before anything changes.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::text::join;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Restoration;
use dkc_inventory::planning::forecast::Growth;
use dkc_inventory::twins::MovedNamespace;

use super::{
    IdentityArgs, absolute_text, location, location_text, open, parameters, read_all_files, time_of, unlock,
    warn_of_name_clash,
};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::local::store::RECIPIENTS_FILE;
use crate::ui::numbers;
use dkc_archive::owners::Owners;
use dkc_archive::survey::Survey;
use dkc_archive::twins::{BackupTwins, Moves};
use dkc_archive::{self as archive, Backup, BackupLocation, Chunk, RecordCounts, Selection};

/// A backup and the selection of its records, as given on the command line.
pub(crate) struct Source<'a> {
    pub backup: &'a str,
    pub from: Option<&'a BackupLocation>,
    pub key: &'a IdentityArgs,
    pub selection: Selection<'a>,
}

/// A backup that has the requested namespace and, if it is encrypted, has been unlocked.
pub(crate) struct OpenedBackup<'a> {
    source: Source<'a>,
    backup: Backup,
    twins: BackupTwins,
    moves: Moves,
    /// The name that the selected namespace has in the backup.
    namespace: Option<Namespace>,
}

/// A backup that was read completely and fits the target cluster.
pub(crate) struct CheckedBackup {
    pub records: Restoration,
    /// Lines for the plan about the parameters of the two clusters.
    pub notes: Vec<String>,
    /// The size of the selected records.
    pub growth: Growth,
}

impl<'a> Source<'a> {
    /// Opens the backup and runs the checks that need no records: the namespace must exist and the key must
    /// fit.
    pub(crate) fn open(self, session: &Session) -> Result<OpenedBackup<'a>, CommandError> {
        self.open_following(session, Moves::default())
    }

    /// Like [`Self::open`], for a cluster whose namespaces have made these moves.
    pub(crate) fn open_following(
        self,
        session: &Session,
        moves: Moves,
    ) -> Result<OpenedBackup<'a>, CommandError> {
        let from = super::format_from_option(session, self.from)?;
        let mut backup = open(session, self.backup, self.from)
            .map_err(|error| remedy::with_backup_location(error, &from))?;
        warn_of_name_clash(session, self.backup, &backup.manifest);
        super::windows::warn_of_later_changes(session, &location(session, self.from)?, &backup.manifest);
        unlock(&mut backup, self.key)?;
        if !backup.is_readable() {
            return Err(backup.locked().into());
        }
        let twins = BackupTwins::read(&backup)?.preferring(self.selection.namespace);
        let known = with_moves_of(session, &backup.manifest.cluster, &moves)?;
        let namespace = self.selection.namespace.map(|wanted| twins.stored_name(wanted, &known));
        let stored = Selection { namespace: namespace.as_ref(), ..self.selection };
        if let Some(wanted) = self.selection.namespace
            && !twins.namespaces().any(|name| {
                Some(name) == stored.namespace || (!name.is_settings() && stored.has_namespace(name))
            })
        {
            let has: Vec<String> = twins.namespaces().map(Namespace::to_string).collect();
            let message = format!("{} has no namespace {wanted}", self.backup);
            let cause =
                if has.is_empty() { "it is empty".into() } else { format!("it has {}", has.join(", ")) };
            return Err(CommandError::unchanged(&codes::NO_BACKUP, message).cause(cause));
        }
        twins.check_distinct(self.selection, &moves).map_err(|reason| {
            CommandError::unchanged(&codes::REFUSED, reason).next("choose one of them with --namespace")
        })?;
        Ok(OpenedBackup { source: self, backup, twins, moves, namespace })
    }
}

/// Adds the moves of the cluster that was backed up, so that its present names select keys in its backups.
pub(crate) fn with_moves_of(
    session: &Session,
    source: &ClusterName,
    moves: &Moves,
) -> Result<Moves, CommandError> {
    Ok(moves.clone().or(session.inventory()?.moved_namespaces(source)))
}

impl OpenedBackup<'_> {
    pub(crate) fn backup(&self) -> &Backup {
        &self.backup
    }

    /// Refuses to restore a whole namespace without the Redis databases that the backup has.
    pub(crate) fn refuse_other_databases(&self) -> Result<(), CommandError> {
        let Some(name) = &self.namespace else { return Ok(()) };
        let numbers = self.twins.namespaces().filter_map(|stored| stored.number_in(name));
        let numbers = std::collections::BTreeSet::from_iter(numbers.filter(|number| *number > 0));
        if numbers.is_empty() {
            return Ok(());
        }
        let message = format!("{name} also has keys in the Redis databases {}", join(numbers, ", "));
        let advice = "restore each database with --database NUMBER, beginning with 0";
        Err(CommandError::unchanged(&codes::REFUSED, message)
            .cause("the pairs do not show that these belong to the same application")
            .next(remedy::set("--database", 0, advice)))
    }

    /// Warns about old names that only the backup knows. A restore into a live cluster does not link them,
    /// because applications may use them there.
    pub(crate) fn warn_of_unlinked_names(&self, session: &Session, into: &ClusterName) {
        let moves = self.twins.moves_after(Selection::default(), self.moves.clone());
        for MovedNamespace { from, to } in moves.0.iter().filter(|moved| !self.moves.0.contains(moved)) {
            session.ui.warn(&format!(
                "{into} does not forward {from} to {to}; if its applications use {from}, restore those keys \
                 with --namespace '{from}'"
            ));
        }
    }

    /// Like [`Self::check_files`], and also refuses prefixes that select no record, and an empty backup of
    /// a cluster that has a backup with records.
    pub(crate) fn check(
        &self,
        session: &Session,
        inventory: &Inventory,
        into: &ClusterName,
    ) -> Result<CheckedBackup, CommandError> {
        let Source { backup: name, selection, .. } = &self.source;
        let mut checked = self.check_files(session, inventory, into)?;
        if checked.records.records == 0 && !selection.prefixes.is_empty() {
            let message = format!("{name} has no key that begins with {}", selection.prefixes.join(" or "));
            return Err(CommandError::unchanged(&codes::NO_BACKUP, message));
        }
        if checked.records.records == 0 {
            self.check_empty(session)?;
        }
        // After the loss of all hosts and the inventory, only the backup still knows the recipients.
        let recipients = self.backup.manifest.encrypted_to.join(", ");
        if !recipients.is_empty() && session.store.backup_recipients().is_ok_and(|own| own.is_empty()) {
            checked.notes.push(format!(
                "new backups are not encrypted by default; to encrypt them like {name}, list {recipients} in {}",
                session.store.dir().join(RECIPIENTS_FILE).display()
            ));
        }
        Ok(checked)
    }

    /// Refuses an empty backup if the place has a backup of the same cluster with records, because the
    /// operator almost certainly wants that one. Otherwise it warns, so that a script can still copy a
    /// cluster that has never had a key.
    fn check_empty(&self, session: &Session) -> Result<(), CommandError> {
        let (name, empty) = (self.source.backup, &self.backup.manifest);
        let place = location(session, self.source.from)?;
        // The backup that `restore --at` computes is not in the place from which it was computed.
        let found = if empty.is_recovery() { Vec::new() } else { archive::list(&place).unwrap_or_default() };
        let filled = Owners::new(&place, &found, None)
            .newest_restorable(|_, other| other.cluster_id == empty.cluster_id && other.records() > 0);
        let Some((other, manifest)) = filled? else {
            session.ui.warn(&format!("{name} is empty, so the restored cluster will have no keys"));
            return Ok(());
        };
        let (records, time) = (numbers::count(manifest.records(), "record"), time_of(manifest.taken_at_ms));
        let advice = remedy::set("--backup", other, format!("run the command again with --backup {other}"));
        Err(CommandError::unchanged(
            &codes::NO_BACKUP,
            format!("{name} is empty, so there is nothing to restore"),
        )
        .cause(format!("the backup {other} of the same cluster has {records}, of {time}"))
        .next(advice))
    }

    /// Reads the whole backup, and checks that the selected records fit into the cluster `into`.
    pub(crate) fn check_files(
        &self,
        session: &Session,
        inventory: &Inventory,
        into: &ClusterName,
    ) -> Result<CheckedBackup, CommandError> {
        let Source { backup: name, key, selection, .. } = &self.source;
        let selection = Selection { namespace: self.namespace.as_ref(), ..*selection };
        let (twins, moves) = (&self.twins, &self.twins.moves_after(selection, self.moves.clone()));
        let (mut growth, now_ms) = (Growth::default(), dkc_platform::clock::now_ms());
        let (mut has_live, mut has_expired) = (false, false);
        let (backup, mut counted) = (&self.backup, RecordCounts::default());
        let read =
            |chunk: &Chunk| Survey::of(backup, chunk, selection, &moves.serving(&chunk.namespace), now_ms);
        read_all_files(
            session,
            &format!("check of {}", backup.manifest.name),
            backup,
            read,
            |chunk, survey| {
                let survey = survey?;
                if !twins.is_restored(&chunk.namespace) {
                    return Ok(());
                }
                survey.add_to(&mut growth, &moves.serving(&chunk.namespace));
                counted += survey.counted;
                has_live |= survey.has_live;
                has_expired |= survey.has_expired;
                Ok(())
            },
        )?;
        // An undo backup uses expired records to delete keys.
        if has_expired && !has_live && !self.backup.manifest.is_undo {
            session.ui.warn(&format!("all selected keys of {name} have expired by now, so none is restored"));
        }
        let largest = counted.largest_value_bytes;
        let cluster = inventory.clusters.get(into);
        let target = cluster.and_then(|cluster| inventory.parameters_of(cluster).ok());
        if let Some(target) = target.as_ref().filter(|all| all.value_max_bytes < largest as u64) {
            let most = target.value_max_bytes;
            let message = format!("{name} has a value of {largest} bytes, and {into} takes {most}");
            let mut next = format!("restore into a new cluster with --config value_max_bytes={largest}");
            if cluster.is_some_and(|cluster| cluster.founded) {
                next = format!("{}\n{next}", parameters::raise_advice(target, into, largest as u64));
            }
            return Err(CommandError::unchanged(&codes::REFUSED, message).next(next));
        }
        let records = Restoration {
            directory: location_text(self.backup.place())?,
            digest: self.backup.manifest.digest(),
            records: counted.records,
            namespace: selection.namespace.cloned(),
            has_databases: selection.has_databases,
            prefixes: selection.prefixes.to_vec(),
            identity: key.identity.as_deref().map(absolute_text).transpose()?,
        };
        let manifest = &self.backup.manifest;
        let chunks = manifest.chunks.iter().filter(|chunk| twins.selects(selection, chunk));
        growth.compressed_bytes = Some(chunks.map(|chunk| chunk.bytes).sum());
        let notes = target.map(|target| parameters::differences(manifest.parameters.as_ref(), &target, into));
        let mut notes = notes.unwrap_or_default();
        notes.extend(
            moves
                .0
                .iter()
                .map(|it| format!("namespace {} forwards to {}, which gets its keys", it.from, it.to)),
        );
        Ok(CheckedBackup { records, notes, growth })
    }
}
