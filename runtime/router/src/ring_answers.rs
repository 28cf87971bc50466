//! Builds a server's replies to ring watches, which are the slaves' long polls for a newer ring map. A reply
//! is the difference from the watcher's map if the server still has that map. Otherwise it is the whole map.
//! Each reply is encoded once and shared by all watchers.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::RingVersion;
use dkc_cluster::ring::{RingDifference, RingMap};
use dkc_cluster::wire::{Kind, encode_ring, encode_ring_difference};

/// The number of ring maps that are kept. Watchers ask again immediately, so they miss only the changes of
/// one round trip.
const MAPS_MAX: usize = 4;

/// The most recent ring maps and the cached replies for them.
#[derive(Default)]
pub struct RingAnswers {
    /// The maps, newest first. Each has its encoded difference to the newest map, once a watcher has needed
    /// it.
    maps: VecDeque<(Arc<RingMap>, Option<Bytes>)>,
    full_map: Option<Bytes>,
}

impl RingAnswers {
    pub fn add(&mut self, newest: Arc<RingMap>) {
        self.maps.truncate(MAPS_MAX - 1);
        self.maps.iter_mut().for_each(|(_, difference)| *difference = None);
        self.maps.push_front((newest, None));
        self.full_map = None;
    }

    /// Returns the reply for a watcher that has ring version `known`. Returns
    /// `None` while there is no map.
    pub fn answer(&mut self, known: RingVersion) -> Option<(Kind, Bytes)> {
        let newest = self.maps.front()?.0.clone();
        let known_map = self.maps.iter_mut().find(|(map, _)| map.version == known);
        Some(match known_map {
            Some((known_map, difference)) => {
                let make = || encode_ring_difference(&RingDifference::between(known_map, &newest));
                (Kind::RingDiffers, difference.get_or_insert_with(make).clone())
            }
            None => (Kind::RingIs, self.full_map.get_or_insert_with(|| encode_ring(&newest)).clone()),
        })
    }
}
