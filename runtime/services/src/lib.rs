//! Services.

mod host;
pub mod key_events;
pub mod leader_query;
pub mod pubsub;
pub mod quotas;
pub mod scripts;
pub mod space;
pub mod tracking;
pub mod wait_queues;

pub use host::ServiceHost;
