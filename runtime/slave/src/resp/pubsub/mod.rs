//! Serves publish and subscribe.

pub(super) mod hub;
pub(super) mod subscriber;
