//! Encodes a *table*, a sorted run of string records that a restore or an import loads with one write.
//!
//! ```text
//! table    record…, in the order of slots and then of keys
//! record   u16 key length, u32 value length, u32 flags, u64 expires_at_ms (0: never), key, value
//! ```

use bytes::{Buf, BytesMut};
use dkc_kv::codec::PutFields;
use dkc_kv::{Reply, Value};

/// The reply if all records were stored.
pub const LOADED: Reply = Reply::Value(Value::Integer(1));
/// The reply if the tablet cannot take this table and has stored nothing of it.
pub const DECLINED: Reply = Reply::Value(DECLINED_VALUE);
pub(crate) const DECLINED_VALUE: Value = Value::Integer(0);
/// The reply of a tablet that takes no tables yet, which a server of the previous release can have.
pub const UNSUPPORTED: Reply = Reply::Value(Value::NilArray);

/// One string of a table.
#[derive(Debug, Clone, Copy)]
pub struct TableRecord<'t> {
    /// The key without its namespace, of at most `KEY_MAX_BYTES`.
    pub key: &'t [u8],
    /// The string.
    pub value: &'t [u8],
    /// The memcached flags.
    pub flags: u32,
    /// The expiry time in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

impl<'t> TableRecord<'t> {
    /// The encoded size of a record without its key and value.
    pub const HEADER_BYTES: usize = 2 + 4 + 4 + 8;

    /// Appends the record to a table.
    pub fn encode(&self, table: &mut BytesMut) {
        table.put_u16(self.key.len() as u16);
        table.put_u32(self.value.len() as u32);
        table.put_u32(self.flags);
        table.put_u64(self.expires_at_ms.map_or(0, |at_ms| at_ms.max(1)));
        table.put_slice(self.key);
        table.put_slice(self.value);
    }

    /// Takes the first record from `rest`. Returns `None` if it is incomplete.
    pub(crate) fn decode(rest: &mut &'t [u8]) -> Option<TableRecord<'t>> {
        let (key_bytes, value_bytes) = (rest.try_get_u16().ok()?, rest.try_get_u32().ok()?);
        let (flags, at_ms) = (rest.try_get_u32().ok()?, rest.try_get_u64().ok()?);
        let key = rest.split_off(..usize::from(key_bytes))?;
        let value = rest.split_off(..value_bytes as usize)?;
        Some(TableRecord { key, value, flags, expires_at_ms: (at_ms != 0).then_some(at_ms) })
    }
}
