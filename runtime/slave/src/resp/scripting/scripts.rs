//! Caches Lua scripts by digest, and adds the source to each call. A connection to a server sends each source
//! only once (`dkc_cluster::wire::sources`). A restart in place keeps the cache. After any other start,
//! clients load their scripts again when they get `NOSCRIPT`, as with Redis.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::channels::Message;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Operation, Value, channels};
use dkc_resp::slave::ScriptVerb;
use dkc_router::RouteError;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use crate::memory::MemoryShare;
use crate::resp::Resp;

/// The size limit for the script cache of one pair. Beyond it, the cache evicts scripts. It prefers rarely
/// used ones, but promises no strict order. `EVALSHA` of an evicted script fails with `NOSCRIPT`.
const CACHE_MAX_BYTES: u64 = 16 * 1024 * 1024;
const EXPECTED_SCRIPTS: usize = 100;
/// The estimated overhead of a cached script, in addition to its source.
const ENTRY_BYTES: u64 = 200;
/// Larger scripts are refused, because the slave compiles a script on a thread that also serves other
/// connections.
const SOURCE_MAX_BYTES: usize = 1024 * 1024;

/// The most scripts and libraries for which a pair caches whether they may call `PUBLISH`. After an
/// eviction, the slave searches the source again.
const PUBLISH_CACHE_MAX: usize = 1024;

struct SizeWeighter;

impl Weighter<Bytes, Bytes> for SizeWeighter {
    fn weight(&self, _: &Bytes, source: &Bytes) -> u64 {
        ENTRY_BYTES + source.len() as u64
    }
}

/// The script sources of one pair, and whether each may call `PUBLISH`. Both caches are keyed by digest.
pub struct Scripts {
    sources: Mutex<Cache<Bytes, Bytes, SizeWeighter>>,
    may_publish: Mutex<Cache<Bytes, bool>>,
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts {
            sources: Mutex::new(Cache::with_weighter(EXPECTED_SCRIPTS, CACHE_MAX_BYTES, SizeWeighter)),
            may_publish: Mutex::new(Cache::new(PUBLISH_CACHE_MAX)),
        }
    }
}

impl Scripts {
    fn source(&self, digest: &[u8]) -> Option<Bytes> {
        self.sources.lock().get(digest).cloned()
    }

    /// Returns the digest and the source of each cached script.
    pub fn cached(&self) -> Vec<(Bytes, Bytes)> {
        self.sources.lock().iter().map(|(digest, source)| (digest.clone(), source.clone())).collect()
    }

    /// Caches a script that the slave's previous program has checked.
    pub fn restore(&self, digest: Bytes, source: Bytes) {
        self.sources.lock().insert(digest, source);
    }

    /// Returns whether the script may call `PUBLISH`. The result is cached.
    pub fn may_publish(&self, script: &Script) -> bool {
        // If a transaction calls a script several times, only the first call carries the source. The result
        // for that call covers the later ones.
        if script.source.is_empty() {
            return false;
        }
        let known = self.may_publish.lock().get(&script.digest).copied();
        known.unwrap_or_else(|| {
            let may_publish = dkc_script::may_publish(&script.source);
            // Copy the digest, because a slice would keep the connection's input buffer alive.
            self.may_publish.lock().insert(Bytes::copy_from_slice(&script.digest), may_publish);
            may_publish
        })
    }

    /// Checks that a script compiles and is not too large, caches it, and returns its digest.
    fn load(&self, source: &[u8]) -> Result<Bytes, String> {
        if source.len() > SOURCE_MAX_BYTES {
            return Err(format!("ERR a script has at most {SOURCE_MAX_BYTES} bytes"));
        }
        let digest = dkc_script::digest(source);
        if self.source(&digest).is_none() {
            dkc_script::check(source)?;
            self.sources.lock().insert(digest.clone(), Bytes::copy_from_slice(source));
        }
        Ok(digest)
    }

    /// Executes `SCRIPT LOAD`, `SCRIPT EXISTS` or `SCRIPT FLUSH`.
    pub fn answer(&self, verb: ScriptVerb, words: &[Bytes]) -> Result<Value, String> {
        Ok(match verb {
            ScriptVerb::Load => Value::Text(self.load(&words[0])?),
            ScriptVerb::Exists => Value::Array(
                words
                    .iter()
                    .map(|digest| Value::flag(self.source(&digest.to_ascii_lowercase()).is_some()))
                    .collect(),
            ),
            ScriptVerb::Flush => {
                self.sources.lock().clear();
                Value::OKAY
            }
        })
    }
}

impl Resp {
    pub(crate) fn script_operation(
        &self,
        mut script: Box<Script>,
        is_by_digest: bool,
    ) -> Result<Operation, String> {
        let scripts = &self.service.common.scripts;
        if let Some(name) = script.caller.function.clone() {
            self.resolve_function_call(&mut script, &name)?;
        } else if is_by_digest {
            script.source =
                scripts.source(&script.digest).ok_or("NOSCRIPT No matching script. Please use EVAL.")?;
        } else {
            script.digest = scripts.load(&script.source)?;
        }
        let user = self.user.as_ref().map(|(_, user)| &**user);
        script.caller.rights = crate::disabled_commands::script_rights(user);
        script.caller.has_upstream = self.service.upstream.is_some();
        if self.is_monitored() {
            script.ask_for_trace();
        }
        Ok(Operation { key: script.keys.first().cloned().unwrap_or_default(), act: Act::Script(script) })
    }

    pub(crate) async fn run_script(
        &self,
        operation: Operation,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let answer = self.run(operation, share).await?;
        Ok(self.end_script(answer, share).await)
    }

    /// Returns the script's result, after publishing the pub/sub messages that the script left to the slave
    /// because the channels are in another slot. Returns an error instead if one of them fails.
    pub(crate) async fn end_script(&self, answer: Value, share: &Arc<MemoryShare>) -> Value {
        self.feed_monitors_script(&answer);
        self.count_undeclared_keys(&answer, None);
        let (returned, unpublished) = Script::unpack(answer);
        for message in unpublished {
            if let failed @ Value::Error(_) = self.publish_deferred(message, share).await {
                return failed;
            }
        }
        returned
    }

    /// Publishes a message of a script or transaction that ran in a different slot from the channels.
    pub(crate) async fn publish_deferred(&self, message: Message, share: &Arc<MemoryShare>) -> Value {
        let published = self.run(Operation { key: channels::KEY, act: Act::Publish(message) }, share).await;
        published.unwrap_or_else(|error| crate::resp::barriers::publish_failed_reply(&error))
    }
}
