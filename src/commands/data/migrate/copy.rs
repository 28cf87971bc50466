//! `data migrate --from CLUSTER` copies one moment of an application, with its Redis databases and functions,
//! as for a staging copy. It leaves out the users, because their passwords belong to the source.
//!
//! *Invariant:* the source is only read, and no key of the target is deleted before the source's snapshot
//! exists.

use std::time::Duration;

use dkc_archive::from_redis::DatabaseToMigrate;
use dkc_archive::growth::GrowthMeter;
use dkc_archive::live::{execution, quota_bytes};
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::{ControlReply, ControlRequest, ExportedRecord, ImportGuard};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::forecast::Growth;
use dkc_kv::codec::decode_reply;
use dkc_kv::{Command, Reply, Write};
use dkc_platform::clock;
use dkc_resp::settings::LIBRARIES;

use super::{DISK_BYTES_PER_MEMORY_BYTE, VERB, admit, check_accepts_writes, loss_warning};
use crate::commands::data::export_snapshot::{Snapshot, with_snapshot};
use crate::commands::data::keys;
use crate::commands::data::server::{Server, Size, refused};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::databases::named_databases;
use crate::execution::operation::load::LoadTarget;
use crate::execution::session::Session;
use crate::ui::numbers;
use crate::words::applications;

const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The application to copy.
pub(super) struct Source {
    cluster: ClusterName,
    namespace: Namespace,
    /// The prefixes of the keys to leave out.
    without: Vec<String>,
}

impl Source {
    /// Reads `CLUSTER` or `CLUSTER/APP`. Returns `None` if the word names no registered cluster. Without
    /// `APP`, the source has the name of `target`.
    pub(super) fn of(
        inventory: &Inventory,
        word: &str,
        target: &Namespace,
        without: &[String],
    ) -> Option<Result<Source, CommandError>> {
        let (cluster, name) =
            word.split_once('/').map_or((word, None), |(cluster, name)| (cluster, Some(name)));
        let cluster: ClusterName = cluster.parse().ok().filter(|it| inventory.clusters.contains_key(it))?;
        let apps =
            applications::named(inventory, Some(&cluster), name.unwrap_or(applications::name_of(target)));
        let mut apps = apps.into_iter().filter(|app| app.cluster == cluster).map(|app| app.namespace);
        let namespace = match (apps.next(), apps.next(), name) {
            (Some(only), None, _) => Ok(only),
            (_, _, Some(name)) => {
                name.parse().map_err(|error| CommandError::usage(format!("invalid --from: {error}")))
            }
            (_, _, None) => Ok(target.clone()),
        };
        Some(namespace.map(|namespace| Source { cluster, namespace, without: without.to_vec() }))
    }

    fn is_copied(&self, record: &ExportedRecord) -> bool {
        self.without.is_empty() || {
            let key = record.key.to_bytes().unwrap_or_default();
            !self.without.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        }
    }
}

/// A Redis database in the source and in the target.
struct Database {
    number: u32,
    from: Namespace,
    to: Namespace,
}

