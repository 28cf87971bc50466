//! Runs the shell on a *backup node*, which is a slave without pairs that backs up and watches its cluster.
//! [`dkc_cluster::backup_node`] defines the files of such a node.

pub(crate) mod access;
mod control;
pub(crate) mod place;
pub(crate) mod service;
mod watch;

pub(crate) use self::control::{loss, report, start_over};

/// The file in the service's directory with its [`dkc_archive::audit::Ledger`].
pub(crate) const LEDGER_FILE: &str = "ledger.json";
/// The description of a backup node's regular backups. The node prunes only these and the bases.
pub(crate) const NODE_DESCRIPTION: &str = "made by the backup node";
/// The description of the backups that `backup follow` makes.
pub(crate) const BASE_DESCRIPTION: &str = "base of the continuous backup";
