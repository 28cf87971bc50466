//! Bootstraps a cluster from its configured initial members. The code calls this *founding*, and the members
//! *founders*. Any initial member can run the bootstrap, and repeating it is harmless. It completes once
//! every tablet has elected its first leader.
//!
//! *Invariant:* before the ring exists, every founder refuses the slaves whose revocation the bootstrapping
//! server has received. A cluster that is created again thus never serves them while the shell is still
//! storing their revocations.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, NodeUuid};
use dkc_base::text::join;
use dkc_cluster::meta::{InitialMember, MetaCommand, MetaReply, REVOKED_MAX, first_nodes};
use dkc_cluster::ring::{RingMap, voters_of_meta};
use dkc_cluster::wire::PeerMessage;
use dkc_kv::codec::{pack, unpack};
use dkc_platform::retry::Retry;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The timeout of the whole bootstrap, which takes about a second on three nodes.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The timeout for asking another member to initialise the meta group or to bar slaves.
const INITIALISE_META_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("this node is not an initial server; start one that the cluster was registered with")]
    NotAFounder,
    #[error("invalid initial servers in node.yaml: {0}")]
    BadFounders(String),
    #[error("the cluster was not founded: {0}")]
    Refused(String),
    #[error("the cluster is not complete after {} s: {missing}", BOOTSTRAP_TIMEOUT.as_secs())]
    Slow { missing: String },
}

/// Runs the bootstrap: it initialises the meta group, proposes the first ring map, and waits for the tablets.
pub struct Bootstrapper {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) meta: Arc<MetaGroup>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) transport: Arc<Transport>,
    /// The identities and access ids that were revoked before the meta group could store them.
    pub(crate) barred: Arc<Mutex<BTreeSet<NodeUuid>>>,
}

impl Bootstrapper {
    /// Bootstraps the cluster if it has no ring map yet, then waits until the tablets have leaders.
    pub async fn found(&self) -> Result<(), BootstrapError> {
        let until = Instant::now() + BOOTSTRAP_TIMEOUT;
        let mut retry = Retry::within(BOOTSTRAP_TIMEOUT, POLL_INTERVAL);
        if self.meta.state().ring().is_none() {
            self.initialise_meta(&self.first_voters()?, &mut retry).await?;
            self.share_barred(&mut retry).await?;
            self.make_ring(&self.bootstrap_command(), until).await?;
        }
        self.wait_for_tablets(&mut retry).await
    }

    /// Refuses a slave until this process ends, if this server is a founder that has no ring yet. Returns
    /// whether that is the case.
    pub(crate) fn bar(&self, slave: NodeUuid) -> bool {
        let is_early = self.local.role().is_founder && self.meta.state().ring().is_none();
        let mut barred = self.barred.lock();
        if is_early && barred.len() < REVOKED_MAX {
            barred.insert(slave);
        }
        is_early
    }

    /// Takes over the bootstrapping server's barred slaves.
    pub(crate) fn hear_barred(&self, list: &[u8]) {
        for slave in unpack::<Vec<NodeUuid>>(list, "barred slaves").unwrap_or_default() {
            self.bar(slave);
        }
    }

    async fn share_barred(&self, retry: &mut Retry) -> Result<(), BootstrapError> {
        let barred = self.barred.lock().clone();
        if barred.is_empty() {
            return Ok(());
        }
        let request = PeerMessage::Barred.with(&pack(&barred));
        for node in self.transport.others() {
            while let Err(error) =
                self.transport.ask_control(node, request.clone(), INITIALISE_META_TIMEOUT).await
            {
                if !retry.pause().await {
                    return Err(BootstrapError::Slow {
                        missing: format!("a server lacks the revocations ({error})"),
                    });
                }
            }
        }
        Ok(())
    }

    fn initial_members(&self) -> Vec<InitialMember> {
        self.local.config().servers.iter().map(InitialMember::from).collect()
    }

