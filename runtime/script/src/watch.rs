//! The time limit of the running script, and the reason why it must end.

use std::time::{Duration, Instant};

use dkc_tablet::evaluation::Ended;
use mlua::Lua;

/// Stored in the interpreter while a script runs.
pub struct Watch {
    began: Instant,
    timeout: Duration,
    pub ended: Option<Ended>,
}

impl Watch {
    pub fn start(timeout: Duration) -> Watch {
        Watch { began: Instant::now(), timeout, ended: None }
    }
}

/// An error from the moment on at which the script has to end.
pub fn check_time(lua: &Lua) -> mlua::Result<()> {
    let over = lua
        .app_data_ref::<Watch>()
        .filter(|watch| watch.ended.is_some() || watch.began.elapsed() > watch.timeout)
        .map(|watch| watch.timeout);
    over.map_or(Ok(()), |timeout| Err(end(lua, too_slow(timeout))))
}

/// The end of a script that has used its time up.
pub fn too_slow(timeout: Duration) -> Ended {
    Ended::because(format_args!("ran for more than {} ms (script_timeout_ms)", timeout.as_millis()))
}

/// The first reason counts.
pub fn end(lua: &Lua, ended: Ended) -> mlua::Error {
    if let Some(mut watch) = lua.app_data_mut::<Watch>() {
        watch.ended.get_or_insert(ended);
    }
    mlua::Error::runtime("ended")
}
