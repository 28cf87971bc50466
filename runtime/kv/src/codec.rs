//! Encodes and decodes commands and replies. The same layout is used in requests and replies between nodes
//! (`dkc_cluster::wire`), and in the log entries and session rows of `dkc-tablet` (`batch.rs`,
//! `sessions.rs`).
//!
//! ```text
//! number   big endian              bytes    u32 length | bytes
//! option   u8 0 or 1 | the thing   names    u8 length | name
//! key      namespace | bytes       expiry   u8 0 never, 1 at, 2 after | u64 unless never
//! command  u8 tag | fields in the order in which `encode_command` writes them; replies likewise
//! ```
//!
//! *Invariant:* decoding is bounds-checked, and either consumes every byte or fails. It allocates at most a
//! small multiple of the input size. Keys and values are slices of the input, except for some arguments of
//! operations (see [`Operations::decode`]).
//!
//! *Invariant:* tags are never reused.

use bytes::{Bytes, BytesMut};
use dkc_base::ids::{DEFAULT_NAMESPACE, Namespace};

use crate::borrowed::{encode_found, encode_get};
use crate::events::KeyEvents;
pub use crate::reader::{BadBytes, Reader, pack, unpack};
pub use crate::writer::PutFields;
use crate::writer::{put_bytes, put_namespace, put_option_u64, put_packed};
use crate::{
    Adjustment, Command, Delta, Effects, Expiry, Initial, Key, Operations, Read, Recache, Record, Reply,
    StoreMode, Texts, Value, Write, stored_forms, tag,
};

/// Appends a command to `out`.
pub fn encode_command(command: &Command, out: &mut BytesMut) {
    match command {
        Command::Read(read) => encode_read(read, out),
        Command::Write(write) => encode_write(write, out),
    }
}

/// Decodes exactly one command. Trailing bytes are an error.
pub fn decode_command(bytes: &Bytes) -> Result<Command, BadBytes> {
    let mut reader = Reader::new(bytes, "command");
    let command = reader.command()?;
    reader.end()?;
    Ok(command)
}

/// Appends a reply to `out`.
pub fn encode_reply(reply: &Reply, out: &mut BytesMut) {
    match reply {
        Reply::Record(record) => encode_found(Some(record.into()), out),
        Reply::NotFound => out.put_u8(tag::NOT_FOUND),
        Reply::Stored { version } => {
            out.put_u8(tag::STORED);
            out.put_u64(*version);
        }
        Reply::NotStored => out.put_u8(tag::NOT_STORED),
        Reply::Exists => out.put_u8(tag::EXISTS),
        Reply::Deleted => out.put_u8(tag::DELETED),
        Reply::Touched => out.put_u8(tag::TOUCHED),
        Reply::Number { value, version } => {
            out.put_u8(tag::NUMBER);
            out.put_u64(*value);
            out.put_u64(*version);
        }
        Reply::NotANumber => out.put_u8(tag::NOT_A_NUMBER),
        Reply::OutOfRange => out.put_u8(tag::OUT_OF_RANGE),
        Reply::TooLarge => out.put_u8(tag::TOO_LARGE),
        Reply::Done => out.put_u8(tag::DONE),
        Reply::WrongType => out.put_u8(tag::WRONG_TYPE),
        Reply::Value(value) => {
            out.put_u8(tag::VALUE);
            value.encode(out);
        }
        Reply::Texts(texts) => {
            out.put_u8(tag::VALUE);
            texts.encode(out);
        }
        Reply::Keys { keys, next } => put_keys(keys, next.as_ref(), out),
        Reply::Moved(moved) => put_keys(&[moved.to_string().into()], Some(&stored_forms::MOVED_CURSOR), out),
        Reply::Switching => put_keys(&[], Some(&stored_forms::MOVED_CURSOR), out),
        Reply::Count { records, bytes } => {
            out.put_u8(tag::COUNTED);
            out.put_u64(*records);
            out.put_u64(*bytes);
        }
    }
}

/// Decodes exactly one reply. Trailing bytes are an error.
pub fn decode_reply(bytes: &Bytes) -> Result<Reply, BadBytes> {
    let mut reader = Reader::new(bytes, "reply");
    let reply = reader.reply()?;
    reader.end()?;
    Ok(reply)
}