pub(super) async fn run(
    session: &mut Session,
    target: &mut Server,
    source: Source,
    replaces_functions: bool,
) -> Result<(), CommandError> {
    let mut origin = Server::find(session, source.cluster.clone(), source.namespace.clone()).await?;
    origin.follow_twin(session).await?;
    target.follow_twin(session).await?;
    let (inventory, partner) = (session.inventory()?, check_accepts_writes(target).await?);
    // A standby repeats every deletion of its primary.
    let is_same_store =
        origin.cluster == target.cluster || partner == Some(inventory.clusters[&origin.cluster].id);
    // `{pages}-2` can only be a database, but `pages-2` may be an application.
    let foreign = match target.namespace.tag() {
        Some(_) => Vec::new(),
        None => named_databases(session, &target.cluster, &target.namespace).await?,
    };
    let databases = databases(&inventory, &origin, target, is_same_store, &foreign)?;
    let filled = origin.filled_databases(&inventory).await?;
    if filled.is_empty() {
        let message = format!("namespace {} of {} has no keys", origin.namespace, origin.cluster);
        return Err(refused(message).next(format!("list namespace -n {}", origin.cluster)));
    }
    check_prefixes(session, &mut origin, &source, &filled).await?;
    if let Some((number, ..)) = filled.iter().find(|(number, ..)| *number as usize >= databases.len()) {
        return Err(refused(format!(
            "the source has keys in database {number}, which {} lacks",
            target.namespace
        )));
    }
    let (keys, bytes) = filled.iter().fold((0, 0), |sum, (.., size)| (sum.0 + size.keys, sum.1 + size.bytes));
    if session.settings.dry_run || !clearly_fits(session, target, &databases, bytes).await? {
        let measure = async |snapshot: &mut Snapshot<'_>| measure(snapshot, &source, &databases).await;
        let (measured, growth) = with_snapshot(session, &mut origin, measure).await?;
        for DatabaseToMigrate { number, namespace, keys, .. } in
            measured.iter().filter(|_| session.settings.dry_run)
        {
            let keys = numbers::count(*keys, "key");
            session.ui.say(&format!("would copy {keys} of database {number} into namespace {namespace}"));
        }
        admit(session, &target.cluster, &measured, &growth, false).await?;
    }
    let at_risk = target
        .filled_databases(&inventory)
        .await?
        .into_iter()
        .map(|(_, namespace, size)| (namespace, size.keys));
    let (at_risk, cluster) = (Vec::from_iter(at_risk), target.cluster.clone());
    if !at_risk.is_empty() {
        session.ui.warn(&format!(
            "{}. In a script, confirm that with --confirm {cluster}",
            loss_warning(&at_risk, false)
        ));
    }
    if session.settings.dry_run {
        return session.exit_if_pending(true);
    }
    if !at_risk.is_empty() {
        session.confirm_word("This overwrites data.", cluster.as_str())?;
    }
    let (session, progress) = (&*session, session.ui.progress(session.settings.output));
    let settings = origin.namespace.settings();
    let copied = with_snapshot(session, &mut origin, async |snapshot| {
        progress.begin("copy", keys);
        let advance = |copied| progress.advance("copy", copied, &numbers::count(copied, "key"));
        let outcome = async {
            for (namespace, _) in at_risk {
                empty(target, namespace).await?;
            }
            let copied = copy_keys(session, snapshot, target, (&source, &databases), &advance).await?;
            copy_functions(session, snapshot.records(&settings).await?, target, replaces_functions).await?;
            Ok(copied)
        };
        let outcome: Result<u64, CommandError> = outcome.await;
        progress.end(
            "copy",
            &outcome.as_ref().map_or("not finished".into(), |it| numbers::count(*it, "key")),
            outcome.is_ok(),
        );
        outcome.map_err(|error| {
            let repeat = format!("run the command again with --confirm {cluster}");
            error.now("the source is unchanged, and the copy is incomplete").next(remedy::set(
                "--confirm",
                &cluster,
                repeat,
            ))
        })
    });
    let keys = numbers::count(copied.await?, "key");
    session.ui.say(&format!(
        "{keys} copied from {} of {} to {} of {cluster}",
        origin.namespace, origin.cluster, target.namespace
    ));
    Ok(())
}

/// Pairs the databases. Refuses a target that shares one with the source, or with another application.
fn databases(
    inventory: &Inventory,
    origin: &Server,
    target: &Server,
    is_same_store: bool,
    foreign: &[Namespace],
) -> Result<Vec<Database>, CommandError> {
    let (sources, targets) = (origin.databases(inventory), target.databases(inventory));
    let is_served =
        |name: &Namespace| inventory.pairs_of(&target.cluster).any(|pair| pair.namespace == *name);
    for to in &targets {
        let owner = match () {
            () if is_same_store && sources.contains(to) => "a part of its source",
            () if foreign.contains(to) || (is_served(to) && !is_served(&target.namespace)) => {
                "another application"
            }
            () => continue,
        };
        return Err(
            refused(format!("the copy would overwrite {to}, which is {owner}")).next("help data migrate")
        );
    }
    Ok((0..).zip(sources).zip(targets).map(|((number, from), to)| Database { number, from, to }).collect())
}

/// Warns of each `--without` prefix that matches no key. If it also looks like a pattern or a list, such as
/// `jobs:*`, the copy is refused, because it would include the keys that the operator meant to leave out.
async fn check_prefixes(
    session: &Session,
    origin: &mut Server,
    source: &Source,
    filled: &[(u32, Namespace, Size)],
) -> Result<(), CommandError> {
    let own = origin.namespace.clone();
    for prefix in &source.without {
        let mut is_used = false;
        for (_, namespace, _) in filled {
            origin.namespace = namespace.clone();
            is_used = is_used || !keys::with_prefix(origin, prefix.clone().into(), 1).await?.is_empty();
        }
        let message = format!("no key of {own} begins with '{prefix}'");
        if !is_used && prefix.contains(['*', '?', '[', ',']) {
            let cause = "--without takes one prefix, and no pattern; repeat it for several";
            return Err(refused(message)
                .cause(cause)
                .next(format!("data usage -n {} --namespace {own}", origin.cluster)));
        }
        if !is_used {
            session.ui.warn(&format!("{message}, so that prefix leaves out nothing"));
        }
    }
    origin.namespace = own;
    Ok(())
}

