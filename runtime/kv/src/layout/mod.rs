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

pub use crate::released::format_12::{SINCE_SWITCH, twin_query};

/// The name of the namespace with the records of layout changes. Only servers write to it.
pub const RECORDS: &str = "dkc-layouts.settings";

/// Returns the namespace [`RECORDS`].
pub fn records() -> &'static Namespace {
    static NAMESPACE: LazyLock<Namespace> = LazyLock::new(|| RECORDS.parse().expect("a valid name"));
    &NAMESPACE
}
