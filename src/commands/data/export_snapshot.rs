//! Reads an export from a consistent snapshot, as a backup does, so that it shows one moment.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use dkc_archive::pages::{self, MalformedPage};
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::{ControlReply, ControlRequest, ExportedRecord, SnapshotPart};
use dkc_inventory::model::{Inventory, NodeName};

use super::server::{self, Server};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::{SNAPSHOT_TIMEOUT, host_error, new_snapshot_id};
use crate::execution::session::Session;
use crate::hosts::fleet::ControlClient;

/// Time allowed for one page, long enough for a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A consistent snapshot that the servers keep.
pub(crate) struct Snapshot<'s> {
    session: &'s Session,
    inventory: Inventory,
    cluster: &'s ClusterName,
    id: u64,
    parts: Vec<SnapshotPart>,
    clients: BTreeMap<NodeName, ControlClient>,
}

/// Takes a snapshot in which the server's namespace has its data, and releases it after `work`.
pub(crate) async fn with_snapshot<T>(
    session: &Session,
    server: &mut Server,
    work: impl AsyncFnOnce(&mut Snapshot<'_>) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let (inventory, cluster) = (session.inventory()?, &server.cluster.clone());
    let reply =
        server.request_control(&ControlRequest::Cut { id: new_snapshot_id() }, SNAPSHOT_TIMEOUT).await;
    let (id, parts) = match reply.map_err(CommandError::now_unchanged)? {
        ControlReply::Cut { id, parts, .. } => (id, parts),
        other => return Err(CommandError::bug(format!("unexpected reply to a snapshot: {other:?}"))),
    };
    let outcome = async {
        if server.serving_namespace().await? != server.namespace {
            let message = format!("namespace {} has just changed its layout", server.namespace);
            return Err(CommandError::unchanged(&codes::DATA_REFUSED, message)
                .next(remedy::repeat("run the export again")));
        }
        work(&mut Snapshot { session, inventory, cluster, id, parts, clients: BTreeMap::new() }).await
    };
    let outcome = outcome.await;
    // A failure does not matter, because servers drop an idle snapshot automatically.
    let _ = server.request_control(&ControlRequest::EndCut { id }, PAGE_TIMEOUT).await;
    outcome
}

pub(crate) fn malformed(error: MalformedPage) -> CommandError {
    CommandError::bug(error.to_string())
}

impl Snapshot<'_> {
    /// Passes the records of a namespace to `take`, in batches.
    pub(crate) async fn read(
        &mut self,
        namespace: &Namespace,
        mut take: impl FnMut(Vec<ExportedRecord>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        self.read_while(namespace, async |records| take(records).map(|()| true)).await
    }

    /// Returns all records of a small namespace.
    pub(crate) async fn records(
        &mut self,
        namespace: &Namespace,
    ) -> Result<Vec<ExportedRecord>, CommandError> {
        let mut all = Vec::new();
        self.read(namespace, |records| {
            all.extend(records);
            Ok(())
        })
        .await?;
        Ok(all)
    }

    pub(crate) async fn has_keys(&mut self, namespace: &Namespace) -> Result<bool, CommandError> {
        let mut is_empty = true;
        self.read_while(namespace, async |records| {
            is_empty = records.is_empty();
            Ok(is_empty)
        })
        .await?;
        Ok(!is_empty)
    }

    /// Like [`Snapshot::read`], but stops once `take` returns false.
    pub(crate) async fn read_while(
        &mut self,
        namespace: &Namespace,
        mut take: impl AsyncFnMut(Vec<ExportedRecord>) -> Result<bool, CommandError>,
    ) -> Result<(), CommandError> {
        self.read_pages(namespace, async |page| {
            for batch in pages::batches(page).map_err(malformed)? {
                if !take(batch).await? {
                    return Ok(false);
                }
            }
            Ok(true)
        })
        .await
    }

    /// Like [`Snapshot::read_while`], but passes on the servers' pages, which [`pages`] unpacks.
    pub(crate) async fn read_pages(
        &mut self,
        namespace: &Namespace,
        mut take: impl AsyncFnMut(Vec<ExportedRecord>) -> Result<bool, CommandError>,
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
                Entry::Vacant(entry) => entry
                    .insert(server::open(self.session, inventory, &source_server).await.map_err(host_error)?),
            };
            let mut cursor = None;
            loop {
                let request = ControlRequest::CutPageOf {
                    id: self.id,
                    tablet: *tablet,
                    namespace: namespace.clone(),
                    cursor,
                    allows_runs: true,
                };
                let reply = client.ask(&request, PAGE_TIMEOUT).await.map_err(host_error)?;
                let ControlReply::CutPage(Some(page)) = server::check_reply(self.cluster, reply)? else {
                    return Err(lost(format!(
                        "{source_server} has restarted, or the export has paused for too long"
                    )));
                };
                if !take(page.records).await? {
                    return Ok(());
                }
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }
}
