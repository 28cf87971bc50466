//! `restore --into-live` counts what it would add and replace, and plans the restore.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{ControlReply, ExportedRecord};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::forecast::Growth;
use dkc_inventory::planning::{self, KeyCounts, LiveRestoration, LiveRestoreRequest};

use super::Args;
use crate::commands::backup::{DEFAULT_DIRECTORY, Source, create};
use crate::commands::data::Server;
use crate::errors::{CommandError, codes};
use crate::execution::databases::has_databases;
use crate::execution::operation::load::{check_eviction, reported_quotas};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::ui::numbers;
use dkc_archive::live::{Batches, quota_bytes, size_in, size_request};
use dkc_archive::twins::Moves;
use dkc_archive::{Backup, Selection};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub struct LiveArgs {
    /// Restore into a cluster that is in use, and save the values that are replaced
    #[arg(long, conflicts_with = "servers")]
    pub into_live: bool,
    /// Only this key; repeatable
    #[arg(long = "key", value_name = "KEY", requires = "into_live")]
    pub keys: Vec<String>,
    /// Write the keys of --namespace into this namespace instead
    #[arg(long, value_name = "NS", requires_all = ["into_live", "namespace"])]
    pub as_namespace: Option<Namespace>,
}

pub(crate) async fn run(session: &mut Session, args: &Args, moves: Moves) -> Result<(), CommandError> {
    let (cluster, LiveArgs { keys, as_namespace, .. }) = (&args.of.name, &args.live);
    if as_namespace.as_ref().is_some_and(|name| name.is_settings() || name == dkc_kv::standby::staging()) {
        let message = "--as-namespace names a namespace that is reserved for dkc";
        return Err(CommandError::unchanged(&codes::USAGE, message));
    }
    let prefixes = &[&keys[..], &args.prefix].concat();
    let whole = args.namespace.as_ref().filter(|_| args.database.is_none() && prefixes.is_empty());
    let has_databases = match whole {
        Some(name) => has_databases(session, cluster, name, as_namespace.as_ref()).await?,
        None => Some(false),
    };
    let selection = Selection {
        namespace: args.namespace.as_ref(),
        prefixes,
        has_databases: has_databases == Some(true),
    };
    let source = Source { backup: &args.backup, from: args.from.as_ref(), key: &args.key, selection }
        .open_following(session, moves.clone())?;
    if has_databases.is_none() {
        source.refuse_other_databases()?;
    }
    if args.namespace.is_none() {
        source.warn_of_unlinked_names(session, cluster);
    }
    let mut records = LiveRestoration {
        from: source.check_files(session, &session.inventory()?, cluster)?.records,
        keys: keys.clone(),
        as_namespace: as_namespace.clone(),
        planned_at_ms: dkc_platform::clock::now_ms(),
    };
    // The backup has the keys under the other twin's name, which may not exist in this cluster.
    if records.as_namespace.is_none() && records.from.namespace != args.namespace {
        records.as_namespace.clone_from(&args.namespace);
    }
    records.from.prefixes.clone_from(&args.prefix);
    let (progress, task) = (session.ui.progress(session.settings.output), format!("lookup in {cluster}"));
    progress.begin(&task, records.from.records);
    let on_progress = |done| progress.advance(&task, done, "records");
    let counts =
        count_selected_keys(session, cluster, source.backup(), &mut records, moves, on_progress).await;
    progress.end(&task, &numbers::count(records.from.records, "record"), counts.is_ok());
    let (counts, growth) = counts?;
    let (inventory, observed) = operation::observe_cluster(session, "restore", cluster).await?;
    let operation = operation::begin(session);
    let undo_name = format!("undo-{}", operation.id);
    let undo_directory = create::new_backup_location(session, None, &undo_name)?;
    let mut encrypt_to = source.backup().manifest.encrypted_to.clone();
    if encrypt_to.is_empty() {
        encrypt_to = create::default_recipients(session, cluster)?;
    }
    let past = operation::past(&session.store.journal_dir());
    let request = LiveRestoreRequest::new(
        operation,
        cluster.clone(),
        records,
        counts,
        (undo_name, undo_directory),
        encrypt_to,
        past,
    );
    let namespaces: Vec<Namespace> = request.counts.keys().cloned().collect();
    let plan_with_quotas = |inventory: &Inventory, observed: &ObservedState| {
        let quotas = reported_quotas(inventory, observed, cluster, &namespaces).unwrap_or_default();
        planning::restore_live(inventory, observed, &request, growth.clone())
            .map(|plan| (plan, quotas))
            .map_err(operation::refused("restore"))
    };
    let (plan, quotas) = plan_with_quotas(&inventory, &observed)?;
    let word = plan.confirm.clone();
    let check = |inventory: &Inventory, observed: &ObservedState| {
        let (plan, now) = plan_with_quotas(inventory, observed)?;
        check_eviction((word.as_deref(), &quotas), (plan.confirm.as_deref(), &now))
    };
    let undo = plan.undo.clone();
    if !session.settings.dry_run {
        session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    }
    operation::carry_out_with(session, plan, InventoryChanges::default(), Some((cluster, &check))).await?;
    if !session.settings.dry_run {
        session.ui.say(&format!("to undo it: {undo}"));
    }
    Ok(())
}

