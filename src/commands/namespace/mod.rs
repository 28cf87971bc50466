//! `modify namespace` spreads a namespace or brings it back into one slot, while it serves.
//!
//! *Invariant:* the servers' record decides what is left to do, so the command can be repeated at any point
//! and from any inventory.

mod rename;
mod view;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::layout::{LayoutRecord, Phase};
use dkc_inventory::planning::layout::move_of;
use dkc_inventory::planning::{PastPlan, Plan};
use dkc_inventory::twins::MovedNamespace;
use dkc_kv::layout::{Serving, Twins};

pub(crate) use self::rename::finish;
use self::view::{ClusterView, VERB};
use super::app;
use super::register::one_slot;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::local::store::Claim;
use crate::words::arguments::OptionalCluster;

/// Spread a namespace over all servers, or bring it back into one slot, while it serves
///
/// The servers copy the keys to a second name, such as shop for {shop}, and then switch to it. Requests pause
/// for up to a second. The plan gives a longer limit if round_trip_ms is set. Applications keep their
/// addresses, passwords and connections. Databases, users, pairs, quotas and a standby follow, and the old
/// name keeps working.
///
/// The plan lists the application's commands that would fail or become slower. The servers continue if you
/// interrupt the command. Run resume or the same command to wait for them again.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("layout").required(true),
    after_help = "EXAMPLES\n  modify namespace shop --spread --dry-run\n  modify namespace shop --spread\n  modify namespace '{default}' --spread --as main\n  modify namespace shop --abort\n  modify namespace shop --one-slot"
)]
#[command(add = app::syntax().told_by("spread one-slot abort").search("layout outgrow convert"))]
pub struct Args {
    /// The namespace, with or without its braces
    #[arg(value_name = "NS")]
    namespace: Namespace,
    #[command(flatten)]
    of: OptionalCluster,
    /// Spread the keys over all servers, so that the namespace grows with the cluster
    #[arg(long, group = "layout")]
    spread: bool,
    /// Keep all keys in one slot, where every script works and busy queues are faster
    #[arg(long, group = "layout")]
    one_slot: bool,
    /// Stop a change that has not switched yet, and remove its copy
    #[arg(long, group = "layout")]
    abort: bool,
    /// The new name, for the first change (default: the same name with or without braces)
    #[arg(long = "as", value_name = "NEW", conflicts_with = "abort")]
    new_name: Option<Namespace>,
    /// Spread the keys although the slaves have seen commands that would then fail
    #[arg(long, conflicts_with_all = ["abort", "one_slot"])]
    allow_failing_commands: bool,
    /// Continue although some slaves or hosts cannot be asked
    #[arg(long, conflicts_with = "abort")]
    allow_silent: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    if args.namespace.is_settings() || args.new_name.as_ref().is_some_and(Namespace::is_settings) {
        return Err(CommandError::usage("users and functions move together with their namespace")
            .next("help modify namespace"));
    }
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let view = ClusterView::observe(session, &cluster).await?;
    if args.abort {
        return abort(session, &view, &args.namespace).await;
    }
    let layout = if args.spread { Serving::Spread } else { Serving::OneSlot };
    let moved = resolve(&view.record, &args.namespace, layout, args.new_name.as_ref())?;
    let case = view.planner(session, &moved)?;
    let link = view.record.link_of(&moved.from);
    let (plan, first) = match view.record.running() {
        Some(change) if MovedNamespace::from(change) == moved => {
            (case.plan_watch().map_err(operation::refused(VERB))?, None)
        }
        Some(change) => {
            let other = MovedNamespace::from(change);
            let message = format!("{VERB}: {cluster} is moving {} to {}", other.from, other.to);
            let (wait, stop) = (other.command(&cluster), other.command_with(&cluster, "--abort"));
            let advice = format!("wait for it: {wait}\nor: {stop}");
            return Err(CommandError::unchanged(&codes::LAYOUT, message).next(advice));
        }
        None if link.is_some_and(|link| link.serving == moved.to) => {
            return finish(session, &cluster, &moved, false).await;
        }
        None => {
            let mut survey = view.survey(session, &moved).await?;
            if link.is_none() && survey.keys == 0 && !view.is_named(&moved) {
                if survey.is_target_filled || view.is_named(&moved.reversed()) {
                    return session.nothing_to_do(&format!("{} already has that layout", moved.to));
                }
                let message = format!("{cluster} has no namespace {}", moved.from);
                let list = format!("list namespace -n {cluster}");
                return Err(CommandError::unchanged(&codes::UNKNOWN_NAME, message).next(list));
            }
            (survey.allow_failing, survey.allow_silent) = (args.allow_failing_commands, args.allow_silent);
            let oversized = view.oversized_calls(session).await;
            let (plan, edited) = case.plan_start(&survey, &oversized).map_err(operation::refused(VERB))?;
            (plan, Some(edited).filter(|edited| edited.is_changed))
        }
    };
    let record = InventoryChanges { first, ..InventoryChanges::default() };
    operation::carry_out(session, plan, record).await?;
    finish(session, &cluster, &moved, true).await
}

