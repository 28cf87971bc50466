//! Keeps the public items of earlier releases working.

pub(crate) mod aliases;
pub(crate) mod manifests;
