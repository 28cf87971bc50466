//! Reaches hosts. `world` holds the connections, and `observe` collects facts through them.

pub mod observe;
pub mod world;
