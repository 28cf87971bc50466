//! Implements `FUNCTION` and `FCALL`. The libraries are stored in the cluster. Each call carries the source
//! of its library, just as a script call carries the script.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::glob::matches;
use dkc_kv::operation::Script;
use dkc_kv::{Value, rdb};
use dkc_resp::settings;
use dkc_resp::settings::{Function, Library};
use dkc_resp::slave::FunctionVerb;
use tokio::sync::Semaphore;

use crate::memory::MemoryShare;
use crate::resp::answer::error_message;
use crate::resp::settings::{Setting, SettingsByName};
use crate::resp::{CommandResult, Resp, text};

/// At most two threads of the process run library code for `FUNCTION LOAD` or `RESTORE`, because such code
/// can hang permanently in a Lua pattern match. Further loads wait, and fail after `LOAD_TIMEOUT`.
static LOADING: Semaphore = Semaphore::const_new(2);
const LOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

impl Setting for Library {
    const KEY: &'static str = settings::LIBRARIES;
    fn of_text(text: &str) -> Library {
        serde_json::from_str(text).unwrap_or_default()
    }
    fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and lists of them")
    }
}

pub(crate) fn find<'l>(all: &'l SettingsByName<Library>, name: &str) -> Option<(&'l Library, &'l Function)> {
    all.values().find_map(|library| {
        Some((&**library, library.functions.iter().find(|item| item.name.eq_ignore_ascii_case(name))?))
    })
}

async fn compile_library(source: Bytes) -> Result<(String, Library), String> {
    let compiling = async {
        let permit = LOADING.acquire().await;
        dkc_platform::task::spawn_blocking(move || {
            let _turn = permit;
            dkc_script::library(&source)
        })
        .await
        .ok()
    };
    tokio::time::timeout(LOAD_TIMEOUT, compiling).await.ok().flatten().ok_or("ERR FUNCTION LOAD timeout")?
}

fn describe_library(name: &str, library: &Library, with_code: bool) -> Value {
    let function = |function: &Function| {
        Value::fields([
            ("name", text(&function.name)),
            ("description", function.description.as_ref().map_or(Value::Nil, text)),
            (
                "flags",
                Value::Set(function.flags.iter().map(|flag| Value::Word(flag.clone().into())).collect()),
            ),
        ])
    };
    let fields = [
        ("library_name", text(name)),
        ("engine", text("LUA")),
        ("functions", Value::Array(library.functions.iter().map(function).collect())),
    ];
    Value::fields(fields.into_iter().chain(with_code.then(|| ("library_code", text(&library.source)))))
}

fn list_libraries(all: &SettingsByName<Library>, args: &[Bytes]) -> CommandResult {
    let (mut args, mut with_code, mut pattern) = (args.iter(), false, None);
    while let Some(word) = args.next() {
        match &word.to_ascii_lowercase()[..] {
            b"withcode" if !with_code => with_code = true,
            b"libraryname" if pattern.is_none() => {
                pattern = Some(args.next().ok_or("ERR library name argument was not given")?)
            }
            _ => return Err(format!("ERR Unknown argument {}", word.escape_ascii())),
        }
    }
    let wanted =
        all.iter().filter(|(name, _)| pattern.is_none_or(|pattern| matches(pattern, name.as_bytes())));
    Ok(Value::Array(wanted.map(|(name, library)| describe_library(name, library, with_code)).collect()))
}

