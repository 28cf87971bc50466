//! `check` inspects hosts and clusters and reports problems. It changes nothing unless `--fix` is given.

mod new_hosts;
mod production;

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::certificate::ISSUER_RENEW_DAYS;
use dkc_inventory::check::{self, Finding, Grade};
use dkc_inventory::cross_check::{self, ServerCrossCheck};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, RepairRequest};

use self::new_hosts::UnregisteredHosts;
use super::{deploy, repair};
use crate::errors::{CommandError, Exit, codes};
use crate::execution::new_hosts::{HostsFileArgs, NewHostArgs};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::preflight;
use crate::execution::session::Session;
use crate::hosts::fleet::names;
use crate::hosts::observe::{self, Scope};
use crate::local::authority;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::{ClusterNameFilter, Noun};
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::shared_forms;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::{Resolver, SelectorMatches};

/// Check that hosts are ready: login, host key, disk, clock, ports, connections between members
///
/// Changes nothing. Reports every problem that would make deploy or start refuse, and every node that does
/// not work, each with its remedy. For a running cluster it also shows how the members see each server: OK if
/// they agree, otherwise NG with the differences. It warns of certificates that expire within 30 days,
/// because those should have been renewed. This includes connected slaves that joined with a token.
///
/// check host also takes hosts that are not registered: HOST, USER@HOST or an alias of ~/.ssh/config. It logs
/// in as launch would, and registers nothing.
///
/// With --fix, shows a plan of safe repairs and asks for confirmation. It repairs damaged, missing or changed
/// files of installed nodes, certificates, a missing program, a root directory that others may write to, and
/// unfinished uploads. It stops removed servers that still run, and starts and installs nothing. A separate
/// question, which --yes does not answer, covers deleting the directories of removed servers. The checks run
/// afterwards.
///
/// With --data, also compares the replicas of every tablet by checksum. This reads all data on every server,
/// while the cluster keeps serving.
///
/// With --production, also goes through the checklist for production, for whole clusters and their slaves.
/// Items that dkc cannot verify, such as firewall rules, get a warning. Only failures change the exit status.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  check\n  check host 10.0.0.10 @rack1\n  check cluster -n c0\n  check cluster -n c0 --data\n  check --production\n  check --fix --dry-run\n  check host 10.0.0.10 --fix"
)]
#[command(add = syntax())]
pub struct Args {
    /// What to check: host, cluster or slave (default: everything registered)
    #[arg(value_name = "NOUN")]
    pub noun: Option<Noun>,
    /// Only these: hosts, groups, clusters, servers or slaves
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Only hosts in this group
    #[arg(short = 'g', long, value_name = "GROUP", add = crate::words::complete::groups())]
    pub group: Vec<String>,
    /// Repair the problems that can be repaired safely, after confirmation
    #[arg(long)]
    pub fix: bool,
    /// Also compare the replicas of every tablet
    #[arg(long)]
    pub data: bool,
    /// Also check backups, the authority's copy, alerts, zones, start at boot, sizes and open ports
    #[arg(long)]
    pub production: bool,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
    #[command(flatten)]
    pub listed: HostsFileArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("ping doctor preflight validate verify test")
        .implied_options("all a A")
        .shares("ping", shared_forms::redis_without_target)
        .mark(Mark::AnyHosts)
        .search("fsck scrub consistency lint healthcheck firewall connectivity ntp checklist")
        .topic("healthcheck diagnostic troubleshoot connectivity network clock firewall", "", "")
        .topic("consistency integrity fsck scrub hashkv", "data #pair", "cluster --data")
        .idiom("check|verify data", "cluster --data")
        .idiom("ping NAME OTHER ...", "host NAME OTHER")
        .idiom("ping all? hosts", "host")
        .at_prompt()
        .idiom("run checks|diagnostics|doctor", "")
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        if self.fix { Remote(DryRun) } else { Read(DryRun) }
    }

    /// Returns whether to report on this cluster. A command that names only clusters leaves out the other
    /// clusters on their hosts.
    fn selects(&self, inventory: &Inventory, cluster: &str) -> bool {
        let mut words: Vec<&str> = self.selectors.iter().map(String::as_str).collect();
        words.extend(self.of.name.iter().map(|name| name.as_str()));
        let is_cluster = |word: &&str| crate::words::target::Resolver::new(inventory, None).is_cluster(word);
        let is_for_hosts = matches!(self.noun, Some(Noun::Host)) || !self.group.is_empty();
        is_for_hosts || words.is_empty() || !words.iter().all(is_cluster) || words.contains(&cluster)
    }
}

