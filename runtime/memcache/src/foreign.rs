//! Detects clients that speak another protocol. Their input must not be parsed as commands, because a web
//! page can make a browser send an HTTP request whose body is `flush_all`.

use crate::line::Line;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// The request methods of HTTP.
const METHODS: [&[u8]; 9] =
    [b"GET", b"POST", b"HEAD", b"PUT", b"DELETE", b"OPTIONS", b"PATCH", b"TRACE", b"CONNECT"];

/// The protocol that a client spoke instead of memcached's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "UPPERCASE")]
pub enum ForeignProtocol {
    /// An HTTP request line, such as `GET / HTTP/1.1`.
    Http,
    /// A TLS ClientHello.
    Tls,
}

impl ForeignProtocol {
    /// Detects TLS from the first byte of a connection.
    pub(super) fn of_first_byte(byte: u8) -> Option<ForeignProtocol> {
        (byte == TLS_HANDSHAKE).then_some(ForeignProtocol::Tls)
    }

    /// Detects an HTTP request line, such as `POST /path HTTP/1.1` or HTTP 0.9's `GET /path`.
    pub(super) fn of_line(buffer: &[u8], line: &Line) -> Option<ForeignProtocol> {
        let word = |n: usize| &buffer[line.words[n].clone()];
        let names_version = line.count > 1 && buffer[line.last.clone()].starts_with(b"HTTP/");
        let is_request = METHODS.contains(&word(0)) && line.count > 1 && word(1).starts_with(b"/");
        (names_version || is_request).then_some(ForeignProtocol::Http)
    }
}
