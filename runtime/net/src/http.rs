//! Reads the head of an HTTP/1.1 request.
//!
//! The metrics port, the download of the program and `dkc web` share this reader. Each of them answers only a
//! few fixed paths, so a full HTTP server would be the largest dependency of the daemon for little gain.

use std::collections::BTreeMap;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest number of header lines in a request.
const HEADERS_MAX: usize = 64;

/// The request line and the headers of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestHead {
    pub method: String,
    /// The path, with its query if it has one.
    pub target: String,
    /// The headers by their names in lower case. Repeated headers are joined by commas.
    pub headers: BTreeMap<String, String>,
    /// The length of the head in bytes. The body starts at this offset.
    pub bytes: usize,
}

/// The reason why no request head could be read.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    #[error("{0}")]
    Malformed(httparse::Error),
    #[error("a request without end")]
    TooLarge,
    #[error("the connection closed before the end of the request")]
    Truncated,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl RequestHead {
    /// Parses the head at the start of `input`. Returns `None` if more input is needed.
    pub fn parse(input: &[u8]) -> Result<Option<RequestHead>, HeadError> {
        let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut slots);
        let httparse::Status::Complete(bytes) = head.parse(input).map_err(HeadError::Malformed)? else {
            return Ok(None);
        };
        let mut headers = BTreeMap::<String, String>::new();
        for header in head.headers.iter() {
            let value = String::from_utf8_lossy(header.value);
            headers
                .entry(header.name.to_ascii_lowercase())
                .and_modify(|known| *known += &format!(",{value}"))
                .or_insert_with(|| value.to_string());
        }
        let [method, target] = [head.method, head.path].map(|word| word.unwrap_or_default().to_owned());
        Ok(Some(RequestHead { method, target, headers, bytes }))
    }

    /// Reads the head of a request that has no body. It never reads more than `max_bytes` from the stream.
    pub async fn read(stream: impl AsyncRead + Unpin, max_bytes: usize) -> Result<RequestHead, HeadError> {
        let (mut stream, mut input) = (stream.take(max_bytes as u64), Vec::with_capacity(max_bytes));
        while stream.read_buf(&mut input).await? > 0 {
            if let Some(head) = RequestHead::parse(&input)? {
                return Ok(head);
            }
        }
        Err(if input.len() == max_bytes { HeadError::TooLarge } else { HeadError::Truncated })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &[u8] = b"GET /a?b HTTP/1.1\r\nX: 1\r\nx: 2\r\n\r\n";

    #[tokio::test]
    async fn a_request_head_is_read_across_packets_and_up_to_its_limit() {
        let (first, second) = GET.split_at(7);
        let head = RequestHead::read(first.chain(second), GET.len()).await.unwrap();
        assert_eq!((&*head.method, &*head.target, &*head.headers["x"]), ("GET", "/a?b", "1,2"));
        assert!(matches!(RequestHead::read(GET, GET.len() - 1).await, Err(HeadError::TooLarge)));
        assert!(matches!(RequestHead::read(first, GET.len()).await, Err(HeadError::Truncated)));
    }
}
