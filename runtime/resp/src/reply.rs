//! Parses the RESP2 replies of another server, from which keys are migrated.

use bytes::{Bytes, BytesMut};

/// The deepest nesting of arrays in a reply. `CLUSTER SLOTS` needs four levels.
const DEPTH_MAX: u8 = 8;

/// One reply.
#[derive(Debug, PartialEq, Eq)]
pub enum ServerReply {
    /// A simple string, such as `OK`.
    Word,
    /// An integer.
    Integer(i64),
    /// An error, shortened and without control characters.
    Error(String),
    /// A bulk string, or nil.
    Text(Option<Bytes>),
    /// An array. It is empty for a nil array.
    All(Vec<ServerReply>),
}

impl ServerReply {
    /// Returns the elements of an array, and none for any other reply.
    pub fn items(&self) -> &[ServerReply] {
        if let ServerReply::All(items) = self { items } else { &[] }
    }

    /// Returns a bulk string that is valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        let ServerReply::Text(Some(text)) = self else { return None };
        std::str::from_utf8(text).ok()
    }

    /// Looks up a name in a list of names and values.
    pub fn field(&self, name: &str) -> Option<&ServerReply> {
        self.items().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(name)).map(|pair| &pair[1])
    }
}

/// A parsed value with the offset of its end, or `None` if the input is incomplete.
pub type ParsedReply<T> = Result<Option<(T, usize)>, String>;

/// Parses one reply that starts at `at`.
pub fn parse(input: &BytesMut, at: usize) -> ParsedReply<ServerReply> {
    parse_nested(input, at, 0)
}

/// Parses `count` consecutive replies that start at `at`.
pub fn parse_many(input: &BytesMut, at: usize, count: usize) -> ParsedReply<Vec<ServerReply>> {
    parse_elements(input, at, count, 0)
}

fn parse_nested(input: &BytesMut, at: usize, depth: u8) -> ParsedReply<ServerReply> {
    let Some((head, after)) = line(input, at) else { return Ok(None) };
    let unexpected = || format!("it answered \"{}\"", spoken(head));
    let number = || std::str::from_utf8(&head[1..]).ok().and_then(|number| number.parse::<i64>().ok());
    Ok(match head.first() {
        Some(b'+') => Some((ServerReply::Word, after)),
        Some(b'-') => Some((ServerReply::Error(spoken(&head[1..])), after)),
        Some(b':') => Some((ServerReply::Integer(number().ok_or_else(unexpected)?), after)),
        Some(b'$') => match usize::try_from(number().ok_or_else(unexpected)?) {
            Ok(length) => block(input, after, length).map(|(text, end)| (ServerReply::Text(Some(text)), end)),
            Err(_) => Some((ServerReply::Text(None), after)),
        },
        Some(b'*') if depth < DEPTH_MAX => {
            let count = number().ok_or_else(unexpected)?.max(0);
            parse_elements(input, after, count as usize, depth + 1)?
                .map(|(all, end)| (ServerReply::All(all), end))
        }
        _ => return Err(unexpected()),
    })
}

fn parse_elements(input: &BytesMut, mut at: usize, count: usize, depth: u8) -> ParsedReply<Vec<ServerReply>> {
    let mut all = Vec::new();
    while all.len() < count {
        let Some((one, end)) = parse_nested(input, at, depth)? else { return Ok(None) };
        all.push(one);
        at = end;
    }
    Ok(Some((all, at)))
}

/// Returns the line that starts at `at`, without its CRLF, and the offset of the next line.
pub fn line(input: &BytesMut, at: usize) -> Option<(&[u8], usize)> {
    let end = at + input[at..].windows(2).position(|two| two == b"\r\n")?;
    Some((&input[at..end], end + 2))
}

/// Returns `length` bytes from `at` on, and the offset after the CRLF that follows them.
pub fn block(input: &BytesMut, at: usize, length: usize) -> Option<(Bytes, usize)> {
    let end = at.checked_add(length)?;
    (input.len() >= end + 2).then(|| (Bytes::copy_from_slice(&input[at..end]), end + 2))
}

/// Converts a line from the upstream into short printable text for error messages.
pub fn spoken(line: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 200;
    let shown = &line[..line.len().min(SHOWN_BYTES_MAX)];
    String::from_utf8_lossy(shown).chars().filter(|character| !character.is_control()).collect()
}
