//! The parts of the shell that keep running without a prompt: the backup node, and the server of `dkc web`.

pub(crate) mod backup_node;
pub(crate) mod web;
