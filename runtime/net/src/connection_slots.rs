//! Limits the connections of authenticated peers.
//!
//! Each admitted connection occupies one slot. Each connecting node has its own limit. Slaves together cannot
//! use all `connections_max` slots, and the slaves of one host can use only half of the slots for slaves.
//! Lanes (`lanes.rs`) are counted separately, so they never displace a main connection.
//!
//! *Invariant:* a server gets a slot however many connections slaves open, because their connections are not
//! counted when it asks for one. A node that opens too many connections evicts its own oldest connection.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dkc_base::ids::NodeUuid;
use dkc_base::ordering::Gather;
use dkc_cluster::wire::Refusal;
use parking_lot::Mutex;

use crate::connection::Sender;
use crate::identity::{Identity, NodeRole, Peer};
use crate::tls::Alpn;

/// The maximum number of connections per node and ALPN protocol. A node needs only one, but the listener may
/// not yet have noticed that its earlier connections are dead.
pub(super) const CONNECTIONS_PER_IDENTITY_MAX: usize = 8;
/// The maximum number of slots reserved for servers. The reserve is a quarter of `connections_max`, up to
/// this number.
pub(super) const RESERVED_FOR_SERVERS_MAX: u32 = 256;
/// The servers together may have `connections_max` divided by this number of lanes, and so may the slaves.
const LANES_DIVISOR: u32 = 8;

/// All admitted connections of a listener.
#[derive(Clone)]
pub(super) struct ConnectionSlots(Arc<Inner>);

struct Inner {
    /// The connection limit. It can change at run time, and a new value applies to later connections.
    connections_max: Arc<AtomicU32>,
    /// The number of open connections, shared with the status report.
    count: Arc<AtomicU32>,
    taken: Mutex<Occupancy>,
}

#[derive(Default)]
struct Occupancy {
    next: u64,
    slaves: u32,
    slaves_by_source: HashMap<IpAddr, u32>,
    by_identity: HashMap<(Identity, Alpn), Vec<SlotHolder>>,
    lanes: HashMap<NodeRole, u32>,
}

/// A live view of the slaves that are connected to a listener.
pub struct ConnectedSlaves(pub(super) ConnectionSlots);

impl ConnectedSlaves {
    /// Returns the source address of each slave's newest connection.
    pub fn sources(&self) -> BTreeMap<NodeUuid, IpAddr> {
        self.0.slaves(|taker| taker.source)
    }

    /// Returns when each slave's certificate expires, in seconds since the Unix epoch. This is the
    /// certificate from the handshake, or a newer one that this server has signed since.
    pub fn certificates_until_s(&self) -> BTreeMap<NodeUuid, i64> {
        self.0.slaves(|taker| taker.until_s)
    }

    /// Returns the access id in each slave's certificate, if it has one, and the second from which that
    /// certificate is valid.
    pub fn access_ids(&self) -> BTreeMap<NodeUuid, Option<(NodeUuid, i64)>> {
        self.0.slaves(|taker| Some((taker.certified.access?, taker.certified.validity.from_s)))
    }

    /// Records that a connected slave has received a certificate that expires at `until_s`.
    pub fn renewed(&self, slave: NodeUuid, until_s: i64) {
        let mut taken = self.0.0.taken.lock();
        let of_node = taken.by_identity.iter_mut().filter(|((peer, _), _)| peer.node == slave);
        of_node.flat_map(|(_, takers)| takers).for_each(|taker| taker.until_s = until_s);
    }
}

/// A connection that occupies a slot.
struct SlotHolder {
    number: u64,
    sender: Sender,
    source: IpAddr,
    until_s: i64,
    /// The certificate of the handshake.
    certified: Peer,
}

impl ConnectionSlots {
    pub(crate) fn new(connections_max: u32) -> ConnectionSlots {
        let connections_max = Arc::new(AtomicU32::new(connections_max));
        ConnectionSlots(Arc::new(Inner { connections_max, count: Arc::default(), taken: Mutex::default() }))
    }

    pub(crate) fn count(&self) -> Arc<AtomicU32> {
        self.0.count.clone()
    }

    pub(crate) fn connections_max(&self) -> Arc<AtomicU32> {
        self.0.connections_max.clone()
    }

