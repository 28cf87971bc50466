//! The daemon: from a node's directory to a running node of either role, and its clean shutdown.
//!
//! `server` puts the parts of a server together and begins their loops. Each knows only the parts above it in
//! this table:
//!
//! | part | owns |
//! |---|---|
//! | `LocalNode` | who this node is, its role, the parameters in use |
//! | `Disk` | the shared log, the state store, the lineage, and whether there is room left |
//! | `KnownRing` | the newest ring map heard of |
//! | `Liveness` | which servers are up, which decline leadership |
//! | `ServerLoads` | the operations a second of the other servers |
//! | `Clocks` | what time it is for the other servers |
//! | `Standing` | what others remember of this server, and whether it may take part |
//! | `MetaGroup` | the meta group's replica, and how a command gets into it from here |
//! | `Replicas` | the open groups: opening, looking up, giving up |
//! | `Leadership` | who should lead what, and whether this node is willing to |
//! | `Hibernator`, `Founding`, `MergeDriver`, `SplitDriver`, `MetaFollower`, `Persister`, `keep_reclaiming`, `Measuring` | one loop or one request each |
//! | `OwnProgram` | the digest of the program that runs, and who may fetch it |
//! | `Requests`, `NodePort`, `Admission` | what comes in at the node port |

// The futures of the export nest deeper than the default limit of 128 allows in an optimised build.
#![recursion_limit = "256"]
#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation has no certificates or files"))]

mod clocks;
mod consistent_snapshot;
mod control;
mod disk;
mod drivers;
#[cfg(not(feature = "simulation"))]
mod formats;
mod lock_holders;
mod measurements;
mod node_port;
mod own_router;
mod peer_control;
mod roll_call;
mod rollback_check;
pub mod salvage;
pub mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
mod start;
mod state;

#[cfg(not(feature = "simulation"))]
pub use formats::check_formats;
pub use server::Parts;
pub use start::{Running, ServerProcess, StartError};
