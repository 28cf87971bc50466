//! Provides helpers for tests and fuzz targets.

use bytes::BytesMut;

pub use crate::examples::{EXAMPLES, words_of};
use crate::{Parsed, Parser};

/// Feeds the bytes to a parser in pieces of `piece` bytes, and returns all results except `NeedMore`.
pub fn parsed(bytes: &[u8], piece: usize, value_max_bytes: usize) -> Vec<Parsed> {
    let (mut parser, mut input, mut all) = (Parser::new(value_max_bytes), BytesMut::new(), Vec::new());
    for piece in bytes.chunks(piece.max(1)) {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input) {
                Parsed::NeedMore { bytes_min } => {
                    assert!(bytes_min > 0);
                    break;
                }
                end @ (Parsed::Broken(_) | Parsed::Foreign) => {
                    all.push(end);
                    assert_eq!(parser.next(&mut input), Parsed::Foreign);
                    return all;
                }
                other => all.push(other),
            }
        }
    }
    all
}
