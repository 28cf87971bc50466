//! Dispatches the JSON requests and the words (CHMPX text commands) that arrive at a server's control socket.

mod export;
mod import;
mod import_record;
mod kv;
mod membership;
mod reload;
mod replica;
mod snapshot;
mod usage;

use std::sync::Arc;

use dkc_cluster::control::{Blob, ControlReply, ControlRequest};
use dkc_cluster::feed::{FeedReply, FeedRequest};
use dkc_cluster::member::{ControlWord, status_text};
use dkc_cluster::meta::{MemberChange, MetaRefusal};
use dkc_node::config;
use dkc_node::control::{Handler, reloaded};
use dkc_router::Router;
use futures::future::BoxFuture;
pub(crate) use snapshot::page_of_salvaged;

use crate::roll_call;
use crate::server::Server;

pub(crate) struct ServerControl {
    pub server: Arc<Server>,
    pub router: Router,
    /// Limits the groups of records that all imports together have in flight.
    import_groups: tokio::sync::Semaphore,
}

impl ServerControl {
    pub(crate) fn new(server: Arc<Server>, router: Router) -> ServerControl {
        ServerControl { server, router, import_groups: tokio::sync::Semaphore::new(import::GROUPS_AT_ONCE) }
    }
}

impl Handler for ServerControl {
    fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
        Box::pin(async move {
            match request {
                ControlRequest::Status { is_brief } => {
                    ControlReply::Status(Box::new(self.server.status_as(is_brief)))
                }
                ControlRequest::Ring => {
                    ControlReply::Ring(self.server.ring().map().map(|ring| (*ring).clone()))
                }
                ControlRequest::Found => match self.server.bootstrapper().found().await {
                    Ok(()) => ControlReply::Ok,
                    Err(error) => ControlReply::refusal(error.to_string()),
                },
                ControlRequest::PrepareStop => {
                    self.server.leadership().prepare_stop().await;
                    ControlReply::Ok
                }
                ControlRequest::Reload => config::reloaded(self.reload().await),
                ControlRequest::ReloadCertificates => reloaded(self.server.certificates().reload()),
                ControlRequest::Data(request) => self.data(request).await,
                ControlRequest::Export { namespace, prefix, cursor } => {
                    self.export(namespace, &prefix, cursor.as_deref()).await
                }
                ControlRequest::Import { namespace, records, keeps_existing } => {
                    let options = import::Options { namespace, keeps_existing, is_guarded: false };
                    self.import(&options, records, None).await
                }
                ControlRequest::ImportGuarded { namespace, records, keeps_existing, guard } => {
                    let options = import::Options { namespace, keeps_existing, is_guarded: true };
                    self.import(&options, records, guard).await
                }
                ControlRequest::Cut { id } => self.take_snapshot(id).await,
                ControlRequest::CutPage { id, tablet, cursor } => {
                    self.snapshot_page(id, tablet, cursor.as_deref()).await
                }
                ControlRequest::CutPageOf { id, tablet, namespace, cursor, allows_runs } => {
                    self.snapshot_page_of(id, tablet, namespace, cursor, allows_runs).await
                }
                ControlRequest::Execute { commands } => self.execute(&commands).await,
                ControlRequest::Feed { request } => self.feed(&request).await,
                ControlRequest::ExportKeys { namespace, keys, cursor } => {
                    self.export_keys(namespace, &keys, cursor.as_deref()).await
                }
                ControlRequest::Usage(request) => self.usage(request).await,
                ControlRequest::EndCut { id } => self.release_snapshot(id).await,
                ControlRequest::Salvage
                | ControlRequest::SalvagePage { .. }
                | ControlRequest::EndSalvage
                | ControlRequest::SalvageCommits(_)
                | ControlRequest::SalvageResolve(_)
                | ControlRequest::SalvageLinks(_) => {
                    ControlReply::refusal("this server is running; a recovery reads only stopped ones")
                }
                ControlRequest::History { .. } => {
                    ControlReply::refusal("only the control socket has the history")
                }
                ControlRequest::Restart
                | ControlRequest::RestartProgress
                | ControlRequest::BackupReport
                | ControlRequest::BackupStartOver => {
                    ControlReply::refusal("only a slave serves this request")
                }
                ControlRequest::Console { .. } | ControlRequest::Crossings => {
                    ControlReply::refusal("a server has no pairs; ask a slave")
                }
                ControlRequest::Figures => ControlReply::Figures(Box::new(self.server.figures())),
                ControlRequest::FirstStart => crate::first_start::reply(self.server.directory()).await,
                ControlRequest::OversizedCalls => ControlReply::OversizedCalls(self.server.oversized_calls()),
                ControlRequest::Layout(request) => {
                    ControlReply::Layout(Box::new(self.server.layouts().serve(request).await))
                }
                ControlRequest::Workers => ControlReply::Workers(self.server.workers().statuses()),
                ControlRequest::Metrics => ControlReply::Text(self.server.metrics_text()),
                ControlRequest::Word { line } => self.answer_control_word(&line).await,
                ControlRequest::Meta => self.server.meta().view(),
                ControlRequest::BeginOperation { id, holder, what } => {
                    self.server.meta().begin_operation(id, holder, what).await
                }
                ControlRequest::HoldOperation { id } => {
                    self.server.lock_heartbeats().speaks(id);
                    ControlReply::Ok
                }
                ControlRequest::EndOperation { id } => self.server.meta().end_operation(id).await,
                ControlRequest::RevokeSlave { uuid, id, by } => {
                    if self.server.bootstrapper().bar(uuid) {
                        // The revocation is not durable, so the shell must repeat it after the bootstrap.
                        return MetaRefusal::NotFounded.into();
                    }
                    self.server.meta().revoke_slave(uuid, id, by).await
                }
                ControlRequest::IssueToken { token } => self.server.meta().issue_token(token).await,
                ControlRequest::RevokeToken { id, by } => self.server.meta().revoke_token(id, by).await,
                ControlRequest::Tokens { is_brief } => {
                    ControlReply::Tokens(Box::new(self.server.tokens(is_brief)))
                }
                ControlRequest::RollCall { nodes } => roll_call::call(self.server.transport(), &nodes).await,
                ControlRequest::Replica { tablet, request } => self.replica(tablet, request).await,
                ControlRequest::Activity => ControlReply::refusal("a server has no clients; ask a slave"),
                ControlRequest::BackupDone { taken_at_ms } => {
                    match self.server.record_backup(taken_at_ms).await {
                        Ok(()) => ControlReply::Ok,
                        Err(error) => {
                            ControlReply::refusal(format!("cannot record the time of the backup: {error}"))
                        }
                    }
                }
                ControlRequest::Namespaces => ControlReply::Namespaces(self.server.namespaces()),
                ControlRequest::Program => match self.server.program().view().await {
                    Ok(view) => ControlReply::Program(view),
                    Err(error) => {
                        ControlReply::refusal(format!("cannot read the program of this node: {error}"))
                    }
                },
                ControlRequest::Change { change: MemberChange::SetReplicas { replicas }, .. }
                    if self.server.blocks_replica_change(replicas) =>
                {
                    ControlReply::refusal("the number of replicas cannot change while a member is down")
                }
                ControlRequest::Change { operation, change } => {
                    self.server.meta().change_members(operation, change).await
                }
            }
        })
    }
}

impl ServerControl {
    async fn feed(&self, request: &Blob) -> ControlReply {
        let Some((request, history)) = FeedRequest::of_control_with_history(request) else {
            return ControlReply::refusal(dkc_kv::NOT_EVERYWHERE);
        };
        let feed = self.server.feed();
        if let Some(history) = history
            && let Err(failure) = feed.check_history(history).await
        {
            return failure.to_control();
        }
        let reply = match request {
            FeedRequest::ChangesIn(form, request) if history.is_some() => {
                feed.changes(crate::feed::History::Confirmed, form, request).await
            }
            request => self.server.standby().serve(request).await,
        };
        let FeedReply::Marker(marker, _) = &reply else { return reply.to_control() };
        reply.to_control_with_history(feed.announce_marker(&marker.position).await)
    }

    async fn answer_control_word(&self, line: &str) -> ControlReply {
        let word = match ControlWord::parse(line) {
            Ok(word) => word,
            Err(error) => return ControlReply::refusal(error.to_string()),
        };
        match status_text(&word, &self.server.status(), self.server.ring().map().as_deref()) {
            Some(text) => ControlReply::Text(text),
            None => self.server.meta().carry_out(&word).await,
        }
    }
}
