//! Follows the advice of `status` and of refusals, word for word, until the cluster is healthy.

use std::collections::BTreeSet;

use dkc_inventory::troubles::{Details, Kind, Problem, Severity, problems_of};

use super::shell::{Command, Outcome};
use super::world::{LARGE_DISK, Power, RELEASES, World, name};
use super::{Violation, claims};

/// The most commands and manual tasks that may be needed.
const ROUNDS_MAX: usize = 40;
/// How often a refusal's advice may itself be refused.
const DETOURS_MAX: usize = 3;
const VERBS: [&str; 14] = [
    "start", "stop", "restart", "grow", "shrink", "replace", "detach", "attach", "rescue", "recover", "ring",
    "deploy", "upgrade", "apply",
];

pub fn follow(world: &mut World) -> Result<(), Violation> {
    world.history.push("the operator follows the advice".into());
    let mut seen = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let (is_healthy, advice) = status(world);
        if is_healthy {
            let is_healthy = world.groups_without(&world.writers()) == 0 && world.meta.operation().is_none();
            return if is_healthy {
                Ok(())
            } else {
                Err("advice: status calls a broken cluster healthy".into())
            };
        }
        if !seen.insert(fingerprint(world)) {
            return Err(format!("advice: it leads in a circle: {advice:#?}"));
        }
        match try_lines(world, &advice, "", 0)? {
            Progress::Made => claims::check_status(world)?,
            Progress::NeedsBackup => return needs_backup(world),
            Progress::None => return Err(format!("advice: none of it helps: {advice:#?}")),
        }
    }
    Err("advice: it does not end".into())
}

fn problems(world: &World) -> Vec<Problem> {
    problems_of(&world.inventory, &world.observe(), &Details::default(), &name())
}

/// Follows the advice of each problem in a copy of the world, and returns the kinds of the solved problems.
pub fn cured_kinds(world: &World) -> Result<Vec<Kind>, Violation> {
    let mut cured = Vec::new();
    for Problem { kind, id, advice, .. } in problems(world) {
        let mut copy = world.clone();
        for step in advice.iter().flat_map(|advice| advice.split(", then ")) {
            try_lines(&mut copy, &[step.to_owned()], "", 0)?;
        }
        cured.extend(problems(&copy).iter().all(|problem| problem.id != id).then_some(kind));
    }
    Ok(cured)
}

/// Returns whether `status` shows a healthy cluster, and its advice.
fn status(world: &World) -> (bool, Vec<String>) {
    let mut problems = problems(world);
    problems.retain(|it| it.severity != Severity::Notice || it.kind == Kind::UnfinishedOperation);
    (problems.is_empty(), problems.into_iter().filter_map(|problem| problem.advice).collect())
}

/// Advising a backup is right only if no reachable server has data.
fn needs_backup(world: &World) -> Result<(), Violation> {
    let is_reachable =
        |member: &&_| world.hosts[&dkc_cluster::ring::Node::clone(member).address.host].power != Power::Lost;
    match world.members().iter().filter(is_reachable).find(|member| world.stored_bytes(member) > 0) {
        Some(member) => Err(format!("advice: it gives up the data of No.{}", member.number)),
        None => Ok(()),
    }
}

fn fingerprint(world: &World) -> String {
    let hosts =
        Vec::from_iter(world.hosts.values().map(|host| (host.power, host.disk_bytes, &host.facts.nodes)));
    format!("{hosts:?} {:?} {:?} {:?}", world.running, world.meta, world.inventory.clusters)
}

enum Progress {
    Made,
    NeedsBackup,
    None,
}

/// Tries the alternatives in order until one changes something. `refused` is the command that gave the
/// advice.
fn try_lines(
    world: &mut World,
    lines: &[String],
    refused: &str,
    detours: usize,
) -> Result<Progress, Violation> {
    for alternative in lines.iter().flat_map(|line| line.split("; ")) {
        let before = fingerprint(world);
        let args: Vec<&str> =
            alternative.split("   ").next().unwrap().split([' ', ',']).filter(|it| !it.is_empty()).collect();
        if alternative.ends_with("it is empty again") {
            return Ok(Progress::NeedsBackup);
        }
        if let Some(line) = command_in(world, &args, refused) {
            let release = if line.starts_with("upgrade") { RELEASES[2] } else { newest_release(world) };
            if let Outcome::Refused(advice) = world.run(Command { line: &line, release, dies_after: None })?
                && detours < DETOURS_MAX
                && let progress @ (Progress::Made | Progress::NeedsBackup) =
                    try_lines(world, &advice, &line, detours + 1)?
            {
                return Ok(progress);
            }
        } else {
            do_manually(world, &args);
        }
        if fingerprint(world) != before {
            return Ok(Progress::Made);
        }
    }
    Ok(Progress::None)
}

fn newest_release(world: &World) -> &'static str {
    let views = world.hosts.values().flat_map(|host| host.facts.nodes.values());
    let linked: BTreeSet<&str> = views.filter_map(|view| view.program.as_deref()).collect();
    let can_read = |digest: &&str| super::world::versions(digest).state.newest >= world.format;
    RELEASES.into_iter().rev().filter(can_read).find(|digest| linked.contains(digest)).unwrap_or(RELEASES[2])
}

/// Extracts the command from one line of advice, and fills in an address.
fn command_in(world: &World, args: &[&str], refused: &str) -> Option<String> {
    if let Some(at) = args.iter().position(|word| *word == "add").filter(|at| args[at + 1].starts_with("--"))
    {
        let flags = args[at + 1..].join(" ");
        return (!refused.contains(&flags)).then(|| format!("{refused} {flags}"));
    }
    if matches!(args, ["check", "host", _, "--fix"]) {
        return Some("check --fix".into());
    }
    if args == ["deploy"] {
        return Some("deploy".into());
    }
    let is_start = |at: &usize| {
        VERBS.contains(&args[*at]) && args[at + 1..].iter().take(2).any(|it| matches!(*it, "-n" | "-c"))
    };
    let at = (0..args.len()).find(is_start).filter(|_| !args.contains(&"NO"))?;
    let spare = world.hosts.iter().filter(|(_, host)| host.power == Power::On);
    let (spare, _) =
        spare.max_by_key(|(address, host)| (host.facts.nodes.is_empty(), world.free_bytes(address)))?;
    let args = args[at..].iter().take_while(|word| !matches!(**word, "continues" | "undoes"));
    let line = Vec::from_iter(args.copied().filter(|word| *word != "--dry-run")).join(" ");
    Some(line.replace("HOST:PORT", &format!("{spare}:{}", 20_000 + world.history.len())))
}

/// Switches a host on or frees its disk, if the advice asks for that and it is possible.
fn do_manually(world: &mut World, args: &[&str]) {
    let named = world.hosts.iter_mut().filter(|(address, _)| args.contains(&address.as_str()));
    for (address, host) in named {
        match args[0] {
            "switch" | "check" if host.power == Power::Off => host.power = Power::On,
            "free" => host.disk_bytes = LARGE_DISK,
            _ => continue,
        }
        world.history.push(format!("by hand: {} ({address})", args.join(" ")));
    }
    world.settle();
}
