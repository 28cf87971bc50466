//! Implements memcached's binary protocol, which carries the same commands, statistics and logins in packets.

use bytes::{Bytes, BytesMut};
use dkc_kv::{Command, Expiry, Reply, Write};
use dkc_memcache::binary::{
    BinaryRequest, Head, Packet, Status, write_failure, write_mechanisms, write_packet, write_stats,
    write_status, write_text, write_unknown,
};
use dkc_platform::clock::of_servers;
use dkc_router::RouteError;

use super::flush::flush_all;
use super::statistics::CountedWrite;
use super::stats::stats;
use super::{Alone, Answer, Memcache, VERSION, is_over_quota};
use crate::admission::Admission;
use crate::output::Output;
use crate::protocol::{Commands, ParseOutcome, Part, Request, Service};
use crate::reach::CUT_OFF;

/// How a packet is answered.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    Command(Option<CountedWrite>),
    /// The reply is a fixed status that was known after parsing, for example for a value that is too large.
    Status(Status),
    Version,
    Mechanisms,
    LoggedIn,
}

/// A binary request that runs outside a batch.
pub(crate) enum AlonePacket {
    Flush(Expiry),
    Stats(Bytes),
}

/// Converts a parsed packet into a request. Logins are checked here.
pub(super) fn translate_request(packet: Packet, admission: &mut Admission) -> ParseOutcome<Memcache> {
    let (head, request) = match packet {
        Packet::NeedMore { bytes_min } => return ParseOutcome::NeedMore { bytes_min },
        Packet::Close => return ParseOutcome::Close,
        Packet::Request(head, request) => (head, request),
    };
    let (commands, form) = match request {
        BinaryRequest::Command(command) => {
            let kind = CountedWrite::of_command(&command);
            (Commands::One(command), Form::Command(kind))
        }
        BinaryRequest::Unstored { key, status } => {
            let delete = Command::Write(Write::Delete { key, version: None });
            (Commands::One(delete), Form::Status(status))
        }
        BinaryRequest::Flush { when } => {
            return ParseOutcome::Alone(Alone::Packet(head, AlonePacket::Flush(when)));
        }
        BinaryRequest::Stats { word } => {
            return ParseOutcome::Alone(Alone::Packet(head, AlonePacket::Stats(word)));
        }
        BinaryRequest::Answer(status) => (Commands::None, Form::Status(status)),
        BinaryRequest::Version => (Commands::None, Form::Version),
        // Behave like a memcached without SASL, so that clients continue without a login.
        BinaryRequest::Mechanisms | BinaryRequest::Login { .. } if !admission.has_password() => {
            (Commands::None, Form::Status(Status::Unknown))
        }
        BinaryRequest::Mechanisms => (Commands::None, Form::Mechanisms),
        BinaryRequest::Login { user, password } => {
            let is_right = admission.log_in(&user, &password);
            (Commands::None, if is_right { Form::LoggedIn } else { Form::Status(Status::Unauthenticated) })
        }
    };
    ParseOutcome::Request(Request { commands, answer: Answer::Packet(head, form) })
}

pub(super) fn answer(
    service: &Service<Memcache>,
    head: Head,
    form: Form,
    part: Part<'_>,
    output: &mut Output,
) {
    if let Some(Err(error)) = part.outcomes.first() {
        if !is_over_quota(error) {
            return answer_error(service, head, error, output.buffer());
        }
        let text = match form {
            Form::Command(Some(CountedWrite::Increment | CountedWrite::Decrement)) => {
                "Out of memory allocating new item"
            }
            _ => "Out of memory allocating item",
        };
        service.traffic.count_failure(false);
        return write_failure(output.buffer(), head, Status::OutOfMemory, text);
    }
    let kind = match form {
        Form::Command(kind) => kind,
        Form::Status(status) => return write_status(output.buffer(), head, status),
        Form::Version if service.reach.is_cut_off() => {
            return write_failure(output.buffer(), head, Status::Temporary, CUT_OFF);
        }
        Form::Version => return write_text(output.buffer(), head, VERSION),
        Form::Mechanisms => return write_mechanisms(output.buffer(), head),
        Form::LoggedIn => return write_text(output.buffer(), head, "Authenticated"),
    };
    let Some(Ok(reply)) = part.outcomes.first_mut() else { return };
    let (key, statistics) = (part.touched[0].name(), &service.statistics);
    match kind {
        Some(kind) => statistics.count_write(key, kind, reply),
        None => statistics.count_get(key, matches!(reply, Reply::Record(_))),
    }
    statistics.uses.note(key, reply, of_servers::now_ms());
    if write_packet(output.buffer(), head, key, reply)
        && let Reply::Record(record) = reply
    {
        output.put_value(std::mem::take(&mut record.value));
    }
}

fn answer_error(service: &Service<Memcache>, head: Head, error: &RouteError, out: &mut BytesMut) {
    service.traffic.count_failure(error.is_outcome_unknown());
    match error {
        RouteError::Unknown { .. } => write_unknown(out, head),
        RouteError::NoRoom { .. } => write_status(out, head, Status::OutOfMemory),
        _ => write_failure(out, head, Status::Temporary, &error.to_string()),
    }
}

pub(super) async fn carry_out(
    service: &Service<Memcache>,
    head: Head,
    packet: AlonePacket,
    output: &mut Output,
) {
    match packet {
        AlonePacket::Flush(flush_time) => match flush_all(service, flush_time).await {
            Ok(()) => write_status(output.buffer(), head, Status::Success),
            Err(error) => answer_error(service, head, &error, output.buffer()),
        },
        AlonePacket::Stats(word) => {
            let mut lines = Output::default();
            stats(service, &word, &mut lines).await;
            write_stats(output.buffer(), head, lines.buffer());
        }
    }
}
