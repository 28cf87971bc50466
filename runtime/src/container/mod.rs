//! Runs dkc as the main process of a container: a complete store ([`serve()`]) or a slave ([`sidecar()`]).
//!
//! Both run in the foreground as any user, log to standard error, read their options from the environment,
//! and write only below their directory. Neither uses an inventory.

mod node;
mod one_node;
mod redis_conf;
mod redis_data;
mod serve;
mod sidecar;
mod signals;

pub use redis_conf::is_tuning_directive;
pub use serve::{ServeArguments, is_in_image, serve};
pub use sidecar::{SidecarArguments, sidecar};
