//! Makes a cluster the standby of another one, and changes their roles.
//!
//! One server of each cluster is its *driver*: the leader of the tablet with slot 0. That tablet stores the
//! driver's durable state (the *note*) and the latest request to change the cluster's role or partner (the
//! *order*), so a new leader continues where the old one stopped. The shell and the *partner* (the other
//! cluster) only store orders and wait for their outcome.
//!
//! ```text
//!  primary                     standby's driver                          standby's tablets
//!  Mark, Changes ◀── link ──── follow.rs ──▶ queue.rs ── stage ────────▶ namespace dkc-standby
//!  OpenCopy, Copy ◀─────────── compare.rs ─▶    │                             │
//!                                               ▼                             ▼
//!  Fence ◀──────────────────── orders.rs     session.rs ─ close, apply, open ─▶ keys
//! ```

mod compare;
mod driver;
mod follow;
mod link;
mod note;
mod orders;
mod queue;
mod session;
mod tablets;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkc_base::ids::{ClusterName, Namespace, NodeUuid};
use dkc_cluster::feed::{
    ClusterRole, FeedReply, FeedRequest, Order, Pairing, PartnerCertificate, RoleView, StandbyStatus, is_link,
};
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::{FENCED, Mode, Settings, staging};
use dkc_net::Peer;
use dkc_net::certificates::Certificates;
use dkc_router::Router;
use note::Note;
use session::Context;
use tablets::Tablets;

use crate::feed::Feed;

/// How long a server waits for the driver to carry out an order (a request to change the cluster's role).
/// After that the sender gets `Unavailable`, but the order stays stored and the driver keeps working on it.
const OUTCOME_MAX: Duration = Duration::from_secs(30);
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Standby {
    context: Context,
    certificates: Arc<Certificates>,
    router: OnceLock<Router>,
}

impl Standby {
    pub fn new(name: ClusterName, feed: Arc<Feed>, certificates: Arc<Certificates>) -> Standby {
        let context = Context { name, feed, link: link::Link::default(), activity: Default::default() };
        Standby { context, certificates, router: OnceLock::new() }
    }

    /// Runs the standby driver whenever this server leads the tablet with slot 0. Never returns.
    pub async fn run(self: Arc<Self>, router: Router) {
        driver::run(&self.context, self.router.get_or_init(|| router)).await;
    }

    /// Returns the standby settings with the highest generation (number of promotions) among this server's
    /// replicas. Returns `None` if no replica here has applied an entry yet.
    fn settings(&self) -> Option<Settings> {
        let replicas = self.context.feed.replicas.tablets();
        // Skip replicas that still wait for their first Raft snapshot, because they have no settings yet.
        let started = replicas
            .iter()
            .filter(|group| group.machine.feed().is_some_and(|feed| feed.progress().1.term > 0));
        let settings = started.map(|group| {
            group.machine.standby().borrow().as_ref().map(|state| state.settings.clone()).unwrap_or_default()
        });
        settings.max_by_key(|settings| (settings.generation, !settings.pairing.is_empty()))
    }

    fn pairing(&self) -> Option<Pairing> {
        unpack(&self.settings()?.pairing, "pairing").ok()?
    }

    fn role(&self) -> FeedReply {
        let Some(Settings { mode, generation, .. }) = self.settings() else {
            return FeedReply::Unavailable("this server has no replica".into());
        };
        let role = match mode {
            Mode::Primary => ClusterRole::Primary,
            Mode::Fenced => ClusterRole::Fenced,
            Mode::Loading | Mode::Following | Mode::Applying | Mode::Promoting => ClusterRole::Standby,
        };
        let (partner, link) = self.pairing().map(|pairing| (pairing.token.cluster, pairing.token.id)).unzip();
        FeedReply::Role(RoleView { role, generation, partner, link })
    }

    /// Describes the cluster's role and its partner cluster. Returns `None` if there is no partner, or if
    /// this server does not lead the tablet with slot 0.
    pub fn status(&self) -> Option<StandbyStatus> {
        let group = driver::first_replica(&self.context).filter(|group| group.is_leader())?;
        let note = Note::of(group.machine.standby().borrow().as_ref()?).ok()?;
        let (pairing, activity) = (note.pairing?, self.context.activity.lock().clone());
        let moment_ms = note.marker.map(|marker| marker.time_ms.max(activity.moment_ms.unwrap_or(0)));
        let is_standby = note.role == ClusterRole::Standby;
        Some(StandbyStatus {
            role: note.role,
            generation: note.generation,
            partner: pairing.name,
            partner_id: pairing.token.cluster,
            moment_ms,
            lag_ms: moment_ms.filter(|_| is_standby).map(|at| self.context.feed.now_ms().saturating_sub(at)),
            copied_percent: (is_standby && (moment_ms.is_none() || note.must_compare))
                .then(|| activity.copied_percent.unwrap_or(0)),
            must_fence: note.must_fence,
            was_forced: note.was_forced,
            trouble: activity.trouble,
        })
    }

