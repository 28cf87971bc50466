//! `undo` restores an earlier inventory generation as a new generation, so that it can be undone too. Hosts
//! are not touched until the next `deploy`.

use dkc_base::ordering::Gather;
use dkc_inventory::edit;
use dkc_inventory::generation::Generation;
use dkc_inventory::model::Inventory;

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::local::store::check_readable;
use crate::words::syntax::{Shape, Syntax};

/// Restore the previous inventory generation, or a given one
///
/// Hosts do not change until the next deploy.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  undo\n  undo --to 12\n  undo --broken")]
#[command(add = syntax())]
pub struct Args {
    /// Generation to restore (default: the newest one with other settings)
    #[arg(long, value_name = "GENERATION")]
    pub to: Option<Generation>,
    /// Replace an unreadable inventory file with the last one that dkc saved; the broken file is kept
    #[arg(long)]
    pub broken: bool,
}

fn syntax() -> Syntax {
    Syntax::new().verbs("revert").main("to", Shape::Any).idiom("undo|revert last change?", "")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let locked = session.lock()?;
    if args.broken {
        return replace_broken(session, &locked, args.to);
    }
    let current = locked.load()?;
    let differs = |kept| {
        let earlier = restored(session, kept, &current).ok();
        earlier.is_none_or(|earlier| Inventory { generation: current.generation, ..earlier } != current)
    };
    let target = match args.to {
        Some(generation) => generation,
        // A plan saves its edit, and then the record of its deploy, which no undo reverts.
        None => newest_generation(session, |kept| kept < current.generation && differs(kept))
            .or_else(|_| newest_generation(session, |kept| kept < current.generation))?,
    };
    let earlier = restored(session, target, &current)?;
    let inventory = Inventory { generation: current.generation.next(), ..earlier };
    check_readable(&inventory).map_err(|error| error.next("history     (to choose another generation)"))?;
    let summary = summary(&current, &inventory);
    if session.settings.dry_run {
        session.ui.say(&format!("would restore generation {target}: {summary}"));
        return Ok(());
    }
    locked.save(&inventory)?;
    session
        .ui
        .say(&format!("restored generation {target} as generation {}: {summary}", inventory.generation));
    Ok(())
}

/// Returns an earlier generation with the facts that no undo can revert.
fn restored(session: &Session, generation: Generation, now: &Inventory) -> Result<Inventory, CommandError> {
    let mut earlier = session.store.load_generation(generation)?;
    // A machine id was observed and not set, so the same host keeps its newest one.
    for (address, host) in &mut earlier.hosts {
        if let Some(same) = now.hosts.get(address).filter(|same| same.host_key == host.host_key) {
            host.machine_id.clone_from(&same.machine_id);
        }
    }
    Ok(edit::keep_recorded(earlier, now))
}

/// Returns the newest saved generation for which `is_selected` is true.
fn newest_generation(
    session: &Session,
    is_selected: impl Fn(Generation) -> bool,
) -> Result<Generation, CommandError> {
    let kept = session.store.generations()?;
    kept.iter().rev().map(|k| k.generation).find(|generation| is_selected(*generation)).ok_or_else(no_history)
}

fn no_history() -> CommandError {
    CommandError::new(&codes::GENERATION_UNKNOWN, "no earlier generation is kept").next("history")
}

fn replace_broken(
    session: &Session,
    locked: &crate::local::store::InventoryGuard,
    to: Option<Generation>,
) -> Result<(), CommandError> {
    if session.inventory().is_ok() {
        return Err(CommandError::unchanged(&codes::REFUSED, "the inventory file is intact")
            .next("undo     (without --broken)"));
    }
    let newest = session.store.last_intact()?.ok_or_else(no_history)?;
    // The broken file's generation was at most one above the newest intact one, so this number is unused.
    let generation = newest.generation.next().next();
    let kept = match to.filter(|to| *to != newest.generation) {
        Some(to) => restored(session, to, &newest)?,
        None => newest,
    };
    let target = kept.generation;
    if session.settings.dry_run {
        session.ui.say(&format!("would restore generation {target} and keep the broken file"));
        return Ok(());
    }
    let inventory = Inventory { generation, ..kept };
    let saved_path = locked.save_over_broken(&inventory)?;
    session.ui.say(&format!(
        "restored generation {target} as generation {}; the broken file is kept as {}",
        inventory.generation,
        saved_path.display()
    ));
    Ok(())
}

/// Summarises the hosts, clusters and slaves that are added and removed.
fn summary(from: &Inventory, to: &Inventory) -> String {
    let names = |inventory: &Inventory| -> std::collections::BTreeSet<String> {
        let hosts = inventory.hosts.keys().map(|h| format!("host {h}"));
        let clusters = inventory.clusters.keys().map(|c| format!("cluster {c}"));
        let slaves = inventory.slaves.keys().map(|s| format!("slave {s}"));
        hosts.chain(clusters).chain(slaves).gather()
    };
    let (before, after) = (names(from), names(to));
    let gone = before.difference(&after).map(|name| format!("-{name}"));
    let added = after.difference(&before).map(|name| format!("+{name}"));
    let changes: Vec<String> = gone.chain(added).collect();
    if changes.is_empty() { "values changed".into() } else { changes.join(", ") }
}
