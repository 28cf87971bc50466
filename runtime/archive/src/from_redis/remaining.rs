//! Copies the keys that a pair with an upstream has not fetched yet, while applications use the namespace.
//!
//! *Invariant:* as in the slave (`runtime/slave/src/upstream/`), a value is stored only if neither its key
//! nor the key's mark exists, and the log entry that stores it checks both. So it never replaces a later
//! write and never revives a deleted key.

use bytes::Bytes;
use dkc_base::text::count;
use dkc_cluster::ring::upstream_marks;
use dkc_kv::operation::{Act, FieldAct, KeyAct};
use dkc_kv::rdb::file::SavedKey;
use dkc_kv::{Command, Expiry, Operation, RESTORE_MAX_BYTES, Refusal, Value};

use super::interface::{MigrateError, Report, SourceKey};
use super::migration::Migration;
use super::source::KeyScan;
use super::target::{Target, transaction};
use super::verdict::require_keys;

/// The values that were fetched are stored once they reach this size.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

pub(crate) fn copy(migration: &mut Migration<'_>) -> Result<Report, MigrateError> {
    let (databases, total) = migration.moving_databases()?;
    let (mut scan, mut seen, mut batch) =
        (KeyScan::new(&migration.source, databases.into_iter()), 0, Batch::default());
    migration.shell.begin("copy", total);
    while let Some(keys) = scan.next_page(&mut migration.source)? {
        migration.shell.check_stop()?;
        seen += keys.len() as u64;
        let Migration { source, target, .. } = migration;
        source.fetch(unsettled_keys(target, keys)?, false, &mut |fetched| {
            fetched.value.map_or(Ok(()), |saved| batch.add(target, saved))
        })?;
        batch.send(target)?;
        migration.shell.advance(seen.min(total), format!("keys, {} stored", batch.stored));
    }
    migration.shell.end(format!("{}, {} stored", count(seen, "key"), batch.stored));
    migration.source.health()?;
    let left_out = migration.left_out()?;
    if seen == 0 && left_out.is_empty() {
        require_keys(migration)?;
    }
    Ok(Report { keys: batch.stored, left_out })
}

/// Returns why a key cannot be stored, as a phrase that can follow the word "keys".
pub(crate) fn refusal(target: &Target<'_>, saved: &SavedKey) -> Option<String> {
    match saved.content.as_ref().map_or(0, |content| content.size_bytes()) {
        0..=RESTORE_MAX_BYTES => target.limits().records(saved.clone()).err(),
        _ => Some(format!("of more than {RESTORE_MAX_BYTES} bytes, which cannot be stored in one step")),
    }
}

fn upstream_mark_key(key: &[u8]) -> Option<Bytes> {
    upstream_marks::name(key, upstream_marks::MARK).filter(|_| !key.is_empty())
}

/// Returns the keys for which the cluster has neither a value nor a mark.
pub(crate) fn unsettled_keys(
    target: &mut Target<'_>,
    keys: Vec<SourceKey>,
) -> Result<Vec<SourceKey>, MigrateError> {
    let (mut queried, mut checks) = (Vec::new(), Vec::new());
    for key in keys {
        let Some(mark) = upstream_mark_key(&key.1) else {
            target.left_out.insert(key, "with a name that is empty or too long".into());
            continue;
        };
        let check = Operation { key: key.1.clone(), act: KeyAct::Exists { others: vec![mark] }.into() };
        checks.push(transaction(target.namespace(key.0), Vec::new(), vec![check]));
        queried.push(key);
    }
    let mut answers = target.execute(&checks)?.into_iter();
    queried.retain(|_| {
        !matches!(answers.next().as_ref().map(Result::as_deref), Some(Ok([Value::Integer(1..)])))
    });
    Ok(queried)
}

#[derive(Default)]
struct Batch {
    keys: Vec<SourceKey>,
    writes: Vec<Command>,
    bytes: usize,
    stored: u64,
}

impl Batch {
    fn add(&mut self, target: &mut Target<'_>, saved: SavedKey) -> Result<(), MigrateError> {
        let key = (saved.database, saved.key.clone());
        let bytes = saved.content.as_ref().map_or(0, |content| content.size_bytes());
        let refusal = refusal(target, &saved);
        let (None, Some(content)) = (&refusal, saved.content) else {
            target.left_out.extend(refusal.map(|reason| (key, reason)));
            return Ok(());
        };
        let expiry = saved.expires_at_ms.map_or(Expiry::Never, Expiry::At);
        let restore = Act::Key(KeyAct::Restore { content, expiry, replaces: false });
        let expire = |(field, at_ms)| Act::Fields(vec![field], FieldAct::Expire(Expiry::At(at_ms), None));
        let acts = std::iter::once(restore).chain(saved.field_expiries.into_iter().map(expire));
        let absent =
            [Some(key.1.clone()), upstream_mark_key(&key.1)].into_iter().flatten().map(|name| (name, 0));
        let all = acts.map(|act| Operation { key: key.1.clone(), act }).collect();
        self.writes.push(transaction(target.namespace(key.0), absent.collect(), all));
        self.keys.push(key);
        self.bytes += bytes;
        if self.bytes >= BATCH_BYTES { self.send(target) } else { Ok(()) }
    }

    fn send(&mut self, target: &mut Target<'_>) -> Result<(), MigrateError> {
        let outcomes = target.execute(&std::mem::take(&mut self.writes))?;
        self.bytes = 0;
        for (key, answers) in self.keys.drain(..).zip(outcomes) {
            let reason = match answers.as_deref() {
                // An application has used the key in the meantime.
                Ok([]) => continue,
                Ok([first, ..]) if *first == Value::OKAY => {
                    self.stored += 1;
                    continue;
                }
                Err(reason) if Refusal::of(reason).is_for_space() => {
                    return Err(MigrateError::Refused(reason.clone()));
                }
                Err(reason) => reason.clone(),
                Ok([Value::Fault(fault), ..]) => fault.to_string(),
                Ok(other) => format!("{other:?}"),
            };
            target.left_out.insert(key, format!("that the cluster has refused ({reason})"));
        }
        Ok(())
    }
}
