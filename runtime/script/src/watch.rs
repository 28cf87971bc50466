//! Enforces the time limit of the running script, and records why the script was aborted.

use std::time::{Duration, Instant};

use dkc_tablet::evaluation::ScriptAbort;
use mlua::Lua;

/// Stored in the interpreter while a script runs.
pub(crate) struct Watch {
    started: Instant,
    timeout: Duration,
    pub ended: Option<ScriptAbort>,
}

impl Watch {
    pub(crate) fn start(timeout: Duration) -> Watch {
        Watch { started: Instant::now(), timeout, ended: None }
    }
}

/// Fails if the script has timed out or was aborted. Every later call fails too, so `pcall` cannot hide the
/// abort.
pub(crate) fn check_time(lua: &Lua) -> mlua::Result<()> {
    let over = lua
        .app_data_ref::<Watch>()
        .filter(|watch| watch.ended.is_some() || watch.started.elapsed() > watch.timeout)
        .map(|watch| watch.timeout);
    over.map_or(Ok(()), |timeout| Err(end(lua, too_slow(timeout))))
}

/// Returns the error for a script that has exceeded its timeout.
pub fn too_slow(timeout: Duration) -> ScriptAbort {
    ScriptAbort::because(format_args!("ran for more than {} ms (script_timeout_ms)", timeout.as_millis()))
}

/// Marks the script as aborted, and returns an error that unwinds it. The first reason is kept.
pub(crate) fn end(lua: &Lua, ended: ScriptAbort) -> mlua::Error {
    if let Some(mut watch) = lua.app_data_mut::<Watch>() {
        watch.ended.get_or_insert(ended);
    }
    mlua::Error::runtime("ended")
}
