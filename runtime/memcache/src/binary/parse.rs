//! Parses the requests of the binary protocol.
//!
//! *Invariant:* as in the text protocol, each call consumes input or asks for more, and no input causes a
//! panic. A declared length allocates no memory before the bytes arrive.

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_kv::{Adjustment, Command, Delta, Expiry, Initial, Key, Read, StoreMode, Write};

use super::{BINARY_REQUEST, BinaryRequest, HEAD_BYTES, Head, Opcode, Packet, Status};
use crate::expiry::expiry_of;
use crate::{KEY_MAX_BYTES, LOGIN_MAX_BYTES};

/// The expiry with which an increment or decrement asks not to create a missing record.
const NO_CREATE: u32 = u32::MAX;
/// The only supported SASL mechanism.
const MECHANISM: &[u8] = b"PLAIN";

/// An incremental parser for one connection that uses the binary protocol.
#[derive(Debug)]
pub struct BinaryParser {
    namespace: Namespace,
    value_max_bytes: usize,
    /// The number of bytes of a refused body that must still be discarded.
    swallow_bytes: usize,
    is_over: bool,
}

/// The header of a request, with the lengths of the body's parts.
struct RequestHeader {
    head: Head,
    key_bytes: usize,
    extras_bytes: usize,
    body_bytes: usize,
    version: u64,
}

impl RequestHeader {
    fn read(mut head: &[u8]) -> Option<RequestHeader> {
        if head.get_u8() != BINARY_REQUEST {
            return None;
        }
        let opcode = head.get_u8();
        let (key_bytes, extras_bytes) = (head.get_u16().into(), head.get_u8().into());
        // Skip the data type and the vbucket, which memcached ignores too.
        head.advance(3);
        let (body_bytes, opaque) = (head.get_u32() as usize, head.get_u32());
        let head_of = Head { opcode, opaque };
        Some(RequestHeader { head: head_of, key_bytes, extras_bytes, body_bytes, version: head.get_u64() })
    }

    fn value_bytes(&self) -> usize {
        self.body_bytes - self.key_bytes - self.extras_bytes
    }

    /// Returns whether the parts have the lengths that the opcode requires.
    fn has_valid_lengths_for(&self, opcode: Opcode) -> bool {
        let (has_key, has_value) = (self.key_bytes > 0, self.value_bytes() > 0);
        match opcode {
            Opcode::Set | Opcode::Add | Opcode::Replace => self.extras_bytes == 8 && has_key,
            Opcode::Append | Opcode::Prepend => self.extras_bytes == 0 && has_key,
            Opcode::Get | Opcode::GetKey | Opcode::Delete => self.extras_bytes == 0 && has_key && !has_value,
            Opcode::Increment | Opcode::Decrement => self.extras_bytes == 20 && has_key && !has_value,
            Opcode::Touch | Opcode::GetAndTouch | Opcode::GetKeyAndTouch => {
                self.extras_bytes == 4 && has_key && !has_value
            }
            Opcode::Flush => matches!(self.extras_bytes, 0 | 4) && !has_key && !has_value,
            Opcode::Stat => self.extras_bytes == 0 && !has_value,
            Opcode::Login | Opcode::LoginStep => self.extras_bytes == 0 && has_key,
            Opcode::Quit | Opcode::Noop | Opcode::Version | Opcode::Mechanisms => self.body_bytes == 0,
        }
    }
}

impl BinaryParser {
    /// Creates a parser whose keys belong to `namespace`. Values larger than `value_max_bytes` are refused
    /// without being buffered.
    pub fn new(namespace: Namespace, value_max_bytes: usize) -> BinaryParser {
        BinaryParser { namespace, value_max_bytes, swallow_bytes: 0, is_over: false }
    }

    /// Changes the namespace of the keys in later requests.
    pub fn set_namespace(&mut self, namespace: Namespace) {
        self.namespace = namespace;
    }

    /// Returns whether a new parser could continue with the unconsumed input.
    pub fn is_replaceable(&self) -> bool {
        self.swallow_bytes == 0 && !self.is_over
    }

