//! Derives a client's reply from the answer of an existing action. A command that is built in this way needs
//! no new action, and therefore no new capability or disk format.
//!
//! *Invariant:* a derivation depends only on the answer, and passes nil and errors on unchanged.

use bytes::Bytes;
use dkc_kv::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::scans::matching;

/// The step from the tablet's answer to the reply of a [`Request::Derived`](super::Request::Derived).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Derivation {
    /// Filters a page of `HSCAN`, `SSCAN` or `ZSCAN`, and shortens its cursor.
    Page {
        /// The glob that names must match.
        pattern: Bytes,
        /// Whether each name is followed by a value, which is kept or dropped with it.
        in_pairs: bool,
    },
    /// Replaces a string by its 64-bit XXH3 hash in 16 hexadecimal digits, for `DIGEST`.
    Digest,
}

impl Derivation {
    /// Returns the client's reply for the tablet's answer.
    pub fn reply(&self, answer: Value) -> Value {
        match (self, answer) {
            (Derivation::Page { pattern, in_pairs }, page) => matching(page, pattern, *in_pairs),
            (Derivation::Digest, Value::Text(value)) => {
                Value::Text(format!("{:016x}", xxh3_64(&value)).into())
            }
            (Derivation::Digest, nil_or_error) => nil_or_error,
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::Fault;

    use super::*;

    #[test]
    fn a_digest_has_16_lower_case_digits() {
        for (value, want) in [
            // The example in Redis's manual.
            ("Hello world", "b6acb9d84a38ff74"),
            ("", "2d06800538d394c2"),
            ("Hello, Dragonfly!", "063b4909128e92b7"),
        ] {
            assert_eq!(Derivation::Digest.reply(Value::Text(value.into())), Value::Text(want.into()));
        }
    }

    #[test]
    fn nil_and_errors_have_no_digest() {
        for answer in [Value::Nil, Value::Fault(Fault::WrongType), Value::error("ERR failed")] {
            assert_eq!(Derivation::Digest.reply(answer.clone()), answer);
        }
    }
}
