//! Computes the SHA-256 digests that identify files and programs.

use ring::digest::{SHA256, digest};

/// Returns the SHA-256 digest in hex, as `sha256sum` prints it.
///
/// It uses the `ring` crate, which is the fastest on processors without SHA instructions. Speed matters
/// because every command that inspects hosts hashes the whole program.
pub(crate) fn digest_of(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}
