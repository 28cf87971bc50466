//! Runs the shell on a *backup node*, which is a slave without pairs that backs up and watches its cluster.
//! [`dkc_cluster::backup_node`] defines the files of such a node.

pub(crate) mod access;
mod control;
pub(crate) mod place;
pub(crate) mod service;
mod watch;

pub(crate) use self::control::{report, start_over};
