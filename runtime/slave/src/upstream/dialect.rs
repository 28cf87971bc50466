//! What an upstream is asked and told, in the words of its protocol.

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_kv::operation::Content;

/// The words of one protocol. Questions and what is told are pipelined: each has one answer, in their order.
pub(crate) trait Dialect: Send + Sync {
    /// Asks for all that a key holds.
    fn ask(&self, key: &UpstreamKey, out: &mut BytesMut);

    /// Asks again for a key whose answer was `Asked::Collection`. The answer's string is for `unpack`.
    fn ask_collection(&self, _key: &UpstreamKey, _out: &mut BytesMut) {}

    /// What the answer to `ask_collection` holds.
    fn unpack(&self, _payload: &Bytes) -> Result<Content, String> {
        Err("it has no collections".into())
    }

    /// Takes the first answer out of the input; `None`: it is not complete yet. An error ends the connection.
    fn asked(&self, input: &mut BytesMut) -> Result<Option<Lookup>, String>;

    /// Asks whether there is such a database, other than the first one.
    fn choose(&self, _database: u32, _out: &mut BytesMut) {}

    /// Takes the answer to `choose` out of the input; `None`: it is not complete yet.
    fn chosen(&self, _input: &mut BytesMut) -> Result<Option<bool>, String> {
        Ok(Some(false))
    }

    /// Asks a Sentinel about the primary of this name, or a cluster node about the whole cluster.
    fn locate(&self, _primary: Option<&str>) -> BytesMut {
        BytesMut::new()
    }

    /// Takes this host's answer to `locate` out of the input; `None`: it is not complete yet. The inner error
    /// means that the host works but knows no primary.
    fn located(
        &self,
        _input: &mut BytesMut,
        _host: &HostAddress,
        _is_sentinel: bool,
    ) -> Result<Option<Result<Topology, String>>, String> {
        Err("it is a single server".into())
    }

    /// Asks whether the server is a primary.
    fn ask_role(&self, _out: &mut BytesMut) {}

    /// Takes the answer to `ask_role` out of the input; `None`: it is not complete yet.
    fn is_primary(&self, _input: &mut BytesMut) -> Result<Option<bool>, String> {
        Ok(Some(true))
    }

    /// Makes a key hold this, or nothing.
    fn tell(&self, key: &UpstreamKey, held: Option<&UpstreamRecord>, now_ms: u64, out: &mut BytesMut);

    /// Removes everything.
    fn flush(&self, database: u32, out: &mut BytesMut);

    /// Takes the first answer to `tell` or `flush` out of the input; `None`: it is not complete yet.
    fn told(&self, input: &mut BytesMut) -> Result<Option<Acknowledgement>, String>;
}

/// Whether the upstream has done what it was told, or why not. Other keys it takes all the same.
pub(crate) type Acknowledgement = Result<(), String>;

/// One Sentinel's or cluster node's view of the upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topology {
    /// Rises with each failover. It is 0 if the server does not allow the query.
    pub epoch: u64,
    /// Each primary with the last slot of its range. Never empty.
    pub primaries: Vec<(u16, NodeAddress)>,
    /// The Sentinels are replacing the primary, so its data cannot be trusted.
    pub is_failing_over: bool,
    /// Other Sentinels, or the nodes of the cluster.
    pub peers: Vec<NodeAddress>,
}

/// A key as the upstream knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpstreamKey {
    /// Of Redis; 0 elsewhere.
    pub database: u32,
    pub bytes: Bytes,
}

/// All that a key holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpstreamRecord {
    pub content: Content,
    /// memcached's.
    pub flags: u32,
    /// Milliseconds since the Unix epoch; `None`: never.
    pub expires_at_ms: Option<u64>,
}

/// The answer to a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    Nothing,
    /// With the milliseconds that are left to it; `None`: it stays.
    Found {
        content: Content,
        flags: u32,
        left_ms: Option<u64>,
    },
    /// It is none of the values that the question was for.
    Collection,
}

/// The line from `at` on without its end, and where the next one begins.
pub(crate) fn line(input: &BytesMut, at: usize) -> Option<(&[u8], usize)> {
    let end = at + input[at..].windows(2).position(|two| two == b"\r\n")?;
    Some((&input[at..end], end + 2))
}

/// Bytes with a line's end behind them.
pub(crate) fn block(input: &BytesMut, at: usize, length: usize) -> Option<(Bytes, usize)> {
    let end = at.checked_add(length)?;
    (input.len() >= end + 2).then(|| (Bytes::copy_from_slice(&input[at..end]), end + 2))
}

/// An answer that was read completely leaves the input.
pub(crate) fn taken<T>(input: &mut BytesMut, read: Option<(T, usize)>) -> Option<T> {
    let (value, end) = read?;
    input.advance(end);
    Some(value)
}

/// What an upstream says, for people.
pub(crate) fn spoken(line: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 200;
    let shown = &line[..line.len().min(SHOWN_BYTES_MAX)];
    String::from_utf8_lossy(shown).chars().filter(|character| !character.is_control()).collect()
}
