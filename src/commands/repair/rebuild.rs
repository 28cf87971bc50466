//! `repair rebuild` replaces the data of one replica with a copy from another replica.

use dkc_base::ids::{MemberNo, TabletId};
use dkc_cluster::control::ReplicaRequest;
use dkc_inventory::ring_facts::amount;

use super::compare;
use super::servers::Servers;
use crate::errors::{CommandError, Exit};
use crate::execution::operation::loss;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;

/// Rebuild one replica of a tablet from another
///
/// For a replica that has stopped while others run, or that differs from the others. The server copies the
/// tablet from a replica that agrees with the majority, and the replicas are compared afterwards. The
/// replica keeps its log and its vote, so the tablet keeps serving.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  repair rebuild -n c0 --tablet 3 --no 2\n  repair rebuild -n c0 --tablet 3 --no 2 --from 0"
)]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// The replica's tablet
    #[arg(long, value_name = "ID")]
    pub tablet: TabletId,
    /// The server whose replica is replaced
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: MemberNo,
    /// The server to copy from (default: one that agrees with the majority)
    #[arg(long, value_name = "NO", add = crate::words::complete::members())]
    pub from: Option<MemberNo>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (cluster, tablet, target) = (session.cluster_name(args.of.name.as_ref())?, args.tablet, args.no);
    let servers = Servers::observe(session, "repair rebuild", &cluster).await?;
    let (ring, replicas) = (servers.ring_facts()?, servers.tablet(tablet)?);
    if !replicas.running.contains(&target) && replicas.stopped.iter().all(|(no, _)| *no != target) {
        return Err(
            servers.refusal(format!("No.{target} does not answer or has no replica of tablet {tablet}"))
        );
    }
    let source = args.from.or_else(|| replicas.complete_source_for(&ring, target)).ok_or_else(|| {
        servers
            .refusal(format!("no other running replica of tablet {tablet} is known to be right; see --from"))
    })?;
    let from = ring.node(source).filter(|_| source != target && replicas.running.contains(&source));
    let from = from.map(|node| node.node_id).ok_or_else(|| {
        servers.refusal(format!("--from {source} is not another running replica of tablet {tablet}"))
    })?;
    session.ui.say(&format!(
        "replace the replica of tablet {tablet} on No.{target} with a copy from No.{source} ({})",
        amount(ring.tablet_bytes(tablet))
    ));
    if session.settings.dry_run {
        return session.exit_if_pending(true);
    }
    if replicas.is_trusted(source) {
        session.confirm("Apply?")?;
    } else {
        let question = format!("No majority confirms the data of No.{source}. This operation may lose data.");
        session.confirm_word(&question, &format!("from-{source}"))?;
    }
    if session.is_interactive {
        let now = Servers::observe(session, "repair rebuild", &cluster).await?.tablet(tablet)?;
        if now.running != replicas.running || now.is_trusted(source) != replicas.is_trusted(source) {
            return Err(loss::changed_error(&format!("the replicas of tablet {tablet} have changed")));
        }
    }
    servers.query(session, target, tablet, ReplicaRequest::Rebuild { from }).await?;
    session.ui.say(&format!("{cluster}: the replica of tablet {tablet} on No.{target} is rebuilt"));
    // Another replica may still be stopped or down. That is reported, but does not make this rebuild fail.
    if compare::compare(session, &cluster, Some(tablet)).await?.differing > 0 {
        session.ui.say(&format!("see the next step with: status cluster -n {cluster}"));
        return Err(CommandError::silent(Exit::Failed));
    }
    Ok(())
}
