//! Reaches hosts. `fleet` holds the connections, and `observe` collects facts through them.

pub mod fleet;
pub mod observe;