fn encode_read(read: &Read, out: &mut BytesMut) {
    match read {
        Read::Get { key } => encode_get(&key.namespace, &key.bytes, out),
        Read::Scan { namespace, prefix, after, limit } => {
            out.put_u8(if prefix.is_empty() { tag::SCAN } else { tag::PREFIX_SCAN });
            put_namespace(namespace, out);
            if !prefix.is_empty() {
                put_bytes(prefix, out);
            }
            put_bytes(after, out);
            out.put_u32(*limit);
        }
        Read::Count { namespace } => {
            out.put_u8(tag::COUNT);
            put_namespace(namespace, out);
        }
        Read::Evicted { namespace } => {
            out.put_u8(tag::EVICTED);
            put_namespace(namespace, out);
        }
        Read::Expiring { namespace } => {
            out.put_u8(tag::EXPIRING);
            put_namespace(namespace, out);
        }
        Read::Standby => out.put_u8(tag::STANDBY_STATE),
        Read::LayoutReport => encode_read(&stored_forms::scan_of_report(), out),
        Read::Channels(inquiry) => {
            out.put_u8(tag::CHANNELS);
            put_packed(&stored_forms::stored_query(inquiry), out);
        }
        Read::Operations(operations) => {
            out.put_u8(tag::READ_OPERATIONS);
            operations.encode(out);
        }
    }
}

/// Appends a write to `out`, with the same bytes as [`encode_command`].
pub fn encode_write(write: &Write, out: &mut BytesMut) {
    match write {
        Write::Store { key, mode, flags, expiry, value } => {
            out.reserve(key.bytes.len() + value.len() + 96);
            out.put_u8(tag::STORE);
            put_key(key, out);
            put_mode(*mode, out);
            out.put_u32(*flags);
            put_expiry(*expiry, out);
            put_bytes(value, out);
        }
        Write::Delete { key, version } => {
            out.put_u8(tag::DELETE);
            put_key(key, out);
            put_option_u64(*version, out);
        }
        Write::Increment { key, by, is_decrement } => {
            out.put_u8(tag::INCREMENT);
            put_key(key, out);
            out.put_u64(*by);
            out.put_u8(u8::from(*is_decrement));
        }
        Write::Adjust { key, adjustment } => {
            out.put_u8(tag::ADJUST);
            put_key(key, out);
            put_adjustment(adjustment, out);
        }
        Write::Touch { key, expiry } => {
            out.put_u8(tag::TOUCH);
            put_key(key, out);
            put_expiry(*expiry, out);
        }
        Write::GetAndTouch { key, expiry } => {
            out.put_u8(tag::GET_AND_TOUCH);
            put_key(key, out);
            put_expiry(*expiry, out);
        }
        Write::Flush { namespace, after_ms } => {
            out.put_u8(tag::FLUSH);
            put_namespace(namespace, out);
            out.put_u64(*after_ms);
        }
        Write::Operations(operations) => {
            out.put_u8(tag::OPERATIONS);
            operations.encode(out);
        }
        Write::Invalidate { key, version, expiry } => {
            out.put_u8(tag::INVALIDATE);
            put_key(key, out);
            put_option_u64(*version, out);
            put_option_expiry(*expiry, out);
        }
        Write::Effects(effects) => {
            out.put_u8(tag::EFFECTS);
            out.put_u64(effects.index);
            effects.operations.encode(out);
            out.put_u8(u8::from(effects.answer.is_some()));
            if let Some(answer) = &effects.answer {
                answer.encode(out);
            }
        }
        Write::Notify { namespace, events } => {
            out.put_u8(tag::NOTIFY);
            put_namespace(namespace, out);
            events.encode(out);
        }
        Write::Standby(write) => {
            out.put_u8(tag::STANDBY);
            put_packed(write, out);
        }
        Write::Layout(write) => {
            out.put_u8(tag::LAYOUT);
            put_packed(&stored_forms::note_of_layout(write), out);
        }
        Write::LoadTable { key, table, keeps_existing: true } => {
            out.put_u8(tag::ADD_TABLE);
            put_key(key, out);
            put_bytes(table, out);
        }
        Write::LoadTable { key, table, keeps_existing: false } => {
            out.put_u8(tag::OPERATIONS);
            Operations::of_table(key, table).encode(out);
        }
        Write::Win { key, version } => {
            out.put_u8(tag::WIN);
            put_key(key, out);
            out.put_u64(*version);
        }
    }
}

