//! Caches Lua scripts by digest, and adds the source to each call. A connection to a server sends each source
//! only once (`dkc_cluster::wire::sources`). A restart in place keeps the cache. After any other start,
//! clients load their scripts again when they get `NOSCRIPT`, as with Redis.

use std::mem::replace;
use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::channels::Message;
use dkc_kv::operation::{Act, DatabaseRequest, Script};
use dkc_kv::{Operation, Value, channels};
use dkc_resp::slave::ScriptVerb;
use dkc_router::RouteError;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use crate::memory::MemoryShare;
use crate::resp::Resp;
use crate::resp::answer::error_message;

/// The size limits for the scripts of `SCRIPT LOAD` and of `EVAL` on one pair. Each kind evicts only its own
/// scripts, and prefers rarely used ones. `EVALSHA` of an evicted script fails with `NOSCRIPT`.
const LOADED_MAX_BYTES: u64 = 64 * 1024 * 1024;
const EVALUATED_MAX_BYTES: u64 = 16 * 1024 * 1024;
/// The estimated overhead of a cached script, in addition to its source.
const ENTRY_BYTES: u64 = 200;
/// Larger scripts are refused, because the slave compiles a script on a thread that also serves other
/// connections.
const SOURCE_MAX_BYTES: usize = 1024 * 1024;

/// The most scripts and libraries whose [`Calls`] a pair caches. After an eviction, the slave searches the
/// source again.
const CALLS_CACHE_MAX: usize = 1024;

/// The commands that concern other databases than the script's own.
const DATABASE_COMMANDS: [&[u8]; 2] = [b"select", b"flushall"];

/// The commands that a script may call, judged from its source text.
#[derive(Clone, Copy, Default)]
struct Calls {
    may_publish: bool,
    names_database_command: bool,
}

fn is_database_command(word: &[u8]) -> bool {
    DATABASE_COMMANDS.iter().any(|name| word.eq_ignore_ascii_case(name))
}

struct SizeWeighter;

impl Weighter<Bytes, Bytes> for SizeWeighter {
    fn weight(&self, _: &Bytes, source: &Bytes) -> u64 {
        ENTRY_BYTES + source.len() as u64
    }
}

type Sources = Mutex<Cache<Bytes, Bytes, SizeWeighter>>;

/// The script sources of one pair, and the commands that each may call. All caches are keyed by digest.
pub(crate) struct Scripts {
    loaded: Sources,
    evaluated: Sources,
    calls: Mutex<Cache<Bytes, Calls>>,
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts {
            loaded: Mutex::new(Cache::with_weighter(LOADED_MAX_BYTES, SizeWeighter)),
            evaluated: Mutex::new(Cache::with_weighter(EVALUATED_MAX_BYTES, SizeWeighter)),
            calls: Mutex::new(Cache::new(CALLS_CACHE_MAX)),
        }
    }
}

impl Scripts {
    fn source(&self, digest: &[u8]) -> Option<Bytes> {
        [&self.loaded, &self.evaluated].into_iter().find_map(|sources| sources.lock().get(digest).cloned())
    }

    /// Returns the digest and the source of each cached script.
    pub(crate) fn cached(&self) -> Vec<(Bytes, Bytes)> {
        let (loaded, evaluated) = (self.loaded.lock(), self.evaluated.lock());
        loaded
            .iter()
            .chain(evaluated.iter())
            .map(|(digest, source)| (digest.clone(), source.clone()))
            .collect()
    }

    /// Returns the number of cached scripts, and their size in bytes.
    pub(crate) fn usage(&self) -> (usize, u64) {
        let (loaded, evaluated) = (self.loaded.lock(), self.evaluated.lock());
        (loaded.len() + evaluated.len(), loaded.weight() + evaluated.weight())
    }

    /// Caches a script that the slave's previous program has checked.
    pub(crate) fn restore(&self, digest: Bytes, source: Bytes) {
        self.loaded.lock().insert(digest, source);
    }

    /// Returns whether the script may call `PUBLISH`.
    pub(crate) fn may_publish(&self, script: &Script) -> bool {
        self.calls(script).may_publish
    }

    /// Returns whether the operation is a script that is likely to make a [`DatabaseRequest`]. The slave can
    /// follow such a request only outside a batch.
    pub(crate) fn may_leave_database(&self, operation: &Operation) -> bool {
        let Act::Script(script) = &operation.act else { return false };
        let calls = self.calls(script);
        // Any script that takes a command from its arguments also counts as one that may publish.
        calls.names_database_command
            || calls.may_publish && script.arguments.iter().any(|word| is_database_command(word))
    }

