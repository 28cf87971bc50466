//! Serves publish and subscribe.

pub(super) mod hub;
mod overflow;
pub(super) mod subscriber;
