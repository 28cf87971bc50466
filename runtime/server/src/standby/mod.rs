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
//!  Pause, Fence ◀───────────── promotion.rs  session.rs ─ close, apply, open ─▶ keys
//! ```

mod compare;
mod driver;
mod follow;
mod link;
mod note;
mod orders;
mod pause;
mod promotion;
mod queue;
mod session;
mod tablets;
mod terms;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkc_base::ids::{ClusterName, Namespace, NodeUuid};
use dkc_cluster::feed::{
    ClusterRole, FeedReply, FeedRequest, LinkState, Order, Pairing, PartnerCertificate, RoleView,
    StandbyStatus, is_link,
};
use dkc_cluster::promotion::{OpenOrder, OrderStage};
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::{FENCED, Mode, Settings, StandbyState, staging};
use dkc_net::Peer;
use dkc_net::certificates::Certificates;
use dkc_platform::retry::Retry;
use dkc_router::Router;
use futures::future::BoxFuture;
use note::{Note, is_paused};
use session::Context;
use tablets::Tablets;
use terms::{Promotions, Terms};
use tokio::time::Instant;

use crate::feed::Feed;
use crate::layout;

/// How long a server waits for the driver to carry out an order (a request to change the cluster's role).
/// After that the sender gets `Unavailable`, but the order stays stored and the driver keeps working on it.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(20);
const TOO_LATE: &str = "the standby is already taking over, or is the primary";

pub struct Standby {
    context: Context,
    certificates: Arc<Certificates>,
    promotions: Promotions,
    router: OnceLock<Router>,
}

impl Standby {
    pub fn new(name: ClusterName, feed: Arc<Feed>, certificates: Arc<Certificates>) -> Standby {
        let context = Context { name, feed, link: link::Link::default(), activity: Default::default() };
        Standby { context, certificates, promotions: Promotions::default(), router: OnceLock::new() }
    }

    /// Runs the standby driver whenever this server leads the tablet with slot 0. Never returns.
    pub async fn run(self: Arc<Self>, router: Router) {
        driver::run(&self.context, &self.promotions, self.router.get_or_init(|| router)).await;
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
        // A pause is the first state of its generation.
        settings.max_by_key(|item| (item.generation, !item.pairing.is_empty(), !is_paused(item)))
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
        let state = Option::clone(&group.machine.standby().borrow())?;
        let note = Note::from_state(&state).ok()?;
        let order = open_order(&note, &state, self.context.feed.now_ms());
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
            trouble: activity.problem,
            order,
        })
    }

    /// Answers a request without checking who sent it. The shell may make any request, and `serve_peer`
    /// checks other senders first.
    pub async fn serve(&self, request: FeedRequest) -> FeedReply {
        match request {
            FeedRequest::Role => self.role(),
            FeedRequest::Link => match self.status() {
                Some(status) => FeedReply::Link(LinkState {
                    silent_ms: self.context.link.silence().map(|time| time.as_millis() as u64),
                    is_copying: status.copied_percent.is_some(),
                }),
                None => FeedReply::Unavailable("this server does not run the link".into()),
            },
            FeedRequest::Order(number, Order::Heartbeat) => {
                self.promotions.record_heartbeat(number, Instant::now());
                FeedReply::Done
            }
            FeedRequest::Order(number, order) => self.order(number, order).await,
            // A continuous backup must keep trying, because writes resume here if the promotion fails.
            FeedRequest::Mark(_) if self.settings().is_some_and(|item| is_paused(&item)) => {
                FeedReply::Unavailable("the cluster has paused for the promotion of its standby".into())
            }
            // A fenced cluster (a former primary) gives out no markers. A continuous backup would otherwise
            // look up to date, although new writes go to the partner cluster.
            FeedRequest::Mark(_) if self.settings().is_some_and(|item| item.mode == Mode::Fenced) => {
                FeedReply::Refused(FENCED.into())
            }
            other => self.context.feed.serve(other).await,
        }
    }

    /// Decodes and answers a request at the node port.
    pub(crate) async fn serve_frame(&self, peer: &Peer, body: &[u8]) -> FeedReply {
        if body == link::TWINS_QUESTION {
            return FeedReply::Done;
        }
        match unpack(body, "request for the change feed") {
            Ok(request) => self.serve_peer(peer, request).await,
            Err(bad) => FeedReply::Refused(bad.to_string()),
        }
    }

    /// Answers a request at the node port, from a slave or from a server of the partner cluster. Any peer may
    /// ask for the role and the link. Other requests depend on the peer's certificate.
    pub(crate) async fn serve_peer(&self, peer: &Peer, request: FeedRequest) -> FeedReply {
        if matches!(request, FeedRequest::Role | FeedRequest::Link) {
            return self.serve(request).await;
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
                if !peer.access.is_some_and(is_link) && namespaces.iter().all(|item| peer.may_use(item)) =>
            {
                let request = FeedRequest::Certify(peer.identity.node, signing, namespaces);
                self.context
                    .link
                    .request(&pairing.token, &request)
                    .await
                    .unwrap_or_else(FeedReply::Unavailable)
            }
            FeedRequest::Certify(slave, signing, namespaces) if is_partner => self
                .certify(&pairing, slave, &signing, &namespaces)
                .map_or_else(FeedReply::Refused, FeedReply::Certificate),
            FeedRequest::Mark(_) if is_partner => self.context.feed.serve(request).await,
            FeedRequest::ChangesIn(..)
            | FeedRequest::OpenCopy(_)
            | FeedRequest::Copy(..)
            | FeedRequest::Order(_, Order::Pause(_) | Order::Fence(_))
                if is_partner =>
            {
                self.serve(request).await
            }
            // A standby of 0.5.0 sends this while it holds older formats.
            FeedRequest::Unused if is_partner => FeedReply::Refused(format!(
                "{} holds disk formats that are too old to follow this release; run `upgrade {0} --finish`",
                pairing.name
            )),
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
        let mut first_request = self.certificates.newcomer(signing).map_err(|error| error.to_string())?;
        first_request.node = slave;
        let chain = self.certificates.enrol(&first_request, namespaces, Some(NodeUuid(pairing.accepts.0)));
        Ok(PartnerCertificate {
            cluster: ring.cluster,
            node: first_request.node,
            anchors: String::from_utf8_lossy(&self.certificates.tls().anchors()).into_owned(),
            chain: chain.map_err(|error| error.to_string())?,
            servers: ring.nodes.iter().filter(|node| node.stays()).cloned().collect(),
        })
    }

    /// Stores an order (a request to change the cluster's role) in the tablet with slot 0, and waits up to
    /// `OUTCOME_TIMEOUT` for the driver to record the outcome.
    async fn order(&self, number: u64, order: Order) -> FeedReply {
        let Some(router) = self.router.get() else {
            return FeedReply::Unavailable("the server is starting".into());
        };
        let outcome = async {
            if self.pairing().is_none() && Tablets::conflicting_keys(router).await? > 0 {
                return Ok(Err(format!(
                    "{} has keys in the namespace {}, which a standby and its primary reserve; move them \
                     to another namespace with data export and data import, and then remove them from this one",
                    self.context.name,
                    staging()
                )));
            }
            match order {
                Order::Cancel => return cancel_promotion(router).await,
                Order::Promote => self.store_promotion(router, number).await?,
                order => Tablets::order(router.clone(), pack(&(number, order))).await?,
            }
            wait_for_outcome(router, number).await
        };
        match tokio::time::timeout(OUTCOME_TIMEOUT, outcome).await {
            Ok(Ok(outcome)) => outcome.map_or_else(FeedReply::Refused, |()| FeedReply::Done),
            Ok(Err(reason)) => FeedReply::Unavailable(reason),
            Err(_) => FeedReply::Unavailable("the cluster is still working on it".into()),
        }
    }

    /// Stores a planned promotion with its terms. A repeated request changes nothing, so it neither extends
    /// the deadline nor undoes a cancellation.
    async fn store_promotion(&self, router: &Router, number: u64) -> Result<(), String> {
        if stored_number(&Tablets::state(router.clone()).await?) == Some(number) {
            return Ok(());
        }
        let has_heartbeats = self.promotions.heartbeat_at(number).is_some();
        let terms = Terms::starting_at(self.context.feed.now_ms(), has_heartbeats);
        Tablets::order(router.clone(), terms.order(number)).await
    }
}

