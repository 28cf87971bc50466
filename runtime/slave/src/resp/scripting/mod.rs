//! Serves Lua scripts and functions.

pub(super) mod functions;
pub(super) mod scripts;
