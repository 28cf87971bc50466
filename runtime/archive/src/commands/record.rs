//! Encodes one record as Redis commands or as a memcached command.

use dkc_cluster::control::{BadBase64, Blob, ExportedContent, ExportedRecord};
use dkc_kv::operation::stream::StreamPart;

/// Maximum number of elements in one command. Redis accepts more, but other programs may not.
const ELEMENTS_MAX: usize = 1000;

/// Returns the RESP commands that recreate the record's key.
pub(crate) fn redis(record: &ExportedRecord) -> Result<Vec<u8>, BadBase64> {
    let key = record.key.to_bytes()?;
    let expires_at = record.expires_at_ms.map(|at| at.to_string());
    let all = |blobs: &[Blob]| blobs.iter().map(Blob::to_bytes).collect::<Result<Vec<_>, _>>();
    // The command that adds elements, the number of arguments per element, and the arguments of all elements.
    let (verb, width, args): (&[u8], usize, Vec<Vec<u8>>) = match &record.content {
        ExportedContent::String(value) => {
            let value = value.to_bytes()?;
            let mut args: Vec<&[u8]> = vec![b"SET", &key, &value];
            args.extend(expires_at.iter().flat_map(|at| [&b"PXAT"[..], at.as_bytes()]));
            return Ok(dkc_resp::command(&args).to_vec());
        }
        ExportedContent::Stream(_) => (b"", 1, Vec::new()),
        ExportedContent::List(elements) => (b"RPUSH", 1, all(elements)?),
        ExportedContent::Set(members) => (b"SADD", 1, all(members)?),
        ExportedContent::ExpiringHash(fields) => {
            let args = fields.iter().flat_map(|(field, value, _)| [field.to_bytes(), value.to_bytes()]);
            (b"HSET", 2, args.collect::<Result<_, _>>()?)
        }
        ExportedContent::Hash(pairs) => {
            let args = pairs.iter().flat_map(|(field, value)| [field.to_bytes(), value.to_bytes()]);
            (b"HSET", 2, args.collect::<Result<_, _>>()?)
        }
        ExportedContent::SortedSet(elements) => {
            let args = elements
                .iter()
                .flat_map(|(member, score)| [Ok(score.clone().into_bytes()), member.to_bytes()]);
            (b"ZADD", 2, args.collect::<Result<_, _>>()?)
        }
    };
    let mut out = Vec::new();
    if !record.continues {
        out.extend(dkc_resp::command(&[b"DEL", &key]));
    }
    for args in args.chunks(ELEMENTS_MAX * width) {
        let head: [&[u8]; 2] = [verb, &key];
        let line: Vec<&[u8]> = head.into_iter().chain(args.iter().map(Vec::as_slice)).collect();
        out.extend(dkc_resp::command(&line));
    }
    if let ExportedContent::Stream(parts) = &record.content {
        for part in parts {
            put_stream_part(&key, part.spelled(Blob::to_bytes)?, &mut out);
        }
    }
    if let ExportedContent::ExpiringHash(fields) = &record.content {
        for (field, at_ms) in
            fields.iter().filter_map(|(field, _, at_ms)| Some((field, (*at_ms)?.to_string())))
        {
            out.extend(dkc_resp::command(&[
                b"HPEXPIREAT",
                &key,
                at_ms.as_bytes(),
                b"FIELDS",
                b"1",
                &field.to_bytes()?,
            ]));
        }
    }
    if let Some(at) = expires_at {
        out.extend(dkc_resp::command(&[b"PEXPIREAT", &key, at.as_bytes()]));
    }
    Ok(out)
}

fn put_stream_part(key: &[u8], part: StreamPart<Vec<u8>>, out: &mut Vec<u8>) {
    let mut put = |names: &[&[u8]], rest: &str| {
        let args: Vec<&[u8]> =
            names.iter().copied().chain(rest.split_whitespace().map(str::as_bytes)).collect();
        out.extend(dkc_resp::command(&args));
    };
    match part {
        StreamPart::Entry { id, fields } => {
            let id = id.to_string();
            put(
                &[b"XADD", key, id.as_bytes()]
                    .into_iter()
                    .chain(fields.iter().map(Vec::as_slice))
                    .collect::<Vec<_>>(),
                "",
            );
        }
        StreamPart::State { last, added, deleted_max } => {
            // Creating a group is the only way to create an empty stream, so create a dummy group and destroy
            // it. The stream's own groups follow later.
            put(&[b"XGROUP", b"CREATE", key], "new 0 MKSTREAM");
            put(&[b"XGROUP", b"DESTROY", key], "new");
            put(
                &[b"XSETID", key],
                &format!("{last} ENTRIESADDED {added} MAXDELETEDID {}", deleted_max.min(last)),
            );
        }
        StreamPart::Group { group, last, entries_read } => put(
            &[b"XGROUP", b"CREATE", key, &group],
            &format!("{last} ENTRIESREAD {}", entries_read.map_or(-1, i128::from)),
        ),
        StreamPart::Consumer { group, consumer, .. } => {
            put(&[b"XGROUP", b"CREATECONSUMER", key, &group, &consumer], "")
        }
        StreamPart::Pending { group, consumer, id, delivered_ms, deliveries } => put(
            &[b"XCLAIM", key, &group, &consumer],
            &format!("0 {id} TIME {delivered_ms} RETRYCOUNT {deliveries} FORCE JUSTID"),
        ),
    }
}