impl layout::Partner for Standby {
    fn check_twins(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(Pairing { name, token, .. }) = self.pairing() else { return Ok(()) };
            match self.context.link.ask_about_twins(&token).await {
                Ok(FeedReply::Done) => Ok(()),
                Ok(other) => Err(format!("the standby {name} cannot follow: {}", other.into_error())),
                Err(why) => Err(format!("the standby {name} does not answer ({why}); start or remove it")),
            }
        })
    }
}

fn stored_number(state: &StandbyState) -> Option<u64> {
    unpack(&state.order, "order").ok()
}

/// Waits until the driver has recorded the outcome of an order. The caller limits the time.
async fn wait_for_outcome(router: &Router, number: u64) -> Result<Result<(), String>, String> {
    let mut retry = Retry::unlimited(OUTCOME_POLL_INTERVAL);
    loop {
        let state = Tablets::state(router.clone()).await?;
        match Note::from_state(&state)?.outcome {
            Some((done, outcome)) if done == number => return Ok(outcome),
            _ if stored_number(&state) != Some(number) => {
                return Ok(Err("a later order has replaced this one".into()));
            }
            _ => retry.sleep().await,
        }
    }
}

/// Marks the open planned promotion as cancelled, if there is one, and waits until the driver has ended it.
async fn cancel_promotion(router: &Router) -> Result<Result<(), String>, String> {
    let state = Tablets::state(router.clone()).await?;
    let note = Note::from_state(&state)?;
    let is_too_late = match note.open_order(&state) {
        _ if note.role == ClusterRole::Primary || note.is_promoting => true,
        Some((_, Order::ForcePromote)) => true,
        Some((number, Order::Promote)) => {
            Tablets::order(router.clone(), Terms::CANCELLED.order(number)).await?;
            wait_for_outcome(router, number).await?.is_ok()
        }
        _ => false,
    };
    Ok(if is_too_late { Err(TOO_LATE.into()) } else { Ok(()) })
}

/// Describes the unfinished order for the status report. A pause counts as one until it has ended.
fn open_order(note: &Note, state: &StandbyState, now_ms: u64) -> Option<OpenOrder> {
    if let Some(left) = note.pause_left(now_ms) {
        return Some(OpenOrder { stage: OrderStage::Paused, ends_in_ms: Some(left.as_millis() as u64) });
    }
    let (stage, terms) = match note.open_order(state)?.1 {
        Order::Promote if note.role == ClusterRole::Standby && !note.is_promoting => {
            (OrderStage::CatchingUp, Terms::from_state(state))
        }
        Order::Promote | Order::ForcePromote => (OrderStage::TakingOver, None),
        _ => (OrderStage::ChangingRole, None),
    };
    Some(OpenOrder { stage, ends_in_ms: terms.map(|terms| terms.deadline_ms.saturating_sub(now_ms)) })
}
