//! Which server of an upstream has a key: the only one, the master that a Sentinel names, or the master of
//! its slot in a Redis Cluster. A server that no longer has it answers with an error, never with "no such
//! key".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use dkc_core::config::UpstreamAccess;
use dkc_core::ids::NodeAddress;
use dkc_core::ring::routing_part;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::dialect::{Dialect, UpstreamKey};
use super::link::Link;

/// How often it is asked who the masters are, while they are needed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Each with the last slot of a range, in that order.
type Masters = Arc<Vec<(u16, Arc<Link>)>>;

pub(super) struct Nodes {
    first: Arc<Link>,
    dialect: &'static dyn Dialect,
    masters: Mutex<Masters>,
    looked: tokio::sync::Mutex<Option<Instant>>,
}

/// Of Redis Cluster: CRC-16/XMODEM of the key or its tag.
fn slot_of(key: &[u8]) -> u16 {
    let step = |crc: u16, _| if crc >> 15 == 1 { crc << 1 ^ 0x1021 } else { crc << 1 };
    routing_part(key).iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte) << 8, step)) % 16_384
}

impl Nodes {
    pub fn new(address: NodeAddress, access: UpstreamAccess, dialect: &'static dyn Dialect) -> Nodes {
        Nodes {
            first: Arc::new(Link::new(address, access)),
            dialect,
            masters: Mutex::default(),
            looked: Default::default(),
        }
    }

    /// The upstream's number of the pair's database 0.
    pub fn first_database(&self) -> u32 {
        self.first.access.database.unwrap_or(0).into()
    }

    /// Why the last exchange with one of them failed.
    pub fn trouble(&self) -> Option<String> {
        self.first.trouble().or_else(|| {
            self.masters
                .lock()
                .iter()
                .find_map(|(_, link)| Some(format!("{}: {}", link.address, link.trouble()?)))
        })
    }

    /// Never none. While the first server does not answer, they are what it said last.
    async fn masters(&self) -> Result<Masters, String> {
        let Link { address, access, .. } = &*self.first;
        if !access.cluster && access.sentinel.is_none() {
            return Ok(Arc::new(vec![(u16::MAX, self.first.clone())]));
        }
        let mut looked = self.looked.lock().await;
        if looked.is_none_or(|at| at.elapsed() > POLL_INTERVAL) {
            let question = self.dialect.locate(access.sentinel.as_deref());
            if let Ok(found) =
                self.first.exchange(&question, 1, |input| self.dialect.located(input, &address.host)).await
            {
                self.take_over(found.concat());
            }
            *looked = Some(Instant::now());
        }
        Some(self.masters.lock().clone())
            .filter(|all| !all.is_empty())
            .ok_or_else(|| self.first.trouble().unwrap_or_default())
    }

    fn take_over(&self, mut found: Vec<(u16, NodeAddress)>) {
        found.sort();
        let mut masters = self.masters.lock();
        let mut links: BTreeMap<_, _> =
            masters.iter().map(|(_, link)| (link.address.clone(), link.clone())).collect();
        let new = |address: &NodeAddress| {
            Arc::new(Link::new(
                address.clone(),
                UpstreamAccess { sentinel: None, ..self.first.access.clone() },
            ))
        };
        *masters = Arc::new(
            found
                .into_iter()
                .map(|(last, address)| (last, links.entry(address).or_insert_with_key(new).clone()))
                .collect(),
        );
    }

    /// One answer for each key, in their order. `put` writes what is sent for the key at a place.
    pub async fn exchange<T>(
        &self,
        keys: &[UpstreamKey],
        put: impl Fn(usize, &mut BytesMut),
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let masters = self.masters().await?;
        let mut parts = BTreeMap::new();
        for (place, key) in keys.iter().enumerate() {
            let slot = slot_of(&key.bytes);
            let (_, link) =
                &masters[masters.partition_point(|(last, _)| *last < slot).min(masters.len() - 1)];
            let (_, places, sent) = parts.entry(&link.address).or_insert((link, Vec::new(), BytesMut::new()));
            places.push(place);
            put(place, sent);
        }
        let exchanges: Vec<_> =
            parts.values().map(|(link, places, sent)| link.exchange(sent, places.len(), &read)).collect();
        let answers = try_join_all(exchanges).await?.into_iter().flatten();
        let mut all: Vec<(&usize, T)> =
            parts.values().flat_map(|(_, places, _)| places).zip(answers).collect();
        all.sort_by_key(|(place, _)| **place);
        Ok(all.into_iter().map(|(_, answer)| answer).collect())
    }

    /// One answer from each master.
    pub async fn exchange_with_all<T>(
        &self,
        sent: &[u8],
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let masters = self.masters().await?;
        let links: BTreeMap<_, _> = masters.iter().map(|(_, link)| (&link.address, link)).collect();
        let exchanges: Vec<_> = links.values().map(|link| link.exchange(sent, 1, &read)).collect();
        Ok(try_join_all(exchanges).await?.into_iter().flatten().collect())
    }
}
