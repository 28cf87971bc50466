//! Defines the interface through which the slave reads and writes an upstream in the upstream's protocol.

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::HostAddress;
use dkc_kv::model::FieldExpiries;
use dkc_kv::operation::Content;
pub(crate) use dkc_resp::reply::{block, line, spoken};
pub(crate) use dkc_resp::topology::Topology;

/// The client side of one protocol. Requests are pipelined, and each gets one reply, in order.
///
/// The methods come in pairs. One appends a request to `out`, and the other removes its reply from `input`.
/// The second returns `Ok(None)` while the reply is incomplete. If it returns `Err`, the slave closes the
/// connection to the upstream.
pub(crate) trait Dialect: Send + Sync {
    /// Whether a get reports a miss if its key cannot be fetched. Only the clients of a cache expect that.
    fn is_cache(&self) -> bool {
        false
    }

    /// Appends a request for a key's value, flags and TTL.
    fn put_lookup(&self, key: &UpstreamKey, out: &mut BytesMut);

    /// Appends a second request for a key whose reply was [`Lookup::Collection`]. The string in the new reply
    /// must be passed to [`Self::unpack`].
    fn put_collection_lookup(&self, _key: &UpstreamKey, _out: &mut BytesMut) {}

    /// Decodes the payload of a reply to [`Self::put_collection_lookup`].
    fn unpack(&self, _payload: &Bytes) -> Result<(Content, FieldExpiries), String> {
        Err("it has no collections".into())
    }

    /// Parses the reply to [`Self::put_lookup`] or [`Self::put_collection_lookup`].
    fn parse_lookup(&self, input: &mut BytesMut) -> Result<Option<Lookup>, String>;

    /// Appends a request that tests whether a database other than 0 exists.
    fn choose(&self, _database: u32, _out: &mut BytesMut) {}

    /// Parses the reply to [`Self::choose`], and returns whether the database exists.
    fn chosen(&self, _input: &mut BytesMut) -> Result<Option<bool>, String> {
        Ok(Some(false))
    }

    /// Returns the request that finds the upstream's primaries. With a name in `primary`, it asks a Sentinel
    /// for that primary. With `None`, it asks a Redis Cluster node for the primaries of all slots.
    fn locate(&self, _primary: Option<&str>) -> BytesMut {
        BytesMut::new()
    }

    /// Parses a host's reply to [`Self::locate`]. The inner error means that the host works but knows no
    /// primary.
    fn parse_location(
        &self,
        _input: &mut BytesMut,
        _host: &HostAddress,
        _is_sentinel: bool,
    ) -> Result<Option<Result<Topology, String>>, String> {
        Err("it is a single server".into())
    }

    /// Appends a request that tests whether the server is a primary.
    fn put_role_query(&self, _out: &mut BytesMut) {}

    /// Parses the reply to [`Self::put_role_query`].
    fn is_primary(&self, _input: &mut BytesMut) -> Result<Option<bool>, String> {
        Ok(Some(true))
    }

    /// Appends a request that writes the record to the key, or deletes the key if `held` is `None`.
    fn put_write(&self, key: &UpstreamKey, held: Option<&UpstreamRecord>, now_ms: u64, out: &mut BytesMut);

    /// Appends a request that deletes all keys of a database.
    fn flush(&self, database: u32, out: &mut BytesMut);

    /// Parses the reply to [`Self::put_write`] or [`Self::flush`].
    fn parse_ack(&self, input: &mut BytesMut) -> Result<Option<Acknowledgement>, String>;
}

/// The result of one write to the upstream. After an error the connection remains usable for other keys.
pub(crate) type Acknowledgement = Result<(), String>;

/// A key as the upstream knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpstreamKey {
    /// The number of the Redis database. Always 0 for memcached.
    pub database: u32,
    pub bytes: Bytes,
}

/// The complete state of a key, as it is copied from or to an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpstreamRecord {
    pub content: Content,
    /// memcached's client flags.
    pub flags: u32,
    /// The expiry time in milliseconds since the Unix epoch, or `None` if the key does not expire.
    pub expires_at_ms: Option<u64>,
    /// The expiry times of a fetched hash's fields.
    pub field_expiries: FieldExpiries,
}

impl UpstreamRecord {
    /// Returns a record without expiring fields.
    pub(crate) fn new(content: Content, flags: u32, expires_at_ms: Option<u64>) -> UpstreamRecord {
        UpstreamRecord { content, flags, expires_at_ms, field_expiries: Vec::new() }
    }
}

/// The result of looking up a key in the upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    Missing,
    /// The key exists. `left_ms` is its remaining TTL, or `None` if it does not expire.
    Found {
        content: Content,
        flags: u32,
        left_ms: Option<u64>,
    },
    /// The key exists but is not a string, so a second request must fetch it.
    Collection,
    /// The result of that second request.
    Unpacked {
        content: Content,
        field_expiries: FieldExpiries,
        left_ms: Option<u64>,
    },
}

/// Removes a completely parsed reply from the input and returns it. `read` holds the reply and its end
/// offset.
pub(crate) fn take_reply<T>(input: &mut BytesMut, read: Option<(T, usize)>) -> Option<T> {
    let (value, end) = read?;
    input.advance(end);
    Some(value)
}
