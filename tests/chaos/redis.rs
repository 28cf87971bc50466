//! A connection to a slave's Redis pair. It sends inline commands, and its values contain no line breaks.

use std::fmt::Debug;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

/// Longer than the slave's own deadline, so that its reply arrives first.
const ANSWER_MAX: Duration = Duration::from_secs(25);

#[derive(Debug)]
pub enum Reply {
    Nil,
    /// A string, a status or a number.
    Text(String),
    /// An error after which the command has had no effect.
    Refused(String),
    /// An error after which the command may still take effect.
    Unknown(String),
    Array(Vec<Reply>),
}

fn unexpected(reply: impl Debug) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("unexpected reply {reply:?}"))
}

impl Reply {
    pub fn into_array(self) -> io::Result<Vec<Reply>> {
        match self {
            Reply::Array(all) => Ok(all),
            other => Err(unexpected(other)),
        }
    }

    /// An absent key counts as 0.
    pub fn into_number<N: FromStr + Default>(self) -> io::Result<N> {
        match self {
            Reply::Nil => Ok(N::default()),
            Reply::Text(text) => text.parse().map_err(|_| unexpected(&text)),
            other => Err(unexpected(other)),
        }
    }

    pub fn into_numbers<N: FromStr + Default>(self) -> io::Result<Vec<N>> {
        self.into_array()?.into_iter().map(Reply::into_number).collect()
    }
}

pub struct Connection(BufReader<UnixStream>);

impl Connection {
    /// The kind of error that `call` returns for [`Reply::Refused`]. An open socket never returns it.
    pub const REFUSED: io::ErrorKind = io::ErrorKind::ResourceBusy;

    pub fn open(socket: &Path) -> io::Result<Connection> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(ANSWER_MAX))?;
        stream.set_write_timeout(Some(ANSWER_MAX))?;
        Ok(Connection(BufReader::new(stream)))
    }

    pub fn send(&mut self, lines: &str) -> io::Result<()> {
        self.0.get_mut().write_all(lines.as_bytes())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        line.strip_suffix("\r\n").map(str::to_owned).ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    pub fn reply(&mut self) -> io::Result<Reply> {
        let line = self.line()?;
        Ok(match line.split_at_checked(1) {
            Some(("$" | "*", "-1")) => Reply::Nil,
            Some(("$", _)) => Reply::Text(self.line()?),
            Some(("+" | ":", text)) => Reply::Text(text.to_owned()),
            Some(("-", error)) if error.starts_with("UNKNOWN") => Reply::Unknown(error.to_owned()),
            Some(("-", error)) => Reply::Refused(error.to_owned()),
            Some(("*", count)) => {
                let count: usize = count.parse().map_err(|_| unexpected(&line))?;
                Reply::Array((0..count).map(|_| self.reply()).collect::<io::Result<_>>()?)
            }
            _ => return Err(unexpected(&line)),
        })
    }

    /// Runs one command, and turns an error reply into an error.
    pub fn call(&mut self, command: &str) -> io::Result<Reply> {
        self.send(&format!("{command}\r\n"))?;
        match self.reply()? {
            // All servers support transactions across slots, and no fault may hide that.
            Reply::Refused(error) if error.starts_with("CROSSSLOT") => Err(unexpected(error)),
            Reply::Refused(error) => Err(io::Error::new(Self::REFUSED, error)),
            Reply::Unknown(error) => Err(io::Error::other(error)),
            reply => Ok(reply),
        }
    }

    /// Returns the reply to `EXEC`. After an error, the transaction may still be open.
    pub fn transaction(&mut self, commands: &[String]) -> io::Result<Reply> {
        self.call("multi")?;
        for command in commands {
            self.call(command)?;
        }
        match self.call("exec")? {
            Reply::Array(replies) if replies.len() != commands.len() => Err(unexpected(replies)),
            reply => Ok(reply),
        }
    }
}