    /// Removes the next request from the buffer and returns it. Unless `is_admitted` is set, only the SASL
    /// commands and `version` are accepted, and any other request ends the connection.
    pub fn next(&mut self, buffer: &mut BytesMut, is_admitted: bool) -> Packet {
        let swallowed = self.swallow_bytes.min(buffer.len());
        buffer.advance(swallowed);
        self.swallow_bytes -= swallowed;
        if self.is_over {
            buffer.clear();
            return Packet::Close;
        }
        if self.swallow_bytes > 0 {
            return Packet::NeedMore { bytes_min: self.swallow_bytes.min(HEAD_BYTES) };
        }
        if buffer.len() < HEAD_BYTES {
            return Packet::NeedMore { bytes_min: HEAD_BYTES - buffer.len() };
        }
        let Some(announced) = RequestHeader::read(&buffer[..HEAD_BYTES]) else {
            self.is_over = true;
            return Packet::Close;
        };
        if announced.key_bytes + announced.extras_bytes > announced.body_bytes {
            return self.end(announced.head, Status::Unknown);
        }
        let Some((opcode, _)) = Opcode::decode(announced.head.opcode) else {
            return if is_admitted {
                self.refuse_request(buffer, &announced, HEAD_BYTES, Status::Unknown)
            } else {
                self.end(announced.head, Status::Unauthenticated)
            };
        };
        let is_login = matches!(opcode, Opcode::Login | Opcode::LoginStep);
        if !(is_admitted || is_login || matches!(opcode, Opcode::Mechanisms | Opcode::Version)) {
            return self.end(announced.head, Status::Unauthenticated);
        }
        let is_too_long = is_login && announced.body_bytes > LOGIN_MAX_BYTES;
        if !announced.has_valid_lengths_for(opcode) || announced.key_bytes > KEY_MAX_BYTES || is_too_long {
            return self.end(announced.head, Status::Invalid);
        }
        self.body(buffer, &announced, opcode)
    }

    fn body(&mut self, buffer: &mut BytesMut, announced: &RequestHeader, opcode: Opcode) -> Packet {
        let before_value = HEAD_BYTES + announced.extras_bytes + announced.key_bytes;
        if announced.value_bytes() > self.value_max_bytes {
            return if buffer.len() < before_value {
                Packet::NeedMore { bytes_min: before_value - buffer.len() }
            } else {
                self.refuse_store(buffer, announced, opcode, Status::TooLarge)
            };
        }
        let total = HEAD_BYTES + announced.body_bytes;
        if buffer.len() < total {
            return Packet::NeedMore { bytes_min: total - buffer.len() };
        }
        let taken = buffer.split_to(total).freeze();
        let request = self.request(announced, opcode, &taken);
        Packet::Request(announced.head, request)
    }

    /// Refuses a partly received value, because the caller has no memory for it. Returns `None` if the
    /// unfinished request has no value, or its key has not arrived yet.
    pub fn refuse_value(&mut self, buffer: &mut BytesMut) -> Option<Packet> {
        let announced = RequestHeader::read(buffer.get(..HEAD_BYTES)?)?;
        let (opcode, _) = Opcode::decode(announced.head.opcode)?;
        let is_value = announced.has_valid_lengths_for(opcode) && announced.value_bytes() > 0;
        let has_arrived = buffer.len() >= HEAD_BYTES + announced.extras_bytes + announced.key_bytes;
        (is_value && has_arrived).then(|| self.refuse_store(buffer, &announced, opcode, Status::OutOfMemory))
    }

    /// Refuses a store and discards its value. As in the text protocol, only `set` deletes the old value.
    fn refuse_store(
        &mut self,
        buffer: &mut BytesMut,
        announced: &RequestHeader,
        opcode: Opcode,
        status: Status,
    ) -> Packet {
        let key_at = HEAD_BYTES + announced.extras_bytes;
        let before_value = key_at + announced.key_bytes;
        if opcode != Opcode::Set {
            return self.refuse_request(buffer, announced, before_value, status);
        }
        let taken = buffer.split_to(before_value).freeze();
        self.swallow_bytes = announced.value_bytes();
        let key = self.key(taken.slice(key_at..));
        Packet::Request(announced.head, BinaryRequest::Unstored { key, status })
    }

    /// Refuses a request. It removes the first `buffered` bytes from the buffer, and discards the rest as it
    /// arrives.
    fn refuse_request(
        &mut self,
        buffer: &mut BytesMut,
        announced: &RequestHeader,
        buffered: usize,
        status: Status,
    ) -> Packet {
        buffer.advance(buffered);
        self.swallow_bytes = HEAD_BYTES + announced.body_bytes - buffered;
        Packet::Request(announced.head, BinaryRequest::Answer(status))
    }