    fn calls(&self, script: &Script) -> Calls {
        // If a transaction calls a script several times, only the first call carries the source. The result
        // for that call covers the later ones.
        if script.source.is_empty() {
            return Calls::default();
        }
        let known = self.calls.lock().get(&script.digest).copied();
        known.unwrap_or_else(|| {
            let mut quoted = script.source.split(|byte| b"'\"".contains(byte));
            let calls = Calls {
                may_publish: dkc_script::may_publish(&script.source),
                names_database_command: quoted.any(is_database_command),
            };
            // Copy the digest, because a slice would keep the connection's input buffer alive.
            self.calls.lock().insert(Bytes::copy_from_slice(&script.digest), calls);
            calls
        })
    }

    /// Checks that a script compiles and is not too large, adds it to `cache` if it is new, and returns its
    /// digest.
    fn add(&self, source: &[u8], cache: &Sources) -> Result<Bytes, String> {
        if source.len() > SOURCE_MAX_BYTES {
            return Err(format!("ERR a script has at most {SOURCE_MAX_BYTES} bytes"));
        }
        let digest = dkc_script::digest(source);
        if self.source(&digest).is_none() {
            dkc_script::check(source)?;
            cache.lock().insert(digest.clone(), Bytes::copy_from_slice(source));
        }
        Ok(digest)
    }

    fn load(&self, source: &[u8]) -> Result<Bytes, String> {
        let digest = self.add(source, &self.loaded)?;
        let evaluated = self.evaluated.lock().remove(&digest);
        evaluated.into_iter().for_each(|(digest, source)| self.restore(digest, source));
        Ok(digest)
    }

    /// Executes `SCRIPT LOAD`, `SCRIPT EXISTS` or `SCRIPT FLUSH`.
    pub(crate) fn answer(&self, verb: ScriptVerb, words: &[Bytes]) -> Result<Value, String> {
        Ok(match verb {
            ScriptVerb::Load => Value::Text(self.load(&words[0])?),
            ScriptVerb::Exists => Value::Array(
                words
                    .iter()
                    .map(|digest| Value::flag(self.source(&digest.to_ascii_lowercase()).is_some()))
                    .collect(),
            ),
            ScriptVerb::Flush => {
                [&self.loaded, &self.evaluated].iter().for_each(|sources| sources.lock().clear());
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
            script.digest = scripts.add(&script.source, &scripts.evaluated)?;
        }
        let user = self.user.as_ref().map(|(_, user)| &**user);
        script.caller.rights = crate::disabled_commands::script_rights(user);
        script.caller.has_upstream = self.service.upstream.is_some();
        if self.is_monitored() {
            script.ask_for_trace();
        }
        Ok(Operation { key: script.keys.first().cloned().unwrap_or_default(), act: Act::Script(script) })
    }

    /// Runs a script outside a batch. If it begins by selecting another database, it runs again there.
    pub(crate) async fn run_script(
        &mut self,
        operation: Operation,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let answer = self.run(operation.clone(), share).await?;
        let Some(DatabaseRequest::RunIn(database)) = DatabaseRequest::of(&answer) else {
            return Ok(self.end_script(answer, share).await);
        };
        let namespace = match self.open_database(database).await {
            Ok(namespace) => namespace,
            Err(reason) => return Ok(Value::error(reason)),
        };
        // As in Redis, the connection keeps its own database.
        let own = (replace(&mut self.database, database), replace(&mut self.namespace, namespace));
        let result = match self.run(operation, share).await {
            Ok(answer) => Ok(self.end_script(answer, share).await),
            Err(error) => Err(error),
        };
        (self.database, self.namespace) = own;
        result
    }

    /// Returns the script's result, after publishing the pub/sub messages that the script left to the slave
    /// because the channels are in another slot, and after completing its `FLUSHALL`. Returns an error
    /// instead if one of these steps fails.
    pub(crate) async fn end_script(&self, answer: Value, share: &Arc<MemoryShare>) -> Value {
        self.feed_monitors_script(&answer);
        self.count_undeclared_keys(&answer, None);
        if DatabaseRequest::of(&answer) == Some(DatabaseRequest::FlushOthers)
            && let Err(error) = Box::pin(self.flush_other_databases()).await
        {
            return Value::error(error_message(&error));
        }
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
