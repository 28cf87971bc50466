//! Limits the concurrent handshakes of unauthenticated peers, of which only the source address is known.
//!
//! A new peer is never refused. If all slots are in use, it evicts the oldest handshake of the source address
//! that has the most handshakes. A slave uses the same mechanism for applications that have not yet sent
//! their password.
//!
//! *Invariant:* other sources never use the slots reserved for members. They evict a handshake from a
//! member's source address only if members hold every slot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use crate::stream;

/// The maximum number of concurrent handshakes on the node port.
pub(super) const HANDSHAKES_MAX: usize = 256;
/// The number of handshake slots reserved for the addresses of the cluster's servers. Several dozen servers
/// may reconnect at once.
pub(super) const HANDSHAKES_RESERVED: usize = 64;
/// The maximum number of concurrent handshakes from one address. A valid handshake takes milliseconds.
pub(super) const HANDSHAKES_PER_SOURCE_MAX: usize = 32;
/// The limits of the node port.
const NODE_PORT_LIMITS: Limits =
    Limits { all: HANDSHAKES_MAX, reserved: HANDSHAKES_RESERVED, per_source: HANDSHAKES_PER_SOURCE_MAX };
/// The maximum number of member addresses that are remembered. It is far more than a cluster has.
const MEMBER_SOURCES_MAX: usize = 4096;
/// The timeout of the DNS lookup of a member's host name. The caller of `learn_name` retries later.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The IP addresses of the cluster's servers, which may use the reserved handshake slots. An address is added
/// when a peer presents a server certificate from it, or when a host name in the ring map resolves to it.
#[derive(Clone, Default)]
pub struct MemberSources(Arc<RwLock<HashSet<IpAddr>>>);

impl MemberSources {
    pub fn learn(&self, source: IpAddr) {
        let mut known = self.0.write();
        if known.len() < MEMBER_SOURCES_MAX {
            known.insert(source.to_canonical());
        }
    }

    /// Records the addresses that a host name resolves to.
    pub async fn learn_name(&self, address: &NodeAddress) {
        let found = tokio::time::timeout(RESOLVE_TIMEOUT, stream::resolve(address)).await;
        found.unwrap_or_default().into_iter().for_each(|source| self.learn(source));
    }

    pub fn contains(&self, source: IpAddr) -> bool {
        self.0.read().contains(&source.to_canonical())
    }
}

/// The limits on concurrent handshakes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub all: usize,
    /// The number of slots within `all` that only members may use.
    pub reserved: usize,
    pub per_source: usize,
}

/// All handshakes of a listener.
#[derive(Clone, Default)]
pub struct Handshakes(Arc<Mutex<HandshakeTable>>);

#[derive(Default)]
struct HandshakeTable {
    next: u64,
    /// The handshakes by their numbers, which increase in starting order.
    all: BTreeMap<u64, PendingHandshake>,
    members: SourceIndex,
    others: SourceIndex,
    /// The number of evicted slots that have not been dropped yet.
    evicted: usize,
}

/// The numbers of handshakes by source address. A slave has thousands, too many to scan for each new one.
#[derive(Default)]
struct SourceIndex {
    count: usize,
    by_source: BTreeMap<IpAddr, BTreeSet<u64>>,
    /// The count and the oldest handshake of each source.
    ranking: BTreeSet<(usize, Reverse<u64>)>,
}

impl SourceIndex {
    fn edit(&mut self, source: IpAddr, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let rank = |numbers: &BTreeSet<u64>| Some((numbers.len(), Reverse(*numbers.first()?)));
        let mut numbers = self.by_source.remove(&source).unwrap_or_default();
        if let Some(old) = rank(&numbers) {
            self.ranking.remove(&old);
            self.count -= numbers.len();
        }
        change(&mut numbers);
        if let Some(new) = rank(&numbers) {
            self.ranking.insert(new);
            self.count += numbers.len();
            self.by_source.insert(source, numbers);
        }
    }