fn put_adjustment(adjustment: &Adjustment, out: &mut BytesMut) {
    match adjustment.delta {
        Delta::Unsigned { by, is_decrement } => {
            out.put_u8(u8::from(is_decrement));
            out.put_u64(by);
        }
        Delta::Signed { by } => {
            out.put_u8(2);
            out.put_i64(by);
        }
    }
    match &adjustment.initial {
        None => out.put_u8(0),
        Some(initial) => {
            out.put_u8(1);
            put_bytes(&initial.value, out);
            put_expiry(initial.expiry, out);
        }
    }
    put_option_u64(adjustment.version, out);
    put_option_expiry(adjustment.expiry, out);
}

fn put_key(key: &Key, out: &mut BytesMut) {
    put_namespace(&key.namespace, out);
    put_bytes(&key.bytes, out);
}

fn put_expiry(expiry: Expiry, out: &mut BytesMut) {
    match expiry {
        Expiry::Never => out.put_u8(0),
        Expiry::At(ms) => {
            out.put_u8(1);
            out.put_u64(ms);
        }
        Expiry::After(ms) => {
            out.put_u8(2);
            out.put_u64(ms);
        }
    }
}

fn put_option_expiry(expiry: Option<Expiry>, out: &mut BytesMut) {
    match expiry {
        None => out.put_u8(0),
        Some(expiry) => {
            out.put_u8(1);
            put_expiry(expiry, out);
        }
    }
}

fn put_mode(mode: StoreMode, out: &mut BytesMut) {
    match mode {
        StoreMode::Set => out.put_u8(tag::SET),
        StoreMode::Add => out.put_u8(tag::ADD),
        StoreMode::Replace => out.put_u8(tag::REPLACE),
        StoreMode::Append => out.put_u8(tag::APPEND),
        StoreMode::Prepend => out.put_u8(tag::PREPEND),
        StoreMode::Cas(version) => {
            out.put_u8(tag::CAS);
            out.put_u64(version);
        }
        StoreMode::AppendIf(version) => {
            out.put_u8(tag::APPEND_IF);
            out.put_u64(version);
        }
        StoreMode::PrependIf(version) => {
            out.put_u8(tag::PREPEND_IF);
            out.put_u64(version);
        }
        StoreMode::SetAs(recache) => {
            out.put_u8(tag::SET_AS);
            out.put_u8(recache.bits());
        }
        StoreMode::AddAs(recache) => {
            out.put_u8(tag::ADD_AS);
            out.put_u8(recache.bits());
        }
        StoreMode::CasOrStale(version) => {
            out.put_u8(tag::CAS_OR_STALE);
            out.put_u64(version);
        }
    }
}

fn put_keys(keys: &[Bytes], next: Option<&Bytes>, out: &mut BytesMut) {
    out.put_u8(tag::KEYS);
    out.put_u32(keys.len() as u32);
    for key in keys {
        put_bytes(key, out);
    }
    match next {
        None => out.put_u8(0),
        Some(cursor) => {
            out.put_u8(1);
            put_bytes(cursor, out);
        }
    }
}