pub(crate) async fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    let (inventory, mut new) = (session.inventory()?, UnregisteredHosts::none(session));
    let listed = args.listed.hosts()?;
    if args.fix {
        args.selectors.extend(listed.iter().map(|host| host.name.to_string()));
    } else if args.noun == Some(Noun::Host) || !listed.is_empty() {
        args.selectors = new.take(session, &args.selectors, listed, &args.new_hosts).await?;
    }
    let has_new = !new.addresses().is_empty();
    let mut hosts = hosts_to_check(&inventory, &args, has_new)?;
    if hosts.is_empty() && !has_new {
        return Err(session.nothing_to_check("check", args.noun.map_or("host", Noun::word)));
    }
    let is_production = args.production;
    let for_production =
        if is_production { clusters_to_check(&inventory, &hosts, &args) } else { Vec::new() };
    if is_production && for_production.is_empty() {
        let next = if inventory.clusters.is_empty() { "help launch" } else { "check --production" };
        return Err(CommandError::usage("--production needs a whole cluster").next(next));
    }
    if args.fix {
        fix(session, &hosts).await?;
        if session.settings.dry_run {
            return Ok(());
        }
    }
    let is_data_equal = !args.data || compare_data(session, &hosts, &args).await?;
    hosts.extend(inventory.hosts_of(for_production.iter().flat_map(|name| inventory.nodes_of(name))));
    let (timeout, is_supervised) = (session.timeout(), session.store.is_supervised());
    let scope = |hosts: BTreeSet<HostAddress>| Scope {
        is_supervised,
        wants_reaches: true,
        wants_manager: true,
        wants_exact_clock: true,
        ..Scope::of(hosts, timeout)
    };
    let (mut inventory, mut observed) = operation::observe_scope(session, scope(hosts.clone())).await?;
    observed.hosts.extend(new.observe(&mut inventory, scope(new.addresses())).await.hosts);
    hosts.extend(new.addresses());
    let is_selected = |name: &ClusterName| args.selects(&inventory, name.as_str());
    let selected = Vec::from_iter(inventory.clusters.keys().filter(|name| is_selected(name)).cloned());
    let details = operation::details(&session.fleet, &inventory, &observed, &selected).await;
    let program = deploy::own_program()?;
    let mut findings = check::check(&inventory, &observed, &details, &hosts, &program, &is_selected);
    preflight::complete_findings(&session.fleet, &inventory, &observed, &is_selected, &mut findings).await;
    new.adjust(&mut findings, &observed);
    for finding in unresolved_names(session, &new, &inventory, &observed).await {
        let last = findings.iter().rposition(|other| other.host == finding.host);
        findings.insert(last.map_or(findings.len(), |last| last + 1), finding);
    }
    let clusters = clusters_to_check(&inventory, &hosts, &args);
    let now_s = jiff::Timestamp::now().as_second();
    findings.extend(clusters.iter().flat_map(|name| check::joined(&inventory, &observed, name, now_s)));
    findings.extend(clusters.iter().filter_map(|name| check::value_limit(&inventory, name)));
    for name in &clusters {
        findings.extend(preflight::size_findings(session, &inventory, &observed, name).await?);
    }
    let mut checklist = Vec::new();
    for name in clusters.iter().filter(|name| for_production.contains(name)) {
        checklist
            .extend(production::findings(session, &inventory, &observed, &details, name, &findings).await?);
    }
    let sides: Vec<(ClusterName, Vec<ServerCrossCheck>)> = clusters
        .into_iter()
        .map(|name| (name.clone(), cross_check::sides(&inventory, &observed, &name)))
        .collect();
    show(session, &findings, &sides, &checklist);
    findings.extend(checklist);
    warn_of_authorities(session, &inventory, &args)?;
    new.finish(session, &observed).await?;
    let is_seen_well = sides.iter().flat_map(|(_, sides)| sides).all(|side| side.is_good);
    let is_unreachable =
        findings.iter().any(|f| f.grade == Grade::Fail && matches!(f.topic, "login" | "host key"));
    match check::worst(&findings) {
        Grade::Fail if is_unreachable => Err(CommandError::silent(Exit::Unreachable)),
        Grade::Fail => Err(CommandError::silent(Exit::Failed)),
        Grade::Ok | Grade::Warn if !is_seen_well || !is_data_equal => Err(CommandError::silent(Exit::Failed)),
        Grade::Ok | Grade::Warn => Ok(()),
    }
}

