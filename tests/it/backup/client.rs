//! A binary-safe client for both protocols, and everything that it can observe of a namespace. The round trip
//! compares namespaces through it, so that a fault of the export cannot hide itself.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use crate::applications::LIMIT;

/// The words of a Redis command.
pub type Args = Vec<Vec<u8>>;

/// Commands that are sent before their replies are read.
const PIPELINE: usize = 50;

/// Builds `Args` from strings and byte strings.
macro_rules! words {
    ($($word:expr),*) => { vec![$(AsRef::<[u8]>::as_ref(&$word).to_vec()),*] };
}
pub(super) use words;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Nil,
    /// A string, a status or a number.
    Text(Vec<u8>),
    Error(String),
    Array(Vec<Answer>),
}

impl Answer {
    #[track_caller]
    pub fn text(&self) -> &[u8] {
        let Answer::Text(text) = self else { panic!("not a text: {self:?}") };
        text
    }

    #[track_caller]
    pub fn array(&self) -> &[Answer] {
        let Answer::Array(all) = self else { panic!("not an array: {self:?}") };
        all
    }

    /// Replaces each consumer's `active-time` with its `seen-time` in a reply to `XINFO STREAM FULL`. A
    /// restore or a standby does the same, because backups and the feed contain only `seen-time`.
    pub fn keep_copied_times(&mut self) {
        let Answer::Array(all) = self else { return };
        if all.get(4) == Some(&Answer::Text(b"active-time".to_vec())) {
            all[5] = all[3].clone();
        }
        all.iter_mut().for_each(Answer::keep_copied_times);
    }
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    pub fn to(port: &str) -> Client {
        let stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the pair listens");
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Client(BufReader::new(stream))
    }

    /// Runs Redis commands. Errors are answers, too.
    pub fn run_all(&mut self, commands: &[Args]) -> Vec<Answer> {
        let mut answers = Vec::new();
        for batch in commands.chunks(PIPELINE) {
            let mut request = Vec::new();
            for args in batch {
                request.extend(format!("*{}\r\n", args.len()).bytes());
                for word in args {
                    request.extend_from_slice(
                        &[format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat(),
                    );
                }
            }
            self.0.get_mut().write_all(&request).unwrap();
            answers.extend(batch.iter().map(|_| self.answer()));
        }
        answers
    }

    /// Runs a Redis command that must succeed.
    #[track_caller]
    pub fn ok(&mut self, args: Args) -> Answer {
        let name = args[0].escape_ascii().to_string();
        match self.run_all(&[args]).remove(0) {
            Answer::Error(error) => panic!("{name}: {error}"),
            answer => answer,
        }
    }

    /// Sends a memcached request, and returns the first line of the answer.
    pub fn memcached(&mut self, request: &[u8]) -> String {
        self.0.get_mut().write_all(request).unwrap();
        self.line()
    }

    /// Skips all input, and returns whether the slave closes the connection.
    pub fn is_closed(&mut self) -> bool {
        self.0.read_to_end(&mut Vec::new()).is_ok()
    }

    fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).expect("an answer");
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    pub fn answer(&mut self) -> Answer {
        let line = self.line();
        match line.split_at(1) {
            ("$" | "*", "-1") => Answer::Nil,
            ("$", length) => {
                let mut text = vec![0; length.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut text).unwrap();
                text.truncate(text.len() - 2);
                Answer::Text(text)
            }
            ("*", count) => {
                Answer::Array((0..count.parse().unwrap()).map(|_: usize| self.answer()).collect())
            }
            ("-", error) => Answer::Error(error.to_owned()),
            (_, text) => Answer::Text(text.into()),
        }
    }

    /// For each key: its type, its expiry, its content, and for a hash the expiry of each field.
    pub fn dump(&mut self) -> BTreeMap<Vec<u8>, Vec<Answer>> {
        let (mut all, mut cursor) = (BTreeMap::new(), b"0".to_vec());
        loop {
            let page = self.ok(words!["SCAN", cursor, "COUNT", "1000"]);
            for key in page.array()[1].array() {
                all.insert(key.text().to_vec(), self.key(key.text()));
            }
            cursor = page.array()[0].text().to_vec();
            if cursor == b"0" {
                return all;
            }
        }
    }

    fn key(&mut self, key: &[u8]) -> Vec<Answer> {
        let kind = self.ok(words!["TYPE", key]);
        let content = self.ok(match kind.text() {
            b"string" => words!["GET", key],
            b"list" => words!["LRANGE", key, "0", "-1"],
            b"hash" => words!["HGETALL", key],
            b"set" => words!["SMEMBERS", key],
            b"zset" => words!["ZRANGE", key, "0", "-1", "WITHSCORES"],
            _ => words!["XINFO", "STREAM", key, "FULL", "COUNT", "0"],
        });
        let mut field_times = Answer::Nil;
        if kind.text() == b"hash" {
            let fields: Args = content.array().iter().step_by(2).map(|field| field.text().to_vec()).collect();
            field_times =
                self.ok([words!["HPEXPIRETIME", key, "FIELDS", fields.len().to_string()], fields].concat());
        }
        vec![kind, self.ok(words!["PEXPIRETIME", key]), content, field_times]
    }
}
