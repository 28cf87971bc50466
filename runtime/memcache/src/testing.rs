//! Provides an in-memory memcached server on top of a real tablet, for tests and fuzz targets.

use bytes::BytesMut;
use dkc_base::ids::Namespace;
use dkc_kv::{Key, Read, Reply, VALUE_MAX_BYTES_DEFAULT};
use dkc_tablet::testing::Replicas;

use crate::binary::{
    BINARY_REQUEST, BinaryParser, BinaryRequest, Head, Packet, Status, write_mechanisms, write_packet,
    write_stats, write_status, write_text,
};
use crate::*;

/// A server without a network, which connects one client to one tablet.
pub struct Server {
    parser: Parser,
    /// The binary parser, if the first byte selected the binary protocol.
    binary: Option<BinaryParser>,
    has_started: bool,
    input: BytesMut,
    output: BytesMut,
    replicas: Replicas,
    uses: AccessTable,
    is_closed: bool,
}

impl Server {
    /// Creates a server whose clock advances by `step_ms` with each write.
    pub fn new(step_ms: u64) -> Server {
        Server {
            parser: Parser::new(Namespace::default(), VALUE_MAX_BYTES_DEFAULT),
            binary: None,
            has_started: false,
            input: BytesMut::new(),
            output: BytesMut::new(),
            replicas: Replicas::new(step_ms),
            uses: AccessTable::default(),
            is_closed: false,
        }
    }

    /// Adds bytes to the input, and executes and answers all complete requests.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        if let (false, Some(first)) = (self.has_started, self.input.first()) {
            self.has_started = true;
            let parser = || BinaryParser::new(Namespace::default(), VALUE_MAX_BYTES_DEFAULT);
            self.binary = (*first == BINARY_REQUEST).then(parser);
        }
        while !self.is_closed {
            if let Some(parser) = &mut self.binary {
                match parser.next(&mut self.input, true) {
                    Packet::NeedMore { .. } => return,
                    Packet::Close => self.is_closed = true,
                    Packet::Request(head, request) => self.serve_packet(head, request),
                }
                continue;
            }
            match self.parser.next(&mut self.input) {
                MemcacheParseOutcome::NeedMore { .. } => return,
                MemcacheParseOutcome::Close | MemcacheParseOutcome::Foreign(_) => self.is_closed = true,
                MemcacheParseOutcome::Answer(answer) => self.output.extend_from_slice(answer),
                MemcacheParseOutcome::Request(request) => self.serve(request),
            }
        }
    }

    fn serve(&mut self, request: Request) {
        match request.kind {
            RequestKind::Get { keys, with_version } => {
                for key in keys {
                    let reply = self.carry_out(Command::Read(Read::Get { key: key.clone() }));
                    self.value(&key, reply, with_version);
                }
                write_end(&mut self.output);
            }
            RequestKind::GetAndTouch { keys, expiry, with_version } => {
                for key in keys {
                    let reply =
                        self.carry_out(Command::Write(Write::GetAndTouch { key: key.clone(), expiry }));
                    self.value(&key, reply, with_version);
                }
                write_end(&mut self.output);
            }
            RequestKind::Write(write) => self.answer(write, request.noreply),
            RequestKind::Unstored { key, why } => {
                self.answer(Write::Delete { key, version: None }, true);
                self.output.extend_from_slice(if request.noreply { b"" } else { why });
            }
            RequestKind::Meta { command, meta } => {
                let key = command.key().unwrap().clone();
                let mut reply = self.carry_out(command);
                while let Some(next) = meta.next(&key, &reply, self.replicas.now_ms()) {
                    let next = self.carry_out(next);
                    meta.follow(&mut reply, next, self.replicas.now_ms());
                }
                let usage = self.uses.note_meta(&meta, &key.bytes, &reply, self.replicas.now_ms());
                if write_meta(&mut self.output, &meta, &reply, usage, self.replicas.now_ms())
                    && let Reply::Record(record) = reply
                {
                    self.output.extend_from_slice(&record.value);
                    self.output.extend_from_slice(b"\r\n");
                }
            }
            RequestKind::FlushAll { when } => {
                let after_ms = match when {
                    Expiry::After(ms) => ms,
                    Expiry::At(ms) => ms.saturating_sub(self.replicas.now_ms()),
                    Expiry::Never => panic!("a flush has a time"),
                };
                self.answer(Write::Flush { namespace: Namespace::default(), after_ms }, request.noreply);
            }
            RequestKind::Version => write_version(&mut self.output, "1.6.18"),
            RequestKind::Stats { word } if word.is_empty() => write_end(&mut self.output),
            RequestKind::Stats { .. } => self.output.extend_from_slice(ERROR),
            RequestKind::Detail(Detail::On | Detail::Off) => write_reply(&mut self.output, &Reply::Done),
            RequestKind::Detail(Detail::Dump) | RequestKind::List(_) => write_end(&mut self.output),
        }
    }

    fn serve_packet(&mut self, head: Head, request: BinaryRequest) {
        match request {
            BinaryRequest::Command(command) => {
                let key = command.key().expect("every packet with a command has a key").bytes.clone();
                let reply = self.carry_out(command);
                if write_packet(&mut self.output, head, &key, &reply)
                    && let Reply::Record(record) = reply
                {
                    self.output.extend_from_slice(&record.value);
                }
            }
            BinaryRequest::Unstored { key, status } => {
                self.answer(Write::Delete { key, version: None }, true);
                write_status(&mut self.output, head, status);
            }
            BinaryRequest::Flush { .. } => {
                self.answer(Write::Flush { namespace: Namespace::default(), after_ms: 0 }, true);
                write_status(&mut self.output, head, Status::Success);
            }
            BinaryRequest::Stats { .. } => write_stats(&mut self.output, head, b"END\r\n"),
            BinaryRequest::Answer(status) => write_status(&mut self.output, head, status),
            BinaryRequest::Version => write_text(&mut self.output, head, "1.6.18"),
            BinaryRequest::Mechanisms => write_mechanisms(&mut self.output, head),
            BinaryRequest::Login { .. } => write_status(&mut self.output, head, Status::Unknown),
        }
    }

    fn carry_out(&mut self, command: Command) -> Reply {
        self.replicas.carry_out(command).expect("the parser knows the limits")
    }

    fn answer(&mut self, write: Write, noreply: bool) {
        let key = write.key().map(|key| key.bytes.clone());
        let reply = self.carry_out(Command::Write(write));
        key.into_iter().for_each(|key| self.uses.note(&key, &reply, self.replicas.now_ms()));
        if !noreply {
            write_reply(&mut self.output, &reply);
        }
    }

    fn value(&mut self, key: &Key, reply: Reply, with_version: bool) {
        self.uses.note(&key.bytes, &reply, self.replicas.now_ms());
        if let Reply::Record(record) = reply {
            write_value_head(&mut self.output, &key.bytes, &record, with_version);
            self.output.extend_from_slice(&record.value);
            self.output.extend_from_slice(b"\r\n");
        }
    }

    /// Returns all output in escaped form, followed by `<closed>` if the connection was closed.
    pub fn said(mut self) -> String {
        if self.is_closed {
            self.output.extend_from_slice(b"<closed>");
        }
        self.replicas.end();
        self.output.escape_ascii().to_string()
    }
}