    /// Returns the oldest handshake of the sources that have the most.
    fn next_to_evict(&self) -> Option<u64> {
        self.ranking.last().map(|(_, oldest)| oldest.0)
    }
}

struct PendingHandshake {
    source: IpAddr,
    is_member: bool,
    evict: oneshot::Sender<()>,
}

impl Handshakes {
    /// Takes a slot for a handshake on the node port, and evicts another handshake if necessary.
    pub(super) fn begin(&self, source: IpAddr, is_member: bool) -> (HandshakeSlot, Eviction) {
        self.begin_within(NODE_PORT_LIMITS, source, is_member)
    }

    /// Takes a slot for an application that has connected to a slave and has not authenticated yet. If `max`
    /// applications already hold a slot, one of them is evicted.
    pub fn begin_stranger(&self, source: IpAddr, max: usize) -> (HandshakeSlot, Eviction) {
        self.begin_within(Limits { all: max, reserved: 0, per_source: max }, source, false)
    }

    /// Evicts one application if more than `max` hold a slot.
    pub fn evict_stranger_above(&self, max: usize) {
        let mut in_progress = self.0.lock();
        let leaves = in_progress.others.next_to_evict().filter(|_| in_progress.others.count > max);
        in_progress.evict(leaves);
    }

    /// Returns the number of peers that were evicted and have not dropped their slot yet.
    pub fn evicted(&self) -> usize {
        self.0.lock().evicted
    }

    fn begin_within(&self, limits: Limits, source: IpAddr, is_member: bool) -> (HandshakeSlot, Eviction) {
        let (evict, evicted) = oneshot::channel();
        let source = source.to_canonical();
        let mut in_progress = self.0.lock();
        in_progress.make_room(limits, source, is_member);
        let number = in_progress.next;
        in_progress.next += 1;
        in_progress.all.insert(number, PendingHandshake { source, is_member, evict });
        in_progress.index(is_member).edit(source, |numbers| numbers.insert(number));
        drop(in_progress);
        (HandshakeSlot { number, all: self.clone() }, Eviction(evicted))
    }
}

impl HandshakeTable {
    fn make_room(&mut self, limits: Limits, source: IpAddr, is_member: bool) {
        let others_max = limits.all - limits.reserved;
        let of_source =
            || [&self.members, &self.others].into_iter().filter_map(|index| index.by_source.get(&source));
        let leaves = if of_source().map(BTreeSet::len).sum::<usize>() >= limits.per_source {
            of_source().filter_map(BTreeSet::first).min().copied()
        } else if (!is_member && self.others.count >= others_max) || self.all.len() >= limits.all {
            self.others.next_to_evict().or(self.members.next_to_evict())
        } else {
            None
        };
        self.evict(leaves);
    }

    fn evict(&mut self, number: Option<u64>) {
        if let Some(handshake) = number.and_then(|number| self.remove(number)) {
            self.evicted += 1;
            // The handshake may have just ended.
            let _ = handshake.evict.send(());
        }
    }

    fn remove(&mut self, number: u64) -> Option<PendingHandshake> {
        let handshake = self.all.remove(&number)?;
        self.index(handshake.is_member).edit(handshake.source, |numbers| numbers.remove(&number));
        Some(handshake)
    }

    fn index(&mut self, is_member: bool) -> &mut SourceIndex {
        if is_member { &mut self.members } else { &mut self.others }
    }
}

/// One handshake slot. Dropping it releases the slot.
pub struct HandshakeSlot {
    number: u64,
    all: Handshakes,
}

/// Notifies the holder of a handshake slot when a newer handshake has taken the slot.
pub struct Eviction(oneshot::Receiver<()>);

