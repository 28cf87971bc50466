//! Parses logins over the text protocol, as in `memcached -Y`. A login is a `set` of any key with the value
//! `USER PASSWORD`. All other commands are refused until a login succeeds.
//!
//! *Invariant:* the parser waits for at most [`LOGIN_MAX_BYTES`] of a line and of a value, whatever length
//! the client declares.

use bytes::{Buf, Bytes, BytesMut};
use dkc_kv::number;
use memchr::memchr;

use crate::line::{Line, next_word};

/// The size limit before a login. As in memcached, a longer unfinished line closes the connection. So does a
/// longer value.
pub const LOGIN_MAX_BYTES: usize = 2048;
/// The reply to a correct password.
pub const LOGGED_IN: &[u8] = b"STORED\r\n";
/// The reply to a wrong password.
pub const WRONG_LOGIN: &[u8] = b"CLIENT_ERROR authentication failure\r\n";
const NO_LOGIN: &[u8] = b"CLIENT_ERROR unauthenticated\r\n";
const BAD_END: &[u8] = b"CLIENT_ERROR bad command line termination\r\n";
const BAD_LOGIN: &[u8] = b"CLIENT_ERROR bad authentication token format\r\n";

/// The result of [`LoginParser::next`]. For every variant except `NeedMore`, the parser has consumed the
/// corresponding input. The type does not implement `Debug`, so that passwords cannot be logged.
pub enum Login {
    /// The buffer does not contain a complete login yet.
    NeedMore {
        /// The minimum number of missing bytes, at least 1.
        bytes_min: usize,
    },
    /// The client sent credentials. Check them, then reply with [`LOGGED_IN`] or [`WRONG_LOGIN`].
    Shown {
        /// The user name, which contains no spaces.
        user: Bytes,
        /// The password, which contains no spaces.
        password: Bytes,
    },
    /// The input is not a valid login. Reply with this error.
    Refused(&'static [u8]),
    /// The caller must close the connection after sending the earlier replies.
    Close,
}

/// An incremental parser for a connection that has not logged in yet.
#[derive(Debug, Default)]
pub struct LoginParser {
    /// The length of the value that is still arriving, including its CRLF.
    value_bytes: Option<usize>,
    is_over: bool,
}

impl LoginParser {
    /// Returns whether a new parser could continue with the unconsumed input.
    pub fn is_replaceable(&self) -> bool {
        self.value_bytes.is_none() && !self.is_over
    }

    /// Removes the next login attempt or other command from the buffer, and returns the result.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Login {
        if self.is_over {
            return Login::Close;
        }
        let bytes = match self.value_bytes.take() {
            Some(bytes) => bytes,
            None => match self.line(buffer) {
                Ok(bytes) => bytes,
                Err(found) => return found,
            },
        };
        if buffer.len() < bytes {
            self.value_bytes = Some(bytes);
            return Login::NeedMore { bytes_min: bytes - buffer.len() };
        }
        login(&buffer.split_to(bytes).freeze())
    }

    /// Consumes a line, and returns the length of the value that follows it, including its CRLF.
    fn line(&mut self, buffer: &mut BytesMut) -> Result<usize, Login> {
        let Some(end) = memchr(b'\n', buffer) else {
            self.is_over = buffer.len() > LOGIN_MAX_BYTES;
            return Err(if self.is_over { Login::Close } else { Login::NeedMore { bytes_min: 1 } });
        };
        let line = Line::split(buffer, end + 1);
        let is_set = line.count > 4 && &buffer[line.words[0].clone()] == b"set";
        let announced = if is_set { number::parse(&buffer[line.words[4].clone()]) } else { None };
        buffer.advance(line.end);
        let Some(bytes) = announced else { return Err(Login::Refused(NO_LOGIN)) };
        // Stop parsing after an oversized value, because its bytes would be mistaken for commands.
        self.is_over = bytes > LOGIN_MAX_BYTES as u64;
        if self.is_over { Err(Login::Refused(NO_LOGIN)) } else { Ok(bytes as usize + 2) }
    }
}

