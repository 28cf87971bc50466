//! What a server answers to those who watch the ring: the difference from their map while it remembers that,
//! else the whole map. Each answer is made once, however many ask for it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::RingVersion;
use dkc_cluster::ring::{RingDifference, RingMap};
use dkc_cluster::wire::{Kind, WIRE_VERSION_RING_DIFFERS, encode_ring, encode_ring_difference};

/// Watchers ask again at once, so they are behind by what changes within a round trip.
const MAPS_MAX: usize = 4;

#[derive(Default)]
pub struct RingAnswers {
    /// The newest first, each with its difference from there once that was asked for.
    maps: VecDeque<(Arc<RingMap>, Option<Bytes>)>,
    whole: Option<Bytes>,
}

impl RingAnswers {
    pub fn add(&mut self, newest: Arc<RingMap>) {
        self.maps.truncate(MAPS_MAX - 1);
        self.maps.iter_mut().for_each(|(_, difference)| *difference = None);
        self.maps.push_front((newest, None));
        self.whole = None;
    }

    /// For a watcher that has this version and speaks this wire version. `None` while there is no map.
    pub fn answer(&mut self, known: RingVersion, wire: u8) -> Option<(Kind, Bytes)> {
        let newest = self.maps.front()?.0.clone();
        let theirs = self.maps.iter_mut().find(|(map, _)| map.version == known);
        Some(match theirs.filter(|_| wire >= WIRE_VERSION_RING_DIFFERS) {
            Some((theirs, difference)) => {
                let make = || encode_ring_difference(&RingDifference::between(theirs, &newest));
                (Kind::RingDiffers, difference.get_or_insert_with(make).clone())
            }
            None => (Kind::RingIs, self.whole.get_or_insert_with(|| encode_ring(&newest)).clone()),
        })
    }
}
