//! Defines the errors of the Rust code that Lua calls, and of the Lua code that Rust calls.

/// The text of Lua's own out-of-memory error.
pub(crate) const NO_MEMORY: &str = "not enough memory";

#[derive(Debug, PartialEq)]
pub(crate) enum Error {
    /// A script gets the text after its line number.
    Message(Box<str>),
    /// A script gets the value on top of the stack.
    Pushed,
    NoMemory,
    /// The `Watch` has the reason.
    Aborted,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns the error that Lua has raised with this text.
    pub(crate) fn of(text: &[u8]) -> Error {
        if text == NO_MEMORY.as_bytes() {
            Error::NoMemory
        } else {
            Error::Message(String::from_utf8_lossy(text).into())
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Error::Message(text) => text,
            Error::NoMemory => NO_MEMORY,
            Error::Pushed | Error::Aborted => "",
        }
    }
}

#[cold]
pub(crate) fn fail<T>(message: impl std::fmt::Display) -> Result<T> {
    Err(Error::Message(message.to_string().into()))
}