/// Returns whether the source fits without measuring it, which reads every key.
async fn clearly_fits(
    session: &mut Session,
    target: &Server,
    databases: &[Database],
    bytes: u64,
) -> Result<bool, CommandError> {
    let namespaces = databases.iter().map(|database| database.to.clone()).collect();
    let observed = LoadTarget::observe(session, VERB, &target.cluster, namespaces).await?;
    let mut bound = Growth::default();
    bound.add(&target.namespace, b"", bytes.saturating_mul(DISK_BYTES_PER_MEMORY_BYTE), 0);
    Ok(!observed.has_quota() && observed.has_room_for(&bound))
}

/// Returns the size of each database that has keys to copy, and the growth of the target.
async fn measure(
    snapshot: &mut Snapshot<'_>,
    source: &Source,
    databases: &[Database],
) -> Result<(Vec<DatabaseToMigrate>, Growth), CommandError> {
    let (now_ms, mut measured) = (clock::now_ms(), Vec::new());
    let mut meter = GrowthMeter::new(false, now_ms);
    for Database { number, from, to } in databases {
        let mut size =
            DatabaseToMigrate { number: (*number).into(), namespace: to.clone(), keys: 0, bytes: 0 };
        let count = |records: Vec<ExportedRecord>| {
            for record in records.iter().filter(|record| source.is_copied(record)) {
                size.keys += u64::from(!record.continues);
                size.bytes += quota_bytes(record, now_ms);
                meter.add(to, record, 0);
            }
            Ok(())
        };
        snapshot.read(from, count).await?;
        measured.extend(Some(size).filter(|size| size.keys > 0));
    }
    Ok((measured, meter.growth()))
}

async fn empty(target: &mut Server, namespace: Namespace) -> Result<(), CommandError> {
    let request = execution([Command::Write(Write::Flush { namespace, after_ms: 0 })].into_iter());
    let ControlReply::Executed(mut replies) = target.request_control(&request, PAGE_TIMEOUT).await? else {
        return Err(CommandError::bug("unexpected reply to a flush"));
    };
    let reply = replies.pop().transpose().map_err(refused)?;
    match reply.and_then(|reply| decode_reply(&reply.to_bytes().ok()?.into()).ok()) {
        Some(Reply::Done) => Ok(()),
        other => Err(refused(format!("the target's keys were not deleted: {other:?}"))),
    }
}

/// Returns the number of keys that it has stored.
async fn copy_keys(
    session: &Session,
    snapshot: &mut Snapshot<'_>,
    target: &mut Server,
    (source, databases): (&Source, &[Database]),
    advance: &dyn Fn(u64),
) -> Result<u64, CommandError> {
    let mut copied = 0;
    for Database { from, to, .. } in databases {
        let mut guard = None;
        let store_page = async |mut records: Vec<ExportedRecord>| {
            if session.interrupt.is_requested() {
                return Err(CommandError::new(&codes::INTERRUPTED, "interrupted"));
            }
            records.retain(|record| source.is_copied(record));
            copied += records.iter().filter(|record| !record.continues).count() as u64;
            store(target, to, records, false, &mut guard).await?;
            advance(copied);
            Ok(true)
        };
        snapshot.read_while(from, store_page).await?;
    }
    Ok(copied)
}

/// Stores the function libraries among the records of a namespace's settings.
async fn copy_functions(
    session: &Session,
    mut settings: Vec<ExportedRecord>,
    target: &mut Server,
    replaces: bool,
) -> Result<(), CommandError> {
    settings.retain(|record| record.key.to_bytes().is_ok_and(|key| key == LIBRARIES.as_bytes()));
    let (namespace, mut guard) = (target.namespace.settings(), None);
    for record in settings {
        if store(target, &namespace, vec![record], !replaces, &mut guard).await? {
            session.ui.warn("the target keeps its own function libraries; --with-functions replaces them");
            break;
        }
    }
    Ok(())
}

/// Stores one page. Returns whether a key was kept, because it exists.
async fn store(
    target: &mut Server,
    namespace: &Namespace,
    records: Vec<ExportedRecord>,
    keeps_existing: bool,
    guard: &mut Option<ImportGuard>,
) -> Result<bool, CommandError> {
    if records.is_empty() {
        return Ok(false);
    }
    let request = ControlRequest::guarded_import(namespace.clone(), records, keeps_existing, guard.take());
    match target.request_control(&request, PAGE_TIMEOUT).await? {
        ControlReply::Imported { kept } => Ok(!kept.is_empty()),
        ControlReply::ImportedGuarded { kept, guard: next } => {
            *guard = Some(next);
            Ok(!kept.is_empty())
        }
        other => Err(CommandError::bug(format!("unexpected reply to an import: {other:?}"))),
    }
}
