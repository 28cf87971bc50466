//! Caches the ACL users or the function libraries of a pair's namespace (`dkc_resp::settings`). They are read
//! on demand, so a pair with neither named users nor new connections causes no load on the servers.
//!
//! *Invariant:* a command uses a cached copy only if it is less than [`TTL`] old, and otherwise reads from
//! the cluster first. The copy includes every change made through this pair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ordering::Gather;
use dkc_kv::operation::{Act, HashAct, KeyAct};
use dkc_kv::{Key, Operation, Operations, Value};
use dkc_resp::settings::MAX_BYTES;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::answer::{error_message, value_of};
use super::{CommandResult, Resp};
use crate::protocol::Service;

const TTL: Duration = Duration::from_secs(1);
/// The most attempts to change the users or libraries while other clients change them too. After that, the
/// client gets `TRYAGAIN`.
const ATTEMPTS_MAX: usize = 16;

/// A value that is stored as text in one field of a hash, such as a user or a library.
pub(crate) trait Setting: PartialEq {
    /// The key of the hash that holds all values of this type.
    const KEY: &'static str;
    fn of_text(text: &str) -> Self;
    fn text(&self) -> String;
}

pub(crate) type SettingsByName<T> = BTreeMap<String, Arc<T>>;

struct SettingsSnapshot<T> {
    requested_at: Instant,
    /// The router's `connected_since` before the read. A cluster that was created again repeats `version`.
    connected_since: Option<Instant>,
    version: u64,
    all: Arc<SettingsByName<T>>,
}

#[derive(Default)]
pub(crate) struct Settings<T> {
    last: Mutex<Option<SettingsSnapshot<T>>>,
    /// Makes callers take turns to read from the cluster, so that waiting callers can share one read. A
    /// caller reuses another's result only if that read began after its own call. After waiting one second
    /// (`TTL`) for the lock, a caller reads without it.
    read_lock: tokio::sync::Mutex<()>,
}

impl<T: Setting> Settings<T> {
    pub(crate) fn if_fresh(&self) -> Option<Arc<SettingsByName<T>>> {
        self.last
            .lock()
            .as_ref()
            .filter(|last| last.requested_at.elapsed() < TTL)
            .map(|last| last.all.clone())
    }

    /// Returns the cached copy, regardless of its age.
    pub(crate) fn if_known(&self) -> Option<Arc<SettingsByName<T>>> {
        self.last.lock().as_ref().map(|last| last.all.clone())
    }

    /// Returns a copy that includes every change completed before this call.
    pub(crate) async fn latest(&self, service: &Service<Resp>) -> Result<Arc<SettingsByName<T>>, String> {
        Ok(self.read(service).await?.1)
    }

    async fn read(&self, service: &Service<Resp>) -> Result<(u64, Arc<SettingsByName<T>>), String> {
        let wanted = Instant::now();
        // After the timeout, read without the lock. Otherwise, while the cluster is down, each caller would
        // wait for the request deadlines of all callers before it.
        let _turn = tokio::time::timeout(TTL, self.read_lock.lock()).await;
        let known = self
            .last
            .lock()
            .as_ref()
            .map(|last| (last.requested_at, last.connected_since, last.version, last.all.clone()));
        let connected_since = service.router.connected_since();
        let (requested_at, of_version) = (Instant::now(), || Act::Key(KeyAct::Version));
        let (version, all) = match known {
            Some((since, _, version, all)) if since > wanted => return Ok((version, all)),
            Some((_, Some(period), version, all))
                if Self::run(service, None, vec![of_version()]).await?
                    == [Value::Integer(version as i64)]
                    && service.router.connected_since() == Some(period) =>
            {
                (version, all)
            }
            _ => match &Self::run(service, None, vec![of_version(), Act::Hash(HashAct::All)]).await?[..] {
                [Value::Integer(version), Value::Map(all)] => {
                    (*version as u64, Arc::new(all.chunks(2).filter_map(parse_entry).gather()))
                }
                _ => {
                    return Err(format!(
                        "ERR the key {} of {} is no hash",
                        T::KEY,
                        service.namespace.settings()
                    ));
                }
            },
        };
        let mut last = self.last.lock();
        if last.as_ref().is_none_or(|last| last.requested_at <= requested_at) {
            *last = Some(SettingsSnapshot { requested_at, connected_since, version, all: all.clone() });
        }
        Ok((version, all))
    }

    /// Runs the actions as one transaction on the hash that stores the users or libraries. If `version` is
    /// given and the hash has a different version, nothing runs and the result is empty.
    async fn run(
        service: &Service<Resp>,
        version: Option<u64>,
        acts: Vec<Act>,
    ) -> Result<Vec<Value>, String> {
        let key = Key { namespace: service.serving_name().settings(), bytes: T::KEY.into() };
        let watched = Some(version.map(|version| (key.bytes.clone(), version)).into_iter().collect());
        let all = acts.into_iter().map(|act| Operation { key: key.bytes.clone(), act }).collect();
        match value_of(service.router.execute(Operations { key, watched, all }.into_command()).await) {
            Ok(Value::Array(answers)) => Ok(answers),
            Ok(_) => Ok(Vec::new()),
            Err(error) => Err(error_message(&error)),
        }
    }

    /// Applies `change` to the users or libraries stored in the cluster, atomically. It starts over if
    /// another client has changed them in the meantime, so `change` may run several times.
    pub(crate) async fn change(
        &self,
        service: &Service<Resp>,
        change: impl Fn(&mut SettingsByName<T>) -> CommandResult,
    ) -> CommandResult {
        for _ in 0..ATTEMPTS_MAX {
            let (version, before) = self.read(service).await?;
            let mut after = SettingsByName::clone(&before);
            let result = change(&mut after)?;
            let fields: Vec<Bytes> = before
                .keys()
                .filter(|name| !after.contains_key(*name))
                .map(|name| name.clone().into())
                .collect();
            let changed = after.iter().filter(|(name, value)| before.get(*name) != Some(value));
            let pairs: Vec<(Bytes, Bytes)> =
                changed.map(|(name, value)| (name.clone().into(), value.text().into())).collect();
            if after.values().map(|value| value.text().len()).sum::<usize>() > MAX_BYTES
                || pairs.iter().any(|(_, text)| text.len() > service.value_max_bytes)
            {
                return Err(format!(
                    "TOOLARGE {} have at most value_max_bytes each, and {MAX_BYTES} bytes together",
                    T::KEY
                ));
            }
            let acts = [
                (!fields.is_empty()).then_some(HashAct::Delete { fields }),
                (!pairs.is_empty()).then_some(HashAct::Set { pairs, says_okay: true }),
            ];
            let acts: Vec<Act> = acts.into_iter().flatten().map(Act::Hash).collect();
            if acts.is_empty() || !Self::run(service, Some(version), acts).await?.is_empty() {
                if self.read(service).await.is_err() {
                    *self.last.lock() = None;
                }
                return Ok(result);
            }
        }
        Err(format!("TRYAGAIN others change the {} at the same time", T::KEY))
    }
}

fn parse_entry<T: Setting>(pair: &[Value]) -> Option<(String, Arc<T>)> {
    let [Value::Text(name), Value::Text(text)] = pair else { return None };
    Some((String::from_utf8_lossy(name).into(), Arc::new(T::of_text(&String::from_utf8_lossy(text)))))
}
