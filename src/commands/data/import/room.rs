//! Checks that the records of an import fit the quota and the disks.

use dkc_archive::growth::GrowthMeter;
use dkc_archive::import::Batch;
use dkc_archive::live::{size_in, size_request};
use dkc_base::ids::Namespace;
use dkc_cluster::control::{ControlReply, IMPORT_RECORDS};

use super::BATCH_TIMEOUT;
use crate::commands::data::Server;
use crate::errors::{CommandError, codes};
use crate::execution::operation::load::LoadTarget;
use crate::execution::session::Session;

/// The cluster before the import, and the growth by the records that were counted so far.
pub(super) struct RoomCheck {
    pub target: LoadTarget,
    /// The namespace of each database of the target.
    databases: Vec<Namespace>,
    pub meter: GrowthMeter,
    keeps_existing: bool,
    /// The present keys that the records replace.
    pub replaced: u64,
}

impl RoomCheck {
    pub(super) fn new(
        target: LoadTarget,
        databases: Vec<Namespace>,
        keeps_existing: bool,
        now_ms: u64,
    ) -> RoomCheck {
        RoomCheck {
            target,
            databases,
            meter: GrowthMeter::new(keeps_existing, now_ms),
            keeps_existing,
            replaced: 0,
        }
    }

    /// Counts records that are not stored yet, less the values that they replace.
    pub(super) async fn count(&mut self, server: &mut Server, batch: &Batch) -> Result<(), CommandError> {
        let namespace = &self.databases[batch.database as usize];
        for records in batch.records.chunks(IMPORT_RECORDS) {
            let request = size_request(namespace, records.iter().map(|record| &record.key));
            let replies = match server.request_control(&request, BATCH_TIMEOUT).await {
                Ok(ControlReply::Executed(replies)) => replies,
                Ok(_) => return Err(CommandError::bug("unexpected reply to a lookup of keys")),
                Err(error) if error.code == &codes::PROGRAM_TOO_OLD => Vec::new(),
                Err(error) => return Err(error.now_unchanged()),
            };
            // A key of unknown size counts as new, which can only overstate the growth.
            let mut sizes = replies.into_iter().map(|reply| size_in(reply).unwrap_or(0));
            for record in records {
                let present_bytes = sizes.next().unwrap_or(0);
                self.replaced += u64::from(present_bytes > 0 && !record.continues && !self.keeps_existing);
                self.meter.add(namespace, record, present_bytes);
            }
        }
        Ok(())
    }

    /// Checks the next batch of a pipe. Returns `true` once the operator has confirmed evictions.
    pub(super) async fn admit_batch(
        &mut self,
        session: &mut Session,
        server: &mut Server,
        batch: &Batch,
    ) -> Result<bool, CommandError> {
        self.count(server, batch).await?;
        let growth = self.meter.growth();
        if self.target.risks(&growth)?.confirm.is_none() {
            return Ok(false);
        }
        session.ui.warn("the size of a pipe is unknown, so its further records may evict all present keys");
        self.target.admit(session, &growth).await.map(|()| true)
    }
}
