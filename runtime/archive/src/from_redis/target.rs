//! Reads and writes the cluster's side of a migration, in batches.

use std::collections::BTreeMap;

use bytes::BytesMut;
use dkc_base::ids::Namespace;
use dkc_cluster::control::{
    Blob, ControlReply, ControlRequest, DataRequest, ExportedRecord, IMPORT_RECORDS, ImportGuard,
};
use dkc_kv::codec::{decode_reply, encode_command};
use dkc_kv::operation::Act;
use dkc_kv::rdb::file::SavedKey;
use dkc_kv::{Command, KEY_MAX_BYTES, Key, Operation, Operations, Reply, Value, Write};

use super::interface::{MigrateError, Options, Shell, SourceKey};
use crate::import::ImportLimits;
use crate::import::saved::Converter;

/// A request is sent when it reaches this size.
const REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// The answers of a transaction, or the reason why it has changed nothing.
pub(crate) type Answers = Result<Vec<Value>, String>;

pub(crate) struct Target<'m> {
    options: &'m Options,
    shell: &'m dyn Shell,
    /// The records and deletions that have not been sent yet. No key is in both.
    records: Vec<ExportedRecord>,
    records_database: u64,
    records_bytes: usize,
    deletions: Vec<SourceKey>,
    guard: Option<ImportGuard>,
    /// The keys of the source that the cluster cannot store, with the reason.
    pub left_out: BTreeMap<SourceKey, String>,
}

fn unexpected_reply(reply: &ControlReply) -> MigrateError {
    MigrateError::Refused(format!("unexpected reply of a server: {reply:?}"))
}

/// Combines operations on keys of one slot. The list must not be empty.
pub(crate) fn transaction(
    namespace: Namespace,
    watched: Vec<(bytes::Bytes, u64)>,
    all: Vec<Operation>,
) -> Command {
    let key = Key { namespace, bytes: all[0].key.clone() };
    Operations { key, watched: Some(watched), all }.into_command()
}

