//! Stores the records that were fetched from an upstream in the cluster.

use std::time::Duration;

use bytes::Bytes;
use dkc_cluster::ring::upstream_marks;
use dkc_kv::operation::{Act, CompoundAct, Content, KeyAct};
use dkc_kv::{Command, Expiry, Key, Operation, Operations, Refusal, Reply, StoreMode, Value, Write};
use dkc_platform::clock::of_servers;
use dkc_router::{Call, RouteError};

use super::{FetchReport, STAGED, UnsettledKey, Upstream, UpstreamRecord, with_definite_error, write_call};
use crate::statistics::add;

const STAGED_TTL: Duration = Duration::from_secs(60);

/// An item that is stored under a temporary name until a transaction renames it.
struct StagedItem {
    name: Bytes,
    version: u64,
}

impl Upstream {
    /// Stores the records that were fetched from the upstream. A record is not stored if the cluster
    /// meanwhile has its key, or the key's mark, a hidden key which records that a client wrote or deleted
    /// the key. Returns the keys that lost such a race. The caller must check them again.
    pub(super) async fn store(
        &self,
        found: Vec<(UnsettledKey, UpstreamRecord)>,
        to_mark: &mut Vec<UnsettledKey>,
        fetched: &mut FetchReport,
    ) -> Vec<UnsettledKey> {
        let staged = self.stage(&found).await;
        let mut ready = Vec::new();
        for ((wanted, held), staged) in found.into_iter().zip(staged) {
            match staged {
                Ok(staged) => ready.push((wanted, held, staged)),
                Err(error) => drop(fetched.failed.insert(wanted.key, error)),
            }
        }
        let now_ms = of_servers::now_ms();
        let call = |(wanted, held, staged): &(UnsettledKey, UpstreamRecord, Option<StagedItem>)| {
            store_if_absent(wanted, held, staged.as_ref(), now_ms)
        };
        let outcomes = self.router.execute_all(ready.iter().map(call).collect()).await;
        let mut unknown = Vec::new();
        for ((wanted, ..), outcome) in ready.into_iter().zip(outcomes) {
            let not_taken = |reason: &str| {
                add(&self.counters.upstream_failed, 1);
                RouteError::Refused(self.import_error(reason))
            };
            let error = match with_definite_error(outcome) {
                Ok(Reply::Value(Value::Array(parts))) => match parts.first() {
                    Some(Value::Fault(fault)) => not_taken(&fault.to_string()),
                    Some(Value::Error(reason)) => not_taken(&String::from_utf8_lossy(reason)),
                    _ => {
                        add(&self.counters.upstream_stored, 1);
                        fetched.record_present(wanted, to_mark);
                        continue;
                    }
                },
                Ok(Reply::Value(Value::Error(reason))) => not_taken(&String::from_utf8_lossy(&reason)),
                Ok(_) => {
                    unknown.push(wanted);
                    continue;
                }
                // The cluster refuses the value, for example because it is too large for one write. The slave
                // adds an explanation, except to out-of-space errors, which clients recognise by the prefix
                // `OOM`.
                Err(RouteError::Refused(reason)) if !Refusal::of(&reason).is_for_space() => {
                    not_taken(&reason)
                }
                Err(error) => error,
            };
            fetched.failed.insert(wanted.key, error);
        }
        unknown
    }

    /// Stores the memcached items with non-zero flags under temporary names in their keys' slots. Only
    /// memcached's store command can write flags, and it cannot be part of the transaction of
    /// `store_if_absent`. That transaction therefore renames the temporary item to its real key.
    async fn stage(
        &self,
        found: &[(UnsettledKey, UpstreamRecord)],
    ) -> Vec<Result<Option<StagedItem>, RouteError>> {
        let mut staged: Vec<_> = found.iter().map(|_| Ok(None)).collect();
        let (mut positions, mut calls) = (Vec::new(), Vec::new());
        for (at, (wanted, held)) in found.iter().enumerate() {
            let (UpstreamRecord { flags: flags @ 1.., content: Content::String(value), .. }, Some(name)) =
                (held, upstream_marks::name(&wanted.key.bytes, STAGED))
            else {
                continue;
            };
            let key = Key { namespace: wanted.key.namespace.clone(), bytes: name.clone() };
            let expiry = Expiry::After(STAGED_TTL.as_millis() as u64);
            let (mode, flags, value) = (StoreMode::Set, *flags, value.clone());
            positions.push((at, name));
            calls.push(Call::from(Command::Write(Write::Store { key, mode, flags, expiry, value })));
        }
        for ((at, name), outcome) in positions.into_iter().zip(self.router.execute_all(calls).await) {
            staged[at] = match with_definite_error(outcome) {
                Ok(Reply::Stored { version }) => Ok(Some(StagedItem { name, version })),
                Ok(_) => Err(RouteError::Refused(self.import_error("it is too large"))),
                Err(error) => Err(error),
            };
        }
        staged
    }
}

/// Returns the transaction that stores a fetched record, unless the cluster has its key or the key's mark
/// (the hidden record that a client wrote or deleted it). If `staged` names a temporary copy of the record,
/// the transaction renames that copy to the key.
fn store_if_absent(
    wanted: &UnsettledKey,
    held: &UpstreamRecord,
    staged: Option<&StagedItem>,
    now_ms: u64,
) -> Call {
    let mut watched = vec![(wanted.key.bytes.clone(), 0), (wanted.mark.clone(), 0)];
    let expiry = match held.expires_at_ms {
        None => Expiry::Never,
        Some(until_ms) => Expiry::After(until_ms.saturating_sub(now_ms)),
    };
    let on_key = |act| Operation { key: wanted.key.bytes.clone(), act: Act::Key(act) };
    // This transaction must not write the key's mark, which stops fetches from the upstream. If the cluster
    // refuses the value, a later command must be able to fetch it again.
    let all = match staged {
        Some(StagedItem { name, version }) => {
            watched.push((name.clone(), *version));
            let to = wanted.key.bytes.clone();
            let rename = Act::Key(KeyAct::Rename { to, only_if_absent: true });
            let expire = match expiry {
                Expiry::Never => KeyAct::Persist,
                expiry => KeyAct::Expire { expiry, condition: None },
            };
            vec![Operation { key: name.clone(), act: rename }, on_key(expire)]
        }
        None if held.field_expiries.is_empty() => {
            vec![on_key(KeyAct::Restore { content: held.content.clone(), expiry, replaces: false })]
        }
        None => {
            let (content, field_expiries) = (held.content.clone(), held.field_expiries.clone());
            let act =
                CompoundAct::RestoreExpiringHash { content, field_expiries, expiry, replaces: false }.into();
            vec![Operation { key: wanted.key.bytes.clone(), act }]
        }
    };
    write_call(Operations { key: wanted.key.clone(), watched: Some(watched), all })
}
