//! Provides helpers for tests and fuzz targets.

use bytes::BytesMut;

pub use crate::examples::{EXAMPLES, words_of};
use crate::{Parser, RespParseOutcome};

/// Feeds the bytes to a parser in pieces of `piece` bytes, and returns all results except `NeedMore`.
pub fn parsed(bytes: &[u8], piece: usize, value_max_bytes: usize) -> Vec<RespParseOutcome> {
    let (mut parser, mut input, mut all) = (Parser::new(value_max_bytes), BytesMut::new(), Vec::new());
    for piece in bytes.chunks(piece.max(1)) {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input) {
                RespParseOutcome::NeedMore { bytes_min } => {
                    assert!(bytes_min > 0);
                    break;
                }
                end @ (RespParseOutcome::Broken(_) | RespParseOutcome::Foreign) => {
                    all.push(end);
                    assert_eq!(parser.next(&mut input), RespParseOutcome::Foreign);
                    return all;
                }
                other => all.push(other),
            }
        }
    }
    all
}
