//! Collects the facts for the plans of `modify namespace`.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::crossings::OversizedCall;
use dkc_cluster::control::{ControlReply, ControlRequest, DataRequest};
use dkc_cluster::layout::{LayoutError, LayoutRecord, LayoutRequest};
use dkc_inventory::enrolled;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::layout::{self, MoveSurvey, NamespaceMove};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::twins::MovedNamespace;
use dkc_kv::Reply;

use crate::commands::data::Server;
use crate::commands::deploy::authorities_of;
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::execution::stored_namespaces::StoredNamespaces;

pub(super) const VERB: &str = "modify namespace";

/// A cluster and its partner as they were observed, with the cluster's record of moves.
pub(super) struct ClusterView {
    pub cluster: ClusterName,
    pub partner: Option<ClusterName>,
    pub record: LayoutRecord,
    inventory: Inventory,
    observed: ObservedState,
}

impl ClusterView {
    pub(crate) async fn observe(
        session: &mut Session,
        cluster: &ClusterName,
    ) -> Result<ClusterView, CommandError> {
        let (mut inventory, mut observed) = operation::observe_cluster(session, VERB, cluster).await?;
        let partner =
            RingFacts::of(&inventory, &observed, cluster).and_then(|ring| ring.partner(&inventory)).cloned();
        if let Some(partner) = &partner {
            let hosts = operation::hosts_of_clusters(VERB, &inventory, &[cluster, partner])?;
            (inventory, observed) = operation::observe(session, hosts).await?;
        }
        let record = LayoutRecord::default();
        let mut view = ClusterView { cluster: cluster.clone(), partner, record, inventory, observed };
        view.read_record(session).await?;
        Ok(view)
    }

    pub(crate) async fn read_record(&mut self, session: &Session) -> Result<(), CommandError> {
        let reply = self.ask(session, LayoutRequest::Status).await?;
        self.record = reply.map_err(|reason| self.no_answer(reason))?;
        Ok(())
    }

    /// Returns the servers' record, or the reason for their refusal.
    async fn ask(
        &self,
        session: &Session,
        request: LayoutRequest,
    ) -> Result<Result<LayoutRecord, String>, CommandError> {
        let servers = layout::servers(&self.inventory, &self.observed, &self.cluster)
            .map_err(operation::refused(VERB))?;
        let asking = operation::ask_layout(&session.fleet, &self.inventory, &servers, &request);
        match session.interrupt.until_ctrl_c(asking).await? {
            Ok(record) => Ok(Ok(record)),
            Err(LayoutError::Refused(reason)) => Ok(Err(reason)),
            Err(LayoutError::Unavailable(reason)) => Err(self.no_answer(reason)),
        }
    }

    fn no_answer(&self, reason: String) -> CommandError {
        let cluster = &self.cluster;
        CommandError::unchanged(&codes::NO_SERVER, format!("{VERB}: {cluster} does not report its layouts"))
            .cause(reason)
            .next(format!("status cluster -n {cluster}"))
    }

    pub(crate) fn planner<'a>(
        &'a self,
        session: &Session,
        moved: &'a MovedNamespace,
    ) -> Result<NamespaceMove<'a>, CommandError> {
        let ClusterView { cluster, record, inventory, observed, .. } = self;
        let authorities = authorities_of(session, inventory, [cluster].into_iter())?;
        let operation = operation::begin(session);
        Ok(NamespaceMove { inventory, observed, record, cluster, moved, operation, authorities })
    }

    /// Returns whether a pair or a token has the name that the move starts from.
    pub(crate) fn is_named(&self, moved: &MovedNamespace) -> bool {
        let view = enrolled::tokens(&self.inventory, &self.observed, &self.cluster);
        let of_tokens = view.iter().flat_map(|view| &view.tokens).flat_map(|token| &token.namespaces);
        let of_pairs = self.inventory.pairs_of(&self.cluster).map(|pair| &pair.namespace);
        of_pairs.chain(of_tokens).any(|name| moved.rename(name).is_some())
    }

    /// Asks every running server, because only a leader sees reads and scripts, and leaders change.
    pub(crate) async fn oversized_calls(&self, session: &Session) -> Vec<OversizedCall> {
        let ClusterView { cluster, inventory, observed, .. } = self;
        let servers = inventory.servers_of(cluster);
        let answers = operation::ask_running(
            &session.fleet,
            inventory,
            observed,
            servers,
            &ControlRequest::OversizedCalls,
        )
        .await;
        let calls =
            |(_, reply)| if let ControlReply::OversizedCalls(calls) = reply { calls } else { Vec::new() };
        answers.into_iter().flat_map(calls).collect()
    }

    /// Asks the servers for the size of the namespace, and the slaves for their counts.
    pub(crate) async fn survey(
        &self,
        session: &Session,
        moved: &MovedNamespace,
    ) -> Result<MoveSurvey, CommandError> {
        let ClusterView { cluster, inventory, observed, .. } = self;
        let check = LayoutRequest::Check(moved.from.clone(), moved.to.clone());
        let mut survey = MoveSurvey {
            refusal: self.ask(session, check).await?.err(),
            stored: StoredNamespaces::query(session, inventory, cluster).await?.names,
            ..MoveSurvey::default()
        };
        let mut server = Server::find(session, cluster.clone(), Namespace::default()).await?;
        let (twins, is_linked) = (moved.twins(), self.record.link_of(&moved.from).is_some());
        for name in survey.stored.iter().filter(|name| twins.side_of(name).is_some()) {
            let reply = server.request(DataRequest::Count { namespace: name.clone() }).await?;
            let Reply::Count { records, bytes } = reply else {
                return Err(CommandError::bug("unexpected reply to a count"));
            };
            if moved.rename(name).is_none() {
                survey.is_target_filled |= records > 0 && !is_linked;
            } else if !name.is_settings() {
                survey.keys += records;
                survey.bytes += bytes;
            }
        }
        // After a promotion, the application still uses the slaves of the former primary.
        let ids = std::iter::once(cluster).chain(&self.partner).flat_map(|name| inventory.proxies_of(name));
        let slaves = ids.filter_map(|id| inventory.slave_node(id)).collect();
        for answer in
            operation::ask_running(&session.fleet, inventory, observed, slaves, &ControlRequest::Crossings)
                .await
        {
            if let (NodeName::Slave(_, id), ControlReply::Crossings(pairs)) = answer {
                survey.crossings.insert(id, pairs);
            }
        }
        Ok(survey)
    }
}