impl Resp {
    /// Adds the source of the function's library to a call, and applies the function's `no-writes` flag.
    pub(crate) fn resolve_function_call(&self, script: &mut Script, name: &str) -> Result<(), String> {
        let all = self.service.common.libraries.if_known().unwrap_or_default();
        let (library, function) = find(&all, name).ok_or("ERR Function not found")?;
        let only_reads = function.flags.iter().any(|flag| flag == "no-writes");
        if script.is_read_only && !only_reads {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        (script.source, script.digest, script.is_read_only) =
            (library.source.clone().into(), library.digest.clone().into(), only_reads);
        Ok(())
    }

    pub(crate) async fn function(
        &self,
        verb: FunctionVerb,
        words: &[Bytes],
        share: &Arc<MemoryShare>,
    ) -> CommandResult {
        let (service, libraries) = (&*self.service, &self.service.common.libraries);
        match (verb, words) {
            (FunctionVerb::Load, [source]) => self.load(vec![source.clone()], b"append", share).await,
            (FunctionVerb::Load, [policy, source]) if policy.eq_ignore_ascii_case(b"replace") => {
                self.load(vec![source.clone()], b"replace", share).await
            }
            (FunctionVerb::Load, _) => Err(format!("ERR Unknown option given: {}", words[0].escape_ascii())),
            (FunctionVerb::Restore, _) => {
                let (payload, policy) = (&words[0], words[1..].concat().to_ascii_lowercase());
                if !matches!(&policy[..], b"" | b"append" | b"replace" | b"flush") {
                    return Err(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
                            .into(),
                    );
                }
                self.load(rdb::decode_libraries(payload).map_err(|bad| bad.to_string())?, &policy, share)
                    .await
                    .map(|_| Value::OKAY)
            }
            (FunctionVerb::Delete, _) => {
                libraries
                    .change(service, |all| {
                        all.remove(&*String::from_utf8_lossy(&words[0]))
                            .map(|_| Value::OKAY)
                            .ok_or("ERR Library not found".into())
                    })
                    .await
            }
            (FunctionVerb::Flush, _) => {
                libraries
                    .change(service, |all| {
                        all.clear();
                        Ok(Value::OKAY)
                    })
                    .await
            }
            (FunctionVerb::Dump, _) => Ok(Value::Text(rdb::encode_libraries(
                libraries.latest(service).await?.values().map(|library| &*library.source),
            ))),
            (FunctionVerb::List, _) => list_libraries(&*libraries.latest(service).await?, words),
            (FunctionVerb::Stats, _) => {
                let all = libraries.latest(service).await?;
                let functions = all.values().map(|library| library.functions.len()).sum();
                let counts = Value::fields([
                    ("libraries_count", Value::count(all.len())),
                    ("functions_count", Value::count(functions)),
                ]);
                Ok(Value::fields([
                    ("running_script", Value::Nil),
                    ("engines", Value::fields([("LUA", counts)])),
                ]))
            }
        }
    }

    /// Compiles libraries and stores them in the cluster. If `policy` is `flush`, all existing libraries are
    /// deleted first. If it is `replace`, a library may overwrite another of the same name. Otherwise a
    /// duplicate name is an error. Returns the name of the first library.
    async fn load(&self, sources: Vec<Bytes>, policy: &[u8], share: &Arc<MemoryShare>) -> CommandResult {
        // Send an empty script to a server, to test whether the cluster allows scripts. If not, the load
        // fails here, because compiling a library would run its Lua code in the slave.
        let empty_script =
            self.script_operation(Box::new(Script { is_read_only: true, ..Script::default() }), false)?;
        self.run(empty_script, share).await.map_err(|error| error_message(&error))?;
        let mut loaded = Vec::new();
        for source in sources {
            loaded.push(compile_library(source).await?);
        }
        self.service
            .common
            .libraries
            .change(&self.service, |all| {
                if policy == b"flush" {
                    all.clear();
                }
                for (name, library) in &loaded {
                    if all.insert(name.clone(), Arc::new(library.clone())).is_some() && policy != b"replace" {
                        return Err(format!("ERR Library '{name}' already exists"));
                    }
                }
                let mut names = HashSet::new();
                match all
                    .values()
                    .flat_map(|library| &library.functions)
                    .find(|function| !names.insert(function.name.to_ascii_lowercase()))
                {
                    Some(twice) => Err(format!("ERR Function {} already exists", twice.name)),
                    None => Ok(loaded.first().map_or(Value::Nil, |(name, _)| text(name))),
                }
            })
            .await
    }
}