impl Eviction {
    /// Completes when the slot is evicted. Never completes if the slot is released normally.
    pub async fn evicted(self) {
        if self.0.await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut in_progress = self.all.0.lock();
        if in_progress.remove(self.number).is_none() {
            in_progress.evicted -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(number: usize) -> IpAddr {
        IpAddr::from([10, 0, (number / 256) as u8, (number % 256) as u8])
    }

    type Handshake = (HandshakeSlot, Eviction);

    fn is_lost((_, eviction): &mut Handshake) -> bool {
        eviction.0.try_recv().is_ok()
    }

    #[test]
    fn a_flooding_source_evicts_only_its_own_handshakes() {
        let all = Handshakes::default();
        let mut other = all.begin(source(1), false);
        let mut silent: Vec<Handshake> = (0..1000).map(|_| all.begin(source(2), false)).collect();
        assert!(!is_lost(&mut other));
        let surviving = silent.iter_mut().filter_map(|one| (!is_lost(one)).then_some(one.0.number));
        assert_eq!(surviving.collect::<Vec<_>>(), (969..=1000).collect::<Vec<_>>());
        drop(silent);
        assert_eq!(all.0.lock().all.len(), 1);
    }

    #[test]
    fn handshakes_of_non_members_never_take_reserved_slots_or_evict_members() {
        let all = Handshakes::default();
        let mut member = all.begin(source(0), true);
        let silent: Vec<Handshake> = (1..2000).map(|number| all.begin(source(number), false)).collect();
        assert_eq!(all.0.lock().all.len(), HANDSHAKES_MAX - HANDSHAKES_RESERVED + 1);
        let mut members: Vec<Handshake> =
            (1..HANDSHAKES_MAX).map(|number| all.begin(source(number + 5000), true)).collect();
        assert!(!is_lost(&mut member) && !members.iter_mut().any(is_lost));
        assert_eq!(all.0.lock().all.len(), HANDSHAKES_MAX);
        let mut late = all.begin(source(9999), false);
        drop(silent);
        // Members hold all other slots, so the handshake of the non-member is evicted first.
        let mut one_more = all.begin(source(9998), true);
        assert!(is_lost(&mut late) && !is_lost(&mut one_more));
    }

    #[test]
    fn the_source_with_the_most_handshakes_is_evicted_first() {
        let all = Handshakes::default();
        let mut greedy: Vec<Handshake> =
            (0..HANDSHAKES_PER_SOURCE_MAX).map(|_| all.begin(source(1), false)).collect();
        let mut modest: Vec<Handshake> = (2..)
            .take(HANDSHAKES_MAX - HANDSHAKES_RESERVED)
            .map(|number| all.begin(source(number), false))
            .collect();
        assert!(greedy.iter_mut().all(is_lost));
        assert!(!modest.iter_mut().any(is_lost));
    }

    #[tokio::test]
    async fn an_evicted_handshake_is_notified() {
        let all = Handshakes::default();
        let (place, eviction) = all.begin(source(1), false);
        let _others: Vec<Handshake> =
            (0..HANDSHAKES_PER_SOURCE_MAX).map(|_| all.begin(source(1), false)).collect();
        eviction.evicted().await;
        drop(place);
        let (place, eviction) = all.begin(source(2), false);
        drop(place);
        let notified = tokio::time::timeout(Duration::from_millis(10), eviction.evicted()).await;
        assert!(notified.is_err(), "who has given it back has not lost it");
    }

    #[test]
    fn unauthenticated_handshakes_are_bounded_by_the_given_limit() {
        let all = Handshakes::default();
        let mut greedy: Vec<Handshake> = (0..4).map(|_| all.begin_stranger(source(1), 4)).collect();
        let mut modest = all.begin_stranger(source(2), 4);
        assert_eq!(greedy.iter_mut().map(is_lost).collect::<Vec<_>>(), [true, false, false, false]);
        let _more = all.begin_stranger(source(3), 4);
        assert!(is_lost(&mut greedy[1]) && !is_lost(&mut modest));
    }
}
