//! Parses the replies of a Redis pair as they arrive, and formats them as redis-cli does.

use bytes::{Buf, BytesMut};
use dkc_base::text::quoted;

use crate::commands::data::values::document;

/// The deepest nesting of arrays. Formatting recurses, so this bounds its stack.
const DEPTH_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Text(Vec<u8>),
    Nil,
    /// An array, or a map or set of RESP3.
    List(Vec<Reply>),
}

/// A parser that reads each byte once, however the input is divided.
#[derive(Default)]
pub(crate) struct Parser {
    input: BytesMut,
    /// The arrays that are not complete, each with its length.
    open: Vec<(Vec<Reply>, usize)>,
}

impl Parser {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next reply, or `None` if it is not complete.
    pub(crate) fn next(&mut self) -> Result<Option<Reply>, String> {
        while let Some((head, mut end)) = dkc_resp::reply::line(&self.input, 0) {
            let invalid = || format!("invalid reply {}", quoted(&head[..head.len().min(80)]));
            let (kind, rest) = head.split_first().ok_or_else(invalid)?;
            let text = String::from_utf8_lossy(rest).into_owned();
            let number = text.parse::<i64>().map_err(|_| invalid());
            let mut reply = match kind {
                b'+' | b',' | b'(' | b'#' => Reply::Status(text),
                b'-' => Reply::Error(text),
                b':' => Reply::Integer(number?),
                b'_' => Reply::Nil,
                b'$' | b'*' if number == Ok(-1) => Reply::Nil,
                b'$' | b'=' => {
                    let length = usize::try_from(number?).map_err(|_| invalid())?;
                    let Some((text, after)) = dkc_resp::reply::block(&self.input, end, length) else { break };
                    end = after;
                    Reply::Text(text.into())
                }
                b'*' | b'~' | b'>' | b'%' if self.open.len() < DEPTH_MAX => {
                    let count = usize::try_from(number?).map_err(|_| invalid())?;
                    if count > 0 {
                        self.open.push((Vec::new(), count.saturating_mul(1 + usize::from(*kind == b'%'))));
                        self.input.advance(end);
                        continue;
                    }
                    Reply::List(Vec::new())
                }
                _ => return Err(invalid()),
            };
            self.input.advance(end);
            loop {
                let Some((mut items, count)) = self.open.pop() else { return Ok(Some(reply)) };
                items.push(reply);
                if items.len() < count {
                    self.open.push((items, count));
                    break;
                }
                reply = Reply::List(items);
            }
        }
        Ok(None)
    }
}

impl Reply {
    /// Formats the reply for a terminal, with types and numbered elements.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text, 0);
        text
    }

    fn write(&self, out: &mut String, indent: usize) {
        let line = match self {
            Reply::Status(text) => text.clone(),
            Reply::Error(text) => format!("(error) {text}"),
            Reply::Integer(number) => format!("(integer) {number}"),
            Reply::Text(bytes) => quoted(bytes),
            Reply::Nil => "(nil)".into(),
            Reply::List(items) if items.is_empty() => "(empty array)".into(),
            Reply::List(items) => {
                let width = items.len().to_string().len();
                for (at, item) in items.iter().enumerate() {
                    let before = if at == 0 { 0 } else { indent };
                    *out += &format!("{:before$}{:>width$}) ", "", at + 1);
                    item.write(out, indent + width + 2);
                }
                return;
            }
        };
        *out += &line;
        out.push('\n');
    }

    /// Formats the reply for a pipe, with each value unchanged on a line of its own.
    pub(crate) fn raw(&self) -> Vec<u8> {
        let mut bytes = match self {
            Reply::Status(text) | Reply::Error(text) => text.clone().into_bytes(),
            Reply::Integer(number) => number.to_string().into_bytes(),
            Reply::Text(bytes) => bytes.clone(),
            Reply::List(items) if !items.is_empty() => return items.iter().flat_map(Reply::raw).collect(),
            Reply::Nil | Reply::List(_) => Vec::new(),
        };
        bytes.push(b'\n');
        bytes
    }

    pub(crate) fn document(&self) -> serde_json::Value {
        match self {
            Reply::Status(text) => text.clone().into(),
            Reply::Error(text) => serde_json::json!({ "error": text }),
            Reply::Integer(number) => (*number).into(),
            Reply::Text(bytes) => document(bytes),
            Reply::Nil => serde_json::Value::Null,
            Reply::List(items) => items.iter().map(Reply::document).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NESTED: &[u8] = b"*3\r\n$1\r\n0\r\n*2\r\n$4\r\na\r\nb\r\n$-1\r\n:7\r\n+OK\r\n";

    fn parse_in_pieces(input: &[u8], piece: usize) -> Result<Vec<Reply>, String> {
        let (mut parser, mut replies) = (Parser::default(), Vec::new());
        for piece in input.chunks(piece) {
            parser.push(piece);
            while let Some(reply) = parser.next()? {
                replies.push(reply);
            }
        }
        Ok(replies)
    }

    #[test]
    fn a_nested_reply_is_printed_as_redis_cli_prints_it() {
        let replies = parse_in_pieces(NESTED, 1).unwrap();
        assert_eq!(replies[0].text(), "1) \"0\"\n2) 1) \"a\\r\\nb\"\n   2) (nil)\n3) (integer) 7\n");
        assert_eq!(replies[0].raw(), b"0\na\r\nb\n\n7\n");
        assert_eq!(replies[1..], [Reply::Status("OK".into())]);
        assert!(parse_in_pieces(&b"*1\r\n".repeat(DEPTH_MAX + 1), 64).is_err());
    }

    proptest! {
        #[test]
        fn replies_parse_the_same_however_the_input_is_split(input in "([*$:+%_-]-?[0-3]?\r\n|ab|\r\n){0,12}", piece in 1..9_usize) {
            prop_assert_eq!(parse_in_pieces(input.as_bytes(), piece), parse_in_pieces(input.as_bytes(), 1000));
        }
    }
}