impl Reader<'_> {
    /// Reads a namespace, which is a u8 length followed by the name.
    #[inline]
    pub fn namespace(&mut self) -> Result<Namespace, BadBytes> {
        let length = usize::from(self.u8()?);
        let raw = self.raw(length)?;
        // Most keys are in the default namespace, which needs neither validation nor an allocation.
        if raw == DEFAULT_NAMESPACE.as_bytes() {
            return Ok(Namespace::default());
        }
        Namespace::from_bytes(raw).ok_or(self.bad("not a namespace"))
    }

    /// Reads a key, which is a namespace, a u32 length and the key's bytes.
    #[inline]
    pub fn key(&mut self) -> Result<Key, BadBytes> {
        Ok(Key { namespace: self.namespace()?, bytes: self.bytes()? })
    }

    fn expiry(&mut self) -> Result<Expiry, BadBytes> {
        match self.u8()? {
            0 => Ok(Expiry::Never),
            1 => Ok(Expiry::At(self.u64()?)),
            2 => Ok(Expiry::After(self.u64()?)),
            _ => Err(self.bad("no such expiry")),
        }
    }

    fn option_expiry(&mut self) -> Result<Option<Expiry>, BadBytes> {
        Ok(if self.bool()? { Some(self.expiry()?) } else { None })
    }

    fn recache(&mut self) -> Result<Recache, BadBytes> {
        Recache::of_bits(self.u8()?).ok_or(self.bad("unknown bits of a record"))
    }

    fn mode(&mut self) -> Result<StoreMode, BadBytes> {
        Ok(match self.u8()? {
            tag::SET => StoreMode::Set,
            tag::ADD => StoreMode::Add,
            tag::REPLACE => StoreMode::Replace,
            tag::APPEND => StoreMode::Append,
            tag::PREPEND => StoreMode::Prepend,
            tag::CAS => StoreMode::Cas(self.u64()?),
            tag::APPEND_IF => StoreMode::AppendIf(self.u64()?),
            tag::PREPEND_IF => StoreMode::PrependIf(self.u64()?),
            tag::SET_AS => StoreMode::SetAs(self.recache()?),
            tag::ADD_AS => StoreMode::AddAs(self.recache()?),
            tag::CAS_OR_STALE => StoreMode::CasOrStale(self.u64()?),
            _ => return Err(self.bad("no such store mode")),
        })
    }

    /// Reads a command from a client. It refuses [`Write::Effects`], which only leaders may create.
    pub fn command(&mut self) -> Result<Command, BadBytes> {
        Ok(match self.u8()? {
            tag::GET => Command::Read(Read::Get { key: self.key()? }),
            tag::SCAN => Command::Read(stored_forms::read_of_scan(Read::Scan {
                namespace: self.namespace()?,
                prefix: Bytes::new(),
                after: self.bytes()?,
                limit: self.u32()?,
            })),
            tag::PREFIX_SCAN => Command::Read(Read::Scan {
                namespace: self.namespace()?,
                prefix: Some(self.bytes()?).filter(|it| !it.is_empty()).ok_or(self.bad("empty prefix"))?,
                after: self.bytes()?,
                limit: self.u32()?,
            }),
            tag::COUNT => Command::Read(Read::Count { namespace: self.namespace()? }),
            tag::EXPIRING => Command::Read(Read::Expiring { namespace: self.namespace()? }),
            tag::STANDBY_STATE => Command::Read(Read::Standby),
            tag::EVICTED => Command::Read(Read::Evicted { namespace: self.namespace()? }),
            tag::CHANNELS => Command::Read(stored_forms::read_of_query(unpack(&self.bytes()?, "inquiry")?)),
            tag::EFFECTS => return Err(self.bad("only leaders create effects")),
            tag::READ_OPERATIONS => {
                let operations = Operations::decode(self)?;
                // The writes of a draft change no stored row, and only servers may send its step.
                if operations.is_write() && operations.draft_call().is_none() {
                    return Err(self.bad("a read that writes"));
                }
                Command::Read(Read::Operations(Box::new(operations)))
            }
            other => Command::Write(self.write_of(other)?),
        })
    }

    /// Reads a write with its tag. Each item of a log entry contains a write in this form.
    pub fn write(&mut self) -> Result<Write, BadBytes> {
        let tag = self.u8()?;
        self.write_of(tag)
    }

    fn write_of(&mut self, tag: u8) -> Result<Write, BadBytes> {
        Ok(match tag {
            tag::STORE => Write::Store {
                key: self.key()?,
                mode: self.mode()?,
                flags: self.u32()?,
                expiry: self.expiry()?,
                value: self.bytes()?,
            },
            tag::DELETE => Write::Delete { key: self.key()?, version: self.option_u64()? },
            tag::INCREMENT => {
                Write::Increment { key: self.key()?, by: self.u64()?, is_decrement: self.bool()? }
            }
            tag::ADJUST => Write::Adjust { key: self.key()?, adjustment: Box::new(self.adjustment()?) },
            tag::TOUCH => Write::Touch { key: self.key()?, expiry: self.expiry()? },
            tag::GET_AND_TOUCH => Write::GetAndTouch { key: self.key()?, expiry: self.expiry()? },
            tag::FLUSH => Write::Flush { namespace: self.namespace()?, after_ms: self.u64()? },
            tag::OPERATIONS => stored_forms::write_of_operations(Operations::decode(self)?),
            tag::INVALIDATE => Write::Invalidate {
                key: self.key()?,
                version: self.option_u64()?,
                expiry: self.option_expiry()?,
            },
            tag::NOTIFY => Write::Notify { namespace: self.namespace()?, events: KeyEvents::decode(self)? },
            tag::STANDBY | tag::LAYOUT => {
                stored_forms::write_of_standby(unpack(&self.bytes()?, "standby write")?)?
            }
            tag::ADD_TABLE => {
                Write::LoadTable { key: self.key()?, table: self.bytes()?, keeps_existing: true }
            }
            tag::WIN => Write::Win { key: self.key()?, version: self.u64()? },
            tag::EFFECTS => Write::Effects(Box::new(Effects {
                index: self.u64()?,
                operations: Operations::decode(self)?,
                answer: if self.bool()? { Some(Value::decode(self)?) } else { None },
            })),
            _ => return Err(self.bad("no such command")),
        })
    }

    fn adjustment(&mut self) -> Result<Adjustment, BadBytes> {
        let delta = match self.u8()? {
            sign @ (0 | 1) => Delta::Unsigned { by: self.u64()?, is_decrement: sign == 1 },
            2 => Delta::Signed { by: self.u64()? as i64 },
            _ => return Err(self.bad("no such delta")),
        };
        let initial =
            if !self.bool()? { None } else { Some(Initial { value: self.bytes()?, expiry: self.expiry()? }) };
        Ok(Adjustment { delta, initial, version: self.option_u64()?, expiry: self.option_expiry()? })
    }

    fn record(&mut self) -> Result<Record, BadBytes> {
        let (flags, version, expires_at_ms) = (self.u32()?, self.u64()?, self.option_u64()?);
        let (modified_at_ms, recache) = Recache::split(self.u64()?);
        Ok(Record { flags, version, expires_at_ms, modified_at_ms, recache, value: self.bytes()? })
    }

    fn keys(&mut self) -> Result<Reply, BadBytes> {
        let count = self.count(4)?;
        let mut keys = Vec::with_capacity(count);
        for _ in 0..count {
            keys.push(self.bytes()?);
        }
        let next = if self.bool()? { Some(self.bytes()?) } else { None };
        Ok(stored_forms::reply_of_page(keys, next))
    }

    /// Reads a reply with its tag. Keys and values are slices of the buffer.
    pub fn reply(&mut self) -> Result<Reply, BadBytes> {
        Ok(match self.u8()? {
            tag::RECORD => Reply::Record(self.record()?),
            tag::NOT_FOUND => Reply::NotFound,
            tag::STORED => Reply::Stored { version: self.u64()? },
            tag::NOT_STORED => Reply::NotStored,
            tag::EXISTS => Reply::Exists,
            tag::DELETED => Reply::Deleted,
            tag::TOUCHED => Reply::Touched,
            tag::NUMBER => Reply::Number { value: self.u64()?, version: self.u64()? },
            tag::NOT_A_NUMBER => Reply::NotANumber,
            tag::OUT_OF_RANGE => Reply::OutOfRange,
            tag::TOO_LARGE => Reply::TooLarge,
            tag::WRONG_TYPE => Reply::WrongType,
            tag::VALUE
                if self.keeps_texts
                    && let Some(texts) = Texts::read(self) =>
            {
                Reply::Texts(texts)
            }
            tag::VALUE => Reply::Value(Value::decode(self)?),
            tag::DONE => Reply::Done,
            tag::KEYS => self.keys()?,
            tag::COUNTED => Reply::Count { records: self.u64()?, bytes: self.u64()? },
            _ => return Err(self.bad("no such reply")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(bytes: &'static [u8]) -> Key {
        Key { namespace: Namespace::default(), bytes: Bytes::from_static(bytes) }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    /// Checks that the command encodes to exactly these bytes and decodes from them, and that truncated or
    /// extended bytes are refused.
    fn check_command(command: Command, want: &str) {
        let mut out = BytesMut::new();
        encode_command(&command, &mut out);
        assert_eq!(hex(&out), want.replace(' ', ""), "{command:?}");
        let bytes = out.freeze();
        assert_eq!(decode_command(&bytes), Ok(command));
        for length in 0..bytes.len() {
            assert!(decode_command(&bytes.slice(..length)).is_err(), "cut at {length} was accepted");
        }
        let longer = Bytes::from([&bytes[..], b"x"].concat());
        assert_eq!(decode_command(&longer).map_err(|e| e.rule), Err("nothing may follow"));
    }

    fn check_reply(reply: Reply, want: &str) {
        let mut out = BytesMut::new();
        encode_reply(&reply, &mut out);
        assert_eq!(hex(&out), want.replace(' ', ""), "{reply:?}");
        let bytes = out.freeze();
        assert_eq!(decode_reply(&bytes), Ok(reply));
        for length in 0..bytes.len() {
            assert!(decode_reply(&bytes.slice(..length)).is_err(), "cut at {length} was accepted");
        }
    }

    #[test]
    fn commands_have_their_golden_bytes() {
        let k = "07 64656661756c74 00000001 6b";
        let namespace = Namespace::default();
        let store = |mode, expiry| {
            Command::Write(Write::Store {
                key: key(b"k"),
                mode,
                flags: 5,
                expiry,
                value: Bytes::from_static(b"vv"),
            })
        };
        let value = "00000002 7676";
        check_command(Command::Read(Read::Get { key: key(b"k") }), &format!("01 {k}"));
        check_command(
            Command::Read(Read::Scan {
                namespace: namespace.clone(),
                prefix: Bytes::new(),
                after: Bytes::from_static(b"a"),
                limit: 9,
            }),
            "02 07 64656661756c74 00000001 61 00000009",
        );
        check_command(
            Command::Read(Read::Scan {
                namespace: namespace.clone(),
                prefix: "p".into(),
                after: "a".into(),
                limit: 9,
            }),
            "09 07 64656661756c74 00000001 70 00000001 61 00000009",
        );
        check_command(Command::Read(Read::Count { namespace: namespace.clone() }), "03 07 64656661756c74");
        check_command(Command::Read(Read::Expiring { namespace: namespace.clone() }), "07 07 64656661756c74");
        let modes = [
            (StoreMode::Set, "01"),
            (StoreMode::Add, "02"),
            (StoreMode::Replace, "03"),
            (StoreMode::Append, "04"),
            (StoreMode::Prepend, "05"),
            (StoreMode::Cas(258), "06 0000000000000102"),
            (StoreMode::AppendIf(1), "07 0000000000000001"),
            (StoreMode::PrependIf(2), "08 0000000000000002"),
            (StoreMode::SetAs(Recache { is_stale: true, ..Recache::default() }), "09 02"),
            (StoreMode::AddAs(Recache::WON), "0a 01"),
            (StoreMode::CasOrStale(3), "0b 0000000000000003"),
        ];
        for (mode, want) in modes {
            check_command(store(mode, Expiry::Never), &format!("10 {k} {want} 00000005 00 {value}"));
        }
        check_command(
            store(StoreMode::Set, Expiry::At(7)),
            &format!("10 {k} 01 00000005 01 0000000000000007 {value}"),
        );
        check_command(Command::Write(Write::Delete { key: key(b"k"), version: None }), &format!("11 {k} 00"));
        check_command(
            Command::Write(Write::Delete { key: key(b"k"), version: Some(3) }),
            &format!("11 {k} 01 0000000000000003"),
        );
        check_command(
            Command::Write(Write::Increment { key: key(b"k"), by: 1, is_decrement: true }),
            &format!("12 {k} 0000000000000001 01"),
        );
        check_command(
            Command::Write(Write::Touch { key: key(b"k"), expiry: Expiry::After(0) }),
            &format!("13 {k} 02 0000000000000000"),
        );
        check_command(
            Command::Write(Write::GetAndTouch { key: key(b"k"), expiry: Expiry::Never }),
            &format!("14 {k} 00"),
        );
        check_command(
            Command::Write(Write::Flush { namespace, after_ms: 1 }),
            "15 07 64656661756c74 0000000000000001",
        );
        check_command(
            Command::Write(Write::Invalidate { key: key(b"k"), version: None, expiry: Some(Expiry::Never) }),
            &format!("18 {k} 00 01 00"),
        );
        check_command(
            Command::Write(Write::Win { key: key(b"k"), version: 2 }),
            &format!("19 {k} 0000000000000002"),
        );
    }

    #[test]
    fn adjustments_have_their_golden_bytes() {
        let check = |adjustment: Adjustment, want: &str| {
            let write = Write::Adjust { key: key(b"k"), adjustment: Box::new(adjustment) };
            check_command(Command::Write(write), &format!("16 07 64656661756c74 00000001 6b {want}"));
        };
        let delta = Delta::Unsigned { by: 3, is_decrement: true };
        check(
            Adjustment { delta, initial: None, version: None, expiry: None },
            "01 0000000000000003 00 00 00",
        );
        check(
            Adjustment {
                delta: Delta::Signed { by: -2 },
                initial: Some(Initial { value: Bytes::from_static(b"7"), expiry: Expiry::After(1) }),
                version: Some(9),
                expiry: Some(Expiry::Never),
            },
            "02 fffffffffffffffe 01 00000001 37 02 0000000000000001 01 0000000000000009 01 00",
        );
    }

    #[test]
    fn replies_have_their_golden_bytes() {
        let record_as = |expires_at_ms, recache| {
            Reply::Record(Record {
                value: Bytes::from_static(b"v"),
                flags: 1,
                version: 2,
                expires_at_ms,
                modified_at_ms: 4,
                recache,
            })
        };
        let record = |expires_at_ms| record_as(expires_at_ms, Recache::default());
        check_reply(
            record_as(None, Recache { is_stale: true, ..Recache::WON }),
            "01 00000001 0000000000000002 00 c000000000000004 00000001 76",
        );
        check_reply(record(None), "01 00000001 0000000000000002 00 0000000000000004 00000001 76");
        check_reply(
            record(Some(3)),
            "01 00000001 0000000000000002 01 0000000000000003 0000000000000004 00000001 76",
        );
        check_reply(Reply::NotFound, "02");
        check_reply(Reply::Stored { version: 9 }, "03 0000000000000009");
        check_reply(Reply::NotStored, "04");
        check_reply(Reply::Exists, "05");
        check_reply(Reply::Deleted, "06");
        check_reply(Reply::Touched, "07");
        check_reply(Reply::Number { value: 1, version: 2 }, "08 0000000000000001 0000000000000002");
        check_reply(Reply::NotANumber, "09");
        check_reply(Reply::TooLarge, "0a");
        check_reply(Reply::Done, "0b");
        check_reply(Reply::OutOfRange, "0e");
        let keys = vec![Bytes::from_static(b"a"), Bytes::new()];
        check_reply(
            Reply::Keys { keys, next: Some(Bytes::from_static(b"c")) },
            "0c 00000002 00000001 61 00000000 01 00000001 63",
        );
        check_reply(Reply::Keys { keys: vec![], next: None }, "0c 00000000 00");
        check_reply(Reply::Count { records: 1, bytes: 2 }, "0d 0000000000000001 0000000000000002");
    }

    #[test]
    fn garbage_is_an_error_with_a_reason() {
        let check = |bytes: &'static [u8], want: &str| {
            let error = decode_reply(&Bytes::from_static(bytes)).unwrap_err();
            assert_eq!(error.to_string(), want);
        };
        check(b"", "bad bytes in reply at byte 0: ends too early");
        check(b"\xff", "bad bytes in reply at byte 1: no such reply");
        check(b"\x0c\xff\xff\xff\xff\0", "bad bytes in reply at byte 5: the count exceeds the input");
        let name = decode_command(&Bytes::from_static(b"\x03\x02./")).unwrap_err();
        assert_eq!(name.to_string(), "bad bytes in command at byte 4: not a namespace");
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_decoding_panic(bytes: Vec<u8>, tag in 0u8..26) {
            let bytes = Bytes::from([&[tag], &bytes[..]].concat());
            let _ = decode_command(&bytes);
            let _ = decode_reply(&bytes);
        }
    }
}
