//! The cluster.

#![warn(missing_docs)]

pub mod certificate;
pub mod config;
pub mod control;
pub mod lineage;
pub mod member;
pub mod meta;
pub mod metrics;
pub mod ring;
pub mod salvage;
pub mod token;
pub mod versions;
pub mod wire;