/// Returns the memcached `set` command for a record. Returns `None` if memcached cannot represent it: the
/// value is a collection, or the key is empty, too long, or has spaces or control characters.
pub fn memcached(record: &ExportedRecord) -> Result<Option<Vec<u8>>, BadBase64> {
    let key = record.key.to_bytes()?;
    let is_word = !key.is_empty() && key.iter().all(|byte| *byte > b' ' && *byte != 0x7f);
    let ExportedContent::String(value) = &record.content else { return Ok(None) };
    if !is_word || key.len() > dkc_memcache::KEY_MAX_BYTES {
        return Ok(None);
    }
    let value = value.to_bytes()?;
    // The expiry is in Unix seconds, and 0 means never. memcached parses a signed 32-bit number, so an
    // unclamped time after 2038 would wrap into the past.
    let expires_at_s = record.expires_at_ms.map_or(0, |ms| ms.div_ceil(1000).clamp(1, i32::MAX as u64));
    let mut out = [b"set ", &key[..]].concat();
    out.extend_from_slice(format!(" {} {expires_at_s} {} noreply\r\n", record.flags, value.len()).as_bytes());
    out.extend_from_slice(&value);
    out.extend_from_slice(b"\r\n");
    Ok(Some(out))
}

#[cfg(test)]
mod tests {
    use dkc_kv::Recache;

    use super::*;

    fn record(content: ExportedContent) -> ExportedRecord {
        ExportedRecord {
            key: Blob::Text("k".into()),
            content,
            flags: 7,
            expires_at_ms: Some(1500),
            continues: false,
            recache: Recache::default(),
        }
    }

    fn text(text: &str) -> Blob {
        Blob::Text(text.into())
    }

    #[test]
    fn records_are_converted_to_redis_commands() {
        let check = |record: ExportedRecord, want: &[&[&str]]| {
            let mut wanted = Vec::new();
            for args in want {
                wanted
                    .extend(dkc_resp::command(&args.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
            }
            assert_eq!(redis(&record).unwrap(), wanted, "{record:?}");
        };
        check(record(ExportedContent::String(text("v"))), &[&["SET", "k", "v", "PXAT", "1500"]]);
        let scores = ExportedContent::SortedSet(vec![(text("m"), "-inf".into())]);
        check(record(scores), &[&["DEL", "k"], &["ZADD", "k", "-inf", "m"], &["PEXPIREAT", "k", "1500"]]);
        let hash = ExportedContent::Hash(vec![(text("f"), text("v")); 1001]);
        let parts = redis(&ExportedRecord { continues: true, expires_at_ms: None, ..record(hash) }).unwrap();
        assert_eq!(parts.windows(4).filter(|part| part == b"HSET").count(), 2);
        assert!(!parts.windows(3).any(|part| part == b"DEL"));
    }

    #[test]
    fn only_string_records_are_converted_to_memcached_commands() {
        let string = record(ExportedContent::String(text("v")));
        assert_eq!(memcached(&string).unwrap().unwrap(), b"set k 7 2 1 noreply\r\nv\r\n");
        let none = |record: ExportedRecord| assert_eq!(memcached(&record).unwrap(), None);
        none(record(ExportedContent::Set(vec![text("m")])));
        none(ExportedRecord { key: text(""), ..string.clone() });
        let late = ExportedRecord { expires_at_ms: Some(4_102_444_800_000), ..string.clone() };
        assert_eq!(memcached(&late).unwrap().unwrap(), b"set k 7 2147483647 1 noreply\r\nv\r\n");
        none(ExportedRecord { key: text("two words"), ..string.clone() });
        none(ExportedRecord { key: text(&"k".repeat(251)), ..string });
    }
}
