//! Talks to an existing Redis that is the upstream of a pair. Strings are read with `GET`, which works with
//! any Redis release. The other types are transferred with `DUMP` and `RESTORE`.

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::HostAddress;
use dkc_kv::model::FieldExpiries;
use dkc_kv::operation::Content;
use dkc_kv::rdb;
use dkc_resp::reply::{ServerReply, parse, parse_many};

use crate::upstream::{Acknowledgement, Dialect, Lookup, Topology, UpstreamKey, UpstreamRecord, take_reply};

pub(crate) struct RedisDialect;

/// The number of replies to one lookup: `SELECT`, `MULTI`, `PTTL`, `GET` or `DUMP`, and `EXEC`.
const LOOKUP_REPLIES: usize = 5;
/// The number of replies to `SELECT` and one further command.
const WRITE_REPLIES: usize = 2;
/// The errors of `SELECT` from a Redis with fewer databases, and from a Redis Cluster, which has only one.
const NO_DATABASE: [&str; 2] = ["DB index is out of range", "not allowed in cluster mode"];

fn put_command(args: &[&[u8]], out: &mut BytesMut) {
    out.put_slice(format!("*{}\r\n", args.len()).as_bytes());
    for word in args {
        out.put_slice(format!("${}\r\n", word.len()).as_bytes());
        out.put_slice(word);
        out.put_slice(b"\r\n");
    }
}

fn put_select(database: u32, out: &mut BytesMut) {
    put_command(&[b"SELECT", database.to_string().as_bytes()], out);
}

/// Returns the first top-level error, such as a missing password or database. Errors inside the reply to
/// `EXEC` are ignored.
fn check_no_error(all: &[ServerReply]) -> Result<(), String> {
    let error = all.iter().find_map(|answer| match answer {
        ServerReply::Error(reason) => Some(reason.clone()),
        _ => None,
    });
    error.map_or(Ok(()), Err)
}

fn is_no_database(selected: &ServerReply) -> bool {
    matches!(selected, ServerReply::Error(why) if NO_DATABASE.iter().any(|no| why.contains(no)))
}

fn put_lookup(key: &UpstreamKey, command: &[u8], out: &mut BytesMut) {
    put_select(key.database, out);
    put_command(&[b"MULTI"], out);
    put_command(&[b"PTTL", &key.bytes], out);
    put_command(&[command, &key.bytes], out);
    put_command(&[b"EXEC"], out);
}

impl Dialect for RedisDialect {
    fn locate(&self, primary: Option<&str>) -> BytesMut {
        let mut out = BytesMut::new();
        Topology::queries(primary).iter().for_each(|query| put_command(query, &mut out));
        out
    }

    fn parse_location(
        &self,
        input: &mut BytesMut,
        host: &HostAddress,
        is_sentinel: bool,
    ) -> Result<Option<Result<Topology, String>>, String> {
        let count = Topology::queries(is_sentinel.then_some("")).len();
        let read = parse_many(input, 0, count)?;
        let Some(all) = take_reply(input, read) else { return Ok(None) };
        check_no_error(&all[count - 1..])?;
        Ok(Some(Topology::of_replies(&all, host).ok_or_else(|| "it names no master".into())))
    }

    fn put_role_query(&self, out: &mut BytesMut) {
        put_command(&[b"ROLE"], out);
    }

    /// If the server answers `ROLE` with an error, the slave assumes that it is a primary. `ROLE` is in the
    /// ACL category `@dangerous`, which many Redis users may not run.
    fn is_primary(&self, input: &mut BytesMut) -> Result<Option<bool>, String> {
        let read = parse(input, 0)?;
        Ok(take_reply(input, read)
            .map(|role| role.items().first().is_none_or(|role| role.text() == Some("master"))))
    }

    fn put_lookup(&self, key: &UpstreamKey, out: &mut BytesMut) {
        put_lookup(key, b"GET", out);
    }

    fn put_collection_lookup(&self, key: &UpstreamKey, out: &mut BytesMut) {
        put_lookup(key, b"DUMP", out);
    }

    fn parse_lookup(&self, input: &mut BytesMut) -> Result<Option<Lookup>, String> {
        let read = parse_many(input, 0, LOOKUP_REPLIES)?;
        let Some(mut all) = take_reply(input, read) else { return Ok(None) };
        // `SELECT` failed, because the upstream has no such database, so the key counts as missing. The
        // remaining replies come from the previously selected database and must be ignored.
        if is_no_database(&all[0]) {
            return Ok(Some(Lookup::Missing));
        }
        check_no_error(&all)?;
        let Some(ServerReply::All(parts)) = all.pop() else {
            return Err("it did not execute a transaction".into());
        };
        let found = match &parts[..] {
            [_, ServerReply::Text(None)] | [ServerReply::Integer(-2 | 0), _] => Lookup::Missing,
            [ServerReply::Integer(left_ms), ServerReply::Text(Some(text))] => Lookup::Found {
                content: Content::String(text.clone()),
                flags: 0,
                left_ms: u64::try_from(*left_ms).ok(),
            },
            [_, ServerReply::Error(reason)] if reason.starts_with("WRONGTYPE") => Lookup::Collection,
            _ => return Err("its reply to a transaction is invalid".into()),
        };
        Ok(Some(found))
    }

    fn choose(&self, database: u32, out: &mut BytesMut) {
        put_select(database, out);
        put_command(&[b"PING"], out);
    }

    fn chosen(&self, input: &mut BytesMut) -> Result<Option<bool>, String> {
        let read = parse_many(input, 0, WRITE_REPLIES)?;
        let Some(all) = take_reply(input, read) else { return Ok(None) };
        if is_no_database(&all[0]) { Ok(Some(false)) } else { check_no_error(&all).map(|()| Some(true)) }
    }

    fn unpack(&self, payload: &Bytes) -> Result<(Content, FieldExpiries), String> {
        match rdb::file::decode_dump(payload) {
            Ok((Some(content), field_expiries)) => Ok((content, field_expiries)),
            _ => Err("its type is unknown to dkc".into()),
        }
    }

    fn put_write(&self, key: &UpstreamKey, held: Option<&UpstreamRecord>, now_ms: u64, out: &mut BytesMut) {
        put_select(key.database, out);
        let left_ms =
            held.and_then(|held| held.expires_at_ms).map(|until_ms| until_ms.saturating_sub(now_ms));
        let left = left_ms.unwrap_or(0).to_string();
        match held.filter(|_| left_ms != Some(0)).map(|held| &held.content) {
            None => put_command(&[b"DEL", &key.bytes], out),
            Some(Content::String(value)) if left_ms.is_some() => {
                put_command(&[b"SET", &key.bytes, value, b"PX", left.as_bytes()], out);
            }
            Some(Content::String(value)) => put_command(&[b"SET", &key.bytes, value], out),
            Some(content) => {
                put_command(
                    &[b"RESTORE", &key.bytes, left.as_bytes(), &rdb::encode_any(content), b"REPLACE"],
                    out,
                );
            }
        }
    }

    fn flush(&self, database: u32, out: &mut BytesMut) {
        put_select(database, out);
        put_command(&[b"FLUSHDB"], out);
    }

    fn parse_ack(&self, input: &mut BytesMut) -> Result<Option<Acknowledgement>, String> {
        let read = parse_many(input, 0, WRITE_REPLIES)?;
        Ok(take_reply(input, read).map(|all| check_no_error(&all)))
    }
}
