//! Encodes exported records as commands for other programs: `redis-cli --pipe` or a memcached port.

mod record;
mod stream;

pub use record::memcached;
pub use stream::{RedisCommands, STREAM_MAX_BYTES};
