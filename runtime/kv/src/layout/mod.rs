//! Defines the state and the writes with which a namespace changes its layout.
//!
//! `{app}` keeps its keys in one slot, and `app` spreads them. Once they are *linked* as [`Twins`], at most
//! one of them serves. The other is *hidden*: it refuses requests as [`Moved`], and only a driver changes it.
//!
//! *Invariant:* a write that is refused as moved has not been applied, and never will be.

mod twins;
mod write;

use std::sync::LazyLock;

use dkc_base::ids::Namespace;
pub use twins::{Moved, Serving, Twins};
pub use write::{LayoutAction, LayoutReply, LayoutWrite, Link, NamespaceSettings, Report};

use crate::Key;
use crate::channels::{LeaderQuery, LeaderQueryKind};

/// The value of [`Listen::after`](crate::channels::Listen::after) that asks for all messages since the
/// namespace took over from its twin.
pub const SINCE_SWITCH: u64 = u64::MAX;
/// The key of [`twin_query`], which also identifies it on the wire.
pub(crate) const TWIN_KEY: &[u8] = b"twin";

/// Returns the query [`LeaderQueryKind::HasTwin`].
pub fn twin_query(namespace: &Namespace) -> LeaderQuery {
    let key = Key { namespace: namespace.clone(), bytes: TWIN_KEY.into() };
    LeaderQuery { key, question: LeaderQueryKind::HasTwin }
}

/// The name of the namespace with the records of layout changes. Only servers write to it.
pub const RECORDS: &str = "dkc-layouts.settings";

/// Returns the namespace [`RECORDS`].
pub fn records() -> &'static Namespace {
    static NAMESPACE: LazyLock<Namespace> = LazyLock::new(|| RECORDS.parse().expect("a valid name"));
    &NAMESPACE
}
