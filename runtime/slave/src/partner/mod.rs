//! Makes the slave send its commands to whichever is the primary: its own cluster or that cluster's partner.
//!
//! When a primary gets a standby, each of its slaves obtains a certificate for the standby through the
//! primary. The slave then stays connected to both clusters and asks both for their role. It does not depend
//! on its own cluster to learn that the standby was promoted to primary, so it also switches if its own
//! cluster is lost. The slaves of a standby that has never been the primary get no such certificate, and keep
//! reading from the standby.
//!
//! A cluster's *generation* is the number of promotions so far. A *fenced* cluster is a former primary, which
//! refuses all requests. The *link* is the token with which a cluster connects to its partner.
//!
//! *Invariant:* the slave changes clusters only for a primary of a higher generation than any it has seen.

mod saved;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::{ServerEntry, paths};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, PartnerLink, RoleView};
use dkc_net::certificates::{Certificates, NewKey, Signer};
use dkc_net::{Identity, NodeRole, Target, Tls};
use dkc_platform::worker;
use dkc_router::{CachedReads, Router, RouterOptions};
use saved::SavedPartner;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Slave;

/// The interval at which a slave without a partner asks whether its cluster has got one.
const UNPAIRED_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a slave asks both clusters for their roles.
const PAIRED_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after each check of the roles. A reply that a cluster is fenced triggers a check at once, so
/// this pause limits the rate of checks while commands wait for a new primary.
const URGENT_INTERVAL: Duration = Duration::from_millis(20);
const ROLE_TIMEOUT: Duration = Duration::from_secs(1);
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(20);
/// If the partner has not answered for this long, the slave asks its own cluster for a new certificate for
/// the partner, which also lists the partner's servers. The old certificate may have expired, or the servers
/// may have changed. The slave repeats that at this interval.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// If its cluster has renewed the link to the partner, the slave asks for a new certificate at this interval
/// until it gets one.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

struct Partner {
    saved: SavedPartner,
    router: Router,
    reached_at: Instant,
    /// The task that renews the slave's certificate for the partner. It ends when this value is dropped.
    _tasks: JoinSet<()>,
}

pub(crate) struct Follower {
    slave: Arc<Slave>,
    cache: Arc<dyn CachedReads>,
    directory: PathBuf,
    partner: Option<Partner>,
    /// When the last request for a certificate ended.
    requested_at: Option<Instant>,
    last_error: String,
}

impl Follower {
    /// Continues with the partner that the slave had before its restart, if any.
    pub(crate) fn load(slave: Arc<Slave>, cache: Arc<dyn CachedReads>) -> Follower {
        let directory = slave.directory.join(paths::PARTNER_DIR);
        let saved = SavedPartner::read(&directory).map_err(|error| error.to_string());
        let mut follower = Follower {
            slave,
            cache,
            directory,
            partner: None,
            requested_at: None,
            last_error: String::new(),
        };
        let opened = saved.and_then(|saved| saved.map_or(Ok(()), |saved| follower.open(saved)));
        follower.log(opened);
        follower
    }

    fn open(&mut self, saved: SavedPartner) -> Result<(), String> {
        let identity = Identity { cluster: saved.cluster, role: NodeRole::Slave, node: saved.node };
        let tls = Tls::load(&self.directory, identity).map_err(|error| error.to_string())?;
        let options = RouterOptions {
            cache: Some(self.cache.clone()),
            ..RouterOptions::for_slave(tls.clone(), saved.servers.clone(), self.deadline())
        };
        let router = Router::with_workers(options, &self.slave.shared.workers, "partner-");
        router.share_names_of(&self.slave.router);
        let ring = router.own_ring();
        let signers = move || {
            let ring = ring.borrow();
            ring.iter().flat_map(|ring| &ring.nodes).filter(|node| node.stays()).map(Target::from).collect()
        };
        let mut tasks = JoinSet::new();
        let certificates = Certificates::new(tls, self.directory.clone());
        let renewing = certificates.keep(Signer::Servers(Box::new(signers)));
        self.slave.shared.workers.spawn(&mut tasks, "partner-certificates", renewing);
        let partner = Partner { saved, router, reached_at: Instant::now(), _tasks: tasks };
        partner.set_forwarding(&self.slave.router);
        self.partner = Some(partner);
        Ok(())
    }