impl<'m> Target<'m> {
    pub(crate) fn new(options: &'m Options, shell: &'m dyn Shell) -> Target<'m> {
        let (records, deletions, left_out) = Default::default();
        Target {
            options,
            shell,
            records,
            records_database: 0,
            records_bytes: 0,
            deletions,
            guard: None,
            left_out,
        }
    }

    /// Returns the namespace of a database that moves.
    pub(crate) fn namespace(&self, database: u64) -> Namespace {
        self.options.namespace_of(database).expect("only databases that move reach the target")
    }

    pub(crate) fn count(&self, database: u64) -> Result<u64, MigrateError> {
        let request = DataRequest::Count { namespace: self.namespace(database) };
        match self.shell.ask(ControlRequest::Data(request))? {
            ControlReply::Data(Reply::Count { records, .. }) => Ok(records),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Deletes all keys of a database.
    pub(crate) fn empty(&self, database: u64) -> Result<(), MigrateError> {
        let flush = Command::Write(Write::Flush { namespace: self.namespace(database), after_ms: 0 });
        require_success(self.execute(&[flush])?)
    }

    /// Executes independent commands, and returns their answers in order.
    pub(crate) fn execute(&self, commands: &[Command]) -> Result<Vec<Answers>, MigrateError> {
        let (mut all, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (index, command) in commands.iter().enumerate() {
            let mut encoded = BytesMut::new();
            encode_command(command, &mut encoded);
            bytes += encoded.len();
            batch.push(Blob::compact(&encoded));
            if index + 1 == commands.len() || batch.len() == IMPORT_RECORDS || bytes >= REQUEST_BYTES {
                bytes = 0;
                match self.shell.ask(ControlRequest::Execute { commands: std::mem::take(&mut batch) })? {
                    ControlReply::Executed(replies) => {
                        all.extend(replies.into_iter().map(|reply| decode_answers(&reply?)))
                    }
                    other => return Err(unexpected_reply(&other)),
                }
            }
        }
        Ok(all)
    }

    /// Runs the same actions on each key.
    pub(crate) fn on_each(&self, keys: &[SourceKey], acts: &[Act]) -> Result<Vec<Answers>, MigrateError> {
        let command = |(database, key): &SourceKey| {
            let all = acts.iter().map(|act| Operation { key: key.clone(), act: act.clone() });
            transaction(self.namespace(*database), Vec::new(), all.collect())
        };
        self.execute(&keys.iter().map(command).collect::<Vec<_>>())
    }

    pub(crate) fn export(
        &self,
        database: u64,
        cursor: Option<String>,
    ) -> Result<(Vec<ExportedRecord>, Option<String>), MigrateError> {
        let (namespace, prefix) = (self.namespace(database), Blob::Text(String::new()));
        match self.shell.ask(ControlRequest::Export { namespace, prefix, cursor })? {
            ControlReply::Exported { records, next } => Ok((records, next)),
            other => Err(unexpected_reply(&other)),
        }
    }

    pub(crate) fn limits(&self) -> ImportLimits {
        ImportLimits { database: None, value_max_bytes: self.options.value_max_bytes, now_ms: 0 }
    }

    /// Replaces a key, or deletes it for `None` or for a value that the cluster cannot store. Returns whether
    /// the key is left out. Call `Migration::finish` before the key is used or replaced again.
    pub(crate) fn replace(&mut self, key: SourceKey, value: Option<SavedKey>) -> Result<bool, MigrateError> {
        let records = match value.map(|saved| self.limits().records(saved)) {
            Some(Ok(records)) => records,
            refused => {
                self.deletions.extend((key.1.len() <= KEY_MAX_BYTES).then(|| key.clone()));
                match refused.and_then(Result::err) {
                    Some(reason) => self.left_out.insert(key.clone(), reason),
                    None => self.left_out.remove(&key),
                };
                return Ok(self.left_out.contains_key(&key));
            }
        };
        self.left_out.remove(&key);
        for record in records {
            if self.records.len() == IMPORT_RECORDS
                || self.records_bytes >= REQUEST_BYTES
                || self.records_database != key.0
            {
                self.send_records()?;
            }
            self.records_database = key.0;
            self.records_bytes += record.size_bytes();
            self.records.push(record);
        }
        Ok(false)
    }

    fn send_records(&mut self) -> Result<(), MigrateError> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.shell.check_stop()?;
        let (namespace, records) = (self.namespace(self.records_database), std::mem::take(&mut self.records));
        self.records_bytes = 0;
        let request = ControlRequest::guarded_import(namespace, records, false, self.guard.take());
        if let ControlReply::ImportedGuarded { guard, .. } = self.shell.ask(request)? {
            self.guard = Some(guard);
        }
        Ok(())
    }

    pub(crate) fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Sends the replacements that are still buffered. Only `Migration::finish` may call this.
    pub(crate) fn finish(&mut self) -> Result<(), MigrateError> {
        self.send_records()?;
        let (keys, delete) =
            (std::mem::take(&mut self.deletions), crate::import::step::delete(&Default::default()).act);
        require_success(self.on_each(&keys, &[delete])?)
    }

    /// Describes the keys that were left out, with one line for each reason.
    pub(crate) fn describe_left_out(&self) -> Vec<String> {
        let mut report = Converter::new(self.limits());
        self.left_out.iter().for_each(|((_, key), reason)| report.note(key, reason.clone()));
        report.left_out()
    }
}

/// Decodes a reply. A transaction that was not run because of a watched key has no answers.
fn decode_answers(encoded: &Blob) -> Answers {
    let encoded = encoded.to_bytes().map_err(|error| error.to_string())?;
    match decode_reply(&encoded.into()).map_err(|error| error.to_string())? {
        Reply::Value(Value::Array(answers)) => Ok(answers),
        Reply::Value(Value::NilArray) | Reply::Done => Ok(Vec::new()),
        Reply::Value(Value::Fault(fault)) => Err(fault.to_string()),
        Reply::Value(Value::Error(reason)) => Err(String::from_utf8_lossy(&reason).into_owned()),
        other => Err(format!("unexpected reply: {other:?}")),
    }
}

fn require_success(outcomes: Vec<Answers>) -> Result<(), MigrateError> {
    outcomes.into_iter().try_for_each(|answers| answers.map(drop)).map_err(MigrateError::Refused)
}
