//! Executes the steps that revoke an identity, an access id or a token.
//!
//! The meta group confirms a revocation when a quorum has stored it, but each server admits the slave until
//! it has applied the revocation itself. These steps therefore also wait for the other servers, and the
//! operation ends with a warning that names the servers that have not applied the revocation.
//!
//! *Invariant:* the wait never fails a step. The revocation is already permanent, and a failure would keep
//! the plan from revoking the slave's token or its access to the partner cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{ClusterName, MemberNo, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{Cause, ControlReply, ControlRequest, MetaView};
use dkc_inventory::planning::{Action, ClusterAction, Endpoint, Plan};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;

use super::servers::{ANSWER_TIMEOUT, Servers};
use super::{Execution, StepError};
use crate::local::authority::{save_revocations, saved_revocations};

/// How long to wait for a server that answers but lags behind the meta group. It allows for an election.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that has a ring already replies only after it has waited for a leader of the meta group.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most servers that a warning names.
const SERVERS_NAMED_MAX: usize = 10;

/// The revocations of a plan in one cluster.
#[derive(Default)]
struct Revocations {
    endpoints: BTreeSet<Endpoint>,
    /// The identities and access ids.
    slaves: Vec<NodeUuid>,
    tokens: Vec<NodeUuid>,
}

/// Returns the cluster and the number of a server, from its directory, such as `/var/lib/dkc/c0-2`.
fn server_of(endpoint: &Endpoint) -> Option<(&str, MemberNo)> {
    let (cluster, number) = endpoint.dir.rsplit('/').next()?.rsplit_once('-')?;
    Some((cluster, MemberNo(number.parse().ok()?)))
}

fn revocations(plan: &Plan) -> BTreeMap<&str, Revocations> {
    let mut by_cluster: BTreeMap<&str, Revocations> = BTreeMap::new();
    for step in &plan.steps {
        let Action::Cluster { endpoints, action } = &step.action else { continue };
        let (slave, token) = match action {
            ClusterAction::RevokeSlave { uuid, .. } => (Some(*uuid), None),
            ClusterAction::TakeBack { access, .. } => (Some(*access), None),
            ClusterAction::RevokeToken { id, .. } => (None, Some(NodeUuid(id.0))),
            _ => continue,
        };
        let Some((cluster, _)) = endpoints.first().and_then(server_of) else { continue };
        let all = by_cluster.entry(cluster).or_default();
        all.endpoints.extend(endpoints.iter().cloned());
        all.slaves.extend(slave);
        all.tokens.extend(token);
    }
    by_cluster
}

impl Revocations {
    /// Returns a warning that names the members whose view is missing or lacks one of the revocations.
    fn warning(&self, cluster: &str, views: &BTreeMap<MemberNo, Box<MetaView>>) -> Option<String> {
        // The servers list only a reusable token, because no other token's revocation disconnects a slave.
        let is_listed = |id: &&NodeUuid| views.values().any(|view| view.revoked.contains_key(*id));
        let wanted: Vec<&NodeUuid> = self.slaves.iter().chain(self.tokens.iter().filter(is_listed)).collect();
        if wanted.is_empty() {
            return None;
        }
        let has_applied = |number: MemberNo| {
            views.get(&number).is_some_and(|view| wanted.iter().all(|id| view.revoked.contains_key(*id)))
        };
        let mut outdated: Vec<String> = match views.values().max_by_key(|view| view.ring.version) {
            Some(newest) => {
                let members = newest.ring.nodes.iter().filter(|node| !has_applied(node.number));
                members.map(|node| format!("No.{} ({})", node.number, node.address)).collect()
            }
            None => vec!["any server".into()],
        };
        if outdated.len() > SERVERS_NAMED_MAX {
            let more = outdated.split_off(SERVERS_NAMED_MAX).len();
            outdated.push(format!("and {more} more"));
        }
        (!outdated.is_empty()).then(|| {
            format!(
                "{cluster} has stored the revocation, but it is not confirmed by {}. A server keeps admitting \
                 revoked slaves until it has caught up with the others. Check with: status cluster -n {cluster}",
                outdated.join(", ")
            )
        })
    }
}

impl Execution<'_> {
    /// Saves the revocations beside the authority, because `destroy` cannot read them from a stopped cluster.
    /// Returns a warning for each cluster in which a server has not applied the plan's revocations.
    pub(crate) async fn finish_revocations(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (cluster, revoked) in revocations(self.plan) {
            let servers = self.servers(&[]);
            let views = join_all(revoked.endpoints.iter().map(|at| servers.view_of(at))).await;
            let mut answers = views.iter().flatten();
            if let Err(error) =
                answers.try_for_each(|view| save_revocations(self.authority_dir, cluster, &view.revoked))
            {
                warnings.push(format!(
                    "{cluster} has stored the revocation, but this machine has no copy: {error}"
                ));
            }
            let numbers = revoked.endpoints.iter().map(|endpoint| Some(server_of(endpoint)?.1));
            let views = numbers.zip(views).filter_map(|(number, view)| number.zip(view)).gather();
            warnings.extend(revoked.warning(cluster, &views));
        }
        warnings
    }
}

