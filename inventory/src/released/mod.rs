//! Keeps the public items of earlier releases working. Live code must not use this module.

pub use crate::{cross_check as sides, liveness as hearing, planning as plan};