fn login(value: &Bytes) -> Login {
    let Some(text) = value.strip_suffix(b"\r\n") else { return Login::Refused(BAD_END) };
    let text = &text[..memchr(0, text).unwrap_or(text.len())];
    let words = next_word(text, 0).and_then(|user| Some((user.clone(), next_word(text, user.end)?)));
    match words {
        Some((user, password)) => Login::Shown { user: value.slice(user), password: value.slice(password) },
        None => Login::Refused(BAD_LOGIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the results for these bytes in pieces of several sizes. A login is shown as `USER/PASSWORD`.
    fn check(sent: &str, want: &[&str]) {
        for piece_bytes in [1, 7, sent.len().max(1)] {
            let (mut parser, mut buffer, mut actual) = (LoginParser::default(), BytesMut::new(), Vec::new());
            for piece in sent.as_bytes().chunks(piece_bytes) {
                buffer.extend_from_slice(piece);
                loop {
                    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                    match parser.next(&mut buffer) {
                        Login::NeedMore { bytes_min } => {
                            assert!((1..=LOGIN_MAX_BYTES + 2).contains(&bytes_min), "{bytes_min}");
                            break;
                        }
                        Login::Close if actual.last().is_some_and(|last| last == "close") => break,
                        Login::Close => actual.push("close".into()),
                        Login::Refused(answer) => actual.push(text(answer).replace("CLIENT_ERROR ", "")),
                        Login::Shown { user, password } => {
                            actual.push(format!("{}/{}", text(&user), text(&password)));
                        }
                    }
                }
            }
            let actual: Vec<&str> = actual.iter().map(|line| line.trim_end()).collect();
            assert_eq!(actual, want, "{:?} in pieces of {piece_bytes}", &sent[..sent.len().min(80)]);
        }
    }

    /// The expected replies are those of memcached 1.6.18 with `-Y`, for one command at a time.
    #[test]
    fn a_login_is_a_set_with_a_user_and_a_password() {
        check("set a 0 0 14\r\ndefault secret\r\n", &["default/secret"]);
        check("set  k  1  2  17  extra\r\n default  secret \r\n", &["default/secret"]);
        check("set a 0 0 20 noreply\ndefault secret again\r\n", &["default/secret"]);
        check("set a 0 0 16\r\ndefault secret\0x\r\n", &["default/secret"]);
        check(
            "set a 0 0 7\r\ndefault\r\nset a 0 0 0\r\n\r\n",
            &["bad authentication token format", "bad authentication token format"],
        );
        check("set a 0 0 3\r\ndefau", &["bad command line termination"]);
    }

    #[test]
    fn other_commands_are_refused_before_a_login() {
        let lines =
            ["get a", "quit", "", "set a 0 0", "set a 0 0 x", "set a 0 0 -1", "add a 0 0 14", "SET a 0 0 1"];
        for line in lines {
            check(&format!("{line}\r\n"), &["unauthenticated"]);
        }
        check("get a\r\nset a 0 0 3\r\na b\r\n", &["unauthenticated", "a/b"]);
    }

    #[test]
    fn an_oversized_request_before_a_login_closes_the_connection() {
        check(&"x".repeat(LOGIN_MAX_BYTES + 1), &["close"]);
        let value = "x".repeat(LOGIN_MAX_BYTES - 2);
        check(&format!("set a 0 0 {LOGIN_MAX_BYTES}\r\na {value}\r\n"), &[format!("a/{value}").as_str()]);
        for bytes in [LOGIN_MAX_BYTES + 1, 1 << 20, usize::MAX >> 1] {
            check(&format!("set a 0 0 {bytes}\r\nflush_all\r\n"), &["unauthenticated", "close"]);
        }
    }
}