    /// Answers a request without checking who sent it. The shell may make any request, and `serve_peer`
    /// checks other senders first.
    pub async fn serve(&self, request: FeedRequest) -> FeedReply {
        match request {
            FeedRequest::Role => self.role(),
            FeedRequest::Order(number, order) => self.order(number, order).await,
            // A fenced cluster (a former primary) gives out no markers. A continuous backup would otherwise
            // look up to date, although new writes go to the partner cluster.
            FeedRequest::Mark(_) if self.settings().is_some_and(|it| it.mode == Mode::Fenced) => {
                FeedReply::Refused(FENCED.into())
            }
            other => self.context.feed.serve(other).await,
        }
    }

    /// Answers a request at the node port, from a slave or from a server of the partner cluster. Any peer may
    /// ask for the role. Other requests depend on the peer's certificate.
    pub async fn serve_peer(&self, peer: &Peer, request: FeedRequest) -> FeedReply {
        if request == FeedRequest::Role {
            return self.role();
        }
        let Some(pairing) = self.pairing() else {
            return FeedReply::Unavailable(format!("this server knows no partner of {}", self.context.name));
        };
        // Only the partner's servers count as the partner. The certificates of its slaves have the same
        // access id, but never allow the staging namespace.
        let is_partner = cfg!(feature = "simulation")
            || peer.access == Some(NodeUuid(pairing.accepts.0)) && peer.may_use(staging());
        match request {
            // Forward the request only for this cluster's own slaves. Every peer whose certificate came
            // through the pairing (`is_link`) is refused. Otherwise a slave that the partner has revoked
            // could use this cluster to get a new certificate from the partner.
            FeedRequest::PartnerCertificate(signing, namespaces)
                if !peer.access.is_some_and(is_link) && namespaces.iter().all(|it| peer.may_use(it)) =>
            {
                let request = FeedRequest::Certify(peer.identity.node, signing, namespaces);
                self.context.link.ask(&pairing.token, &request).await.unwrap_or_else(FeedReply::Unavailable)
            }
            FeedRequest::Certify(slave, signing, namespaces) if is_partner => self
                .certify(&pairing, slave, &signing, &namespaces)
                .map_or_else(FeedReply::Refused, FeedReply::Certificate),
            FeedRequest::Mark(_) if is_partner => self.context.feed.serve(request).await,
            FeedRequest::Changes(_)
            | FeedRequest::OpenCopy(_)
            | FeedRequest::Copy(..)
            | FeedRequest::Order(_, Order::Fence(_))
                if is_partner =>
            {
                self.serve(request).await
            }
            _ => FeedReply::Refused(format!(
                "{} does not accept this request from this peer; its partner is {}",
                self.context.name, pairing.name
            )),
        }
    }

    /// Signs a certificate with which a slave of the partner cluster can use this cluster. Its access id is
    /// the id of the token with which the partner connects here, so revoking that token revokes the
    /// certificate.
    fn certify(
        &self,
        pairing: &Pairing,
        slave: NodeUuid,
        signing: &[u8],
        namespaces: &[Namespace],
    ) -> Result<PartnerCertificate, String> {
        if namespaces.is_empty() || namespaces.contains(staging()) {
            return Err("the slave's certificate names no usable namespaces; deploy the slave".into());
        }
        let ring = self.context.feed.ring.map().ok_or("this server knows no ring map yet")?;
        let mut newcomer = self.certificates.newcomer(signing).map_err(|error| error.to_string())?;
        newcomer.node = slave;
        let chain =
            self.certificates.enrol_with_access(&newcomer, namespaces, Some(NodeUuid(pairing.accepts.0)));
        Ok(PartnerCertificate {
            cluster: ring.cluster,
            node: newcomer.node,
            anchors: String::from_utf8_lossy(&self.certificates.tls().anchors()).into_owned(),
            chain: chain.map_err(|error| error.to_string())?,
            servers: ring.nodes.iter().filter(|node| node.stays()).cloned().collect(),
        })
    }

    /// Stores an order (a request to change the cluster's role) in the tablet with slot 0, and waits up to
    /// `OUTCOME_MAX` for the driver to record the outcome.
    async fn order(&self, number: u64, order: Order) -> FeedReply {
        let Some(router) = self.router.get() else {
            return FeedReply::Unavailable("the server is starting".into());
        };
        let outcome = async {
            let order = pack(&(number, order));
            Tablets::order(router.clone(), order.clone()).await?;
            loop {
                let state = Tablets::state(router.clone()).await?;
                match Note::of(&state)?.outcome {
                    Some((done, outcome)) if done == number => return Ok(outcome),
                    _ if state.order != order => {
                        return Ok(Err("a later order has replaced this one".into()));
                    }
                    _ => tokio::time::sleep(OUTCOME_POLL_INTERVAL).await,
                }
            }
        };
        match tokio::time::timeout(OUTCOME_MAX, outcome).await {
            Ok(Ok(outcome)) => outcome.map_or_else(FeedReply::Refused, |()| FeedReply::Done),
            Ok(Err(why)) => FeedReply::Unavailable(why),
            Err(_) => FeedReply::Unavailable("the cluster is still working on it".into()),
        }
    }
}
