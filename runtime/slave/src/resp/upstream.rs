//! Talks to an existing Redis that is the upstream of a pair. Strings are read with `GET`, which works with
//! any Redis release. The other types are transferred with `DUMP` and `RESTORE`.

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_kv::operation::Content;
use dkc_kv::rdb;

use crate::upstream::{
    Acknowledgement, Dialect, Lookup, Topology, UpstreamKey, UpstreamRecord, block, line, spoken, taken,
};

pub(crate) struct RedisDialect;

/// The number of replies to one lookup: `SELECT`, `MULTI`, `PTTL`, `GET` or `DUMP`, and `EXEC`.
const ASKED_ANSWERS: usize = 5;
/// The deepest nesting of arrays in a reply. `CLUSTER SLOTS` needs four levels.
const DEPTH_MAX: u8 = 8;
/// The number of replies to `locate` from a Sentinel.
const SENTINEL_ANSWERS: usize = 3;
const CLUSTER_ANSWERS: usize = 2;
/// The number of replies to `SELECT` and one further command.
const TOLD_ANSWERS: usize = 2;
/// The errors of `SELECT` from a Redis with fewer databases, and from a Redis Cluster, which has only one.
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

/// Parses one reply that starts at `at`, and returns it with its end offset. `None` if it is incomplete.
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

/// Returns the first top-level error, such as a missing password or database. Errors inside the reply to
/// `EXEC` are ignored.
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

impl Answer {
    fn items(&self) -> &[Answer] {
        if let Answer::All(items) = self { items } else { &[] }
    }

    fn text(&self) -> Option<&str> {
        let Answer::Text(Some(text)) = self else { return None };
        std::str::from_utf8(text).ok()
    }

    /// Looks up a name in a list of names and values.
    fn field(&self, name: &str) -> Option<&Answer> {
        self.items().chunks_exact(2).find(|pair| pair[0].text() == Some(name)).map(|pair| &pair[1])
    }
}

/// Parses a host and a port. An empty host stands for the node that was asked.
fn address(host: &Answer, port: &Answer, asked: &HostAddress) -> Option<NodeAddress> {
    let host = match host.text() {
        Some(host) if !host.is_empty() => host.parse().ok()?,
        _ => asked.clone(),
    };
    let port = match port {
        Answer::Integer(port) => (*port).try_into().ok()?,
        other => other.text()?.parse().ok()?,
    };
    Some(NodeAddress { host, port })
}

/// Reads a list that starts with a host and a port.
fn listed_address(node: &Answer, asked: &HostAddress) -> Option<NodeAddress> {
    address(node.items().first()?, node.items().get(1)?, asked)
}

/// Parses a Sentinel's replies. Only the primary's address is required, because an ACL may forbid the other
/// two queries.
fn sentinel_topology(all: &[Answer], asked: &HostAddress) -> Option<Topology> {
    let [state, sentinels, primary] = all else { return None };
    let named_address = |server: &Answer| address(server.field("ip")?, server.field("port")?, asked);
    let primary = listed_address(primary, asked)?;
    let flags = state.field("flags").and_then(Answer::text).unwrap_or_default();
    let is_failing = flags.split(',').any(|flag| matches!(flag, "o_down" | "failover_in_progress"));
    Some(Topology {
        epoch: state.field("config-epoch").and_then(|epoch| epoch.text()?.parse().ok()).unwrap_or(0),
        // During a failover, the flags and `state` describe the old primary until all replicas follow the
        // promoted one. So the flags count only if the Sentinel still names that old primary.
        is_failing_over: is_failing && named_address(state).as_ref() == Some(&primary),
        primaries: vec![(u16::MAX, primary)],
        peers: sentinels.items().iter().filter_map(named_address).collect(),
    })
}

/// Parses the replies to `CLUSTER INFO` and `CLUSTER SLOTS`. Each range lists its first slot, its last slot,
/// its primary and its replicas.
fn cluster_topology(all: &[Answer], asked: &HostAddress) -> Option<Topology> {
    let [info, ranges] = all else { return None };
    let mut lines = info.text().unwrap_or_default().lines();
    let epoch = lines.find_map(|line| line.strip_prefix("cluster_current_epoch:")?.parse().ok());
    let (mut primaries, mut peers) = (Vec::new(), Vec::new());
    for range in ranges.items() {
        let [_, Answer::Integer(last), nodes @ ..] = range.items() else { return None };
        primaries.push(((*last).try_into().ok()?, listed_address(nodes.first()?, asked)?));
        peers.extend(nodes.iter().filter_map(|node| listed_address(node, asked)));
    }
    let epoch = epoch.unwrap_or(0);
    (!primaries.is_empty()).then_some(Topology { epoch, primaries, is_failing_over: false, peers })
}

impl Dialect for RedisDialect {
    /// Asks for the primaries' addresses after the configuration epoch, so that they are at least as new as
    /// that epoch.
    fn locate(&self, primary: Option<&str>) -> BytesMut {
        let mut out = BytesMut::new();
        if let Some(name) = primary {
            for query in ["master", "sentinels", "get-master-addr-by-name"] {
                put(&[b"SENTINEL", query.as_bytes(), name.as_bytes()], &mut out);
            }
        } else {
            put(&[b"CLUSTER", b"INFO"], &mut out);
            put(&[b"CLUSTER", b"SLOTS"], &mut out);
        }
        out
    }

    fn located(
        &self,
        input: &mut BytesMut,
        host: &HostAddress,
        is_sentinel: bool,
    ) -> Result<Option<Result<Topology, String>>, String> {
        let count = if is_sentinel { SENTINEL_ANSWERS } else { CLUSTER_ANSWERS };
        let read = answers(input, 0, count, 0)?;
        let Some(all) = taken(input, read) else { return Ok(None) };
        check(&all[count - 1..])?;
        let topology = if is_sentinel { sentinel_topology(&all, host) } else { cluster_topology(&all, host) };
        Ok(Some(topology.ok_or_else(|| "it names no master".into())))
    }

    fn ask_role(&self, out: &mut BytesMut) {
        put(&[b"ROLE"], out);
    }

    /// Assumes a primary if `ROLE` fails, because `ROLE` is in the ACL category `@dangerous`, which many
    /// users lack.
    fn is_primary(&self, input: &mut BytesMut) -> Result<Option<bool>, String> {
        let read = answer(input, 0, 0)?;
        Ok(taken(input, read)
            .map(|role| role.items().first().is_none_or(|role| role.text() == Some("master"))))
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
        // The upstream has no such database, so it lacks the key. The other replies describe a different
        // database.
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
