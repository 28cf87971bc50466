//! An existing Redis as the upstream of a pair. Strings are asked for as they are, so that any release of
//! Redis will do; the other types travel as `DUMP` makes them.

use bytes::{BufMut, Bytes, BytesMut};
use dkc_core::ids::{HostAddress, NodeAddress};
use dkc_core::kv::operation::Content;
use dkc_core::kv::rdb;

use crate::slave::upstream::{
    Acknowledgement, Dialect, Lookup, UpstreamKey, UpstreamRecord, block, line, spoken, taken,
};

pub(crate) struct RedisDialect;

/// Answers of a question: to SELECT, MULTI, PTTL, GET or DUMP, and EXEC.
const ASKED_ANSWERS: usize = 5;
/// Arrays inside of arrays; `CLUSTER SLOTS` has four.
const DEPTH_MAX: u8 = 8;
/// To SELECT and one command.
const TOLD_ANSWERS: usize = 2;
/// To SELECT, from a Redis with fewer databases, or with one because it is a Redis Cluster.
const NO_DATABASE: [&str; 2] = ["DB index is out of range", "not allowed in cluster mode"];

#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Word,
    Integer(i64),
    Error(String),
    Text(Option<Bytes>),
    All(Vec<Answer>),
}

fn put(words: &[&[u8]], out: &mut BytesMut) {
    out.put_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.put_slice(format!("${}\r\n", word.len()).as_bytes());
        out.put_slice(word);
        out.put_slice(b"\r\n");
    }
}

fn select(database: u32, out: &mut BytesMut) {
    put(&[b"SELECT", database.to_string().as_bytes()], out);
}

/// One answer from `at` on, and where it ends.
fn answer(input: &BytesMut, at: usize, depth: u8) -> Result<Option<(Answer, usize)>, String> {
    let Some((head, after)) = line(input, at) else { return Ok(None) };
    let unexpected = || format!("it answered \"{}\"", spoken(head));
    let number = || std::str::from_utf8(&head[1..]).ok().and_then(|number| number.parse::<i64>().ok());
    Ok(match head.first() {
        Some(b'+') => Some((Answer::Word, after)),
        Some(b'-') => Some((Answer::Error(spoken(&head[1..])), after)),
        Some(b':') => Some((Answer::Integer(number().ok_or_else(unexpected)?), after)),
        Some(b'$') => match usize::try_from(number().ok_or_else(unexpected)?) {
            Ok(length) => block(input, after, length).map(|(text, end)| (Answer::Text(Some(text)), end)),
            Err(_) => Some((Answer::Text(None), after)),
        },
        Some(b'*') if depth < DEPTH_MAX => {
            let count = number().ok_or_else(unexpected)?.max(0);
            answers(input, after, count as usize, depth + 1)?.map(|(all, end)| (Answer::All(all), end))
        }
        _ => return Err(unexpected()),
    })
}

fn answers(
    input: &BytesMut,
    mut at: usize,
    count: usize,
    depth: u8,
) -> Result<Option<(Vec<Answer>, usize)>, String> {
    let mut all = Vec::new();
    while all.len() < count {
        let Some((one, end)) = answer(input, at, depth)? else { return Ok(None) };
        all.push(one);
        at = end;
    }
    Ok(Some((all, at)))
}

/// The first error outside of a transaction's answers: a password is wanted, or the database is not there.
fn check(all: &[Answer]) -> Result<(), String> {
    let error = all.iter().find_map(|answer| match answer {
        Answer::Error(why) => Some(why.clone()),
        _ => None,
    });
    error.map_or(Ok(()), Err)
}

fn is_no_database(selected: &Answer) -> bool {
    matches!(selected, Answer::Error(why) if NO_DATABASE.iter().any(|no| why.contains(no)))
}

fn ask(key: &UpstreamKey, how: &[u8], out: &mut BytesMut) {
    select(key.database, out);
    put(&[b"MULTI"], out);
    put(&[b"PTTL", &key.bytes], out);
    put(&[how, &key.bytes], out);
    put(&[b"EXEC"], out);
}

/// A node that does not know its own host means the one that was asked.
fn address(node: &[Answer], asked: &HostAddress) -> Option<NodeAddress> {
    let host = match node.first()? {
        Answer::Text(Some(host)) if !host.is_empty() => spoken(host).parse().ok()?,
        _ => asked.clone(),
    };
    let port = match node.get(1)? {
        Answer::Integer(port) => (*port).try_into().ok()?,
        Answer::Text(Some(port)) => spoken(port).parse().ok()?,
        _ => return None,
    };
    Some(NodeAddress { host, port })
}

