//! Sends the batches of an import to a server.

use std::collections::HashSet;
use std::hash::BuildHasher;

use dkc_archive::table_load::TableLoader;
use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedRecord, ImportGuard};

use super::{Args, BATCH_TIMEOUT, Existing, Server, word};
use crate::errors::CommandError;

/// Counts the records that were stored and the existing keys that were kept.
pub(super) struct Import<'s> {
    pub server: &'s mut Server,
    pub args: &'s Args,
    pub existing: Existing,
    /// The namespace of the present batch, which is one of the target's Redis databases.
    pub namespace: Namespace,
    tables: TableLoader,
    guard: Option<ImportGuard>,
    /// The last record's key already existed and was kept, so its continuation records are skipped.
    is_kept: bool,
    /// With [`Existing::Reported`], the hashes of the keys that this import has stored. It may replace those.
    own_keys: HashSet<u64>,
    pub stored: u64,
    pub kept: u64,
}

impl<'s> Import<'s> {
    pub(crate) async fn new(
        server: &'s mut Server,
        args: &'s Args,
        existing: Existing,
    ) -> Result<Import<'s>, CommandError> {
        let reply = server.request_control(&ControlRequest::Ring, BATCH_TIMEOUT).await;
        let tables = match reply.map_err(CommandError::now_unchanged)? {
            ControlReply::Ring(Some(ring)) => TableLoader::new(&ring),
            _ => TableLoader::default(),
        };
        Ok(Import {
            tables,
            namespace: server.namespace.clone(),
            server,
            args,
            existing,
            guard: None,
            is_kept: false,
            own_keys: HashSet::new(),
            stored: 0,
            kept: 0,
        })
    }

    /// Stores a batch. It may call `meanwhile` while the server works.
    pub(crate) async fn store(
        &mut self,
        mut records: Vec<ExportedRecord>,
        meanwhile: impl FnOnce(),
    ) -> Result<(), CommandError> {
        if self.is_kept {
            let continuing = records.iter().take_while(|record| record.continues).count();
            records.drain(..continuing);
        }
        let mut meanwhile = Some(meanwhile);
        let mut meanwhile = || meanwhile.take().into_iter().for_each(|work| work());
        while !records.is_empty() {
            let (count, replaces) = match self.existing {
                Existing::Reported => self.leading_run(&records),
                existing => (records.len(), existing == Existing::Replaced),
            };
            let rest = records.split_off(count);
            self.send(records, replaces, &mut meanwhile).await?;
            records = rest;
        }
        Ok(())
    }

    /// Counts the leading records that can share a request. Also returns whether this import has stored their
    /// keys, and so may replace them.
    fn leading_run(&mut self, records: &[ExportedRecord]) -> (usize, bool) {
        let is_own = self.own_keys.contains(&self.hash(&records[0].key));
        let belongs = |record: &&ExportedRecord| {
            let hash = self.hash(&record.key);
            if is_own { self.own_keys.contains(&hash) } else { self.own_keys.insert(hash) }
        };
        (records.iter().take_while(belongs).count(), is_own)
    }

    fn hash(&self, key: &Blob) -> u64 {
        self.own_keys.hasher().hash_one((self.namespace.as_str(), key.to_bytes().unwrap_or_default()))
    }

    async fn send(
        &mut self,
        mut records: Vec<ExportedRecord>,
        replaces: bool,
        meanwhile: &mut dyn FnMut(),
    ) -> Result<(), CommandError> {
        let (count, last, guard) =
            (records.len(), records.last().map(|it| it.key.clone()), self.guard.take());
        if let Some(load) = self.tables.tables_of(&self.namespace, &records, !replaces) {
            let reply = self.request(&load.request, count, meanwhile).await?;
            self.tables.remove_loaded(load, &reply, &mut records);
        }
        let mut kept = Vec::new();
        if !records.is_empty() {
            let request = ControlRequest::guarded_import(self.namespace.clone(), records, !replaces, guard);
            (kept, self.guard) = match self.request(&request, count, meanwhile).await? {
                ControlReply::Imported { kept } => (kept, None),
                ControlReply::ImportedGuarded { kept, guard } => (kept, Some(guard)),
                other => return Err(CommandError::bug(format!("unexpected reply to an import: {other:?}"))),
            };
        }
        for key in &kept {
            self.own_keys.remove(&self.hash(key));
        }
        self.is_kept = last.is_some_and(|last| kept.contains(&last));
        self.kept += kept.len() as u64;
        self.stored += (count - kept.len()) as u64;
        Ok(())
    }

    /// Sends a request that stores some of the next `count` records.
    async fn request(
        &mut self,
        request: &ControlRequest,
        count: usize,
        meanwhile: &mut dyn FnMut(),
    ) -> Result<ControlReply, CommandError> {
        self.server.request_while(request, BATCH_TIMEOUT, meanwhile).await.map_err(|error| {
            let state = format!("{} records are stored, and perhaps some of the next {count}", self.stored);
            error.now(state).next(self.repeat_advice())
        })
    }

    /// Returns the line that repeats this import. `Server::with_scope` adds any namespace but the default.
    fn repeat_advice(&self) -> String {
        let mut line = format!("data import {}", word(&self.args.file.to_string_lossy()));
        if self.server.namespace == Namespace::default() {
            line += " --namespace default";
        }
        line.extend(self.args.database.map(|number| format!(" --database {number}")));
        line.extend(self.args.with_functions.then_some(" --with-functions"));
        if self.args.keep_existing || self.kept > 0 {
            line += " --keep-existing     (first delete any large collection that is incomplete)";
        } else {
            line += &format!(" --confirm {}     (replaces existing keys)", self.server.cluster);
        }
        line
    }
}
