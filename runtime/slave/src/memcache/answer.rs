//! Writes outcomes as memcached's replies.

use dkc_kv::Reply;
use dkc_kv::borrowed::RecordRef;
use dkc_memcache::{
    Meta, Verb, WRONG_TYPE, write_end, write_meta, write_reply, write_server_error, write_unknown,
    write_value_block, write_value_head, write_version,
};
use dkc_platform::clock::of_servers;
use dkc_router::RouteError;

use super::statistics::CountedWrite;
use super::{Answer, Memcache, VERSION, binary, is_over_quota};
use crate::output::Output;
use crate::protocol::{Flow, MultiGet, Part, Service};
use crate::reach::CUT_OFF;
use crate::statistics::{Traffic, add};

/// memcached's reply when it has no buffer for a value.
const OUT_OF_MEMORY: &[u8] = b"SERVER_ERROR out of memory writing get response\r\n";

pub(super) fn answer(
    service: &Service<Memcache>,
    answer: &Answer,
    part: Part<'_>,
    output: &mut Output,
) -> Flow {
    match *answer {
        Answer::Text(text) => output.put(text),
        Answer::Version if service.reach.is_cut_off() => {
            output.put(format!("SERVER_ERROR {CUT_OFF}\r\n").as_bytes())
        }
        Answer::Version => write_version(output.buffer(), VERSION),
        Answer::Meta { ref meta, kind } => answer_meta(service, meta, kind, part, output),
        Answer::Write { kind, noreply, .. } => answer_write(service, &part, kind, noreply, output),
        Answer::Unstored { reason, noreply } => match &part.outcomes[0] {
            _ if noreply => {}
            Ok(_) => output.put(reason),
            Err(error) => answer_error(error, &service.traffic, output),
        },
        Answer::Packet(head, form) => binary::answer(service, head, form, part, output),
        Answer::Get { with_version, is_touch } => {
            return answer_get(service, part, with_version, is_touch, output);
        }
    }
    Flow::Continue
}

fn answer_write(
    service: &Service<Memcache>,
    part: &Part<'_>,
    kind: CountedWrite,
    noreply: bool,
    output: &mut Output,
) {
    let outcome = &part.outcomes[0];
    if let Ok(reply) = outcome {
        let (key, statistics) = (part.touched[0].name(), &service.statistics);
        statistics.count_write(key, kind, reply);
        statistics.uses.note(key, reply, of_servers::now_ms());
    }
    match outcome {
        _ if noreply => {}
        Ok(reply) => write_reply(output.buffer(), reply),
        Err(error) => answer_write_error(error, Some(kind), &service.traffic, output),
    }
}

/// Writes the reply to a meta command. Errors are sent even in quiet mode.
fn answer_meta(
    service: &Service<Memcache>,
    meta: &Meta,
    kind: Option<CountedWrite>,
    part: Part<'_>,
    output: &mut Output,
) {
    let (key, statistics) = (part.touched[0].name(), &service.statistics);
    add(&statistics.commands.cmd_meta, 1);
    let reply = match &mut part.outcomes[0] {
        Ok(reply) => reply,
        Err(error) => return answer_write_error(error, kind, &service.traffic, output),
    };
    if meta.verb == Verb::Get {
        statistics.count_get(key, matches!(reply, Reply::Record(_)));
    }
    if let Some(kind) = kind {
        statistics.count_write(key, kind, reply);
    }
    let now_ms = of_servers::now_ms();
    let usage = statistics.uses.note_meta(meta, key, reply, now_ms);
    if write_meta(output.buffer(), meta, reply, usage, now_ms)
        && let Reply::Record(record) = reply
    {
        output.put_value(std::mem::take(&mut record.value));
        output.put(b"\r\n");
    }
}

/// Writes the `VALUE` blocks for the keys in `part`, and `END` after the get's last key. If one of these keys
/// has failed or holds no string, it writes a single error instead and returns `Stop`, which ends the reply.
fn answer_get(
    service: &Service<Memcache>,
    part: Part<'_>,
    with_version: bool,
    is_touch: bool,
    output: &mut Output,
) -> Flow {
    if let Some(Err(error)) = part.outcomes.iter().find(|outcome| outcome.is_err()) {
        answer_error(error, &service.traffic, output);
        return Flow::Stop;
    }
    if part.outcomes.iter().any(|outcome| matches!(outcome, Ok(Reply::WrongType))) {
        output.put(WRONG_TYPE);
        return Flow::Stop;
    }
    let now_ms = of_servers::now_ms();
    for (touched, outcome) in part.touched.iter().zip(part.outcomes) {
        let is_hit = matches!(outcome, Ok(Reply::Record(_)));
        service.statistics.count_get(touched.name(), is_hit);
        if is_touch {
            service.statistics.commands.count_touch(is_hit);
        }
        if let Ok(reply) = outcome {
            service.statistics.uses.note(touched.name(), reply, now_ms);
        }
        if let Ok(Reply::Record(record)) = outcome {
            write_value_head(output.buffer(), touched.name(), record, with_version);
            output.put_value(std::mem::take(&mut record.value));
            output.put(b"\r\n");
        }
    }
    if part.is_last {
        write_end(output.buffer());
    }
    Flow::Continue
}

/// Like `answer_get`, for keys that have all been read.
pub(super) fn answer_multi_get(
    service: &Service<Memcache>,
    gets: &MultiGet<'_>,
    records: &[Option<RecordRef<'_>>],
    with_version: bool,
    output: &mut Output,
) {
    let each = || gets.keys.iter().copied().zip(records);
    let hits = || each().filter_map(|(key, record)| Some((key, (*record)?)));
    service.statistics.count_gets(each().map(|(key, record)| (key, record.is_some())));
    service.statistics.uses.note_hits(hits().map(|(key, _)| key), of_servers::now_ms());
    hits().for_each(|(key, record)| write_value_block(output.buffer(), key, record, with_version));
    if gets.is_last {
        write_end(output.buffer());
    }
}

/// Writes the error of a write. A quota error uses memcached's exact text, by which clients recognize a full
/// cache.
fn answer_write_error(
    error: &RouteError,
    kind: Option<CountedWrite>,
    traffic: &Traffic,
    output: &mut Output,
) {
    let text = match kind.filter(|_| is_over_quota(error)) {
        Some(CountedWrite::Store | CountedWrite::Cas) => "out of memory storing object",
        Some(CountedWrite::Increment | CountedWrite::Decrement) => "Out of memory allocating new item",
        _ => return answer_error(error, traffic, output),
    };
    traffic.count_failure(false);
    write_server_error(output.buffer(), text);
}

pub(super) fn answer_error(error: &RouteError, traffic: &Traffic, output: &mut Output) {
    traffic.count_failure(error.is_outcome_unknown());
    match error {
        RouteError::Unknown { .. } => write_unknown(output.buffer()),
        RouteError::NoRoom { .. } => output.put(OUT_OF_MEMORY),
        _ => write_server_error(output.buffer(), &error.to_string()),
    }
}