impl Dialect for RedisDialect {
    fn locate(&self, master: Option<&str>) -> BytesMut {
        match master {
            Some(name) => {
                dkc_core::resp::command(&[b"SENTINEL", b"get-master-addr-by-name", name.as_bytes()])
            }
            None => dkc_core::resp::command(&[b"CLUSTER", b"SLOTS"]),
        }
    }

    fn located(
        &self,
        input: &mut BytesMut,
        host: &HostAddress,
    ) -> Result<Option<Vec<(u16, NodeAddress)>>, String> {
        let read = answers(input, 0, 1, 0)?;
        let Some(all) = taken(input, read) else { return Ok(None) };
        check(&all)?;
        let range = |range: &Answer| {
            let Answer::All(range) = range else { return None };
            let [_, Answer::Integer(last), Answer::All(master), ..] = &range[..] else { return None };
            Some(((*last).try_into().ok()?, address(master, host)?))
        };
        let masters = match &all[0] {
            Answer::All(ranges) if matches!(ranges.first(), Some(Answer::All(_))) => {
                ranges.iter().map(range).collect()
            }
            Answer::All(master) => address(master, host).map(|master| vec![(u16::MAX, master)]),
            _ => None,
        };
        masters.map(Some).ok_or("it names no master".into())
    }

    fn ask(&self, key: &UpstreamKey, out: &mut BytesMut) {
        ask(key, b"GET", out);
    }

    fn ask_collection(&self, key: &UpstreamKey, out: &mut BytesMut) {
        ask(key, b"DUMP", out);
    }

    fn asked(&self, input: &mut BytesMut) -> Result<Option<Lookup>, String> {
        let read = answers(input, 0, ASKED_ANSWERS, 0)?;
        let Some(mut all) = taken(input, read) else { return Ok(None) };
        // What was asked then is what another database holds.
        if is_no_database(&all[0]) {
            return Ok(Some(Lookup::Nothing));
        }
        check(&all)?;
        let Some(Answer::All(parts)) = all.pop() else {
            return Err("it has not carried out a transaction".into());
        };
        let found = match &parts[..] {
            [_, Answer::Text(None)] | [Answer::Integer(-2 | 0), _] => Lookup::Nothing,
            [Answer::Integer(left_ms), Answer::Text(Some(text))] => Lookup::Found {
                content: Content::String(text.clone()),
                flags: 0,
                left_ms: u64::try_from(*left_ms).ok(),
            },
            [_, Answer::Error(why)] if why.starts_with("WRONGTYPE") => Lookup::Collection,
            _ => return Err("it answered a transaction with something else".into()),
        };
        Ok(Some(found))
    }

    fn choose(&self, database: u32, out: &mut BytesMut) {
        select(database, out);
        put(&[b"PING"], out);
    }

    fn chosen(&self, input: &mut BytesMut) -> Result<Option<bool>, String> {
        let read = answers(input, 0, TOLD_ANSWERS, 0)?;
        let Some(all) = taken(input, read) else { return Ok(None) };
        if is_no_database(&all[0]) { Ok(Some(false)) } else { check(&all).map(|()| Some(true)) }
    }

    fn unpack(&self, payload: &Bytes) -> Result<Content, String> {
        rdb::decode_any(payload).map_err(|_| "it is of a type that is not known here".into())
    }

    fn tell(&self, key: &UpstreamKey, held: Option<&UpstreamRecord>, now_ms: u64, out: &mut BytesMut) {
        select(key.database, out);
        let left_ms =
            held.and_then(|held| held.expires_at_ms).map(|until_ms| until_ms.saturating_sub(now_ms));
        let left = left_ms.unwrap_or(0).to_string();
        match held.filter(|_| left_ms != Some(0)).map(|held| &held.content) {
            None => put(&[b"DEL", &key.bytes], out),
            Some(Content::String(value)) if left_ms.is_some() => {
                put(&[b"SET", &key.bytes, value, b"PX", left.as_bytes()], out);
            }
            Some(Content::String(value)) => put(&[b"SET", &key.bytes, value], out),
            Some(content) => {
                put(&[b"RESTORE", &key.bytes, left.as_bytes(), &rdb::encode_any(content), b"REPLACE"], out);
            }
        }
    }

    fn flush(&self, database: u32, out: &mut BytesMut) {
        select(database, out);
        put(&[b"FLUSHDB"], out);
    }

    fn told(&self, input: &mut BytesMut) -> Result<Option<Acknowledgement>, String> {
        let read = answers(input, 0, TOLD_ANSWERS, 0)?;
        Ok(taken(input, read).map(|all| check(&all)))
    }
}
