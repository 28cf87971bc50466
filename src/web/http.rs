//! As much of HTTP/1.1 as a browser needs of the page: small requests with a length, one after the other.

use std::collections::BTreeMap;

use dkc_net::http::RequestHead;
use serde::Serialize;

/// Head and body. Other programs on 127.0.0.1 add their cookies to the head.
const REQUEST_MAX_BYTES: usize = 128 * 1024;

const COMMON_HEADERS: &str = "Cache-Control: no-store\r\n\
    Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'\r\n\
    Cross-Origin-Opener-Policy: same-origin\r\n\
    Cross-Origin-Resource-Policy: same-origin\r\n\
    Referrer-Policy: same-origin\r\n\
    X-Content-Type-Options: nosniff\r\n\
    X-Frame-Options: DENY\r\n";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub method: String,
    pub path: String,
    /// Names in lower case; values of one name joined by commas.
    headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub status: u16,
    pub kind: &'static str,
    pub cookie: Option<String>,
    pub body: Vec<u8>,
}

impl Request {
    /// Takes the first request off the input once it is whole.
    pub(crate) fn take(input: &mut Vec<u8>) -> Result<Option<Request>, Response> {
        let too_large = || Response::text(413, format!("a request has at most {REQUEST_MAX_BYTES} bytes"));
        let Some(head) = RequestHead::parse(input).map_err(|error| Response::text(400, error))? else {
            return if input.len() > REQUEST_MAX_BYTES { Err(too_large()) } else { Ok(None) };
        };
        let RequestHead { method, target: path, headers, bytes: start } = head;
        let length = headers.get("content-length").map_or(Some(0), |length| length.parse().ok());
        let length = length.filter(|_| !headers.contains_key("transfer-encoding"));
        let end = start
            .saturating_add(length.ok_or_else(|| Response::text(411, "a body needs one Content-Length"))?);
        if end > REQUEST_MAX_BYTES {
            return Err(too_large());
        }
        let Some(body) = input.get(start..end) else { return Ok(None) };
        let request = Request { method, path, headers, body: body.to_vec() };
        input.drain(..end);
        Ok(Some(request))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub(crate) fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, Response> {
        serde_json::from_slice(&self.body).map_err(|error| Response::text(400, error))
    }
}

impl Response {
    pub(crate) fn ok(kind: &'static str, body: impl Into<Vec<u8>>) -> Response {
        Response { status: 200, kind, cookie: None, body: body.into() }
    }

    pub(crate) fn text(status: u16, text: impl ToString) -> Response {
        Response { status, ..Response::ok("text/plain", text.to_string()) }
    }

    pub(crate) fn json(value: impl Serialize) -> Response {
        serde_json::to_vec(&value)
            .map_or_else(|error| Response::text(500, error), |body| Response::ok("application/json", body))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Response { status, kind, cookie, body } = self;
        let cookie = cookie.as_ref().map(|cookie| format!("Set-Cookie: {cookie}\r\n")).unwrap_or_default();
        let content = format!("Content-Type: {kind}; charset=utf-8\r\nContent-Length: {}\r\n", body.len());
        [format!("HTTP/1.1 {status} \r\n{COMMON_HEADERS}{cookie}{content}\r\n").as_bytes(), body].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POST: &[u8] = b"POST /a HTTP/1.1\r\nHOST: h\r\nContent-Length: 2\r\n\r\n{}";

    #[test]
    fn a_request_is_parsed_once_complete_and_no_corrupt_byte_causes_a_panic() {
        let mut input = [POST, b"GET"].concat();
        let request = Request::take(&mut input).unwrap().unwrap();
        assert_eq!(
            (request.header("host"), &request.body[..], &input[..]),
            (Some("h"), &b"{}"[..], &b"GET"[..])
        );
        for at in 0..POST.len() {
            assert_eq!(Request::take(&mut POST[..at].to_vec()), Ok(None));
            for byte in 0..=255 {
                let mut input = POST.to_vec();
                input[at] = byte;
                assert_eq!(matches!(Request::take(&mut input), Ok(Some(_))), input.len() < POST.len());
            }
        }
    }

    #[test]
    fn lengths_are_bounded_and_unambiguous() {
        let status = |headers: &str| {
            Request::take(&mut format!("POST / HTTP/1.1\r\n{headers}").into_bytes()).unwrap_err().status
        };
        assert_eq!(status("Content-Length: 18446744073709551615\r\n\r\n"), 413);
        assert_eq!(status(&"a".repeat(REQUEST_MAX_BYTES)), 413);
        assert_eq!(status("Content-Length: 1\r\nContent-Length: 2\r\n\r\n"), 411);
        assert_eq!(status("Transfer-Encoding: chunked\r\n\r\n"), 411);
    }
}