/// Looks up every selected key in the cluster, and corrects the number of records in `wanted`.
async fn count_selected_keys(
    session: &Session,
    cluster: &ClusterName,
    backup: &Backup,
    wanted: &mut LiveRestoration,
    moves: Moves,
    on_progress: impl Fn(u64),
) -> Result<(BTreeMap<Namespace, KeyCounts>, Growth), CommandError> {
    let mut server = Server::find(session, cluster.clone(), Namespace::default()).await?;
    let (mut counts, mut total) = (BTreeMap::<_, KeyCounts>::new(), 0);
    let mut missing: Vec<&str> = wanted.keys.iter().map(String::as_str).collect();
    let mut growth = Growth::default();
    growth.compressed_bytes = Some(backup.manifest.chunks.iter().map(|chunk| chunk.bytes).sum());
    let key_of = |record: &ExportedRecord| record.key.to_bytes().unwrap_or_default();
    let mut batches = Batches::of(backup, wanted).following(moves);
    while let Some((namespace, mut records)) = batches.next_batch()? {
        if session.interrupt.is_requested() {
            return Err(CommandError::unchanged(&codes::INTERRUPTED, "interrupted"));
        }
        on_progress(total);
        total += records.len() as u64;
        for record in &records {
            growth.add(&namespace, &key_of(record), quota_bytes(record, wanted.planned_at_ms), 0);
        }
        records.retain(|record| !record.continues);
        missing.retain(|key| {
            !records.iter().any(|record| record.key.to_bytes().is_ok_and(|item| item == key.as_bytes()))
        });
        let sizes = present_sizes(&mut server, &namespace, &records).await?;
        let counts = counts.entry(namespace.clone()).or_default();
        for (record, present_bytes) in records.iter().zip(sizes) {
            growth.add(&namespace, &key_of(record), 0, present_bytes);
            match (wanted.has_expired(record.expires_at_ms), present_bytes > 0) {
                (false, false) => counts.added += 1,
                (false, true) => counts.replaced += 1,
                (true, is_present) => counts.deleted += u64::from(is_present),
            }
        }
    }
    if total == 0 || !missing.is_empty() {
        let keys = if missing.is_empty() {
            "none of the selected keys".into()
        } else {
            format!("no key {}", missing.join(", "))
        };
        let error = CommandError::new(&codes::NO_BACKUP, format!("{} has {keys}", backup.manifest.name));
        let has_pattern = wanted.keys_and_prefixes().iter().any(|text| text.contains(['*', '?']));
        let hint = if has_pattern {
            "--key and --prefix take plain text, not patterns"
        } else {
            "a key also counts as missing if its expiry time has passed by now, or that of all its hash fields"
        };
        return Err(error.cause(hint).now_unchanged());
    }
    wanted.from.records = total;
    if backup.manifest.is_undo {
        let replacing = counts.iter().filter(|(_, counts)| counts.replaced > 0);
        growth.undone = replacing.map(|(namespace, _)| namespace.clone()).gather();
    }
    Ok((counts, growth))
}

/// Returns for each record what a quota counts for the cluster's key, or 0 if there is no such key.
async fn present_sizes(
    server: &mut Server,
    namespace: &Namespace,
    records: &[ExportedRecord],
) -> Result<Vec<u64>, CommandError> {
    let request = size_request(namespace, records.iter().map(|record| &record.key));
    let ControlReply::Executed(replies) = server.request_control(&request, ANSWER_TIMEOUT).await? else {
        return Err(CommandError::bug("unexpected reply to a lookup of keys"));
    };
    let sizes: Result<Vec<u64>, String> = replies.into_iter().map(size_in).collect();
    sizes.map_err(|reason| CommandError::unchanged(&codes::DATA_REFUSED, reason))
}
