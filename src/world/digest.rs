//! SHA-256 as hosts print it, by which files and programs are distinguished.

use ring::digest::{SHA256, digest};

/// Every command that looks at hosts needs the digest of the whole program; ring's is the fastest on
/// processors without instructions for it.
pub fn digest_of(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}