    fn deadline(&self) -> Duration {
        Duration::from_millis(self.slave.in_use.config().parameters.request_deadline_ms)
    }

    fn log(&mut self, result: Result<(), String>) {
        let error = result.inspect_err(|error| worker::record_error(error)).err().unwrap_or_default();
        if !error.is_empty() && error != self.last_error {
            tracing::warn!(error, "not ready to follow a promotion of the standby");
        }
        self.last_error = error;
    }

    /// Checks the roles of both clusters periodically, and at once when one of them answers that it is
    /// fenced. Never returns.
    pub(crate) async fn run(mut self) {
        // Delay the first check, to give the router time to connect.
        let mut interval = PAIRED_INTERVAL;
        loop {
            let partner_is_fenced = async {
                match &self.partner {
                    Some(partner) => partner.router.is_fenced().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = worker::sleep(interval) => {}
                () = self.slave.router.is_fenced() => {}
                () = partner_is_fenced => {}
            }
            let result = self.check_roles().await;
            self.log(result);
            interval = if self.partner.is_some() { PAIRED_INTERVAL } else { UNPAIRED_INTERVAL };
            tokio::time::sleep(URGENT_INTERVAL).await;
        }
    }

    async fn check_roles(&mut self) -> Result<(), String> {
        let partner_role = async { self.partner.as_ref()?.router.ask_role(ROLE_TIMEOUT).await };
        let (own_cluster, other) = tokio::join!(self.slave.router.ask_role(ROLE_TIMEOUT), partner_role);
        let deadline = self.deadline();
        if let Some(partner) = &mut self.partner {
            partner.router.set_deadline(deadline);
            let before = partner.saved.clone();
            partner.choose(&self.slave, own_cluster, other);
            let SavedPartner { cluster, is_used, .. } = partner.saved;
            *self.slave.partner.lock() = Some(PartnerLink { cluster, is_reached: other.is_some(), is_used });
            if partner.saved != before {
                let (saved, directory) = (partner.saved.clone(), self.directory.clone());
                run_blocking_io(move || saved.write(&directory)).await?;
            }
        }
        let Some(own_cluster) = own_cluster else { return Ok(()) };
        let (granted, known) = (self.slave.granted.lock().clone(), self.partner.as_ref());
        let is_used = known.is_some_and(|partner| partner.saved.is_used);
        let is_same = known.map(|partner| partner.saved.cluster) == own_cluster.partner;
        // After the link is renewed, the partner may have another certificate authority, so the slave gets a
        // new certificate. That means reconnecting, so it is put off while commands go to the partner and the
        // partner answers.
        let may_renew = !(is_used && other.is_some())
            && self.requested_at.is_none_or(|at| at.elapsed() > RENEWAL_INTERVAL);
        let is_usable = |partner: &Partner| {
            partner.saved.namespaces == granted
                && partner.reached_at.elapsed() < SILENCE_MAX
                && (partner.saved.link == own_cluster.link || !may_renew)
        };
        match own_cluster.partner {
            // The slave sends its commands to the partner, but its own cluster no longer names that partner.
            // Keep using the partner.
            _ if is_used && !is_same => Ok(()),
            None if known.is_some() => {
                (self.partner, *self.slave.partner.lock()) = (None, None);
                let directory = self.directory.clone();
                run_blocking_io(move || saved::remove(&directory)).await
            }
            // A slave without pairs, such as a backup node, has no application that could follow.
            Some(_) if granted.is_empty() && self.slave.in_use.config().pairs().is_empty() => Ok(()),
            Some(_) if is_same && !known.is_some_and(is_usable) => self.obtain_certificate(own_cluster).await,
            Some(_) if !is_same && own_cluster.role != ClusterRole::Standby => {
                self.obtain_certificate(own_cluster).await
            }
            _ => Ok(()),
        }
    }

    /// Asks the slave's own cluster for a certificate that the partner accepts, saves it, and connects to the
    /// partner with it.
    async fn obtain_certificate(&mut self, own_cluster: RoleView) -> Result<(), String> {
        let known =
            self.partner.as_mut().filter(|partner| Some(partner.saved.cluster) == own_cluster.partner);
        // A fenced cluster reports the generation of the primary that has replaced it. Subtract one, so that
        // this primary counts as newer and the slave switches to it.
        let own_generation =
            own_cluster.generation.saturating_sub(u64::from(own_cluster.role == ClusterRole::Fenced));
        let (generation, is_used) = known.map_or((own_generation, false), |partner| {
            partner.reached_at = Instant::now();
            (partner.saved.generation, partner.saved.is_used)
        });
        let namespaces = self.slave.granted.lock().clone();
        let key = NewKey::generate().map_err(|error| error.to_string())?;
        let request = key.request().map_err(|error| error.to_string())?;
        let request = FeedRequest::PartnerCertificate(request.into(), namespaces.clone());
        let reply = self.slave.router.ask_feed(&request, CERTIFICATE_TIMEOUT).await;
        self.requested_at = Some(Instant::now());
        let certificate = match reply {
            Some(FeedReply::Certificate(certificate)) => certificate,
            other => return Err(other.map_or_else(|| "no server has answered".into(), FeedReply::into_error)),
        };
        let servers = certificate.servers.iter().map(ServerEntry::from).collect();
        let (cluster, node) = (certificate.cluster, certificate.node);
        let saved =
            SavedPartner { cluster, node, link: own_cluster.link, namespaces, servers, generation, is_used };
        let (written, directory) = (saved.clone(), self.directory.clone());
        run_blocking_io(move || {
            saved::write_certificates(&directory, &certificate.anchors, &key.with_chain(&certificate.chain))?;
            written.write(&directory)
        })
        .await?;
        tracing::info!(%cluster, "ready to follow a promotion of the partner cluster");
        self.open(saved)
    }
}

async fn run_blocking_io(work: impl FnOnce() -> std::io::Result<()> + Send + 'static) -> Result<(), String> {
    let done = tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?;
    done.map_err(|error| format!("cannot update {}: {error}", paths::PARTNER_DIR))
}

impl Partner {
    /// Makes the router of the unused cluster forward its commands to the other router. `saved.is_used` says
    /// whether the partner is the cluster in use.
    fn set_forwarding(&self, own_cluster: &Router) {
        let (from, to) =
            if self.saved.is_used { (own_cluster, &self.router) } else { (&self.router, own_cluster) };
        to.forward_to(None);
        from.forward_to(Some(to));
    }

    fn choose(&mut self, slave: &Slave, own_cluster: Option<RoleView>, other: Option<RoleView>) {
        if other.is_some() {
            self.reached_at = Instant::now();
        }
        if let Some(ring) = &*self.router.own_ring().borrow() {
            self.saved.servers = ring.nodes.iter().map(ServerEntry::from).collect();
        }
        let own_cluster = own_cluster.filter(|view| view.partner == Some(self.saved.cluster));
        let other = other.filter(|view| view.partner == Some(slave.config.cluster_id));
        let was_used = self.saved.is_used;
        for (view, is_partner) in [(own_cluster, false), (other, true)] {
            let primary = view.filter(|view| view.role == ClusterRole::Primary);
            if let Some(primary) = primary.filter(|primary| primary.generation > self.saved.generation) {
                (self.saved.generation, self.saved.is_used) = (primary.generation, is_partner);
            }
        }
        if self.saved.is_used != was_used {
            tracing::info!(to_partner = self.saved.is_used, "commands go to the new primary");
            self.set_forwarding(&slave.router);
        }
    }
}
