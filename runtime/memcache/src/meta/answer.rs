//! Encodes the replies to meta commands. Requested flags are returned in the order in which they were sent.

use bytes::{BufMut, BytesMut};
use dkc_kv::{Recache, Record, Reply, Winner};

use super::recache::seconds_left;
use super::{Meta, Verb};
use crate::Usage;
use crate::answer::{put_decimal, write_reply};
use crate::line::next_word;

/// Appends the reply line, unless the flag `q` suppresses it. Returns true if the caller must append the
/// record's value and CRLF. `usage` describes the record's use before this command. `now_ms` is the current
/// Unix time, from which the remaining time to live is computed.
pub fn write_meta(out: &mut BytesMut, meta: &Meta, reply: &Reply, usage: Usage, now_ms: u64) -> bool {
    match (meta.verb, reply) {
        (Verb::Debug, Reply::Record(record)) => write_debug(out, meta, record, usage, now_ms),
        (Verb::Get | Verb::Arithmetic, Reply::Record(record)) => {
            return write_record(out, meta, record, usage, now_ms);
        }
        (Verb::Get, Reply::NotFound | Reply::NotStored) if meta.is_quiet => {}
        (Verb::Get, Reply::NotFound | Reply::NotStored) => write_without_record(out, meta, b"EN", None),
        (Verb::Debug, Reply::NotFound) => out.put_slice(b"EN\r\n"),
        (Verb::Set | Verb::Delete, Reply::Stored { .. } | Reply::Deleted) if meta.is_quiet => {}
        (Verb::Set, Reply::Stored { version }) => write_without_record(out, meta, b"HD", Some(*version)),
        (Verb::Delete, Reply::Stored { .. } | Reply::Deleted) => write_without_record(out, meta, b"HD", None),
        (verb, Reply::NotStored | Reply::TooLarge | Reply::Exists | Reply::NotFound) => {
            let code: &[u8; 2] = match reply {
                Reply::NotStored | Reply::TooLarge => b"NS",
                Reply::Exists => b"EX",
                _ => b"NF",
            };
            // A failed store reports the version 0.
            write_without_record(out, meta, code, (verb == Verb::Set).then_some(0));
        }
        _ => write_reply(out, reply),
    }
    false
}

fn write_record(out: &mut BytesMut, meta: &Meta, record: &Record, usage: Usage, now_ms: u64) -> bool {
    if meta.verb == Verb::Arithmetic && meta.is_quiet {
        return false;
    }
    if meta.wants_value {
        out.put_slice(b"VA ");
        put_decimal(out, record.value.len() as u64);
    } else {
        out.put_slice(b"HD")
    }
    let is_get = meta.verb == Verb::Get;
    each_flag(meta, |letter, token| match letter {
        b't' => {
            out.put_slice(b" t");
            put_ttl(out, record, now_ms);
        }
        b'c' => put_number(out, b'c', record.version),
        b's' if is_get => put_number(out, b's', record.value.len() as u64),
        b'f' if is_get => put_number(out, b'f', u64::from(record.flags)),
        b'h' if is_get => put_number(out, b'h', u64::from(usage.is_fetched)),
        b'l' if is_get => put_number(out, b'l', usage.idle_s),
        _ => put_echo(out, meta, letter, token),
    });
    if is_get {
        put_recache(out, record.recache);
    }
    out.put_slice(b"\r\n");
    meta.wants_value
}

/// Appends the recache flags: `Z` if another reader has won, `X` if the record is stale, and `W` if this
/// reader has won.
fn put_recache(out: &mut BytesMut, recache: Recache) {
    let marks = [
        (recache.winner == Winner::Other, b" Z"),
        (recache.is_stale, b" X"),
        (recache.winner == Winner::Reader, b" W"),
    ];
    marks.iter().filter(|(is_set, _)| *is_set).for_each(|(_, mark)| out.put_slice(*mark));
}

/// Appends a reply line without a record. `version` is returned if the flag `c` asks for it.
fn write_without_record(out: &mut BytesMut, meta: &Meta, code: &[u8; 2], version: Option<u64>) {
    out.put_slice(code);
    each_flag(meta, |letter, token| match (letter, version) {
        (b'c', Some(version)) => put_number(out, b'c', version),
        _ => put_echo(out, meta, letter, token),
    });
    out.put_slice(b"\r\n");
}

/// Appends the reply to `me`. memcached also reports the slab class.
fn write_debug(out: &mut BytesMut, meta: &Meta, record: &Record, usage: Usage, now_ms: u64) {
    out.put_slice(b"ME ");
    out.put_slice(&meta.key);
    out.put_slice(b" exp=");
    put_ttl(out, record, now_ms);
    out.put_slice(b" la=");
    put_decimal(out, usage.idle_s);
    out.put_slice(b" cas=");
    put_decimal(out, record.version);
    out.put_slice(if usage.is_fetched { b" fetch=yes".as_slice() } else { b" fetch=no" });
    out.put_slice(b" size=");
    put_decimal(out, record.value.len() as u64);
    out.put_slice(b"\r\n");
}

fn each_flag(meta: &Meta, mut visit: impl FnMut(u8, &[u8])) {
    let mut at = 0;
    while let Some(word) = next_word(&meta.flags, at) {
        at = word.end;
        visit(meta.flags[word.start], &meta.flags[word.start + 1..word.end]);
    }
}

/// Echoes the opaque token (`O`) or the key (`k`), which every meta command supports.
fn put_echo(out: &mut BytesMut, meta: &Meta, letter: u8, token: &[u8]) {
    match letter {
        b'O' => {
            out.put_slice(b" O");
            out.put_slice(token);
        }
        b'k' => {
            out.put_slice(b" k");
            out.put_slice(&meta.key);
            if meta.is_base64 {
                out.put_slice(b" b");
            }
        }
        _ => {}
    }
}

fn put_number(out: &mut BytesMut, letter: u8, number: u64) {
    out.put_slice(&[b' ', letter]);
    put_decimal(out, number);
}

/// Appends the seconds until the record expires, rounded up, or -1 if it never expires.
fn put_ttl(out: &mut BytesMut, record: &Record, now_ms: u64) {
    match seconds_left(record.expires_at_ms, now_ms) {
        None => out.put_slice(b"-1"),
        Some(left_s) => put_decimal(out, left_s),
    }
}
