//! Finds the primaries of an upstream by asking its Sentinels or cluster nodes, and learns the addresses of
//! further Sentinels or nodes from their answers.
//!
//! The slave asks several of them at once, and the answer with the highest Redis configuration epoch wins. A
//! Sentinel or node that was down or cut off during a failover still names the old primary, under a lower
//! epoch.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::UpstreamAccess;
use dkc_platform::concurrent::join_all;
use dkc_resp::topology::QUERIED_MAX;
use tokio::time::Instant;

use super::dialect::{Dialect, Topology};
use super::link::Link;

/// The most addresses of Sentinels or cluster nodes that the slave keeps. It ignores further ones.
const ADDRESSES_MAX: usize = 64;
/// For this long after the last accepted answer, the slave rejects answers with a lower Redis configuration
/// epoch as outdated. Then it accepts them, because an operator who sets up the Sentinels again resets the
/// epoch.
const EPOCH_TTL: Duration = Duration::from_secs(30);

pub(super) struct Discovery {
    /// The credentials for the Sentinels or cluster nodes.
    access: UpstreamAccess,
    /// The name under which the Sentinels know the primary. `None` for a cluster.
    primary_name: Option<String>,
    dialect: &'static dyn Dialect,
    /// The configured addresses, which are never forgotten.
    seeds: Vec<NodeAddress>,
    /// The known Sentinels or cluster nodes, in the order in which they are asked. A server that fails moves
    /// to the end.
    known: Vec<Link>,
    /// The addresses that the slave knew before its restart. They are not in `known` until the first refresh.
    saved: BTreeSet<NodeAddress>,
    /// Redis's configuration epoch in the last accepted answer, and when it was seen.
    accepted: Option<(u64, Instant)>,
}

impl Discovery {
    pub(crate) fn new(
        address: NodeAddress,
        access: &UpstreamAccess,
        dialect: &'static dyn Dialect,
        saved: BTreeSet<NodeAddress>,
    ) -> Discovery {
        let seeds: Vec<_> = std::iter::once(address).chain(access.seeds.iter().cloned()).collect();
        let primary_name = access.sentinel.clone();
        let access = match &access.sentinel_password_file {
            // The Sentinels have their own password, so a failed login must be an error. Clear `sentinel`,
            // because `open` ignores a failed login while that field is set.
            Some(path) => UpstreamAccess {
                user: access.sentinel_user.clone(),
                password_file: Some(path.clone()),
                sentinel: None,
                ..access.clone()
            },
            None => access.clone(),
        };
        let mut discovery = Discovery {
            access,
            primary_name,
            dialect,
            seeds: seeds.clone(),
            known: Vec::new(),
            saved,
            accepted: None,
        };
        discovery.learn(&seeds);
        discovery
    }

    /// Asks the first [`QUERIED_MAX`] known Sentinels or cluster nodes for the primaries, and updates the
    /// list of known ones. Returns the answer with the highest configuration epoch, or the reason why there
    /// is none.
    pub(crate) async fn newest_topology(&mut self) -> Result<Topology, String> {
        if !self.saved.is_empty() {
            self.restore_known().await;
        }
        let queried = &self.known[..self.known.len().min(QUERIED_MAX)];
        let answers = join_all(queried.iter().map(|link| self.query(link))).await;
        let recent = self.accepted.filter(|(_, at)| at.elapsed() < EPOCH_TTL).map(|(epoch, _)| epoch);
        let epoch = answers.iter().flatten().map(|view| view.epoch).chain(recent).max().unwrap_or(0);
        let (mut views, mut current, mut failed, mut error) = (Vec::new(), Vec::new(), Vec::new(), None);
        for (link, answer) in queried.iter().zip(answers) {
            let address = link.address.clone();
            match answer {
                Ok(view) if view.epoch == epoch => {
                    views.push(view);
                    current.push(address);
                }
                other => {
                    let reason = other.err().unwrap_or_else(|| "it has missed a failover".into());
                    error.get_or_insert(format!("{address}: {reason}"));
                    failed.push(address);
                }
            }
        }
        self.known.order_by_key(|link| failed.contains(&link.address));
        // Forget Sentinels or cluster nodes that have left, because their addresses may be given to another
        // Redis.
        let peers: Vec<_> = views.iter().flat_map(|view| view.peers.iter().cloned()).collect();
        if !peers.is_empty() {
            let kept = [&self.seeds, &current, &peers];
            self.known.retain(|link| kept.iter().any(|list| list.contains(&link.address)));
            self.learn(&peers);
        }
        let view = Topology::newest(views).ok_or_else(|| error.unwrap_or_default())?;
        self.accepted = Some((epoch, Instant::now()));
        Ok(view)
    }

    /// Uses the saved addresses only if no configured server names its peers, because an address may have
    /// passed to another Redis while the slave was down.
    async fn restore_known(&mut self) {
        let answers = join_all(self.known.iter().take(QUERIED_MAX).map(|link| self.query(link))).await;
        let peers = Vec::from_iter(answers.into_iter().flatten().flat_map(|view| view.peers));
        let saved = std::mem::take(&mut self.saved);
        if peers.is_empty() { self.learn(&saved) } else { self.learn(&peers) }
    }

    async fn query(&self, link: &Link) -> Result<Topology, String> {
        let name = self.primary_name.as_deref();
        let read = |input: &mut _| self.dialect.parse_location(input, &link.address.host, name.is_some());
        link.exchange(&self.dialect.locate(name), 1, read).await?.remove(0)
    }

    /// Returns the addresses of the known Sentinels or cluster nodes.
    pub(crate) fn addresses(&self) -> BTreeSet<NodeAddress> {
        self.known.iter().map(|link| link.address.clone()).gather()
    }

    fn learn<'a>(&mut self, addresses: impl IntoIterator<Item = &'a NodeAddress>) {
        for address in addresses {
            if self.known.len() < ADDRESSES_MAX && self.known.iter().all(|link| link.address != *address) {
                self.known.push(Link::new(address.clone(), self.access.clone()));
            }
        }
    }
}