/// Resumes a move whose plan is stale. It never starts a move, because the plan's checks no longer hold.
pub(crate) async fn rejoin(
    session: &mut Session,
    cluster: &ClusterName,
    moved: &MovedNamespace,
) -> Result<(), CommandError> {
    let view = ClusterView::observe(session, cluster).await?;
    let is_running = view.record.running().is_some_and(|change| MovedNamespace::from(change) == *moved);
    if is_running {
        let plan = view.planner(session, moved)?.plan_watch().map_err(operation::refused(VERB))?;
        operation::carry_out(session, plan, InventoryChanges::default()).await?;
    } else if view.record.link_of(&moved.to).is_none_or(|link| link.serving != moved.to) {
        close_journals(session, cluster, moved);
        let message = format!("resume: {} is not moving to {}", moved.from, moved.to);
        return Err(CommandError::unchanged(&codes::LAYOUT, message)
            .cause("the move was aborted, or the inventory changed before it began")
            .next(format!("to start it again: {}", moved.command_with_name(cluster))));
    }
    finish(session, cluster, moved, is_running).await
}

/// Keeps `resume` from continuing the unfinished plans that move this namespace.
fn close_journals(session: &Session, cluster: &ClusterName, moved: &MovedNamespace) {
    if !session.settings.dry_run {
        operation::mark_outdated(&session.store.journal_dir(), |recorded| {
            move_of(&recorded.plan).is_some_and(|(of, other)| of == *cluster && other.from == moved.from)
        });
    }
}

async fn abort(session: &mut Session, view: &ClusterView, name: &Namespace) -> Result<(), CommandError> {
    let (cluster, names) = (&view.cluster, Twins::of(name).ok());
    let is_meant = |twin: &Namespace| twin == name || names.as_ref().is_some_and(|it| it.one_slot == *twin);
    let move_in = |plan: &Plan| {
        let (of, moved) = move_of(plan)?;
        (of == *cluster && (is_meant(&moved.from) || is_meant(&moved.to))).then_some(moved)
    };
    // The servers know nothing of a plan that is still rolling out the quotas.
    let newest =
        operation::past(&session.store.journal_dir()).into_iter().find(|it| move_in(&it.plan).is_some());
    if let Some(PastPlan { plan, done, .. }) = newest.filter(|_| view.record.running().is_none())
        && done.len() < plan.steps.len()
        && let Some(moved) = move_in(&plan)
        && view.record.link_of(&moved.to).is_none_or(|link| link.serving != moved.to)
    {
        let claimed = session.store.claim([Claim::Journal(plan.operation.clone())].into(), &session.line);
        let _held =
            claimed.map_err(|error| error.cause("the move has not begun; interrupt that command first"))?;
        close_journals(session, cluster, &moved);
        return finish(session, cluster, &moved, false).await;
    }
    let Some(change) = view.record.change.as_ref().filter(|it| is_meant(&it.from) || is_meant(&it.to)) else {
        return session.nothing_to_do(&format!("{name} is not moving"));
    };
    let moved = MovedNamespace::from(change);
    match change.phase {
        Phase::CleaningUp | Phase::Done => {
            let message = format!("{VERB}: {} has already switched to {}", moved.from, moved.to);
            let back = format!("to move it back: {}", moved.reversed().command(cluster));
            Err(CommandError::unchanged(&codes::LAYOUT, message).next(back))
        }
        Phase::Aborted => finish(session, cluster, &moved, false).await,
        _ => {
            let plan = view.planner(session, &moved)?.plan_abort().map_err(operation::refused(VERB))?;
            operation::carry_out(session, plan, InventoryChanges::default()).await?;
            close_journals(session, cluster, &moved);
            finish(session, cluster, &moved, true).await
        }
    }
}