    fn bootstrap_command(&self) -> MetaCommand {
        // The replication factor may exceed the number of members. Each member then holds every tablet.
        MetaCommand::Found {
            cluster: self.local.config().cluster_id,
            nodes: self.initial_members(),
            tablets: self.local.role().tablets,
            replicas: self.local.role().replicas,
        }
    }

    /// Returns the initial voters of the meta group.
    fn first_voters(&self) -> Result<Vec<NodeId>, BootstrapError> {
        let role = self.local.role();
        if !role.is_founder {
            return Err(BootstrapError::NotAFounder);
        }
        let nodes = first_nodes(&self.initial_members(), role.tablets, role.replicas);
        Ok(voters_of_meta(&nodes.map_err(|reason| BootstrapError::BadFounders(reason.to_string()))?))
    }

    /// Initialises the meta group here if this server is one of `voters`, and otherwise asks the first voter
    /// that answers to do so. Repeats this until the group has a leader, and fails if it still has none at
    /// the limit of `retry`.
    async fn initialise_meta(&self, voters: &[NodeId], retry: &mut Retry) -> Result<(), BootstrapError> {
        while self.meta.group().leader().is_none() {
            if voters.contains(&self.local.id()) {
                self.initialise_meta_here(voters).await?;
            } else {
                self.ask_voter_to_initialise(voters).await;
            }
            if !retry.pause().await {
                return Err(BootstrapError::Slow { missing: "the meta group has no leader".into() });
            }
        }
        Ok(())
    }

    async fn initialise_meta_here(&self, voters: &[NodeId]) -> Result<(), BootstrapError> {
        self.meta.group().initialise(voters).await.map_err(|error| BootstrapError::Refused(error.to_string()))
    }

    async fn ask_voter_to_initialise(&self, voters: &[NodeId]) {
        let request = PeerMessage::BeginMeta.with(&[]);
        for voter in voters {
            match self.transport.ask_control(*voter, request.clone(), INITIALISE_META_TIMEOUT).await {
                Ok(_) => return,
                Err(error) => tracing::info!(%voter, %error, "founder unreachable"),
            }
        }
    }

    /// Handles [`PeerMessage::BeginMeta`] from another server.
    pub(crate) async fn begin_meta_if_voter(&self) -> Result<(), BootstrapError> {
        let voters = self.first_voters()?;
        if voters.contains(&self.local.id()) { self.initialise_meta_here(&voters).await } else { Ok(()) }
    }

    async fn make_ring(&self, command: &MetaCommand, until: Instant) -> Result<(), BootstrapError> {
        let timeout = until.saturating_duration_since(Instant::now());
        match self.meta.propose(command, timeout).await {
            Ok(MetaReply::Refused(reason)) => Err(BootstrapError::Refused(reason.to_string())),
            Ok(_) => Ok(()),
            Err(error) => Err(BootstrapError::Slow {
                missing: format!("the meta group did not accept the ring map ({error:?})"),
            }),
        }
    }

    async fn wait_for_tablets(&self, retry: &mut Retry) -> Result<(), BootstrapError> {
        loop {
            let state = self.meta.state();
            let missing = match state.ring() {
                None => "the ring map has not arrived here".to_owned(),
                Some(_) if !state.is_founded() => {
                    format!("tablets without a first leader: {}", join(state.unfounded_tablets(), " "))
                }
                Some(ring) => match self.leaderless(ring) {
                    tablets if tablets.is_empty() => return Ok(()),
                    tablets => format!("tablets without a leader: {tablets:?}"),
                },
            };
            if !retry.pause().await {
                return Err(BootstrapError::Slow { missing });
            }
        }
    }

    fn leaderless(&self, ring: &RingMap) -> Vec<u16> {
        let is_leaderless = |tablet: &dkc_base::ids::TabletId| {
            self.replicas.get(tablet.group()).is_some_and(|group| group.leader().is_none())
        };
        ring.tablets.iter().map(|place| place.tablet).filter(is_leaderless).map(|tablet| tablet.0).collect()
    }
}