    /// Maps each slave to a property of its newest connection.
    fn slaves<T>(&self, property: impl Fn(&SlotHolder) -> T) -> BTreeMap<NodeUuid, T> {
        let taken = self.0.taken.lock();
        let slaves = taken.by_identity.iter().filter(|((peer, _), _)| peer.role == NodeRole::Slave);
        slaves.filter_map(|((peer, _), takers)| Some((peer.node, property(takers.last()?)))).gather()
    }

    /// Returns how many connections the slaves may have together if `connections_max` is `all`.
    fn slaves_max(all: u32) -> u32 {
        all - (all / 4).min(RESERVED_FOR_SERVERS_MAX)
    }

    /// Takes a slot for a new connection, or returns the refusal to send to the peer. If the peer already has
    /// `CONNECTIONS_PER_IDENTITY_MAX` connections for this ALPN protocol, it closes the oldest.
    pub(crate) fn take(
        &self,
        peer: &Peer,
        alpn: Alpn,
        source: IpAddr,
        sender: &Sender,
    ) -> Result<ConnectionSlot, Refusal> {
        let certified = peer.clone();
        let (source, until_s, peer) = (source.to_canonical(), peer.validity.until_s, peer.identity);
        let mut taken = self.0.taken.lock();
        let connections_max = self.0.connections_max.load(Ordering::Relaxed);
        let slaves_max = Self::slaves_max(connections_max);
        let full = Refusal::Full { connections_max };
        let uncounted = if peer.role == NodeRole::Slave { 0 } else { taken.slaves };
        if self.0.count.load(Ordering::Relaxed) - uncounted >= connections_max {
            return Err(full);
        }
        if peer.role == NodeRole::Slave {
            let of_source = taken.slaves_by_source.get(&source).copied().unwrap_or_default();
            if taken.slaves >= slaves_max {
                return Err(full);
            }
            if of_source >= slaves_max.div_ceil(2) {
                return Err(Refusal::Other(format!(
                    "{source} has {of_source} connections, the limit per host"
                )));
            }
            taken.slaves += 1;
            *taken.slaves_by_source.entry(source).or_default() += 1;
        }
        let number = taken.next;
        taken.next += 1;
        let same = taken.by_identity.entry((peer, alpn)).or_default();
        if same.len() >= CONNECTIONS_PER_IDENTITY_MAX {
            same.remove(0).sender.close("evicted by newer connections of the same node");
        }
        same.push(SlotHolder { number, sender: sender.clone(), source, until_s, certified });
        self.0.count.fetch_add(1, Ordering::Relaxed);
        drop(taken);
        Ok(ConnectionSlot { number: Some(number), peer, alpn, source, slots: self.clone() })
    }

    /// Takes a slot for a lane of a peer that has a main connection.
    pub(crate) fn take_lane(
        &self,
        peer: Identity,
        alpn: Alpn,
        source: IpAddr,
    ) -> Result<ConnectionSlot, Refusal> {
        let mut taken = self.0.taken.lock();
        if !taken.by_identity.contains_key(&(peer, alpn)) {
            return Err(Refusal::Other("a lane needs a main connection".into()));
        }
        let connections_max = self.0.connections_max.load(Ordering::Relaxed);
        let lanes = taken.lanes.entry(peer.role).or_default();
        if *lanes >= connections_max / LANES_DIVISOR {
            return Err(Refusal::Full { connections_max });
        }
        *lanes += 1;
        Ok(ConnectionSlot { number: None, peer, alpn, source, slots: self.clone() })
    }
}

/// One connection slot. Dropping it releases the slot.
pub(super) struct ConnectionSlot {
    /// The number of its `SlotHolder`. A lane has none.
    number: Option<u64>,
    peer: Identity,
    alpn: Alpn,
    source: IpAddr,
    slots: ConnectionSlots,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.0.taken.lock();
        let Some(number) = self.number else {
            taken.lanes.entry(self.peer.role).and_modify(|lanes| *lanes -= 1);
            return;
        };
        self.slots.0.count.fetch_sub(1, Ordering::Relaxed);
        if self.peer.role == NodeRole::Slave {
            taken.slaves -= 1;
            if let Some(count) = taken.slaves_by_source.get_mut(&self.source) {
                *count -= 1;
                if *count == 0 {
                    taken.slaves_by_source.remove(&self.source);
                }
            }
        }
        if let Some(same) = taken.by_identity.get_mut(&(self.peer, self.alpn)) {
            same.retain(|taker| taker.number != number);
            if same.is_empty() {
                taken.by_identity.remove(&(self.peer, self.alpn));
            }
        }
    }
}
