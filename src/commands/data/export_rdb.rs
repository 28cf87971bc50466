//! Exports one moment of a namespace and its Redis databases as an RDB file. It reads a consistent snapshot,
//! as a backup does.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{ControlReply, ControlRequest, ExportedRecord, SnapshotPart};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_resp::settings::USERS;

use super::export_sink::{Sink, warn_of_flags};
use super::namespaces::warn_of_empty_export;
use super::server::{self, Server};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::{SNAPSHOT_TIMEOUT, new_snapshot_id, world_error};
use crate::execution::session::Session;
use crate::hosts::world::ControlClient;
use crate::ui::numbers;
use dkc_archive::rdb_export::RdbExport;

/// Time allowed for one page, long enough for a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A consistent snapshot that the servers keep.
struct Snapshot<'s> {
    session: &'s Session,
    inventory: Inventory,
    cluster: &'s ClusterName,
    id: u64,
    parts: Vec<SnapshotPart>,
    clients: BTreeMap<NodeName, ControlClient>,
}

pub async fn run(
    session: &Session,
    server: &mut Server,
    mut export: RdbExport,
    prefix: &str,
    mut sink: Sink<'_>,
) -> Result<(), CommandError> {
    let cluster = &server.cluster.clone();
    let (task, namespace) = (format!("export of {cluster}"), server.namespace.clone());
    // On a terminal, progress lines would be mixed with an export to standard output.
    let progress = matches!(sink, Sink::File { .. }).then(|| session.ui.progress(session.settings.output));
    if let Some(progress) = &progress {
        progress.begin(&task, server.count().await?);
    }
    let inventory = session.inventory()?;
    let mut snapshot =
        match server.request_control(&ControlRequest::Cut { id: new_snapshot_id() }, SNAPSHOT_TIMEOUT).await?
        {
            ControlReply::Cut { id, parts, .. } => {
                Snapshot { session, inventory, cluster, id, parts, clients: BTreeMap::new() }
            }
            other => return Err(CommandError::bug(format!("unexpected reply to a snapshot: {other:?}"))),
        };
    let copied = async {
        if server.serving_namespace().await? != namespace {
            let message = format!("namespace {namespace} has just changed its layout");
            return Err(CommandError::unchanged(&codes::DATA_REFUSED, message)
                .next(remedy::repeat("run the export again")));
        }
        let mut settings = Vec::new();
        snapshot
            .read(&namespace.settings(), |records| {
                settings.extend(records);
                Ok(())
            })
            .await?;
        export.add_settings(&settings).map_err(CommandError::bug)?;
        if settings.iter().any(|record| record.key.to_bytes().is_ok_and(|key| key == USERS.as_bytes())) {
            session.ui.warn(&format!("the export lacks the users of {namespace}; data user list shows them"));
        }
        // A name that is too long for the suffix has no other databases.
        for (number, database) in
            (0..DATABASES).map_while(|number| Some((number, namespace.database(number).ok()?)))
        {
            export.begin_database(number.into());
            let take = |records: Vec<ExportedRecord>| {
                sink.write(&export.add(&records).map_err(CommandError::bug)?)?;
                let keys = export.report.keys;
                progress.iter().for_each(|progress| progress.advance(&task, keys, "keys"));
                Ok(())
            };
            snapshot.read(&database, take).await?;
        }
        Ok::<_, CommandError>(())
    };
    let copied = copied.await;
    // A failure does not matter, because servers drop an idle snapshot automatically.
    let _ = server.request_control(&ControlRequest::EndCut { id: snapshot.id }, PAGE_TIMEOUT).await;
    copied?;
    let (end, report) = export.finish();
    sink.write(&end)?;
    sink.finish()?;
    progress.iter().for_each(|progress| progress.end(&task, &numbers::count(report.keys, "key"), true));
    if report.keys == 0 {
        warn_of_empty_export(session, server, prefix).await;
    }
    warn_of_flags(session, report.with_flags);
    match report.without_field_expiry {
        (0, _) => Ok(()),
        (count, named) => {
            Err(CommandError::new(&codes::DATA_REFUSED, "hash fields are exported without their expiry")
                .cause(format!("{}, such as {}", numbers::count(count, "key"), named.join(" ")))
                .cause("Redis and Valkey have no common format for it")
                .now("all keys and values are exported")
                .next("data export --format rdb-redis     (or rdb-valkey)"))
        }
    }
}

impl Snapshot<'_> {
    /// Passes each page of a namespace to `take`.
    async fn read(
        &mut self,
        namespace: &Namespace,
        mut take: impl FnMut(Vec<ExportedRecord>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let inventory = &self.inventory;
        let lost = |reason: String| {
            let error = CommandError::new(&codes::DATA_REFUSED, "the snapshot cannot be read").cause(reason);
            error.now_unchanged().next(remedy::repeat("run the export again"))
        };
        for SnapshotPart { tablet, node } in &self.parts {
            let mut servers = inventory.members_of(self.cluster).iter();
            let source_server = servers.find(|server| server.node_id == *node);
            let source_server = source_server
                .ok_or_else(|| lost(format!("tablet {tablet} is on a server that this inventory lacks")))?;
            let source_server = NodeName::Server(self.cluster.clone(), source_server.number);
            let client = match self.clients.entry(source_server.clone()) {
                Entry::Occupied(open) => open.into_mut(),
                Entry::Vacant(entry) => entry.insert(
                    server::open(self.session, inventory, &source_server).await.map_err(world_error)?,
                ),
            };
            let mut cursor = None;
            loop {
                let request = ControlRequest::CutPageOf {
                    id: self.id,
                    tablet: *tablet,
                    namespace: namespace.clone(),
                    cursor,
                };
                let reply = client.ask(&request, PAGE_TIMEOUT).await.map_err(world_error)?;
                let ControlReply::CutPage(Some(page)) = server::check_reply(self.cluster, reply)? else {
                    return Err(lost(format!(
                        "{source_server} has restarted, or the export has paused for too long"
                    )));
                };
                take(page.records)?;
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }
}