/// Returns the move that gives the named namespace this layout.
fn resolve(
    record: &LayoutRecord,
    name: &Namespace,
    layout: Serving,
    new_name: Option<&Namespace>,
) -> Result<MovedNamespace, CommandError> {
    let new_name = match new_name {
        Some(new) if layout == Serving::OneSlot => Some(one_slot(new.clone())?),
        Some(new) if new.tag().is_some() => {
            let message = format!("--as {new} begins with a tag, so all its keys would be in one slot");
            return Err(CommandError::usage(message).next("help modify namespace"));
        }
        other => other.cloned(),
    };
    let usual = Twins::of(name).map(|twins| MovedNamespace::towards(&twins, layout));
    let usual = usual.map_err(|error| CommandError::usage(error.to_string()));
    let link = record.link_of(name).or_else(|| record.link_of(&usual.as_ref().ok()?.from));
    let linked = link.map(|link| MovedNamespace::towards(&MovedNamespace::from(link).twins(), layout));
    match (linked, new_name) {
        (Some(MovedNamespace { from, to }), Some(new)) if new != to => {
            let message = format!("{from} has moved before, so its other name stays {to}");
            Err(CommandError::usage(message).next(remedy::set("--as", &to, format!("use --as '{to}'"))))
        }
        (Some(linked), _) => Ok(linked),
        (None, Some(to)) if Serving::of(name) != layout => Ok(MovedNamespace { from: name.clone(), to }),
        (None, Some(to)) => Ok(MovedNamespace { to, ..usual? }),
        (None, None) => usual,
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::layout::Link;

    use super::*;

    #[test]
    fn either_name_selects_the_move_and_linked_twins_keep_their_names() {
        let link = Link { serving: "main".parse().unwrap(), other: "{default}".parse().unwrap() };
        let record = LayoutRecord { links: vec![link], ..LayoutRecord::default() };
        for (name, layout, new_name, expected) in [
            ("shop", Serving::Spread, "", Some("{shop} shop")),
            ("{shop}", Serving::Spread, "big", Some("{shop} big")),
            ("shop", Serving::OneSlot, "small", Some("shop {small}")),
            ("shop", Serving::Spread, "{big}", None),
            ("main", Serving::OneSlot, "", Some("main {default}")),
            ("{default}", Serving::OneSlot, "", Some("main {default}")),
            ("default", Serving::Spread, "main", Some("{default} main")),
            ("{default}", Serving::Spread, "other", None),
        ] {
            let new_name = new_name.parse::<Namespace>().ok();
            let moved = resolve(&record, &name.parse().unwrap(), layout, new_name.as_ref()).ok();
            assert_eq!(moved.map(|it| format!("{} {}", it.from, it.to)).as_deref(), expected, "{name}");
        }
    }
}
