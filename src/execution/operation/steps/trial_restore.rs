//! Restores a backup into the scratch server of `backup test`, and reads the result back. It needs no plan
//! and no journal, because an interrupted test discards the server.

use std::collections::BTreeMap;

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Endpoint;
use dkc_kv::layout::RECORDS;
use dkc_platform::clock::now_ms;

use super::StepError;
use super::backup::{PAGE_TIMEOUT, SNAPSHOT_TIMEOUT, new_snapshot_id, unexpected_reply};
use super::servers::Servers;
use crate::execution::session::Session;
use dkc_archive::contents::Contents;
use dkc_archive::{Backup, Chunk, Pieces, Selection};

/// Runs the step of a real restore on the only server of a cluster, and returns the server's contents.
/// `checked` must have the pieces of every file of the backup, by the file's checksum.
pub(crate) async fn trial_restore(
    scratch: &Session,
    inventory: &Inventory,
    server: &Endpoint,
    backup: &Backup,
    checked: &BTreeMap<String, Pieces>,
    on_progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<Contents, StepError> {
    let servers = Servers {
        operation: "backup-test",
        endpoints: std::slice::from_ref(server),
        inventory,
        fleet: &scratch.fleet,
        interrupt: &scratch.interrupt,
        authority_dir: &scratch.store.authority_dir(),
        on_progress,
        on_warning: &|_| {},
    };
    let pieces = |chunk: &Chunk| Ok(checked[&chunk.sha256].clone());
    servers.restore_selected(backup, Selection::default(), backup.manifest.records(), pieces).await?;
    let reply = servers.ask_any(&ControlRequest::Cut { id: new_snapshot_id() }, SNAPSHOT_TIMEOUT).await?;
    let ControlReply::Cut { id, parts, .. } = reply else {
        return Err(unexpected_reply("a snapshot", &reply));
    };
    // The server has this machine's clock, so its snapshot has every key that is still live now.
    let (mut contents, mut records) = (Contents::at(now_ms()), 0);
    let mut client = servers.client(server).await?;
    for part in parts {
        let mut cursor = None;
        loop {
            servers.stop_if_requested()?;
            let request = ControlRequest::CutPage { id, tablet: part.tablet, cursor };
            let page = match client.ask(&request, PAGE_TIMEOUT).await? {
                ControlReply::CutPage(Some(page)) => page,
                other => return Err(unexpected_reply("a page of a snapshot", &other)),
            };
            for record in page.records.iter().filter(|_| page.namespace.as_str() != RECORDS) {
                contents.add(&page.namespace, record).map_err(StepError::Refused)?;
            }
            records += page.records.len();
            on_progress(&format!("{records} records read back"));
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(contents)
}
