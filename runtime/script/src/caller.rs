//! Holds the state of a running script that its calls share.

use bytes::Bytes;
use dkc_tablet::evaluation::Host;

pub(crate) struct Caller<'h> {
    pub host: &'h mut dyn Host,
    /// Whether the script has called `redis.setresp(3)`.
    pub is_resp3: bool,
    /// The words of the current command. The next one reuses the vector.
    pub words: Vec<Bytes>,
}