    /// Replies with an error and ends the connection, because the start of the next request is unknown.
    fn end(&mut self, head: Head, status: Status) -> Packet {
        self.is_over = true;
        Packet::Request(head, BinaryRequest::Answer(status))
    }

    fn key(&self, bytes: Bytes) -> Key {
        Key { namespace: self.namespace.clone(), bytes }
    }

    fn request(&mut self, announced: &RequestHeader, opcode: Opcode, taken: &Bytes) -> BinaryRequest {
        let key_at = HEAD_BYTES + announced.extras_bytes;
        let value_at = key_at + announced.key_bytes;
        let mut extras = &taken[HEAD_BYTES..key_at];
        let key = self.key(taken.slice(key_at..value_at));
        let value = taken.slice(value_at..);
        let version = Some(announced.version).filter(|version| *version > 0);
        let command = match opcode {
            Opcode::Get | Opcode::GetKey => Command::Read(Read::Get { key }),
            Opcode::Set | Opcode::Add | Opcode::Replace => {
                let mode = match (opcode, version) {
                    (_, Some(version)) => StoreMode::Cas(version),
                    (Opcode::Add, None) => StoreMode::Add,
                    (Opcode::Replace, None) => StoreMode::Replace,
                    (_, None) => StoreMode::Set,
                };
                let (flags, expiry) = (extras.get_u32(), expiry_of(extras.get_u32().into()));
                Command::Write(Write::Store { key, mode, flags, expiry, value })
            }
            Opcode::Append | Opcode::Prepend => {
                let mode = match (opcode, version) {
                    (Opcode::Append, None) => StoreMode::Append,
                    (Opcode::Append, Some(version)) => StoreMode::AppendIf(version),
                    (_, None) => StoreMode::Prepend,
                    (_, Some(version)) => StoreMode::PrependIf(version),
                };
                Command::Write(Write::Store { key, mode, flags: 0, expiry: Expiry::Never, value })
            }
            Opcode::Delete => Command::Write(Write::Delete { key, version }),
            Opcode::Increment | Opcode::Decrement => {
                let delta =
                    Delta::Unsigned { by: extras.get_u64(), is_decrement: opcode == Opcode::Decrement };
                let (initial, seconds) = (extras.get_u64(), extras.get_u32());
                let initial = (seconds != NO_CREATE).then(|| Initial {
                    value: initial.to_string().into(),
                    expiry: expiry_of(seconds.into()),
                });
                let adjustment = Box::new(Adjustment { delta, initial, version, expiry: None });
                Command::Write(Write::Adjust { key, adjustment })
            }
            Opcode::Touch | Opcode::GetAndTouch | Opcode::GetKeyAndTouch => {
                Command::Write(Write::GetAndTouch { key, expiry: expiry_of(extras.get_u32().into()) })
            }
            Opcode::Flush => {
                let seconds = if extras.is_empty() { 0 } else { extras.get_u32() };
                let when = match expiry_of(seconds.into()) {
                    Expiry::Never => Expiry::After(0),
                    when => when,
                };
                return BinaryRequest::Flush { when };
            }
            Opcode::Stat => return BinaryRequest::Stats { word: key.bytes },
            Opcode::Noop => return BinaryRequest::Answer(Status::Success),
            Opcode::Version => return BinaryRequest::Version,
            Opcode::Mechanisms => return BinaryRequest::Mechanisms,
            Opcode::Login | Opcode::LoginStep => return parse_sasl_plain(&key.bytes, &value),
            Opcode::Quit => {
                self.is_over = true;
                return BinaryRequest::Answer(Status::Success);
            }
        };
        BinaryRequest::Command(command)
    }
}

/// Parses a SASL PLAIN message. It consists of the authorisation identity, the user and the password,
/// separated by NUL bytes.
fn parse_sasl_plain(mechanism: &[u8], value: &Bytes) -> BinaryRequest {
    let mut zeros = memchr::memchr_iter(0, value);
    match (zeros.next(), zeros.next()) {
        (Some(first), Some(second)) if mechanism == MECHANISM => {
            BinaryRequest::Login { user: value.slice(first + 1..second), password: value.slice(second + 1..) }
        }
        _ => BinaryRequest::Answer(Status::Unauthenticated),
    }
}