/// Warns of hosts without nodes that could not take a server, because their names do not resolve. The host of
/// a server looks the names up. If no such host was checked, each host looks up its own name.
async fn unresolved_names(
    session: &Session,
    new: &UnregisteredHosts,
    inventory: &Inventory,
    observed: &ObservedState,
) -> Vec<Finding> {
    let answered = || observed.hosts.keys().filter(|host| observed.facts(host).is_some());
    let server = answered().find(|host| inventory.nodes_on(host).iter().any(NodeName::is_server));
    let mut lookups: BTreeMap<&HostAddress, BTreeSet<HostAddress>> = BTreeMap::new();
    for name in answered().filter(|host| host.ip().is_none() && inventory.nodes_on(host).is_empty()) {
        lookups.entry(server.unwrap_or(name)).or_default().insert(name.clone());
    }
    let (mut findings, saved) = (Vec::new(), session.inventory().unwrap_or_default());
    for (address, lookups) in lookups {
        let Ok(host) = observe::open(new.fleet_of(session, address), inventory, address).await else {
            continue;
        };
        for name in names::unresolvable_on(&host, &lookups).await {
            let what = format!("cannot take a server: its name is unknown on {address}");
            let advice = Some(names::advice(&saved, &name));
            findings.push(Finding { host: name, grade: Grade::Warn, topic: "mesh", what, advice });
        }
    }
    findings
}

/// Compares the replicas of the selected clusters, and returns whether all were compared and are equal. The
/// findings that are collected afterwards name the replicas that differ.
async fn compare_data(
    session: &mut Session,
    hosts: &BTreeSet<HostAddress>,
    args: &Args,
) -> Result<bool, CommandError> {
    let inventory = session.inventory()?;
    let mut names = clusters_to_check(&inventory, hosts, args);
    // Other clusters may run on the same hosts, and comparing them would read all of their data.
    let is_named = |name: &ClusterName| {
        args.of.name.as_ref() == Some(name) || args.selectors.iter().any(|word| word == name.as_str())
    };
    if names.iter().any(is_named) {
        names.retain(is_named);
    }
    names.retain(|name| inventory.clusters[name].founded);
    if names.is_empty() {
        let message = "--data needs a whole cluster that has been started";
        return Err(CommandError::usage(message).next("check cluster -n NAME --data"));
    }
    let mut is_equal = true;
    for name in &names {
        let summary = repair::compare::compare(session, name, None).await?;
        is_equal &= summary.differing + summary.incomplete == 0;
    }
    Ok(is_equal)
}

/// Stops the removed servers on these hosts, makes the safe repairs, and offers to delete the directories of
/// removed servers.
async fn fix(session: &mut Session, hosts: &BTreeSet<HostAddress>) -> Result<(), CommandError> {
    let (inventory, observed) = operation::observe(session, hosts.clone()).await?;
    let nodes: Vec<NodeName> = hosts.iter().flat_map(|host| inventory.nodes_on(host)).collect();
    let request = RepairRequest {
        operation: operation::begin(session),
        program: deploy::own_program()?,
        authorities: deploy::authorities_of(session, &inventory, nodes.iter().map(NodeName::cluster))?,
        nodes,
        hosts: hosts.clone(),
    };
    let fence = planning::fence_removed(&inventory, &observed, &operation::begin(session), hosts);
    if !fence.is_empty() {
        operation::carry_out(session, fence, InventoryChanges::default()).await?;
    }
    let plan = planning::mend(&inventory, &observed, &request).map_err(operation::refused("check"))?;
    let changes = InventoryChanges::of_plan(&plan);
    operation::carry_out(session, plan, changes).await?;
    let plan =
        planning::remove_leftovers(&session.inventory()?, &observed, &operation::begin(session), hosts);
    let Some(word) = plan.confirm.as_ref().filter(|_| !plan.is_empty()) else { return Ok(()) };
    // A script that runs `--fix --yes` must continue without deleting data.
    if session.settings.confirm.is_none() && (session.settings.yes || !session.is_interactive) {
        session.ui.say(&format!("directories of removed servers stay; to delete them, add --confirm {word}"));
        return Ok(());
    }
    match operation::carry_out(session, plan, InventoryChanges::default()).await {
        Err(error) if error.code == &codes::DECLINED => Ok(()),
        result => result,
    }
}