impl Servers<'_> {
    /// Sends a request that revokes `uuid`, and waits until the servers have applied it.
    pub(super) async fn revoke(&self, request: &ControlRequest, uuid: NodeUuid) -> Result<(), StepError> {
        self.change(request).await?;
        self.wait_until_applied(uuid, APPLIED_TIMEOUT).await;
        Ok(())
    }

    /// Sends the saved revocations to the server that is about to bootstrap the cluster. It cannot store them
    /// yet, but it makes all servers refuse these slaves from the start.
    pub(super) async fn announce_revocations(&self, cluster: &ClusterName) -> Result<(), StepError> {
        for (uuid, slave) in saved_revocations(self.authority_dir, cluster)? {
            if self.interrupt.count() > 1 {
                return Err(StepError::Interrupted);
            }
            let request = ControlRequest::RevokeSlave { uuid, id: slave.id, by: slave.by };
            // Any other reply means that the ring exists already.
            let reply = self.request(&self.endpoints[0], &request, ANNOUNCE_TIMEOUT).await?;
            if reply.cause() != Some(Cause::NotFounded) {
                break;
            }
        }
        Ok(())
    }

    /// Gives a new ring the revocations from before the cluster was destroyed.
    pub(super) async fn restore_revocations(&self, cluster: &ClusterName) -> Result<(), StepError> {
        let saved = saved_revocations(self.authority_dir, cluster)?;
        let total = saved.len();
        for (done, (uuid, slave)) in saved.into_iter().enumerate() {
            if self.interrupt.count() > 1 {
                return Err(StepError::Interrupted);
            }
            (self.on_progress)(&format!("{done} of {total} revocations restored"));
            self.change(&ControlRequest::RevokeSlave { uuid, id: slave.id, by: slave.by }).await?;
        }
        Ok(())
    }

    /// Waits until every server that answers lists `uuid` as revoked, for at most `limit` or until Ctrl-C.
    ///
    /// Returns at once if no server lists it. That is the case for a token that is not reusable, because its
    /// revocation disconnects no slave.
    async fn wait_until_applied(&self, uuid: NodeUuid, limit: Duration) {
        let mut retry = Retry::within(limit, POLL_INTERVAL);
        let mut lagging: Vec<&Endpoint> = self.endpoints.iter().collect();
        let mut is_listed = false;
        loop {
            let queries = lagging.iter().map(|endpoint| self.lists_as_revoked(endpoint, uuid));
            let answers = join_all(queries).await;
            is_listed |= answers.contains(&Some(true));
            let outdated = lagging.into_iter().zip(answers).filter(|(_, answer)| *answer == Some(false));
            lagging = outdated.map(|(endpoint, _)| endpoint).collect();
            let Some(first) = lagging.first() else { return };
            if !is_listed || retry.is_late() || self.interrupt.is_requested() {
                return;
            }
            (self.on_progress)(&format!("waiting for the server on {} to apply the revocation", first.host));
            retry.pause().await;
        }
    }

    async fn lists_as_revoked(&self, endpoint: &Endpoint, uuid: NodeUuid) -> Option<bool> {
        Some(self.view_of(endpoint).await?.revoked.contains_key(&uuid))
    }

    /// Returns `None` if the server does not answer or does not know the ring.
    pub(super) async fn view_of(&self, endpoint: &Endpoint) -> Option<Box<MetaView>> {
        match self.request(endpoint, &ControlRequest::Meta, ANSWER_TIMEOUT).await {
            Ok(ControlReply::Meta(view)) => view,
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use dkc_base::ids::{ClusterId, NodeId, RingVersion, SlaveId};
    use dkc_cluster::config::paths;
    use dkc_cluster::meta::RevokedSlave;
    use dkc_cluster::ring::{ActionProgress, MemberAction, Node, RingMap, ServiceState};
    use dkc_cluster::token::TokenId;
    use dkc_inventory::model::{Host, Inventory};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;
    use uuid::Uuid;

    use super::*;
    use crate::hosts::fleet::{Fleet, NoAsker};
    use crate::interrupt::Interrupt;

    const REVOKED: NodeUuid = NodeUuid(Uuid::from_u128(7));
    const NEVER: u32 = u32::MAX;

    fn view(is_revoked: bool) -> MetaView {
        let (cluster, version) = (ClusterId(Uuid::from_u128(1)), RingVersion(1));
        let entry = (REVOKED, RevokedSlave { id: SlaveId(0), by: String::new() });
        MetaView {
            ring: RingMap { cluster, version, replicas: 1, nodes: Vec::new(), tablets: Vec::new() },
            merge: None,
            leaving: Vec::new(),
            operation: None,
            is_automerge: true,
            is_merge_suspended: false,
            is_automerge_held: false,
            removed: Default::default(),
            revoked: is_revoked.then_some(entry).into_iter().collect(),
            splits: Default::default(),
            maintenance: Default::default(),
        }
    }

    /// Starts a mock server that accepts every change, and omits the revocation from its first `lag` views.
    /// Returns the number of views that it has sent.
    fn serve(dir: &Path, lag: u32) -> Arc<AtomicU32> {
        let socket = dir.join(paths::CONTROL_SOCKET);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let listener = UnixListener::bind(socket).unwrap();
        let views = Arc::new(AtomicU32::new(0));
        let sent = views.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut line) = (BufReader::new(stream), String::new());
                stream.read_line(&mut line).await.unwrap();
                let reply = match ControlRequest::from_json(&line).unwrap() {
                    ControlRequest::Meta => {
                        ControlReply::Meta(Some(Box::new(view(sent.fetch_add(1, Ordering::Relaxed) >= lag))))
                    }
                    _ => ControlReply::Ok,
                };
                let line = reply.to_json().unwrap() + "\n";
                stream.get_mut().write_all(line.as_bytes()).await.unwrap();
            }
        });
        views
    }

    /// Runs `step` on one mock server for each of `lags`, and on one server that is down. Returns the number
    /// of views that each mock server has sent.
    async fn views_sent(lags: &[u32], step: impl AsyncFnOnce(&Servers<'_>)) -> Vec<u32> {
        let root = tempfile::tempdir().unwrap();
        let dir = |index: usize| root.path().join(index.to_string());
        let views: Vec<_> = lags.iter().enumerate().map(|(index, lag)| serve(&dir(index), *lag)).collect();
        let localhost = || "127.0.0.1".parse().unwrap();
        let endpoint = |index| Endpoint { host: localhost(), dir: dir(index).display().to_string() };
        let endpoints: Vec<Endpoint> = (0..=lags.len()).map(endpoint).collect();
        let local = Host { local: true, ..Host::with_defaults() };
        let inventory = Inventory { hosts: [(localhost(), local)].into(), ..Inventory::empty() };
        let servers = Servers {
            operation: "op-00000001",
            endpoints: &endpoints,
            inventory: &inventory,
            fleet: &Fleet::new(Arc::new(NoAsker)),
            interrupt: &Interrupt::default(),
            authority_dir: root.path(),
            on_progress: &|_: &str| {},
            on_warning: &|_| {},
        };
        step(&servers).await;
        views.iter().map(|sent| sent.load(Ordering::Relaxed)).collect()
    }

    fn revoke_token() -> ClusterAction {
        ClusterAction::RevokeToken { id: TokenId(REVOKED.0), by: String::new() }
    }

    #[tokio::test]
    async fn a_revocation_waits_until_every_server_that_answers_has_applied_it() {
        let (slave, revoked_by) = (SlaveId(0), String::new);
        for action in [
            ClusterAction::RevokeSlave { uuid: REVOKED, id: slave, by: revoked_by() },
            ClusterAction::TakeBack { access: REVOKED, slave, namespaces: Vec::new(), by: revoked_by() },
            revoke_token(),
        ] {
            let step = async |servers: &Servers<'_>| servers.run(&action).await.unwrap();
            assert_eq!(views_sent(&[0, 2, 1], step).await, [1, 3, 2], "{action:?}");
        }
    }

    #[test]
    fn the_warning_names_the_members_that_lag_or_do_not_answer() {
        let member = |number: u32| Node {
            node_id: NodeId(u64::from(number) + 1),
            uuid: NodeUuid(Uuid::from_u128(number.into())),
            number: MemberNo(number),
            address: format!("10.0.0.{number}:8020").parse().unwrap(),
            zone: None,
            in_ring: ServiceState::ServiceIn,
            action: MemberAction::None,
            operate: ActionProgress::Nothing,
        };
        let warning = |revoked: &Revocations, applied: &[bool]| {
            let views = (0..).zip(applied).map(|(number, is_revoked)| {
                let mut view = Box::new(view(*is_revoked));
                view.ring.nodes = (0..3).map(member).collect();
                (MemberNo(number), view)
            });
            revoked.warning("c0", &views.collect())
        };
        let slave = Revocations { slaves: vec![REVOKED], ..Revocations::default() };
        let token = Revocations { tokens: vec![REVOKED], ..Revocations::default() };
        for revoked in [&slave, &token] {
            assert_eq!(warning(revoked, &[true; 3]), None);
            let text = warning(revoked, &[true, false]).unwrap();
            assert!(text.contains("confirmed by No.1 (10.0.0.1:8020), No.2 (10.0.0.2:8020). "), "{text}");
        }
        assert!(warning(&slave, &[]).unwrap().contains("not confirmed by any server"));
        assert_eq!(warning(&token, &[false; 2]), None, "the token is not reusable");
    }

    #[tokio::test]
    async fn a_token_that_is_not_reusable_needs_no_wait() {
        let step = async |servers: &Servers<'_>| servers.run(&revoke_token()).await.unwrap();
        assert_eq!(views_sent(&[NEVER, NEVER], step).await, [1, 1]);
    }

    #[tokio::test]
    async fn the_wait_for_a_lagging_server_ends_at_the_limit() {
        let step = async |servers: &Servers<'_>| servers.wait_until_applied(REVOKED, Duration::ZERO).await;
        assert_eq!(views_sent(&[0, NEVER], step).await, [1, 1]);
    }
}