/// Returns the registered hosts to check. Without a selector or a new host, these are all hosts, or the hosts
/// of all servers or all slaves if the noun says so.
fn hosts_to_check(
    inventory: &Inventory,
    args: &Args,
    has_new: bool,
) -> Result<BTreeSet<HostAddress>, CommandError> {
    let mut selectors = args.selectors.clone();
    selectors.extend(args.group.iter().map(|group| format!("@{group}")));
    selectors.extend(args.of.name.iter().map(|name| name.to_string()));
    let selected = SelectorMatches::parse(
        Resolver::new(inventory, args.of.name.as_ref()),
        &selectors,
        args.noun.map(Noun::kind),
    )?;
    let is_selected = |node: &NodeName| match args.noun {
        Some(Noun::Cluster) => node.is_server(),
        Some(Noun::Slave) => !node.is_server(),
        Some(Noun::Host) | None => true,
    };
    let named = selectors.is_empty() && !has_new;
    let nodes = inventory.node_names().into_iter().filter(|node| is_selected(node));
    let of_nodes = nodes.filter(|node| named || selected.means(inventory, node));
    let mut hosts = inventory.hosts_of(of_nodes);
    if matches!(args.noun, Some(Noun::Host) | None) {
        hosts.extend(selected.hosts);
        hosts.extend(inventory.hosts.keys().filter(|_| named).cloned());
    }
    Ok(hosts)
}

/// Returns the selected clusters whose servers are all on `hosts`, or none if the noun is `host` or `slave`.
fn clusters_to_check(inventory: &Inventory, hosts: &BTreeSet<HostAddress>, args: &Args) -> Vec<ClusterName> {
    let is_requested = |name: &&ClusterName| {
        let nodes = inventory.servers_of(name);
        args.selects(inventory, name.as_str())
            && nodes.iter().all(|node| inventory.host_of(node).is_some_and(|host| hosts.contains(&host)))
    };
    match args.noun {
        Some(Noun::Host | Noun::Slave) => Vec::new(),
        _ => inventory.clusters.keys().filter(is_requested).cloned().collect(),
    }
}

fn show(
    session: &Session,
    findings: &[Finding],
    sides: &[(ClusterName, Vec<ServerCrossCheck>)],
    checklist: &[Finding],
) {
    if session.settings.output.is_none() {
        let is_brief = session.ui.columns().is_some() && !session.settings.long;
        session.ui.report(&if is_brief {
            check::screen_text(findings, checklist)
        } else {
            check::text(findings)
        });
        for (name, sides) in sides.iter().filter(|(_, sides)| !sides.is_empty()) {
            session.ui.data(&match is_brief {
                true if sides.iter().all(|side| side.is_good) => {
                    format!("{name}: all members see each other alike\n")
                }
                true => cross_check::brief_text(name, sides),
                false => cross_check::text(name, sides),
            });
        }
        if !checklist.is_empty() && !is_brief {
            session.ui.report(&check::checklist_text(checklist, findings));
        }
        return;
    }
    let findings = [findings, checklist].concat();
    let (columns, rows) = check::table(&findings);
    let mut listing = Listing::new(&columns);
    for (row, finding) in rows.into_iter().zip(&findings) {
        listing.push(row, finding);
    }
    for side in sides.iter().flat_map(|(_, sides)| sides) {
        let grade = if side.is_good { "ok" } else { "fail" };
        let row = [&side.address, grade, "ring", &side.lines.join("; "), ""].map(str::to_owned);
        listing.push(row.to_vec(), side);
    }
    session.show(Format::Table, &listing);
}

/// Warns of certificate authorities that are missing, were created by an older release, or expire soon. A
/// cluster whose authority has expired cannot renew its certificates.
fn warn_of_authorities(session: &Session, inventory: &Inventory, args: &Args) -> Result<(), CommandError> {
    let root = session.store.authority_dir();
    for (name, cluster) in inventory.clusters.iter().filter(|(_, cluster)| cluster.founded) {
        if args.selects(inventory, name.as_str())
            && matches!(authority::view_if_present(&root, name, cluster.id), Ok(None))
        {
            session.ui.warn(&format!(
                "the certificate authority of {name} is not on this machine: authority import --from FILE brings it back, and tls rotate -n {name} --ca replaces it"
            ));
        }
    }
    let mut ages = authority::ages(&root)?;
    ages.retain(|age| args.selects(inventory, &age.cluster));
    for age in ages.iter().filter(|age| !age.is_delegating) {
        session.ui.warn(&format!(
            "the certificate authority of {0} was created by an earlier release: only deploy can renew certificates, \
             at least every 60 days; tls rotate -n {0} --ca replaces it",
            age.cluster
        ));
    }
    for age in ages.iter().filter(|age| age.days_left < ISSUER_RENEW_DAYS) {
        session.ui.warn(&format!(
            "the certificate authority of {} expires in {}",
            age.cluster,
            numbers::count(age.days_left, "day")
        ));
    }
    Ok(())
}
