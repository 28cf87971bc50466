//! `autoscale` grows a cluster onto spare hosts, shrinks it again and replaces dead servers, according to the
//! operator's thresholds. It runs in the foreground, in the shell or as a service (`packaging/autoscale`), so
//! there is no second control plane.
//!
//! *Invariant:* every step is an ordinary plan, which is made, executed and audited as if an operator had
//! typed the command.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dkc_base::ids::{ClusterName, DEFAULT_NODE_PORT, HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_inventory::autoscale::{self, Decision, Rules, Scaler, UsageSample};
use dkc_inventory::edit;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{Action, ClusterAction, Endpoint, Plan};
use serde::Serialize;

use super::change_members::{self, MemberChanges};
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::execution::operation::{self, JournalContent};
use crate::execution::session::Session;
use crate::local::stored_texts;
use crate::ui::numbers::count;
use crate::ui::{Format, Listing};
use crate::words::arguments::{OptionalCluster, parse_duration};
use crate::words::syntax::{Mark, Shape, Syntax};
use crate::words::target::{Resolver, SelectorMatches};

/// Number of consecutive failed steps after which `autoscale` exits, so that an operator investigates.
const FAILURES_MAX: usize = 5;

/// Grow and shrink a cluster automatically, using spare hosts
///
/// Checks the cluster every --interval, and prints each decision with its reason. It makes one change at a
/// time, as an ordinary grow, shrink or replace with a plan and an audit entry. It asks before each change
/// unless you pass --yes.
///
/// It adds a server when any server's memory or disk use, or the average load, has exceeded its threshold for
/// the time given with --for. It removes the highest-numbered server when the others would stay below 60 % of
/// every threshold. It keeps within --min and --max, and waits for --cooldown after each change. It replaces
/// a server that has been unreachable for --serviceout-after, but leaves two unreachable servers to you.
/// Nothing changes during a merge or another operation. Unreachable spares are skipped, and a failed step is
/// resumed at the next check.
///
/// Ends with Ctrl-C, or when five steps in a row have failed. The user unit dkc-autoscale@CLUSTER keeps it
/// running; the package installs it, from packaging/autoscale.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  autoscale -n c0 --min 3 --max 9 --spares @pool\n  autoscale -n c0 --min 3 --max 9 --spares @pool --operations 20000 --yes\n  autoscale -n c0 --min 3 --max 9 --spares @pool --once --dry-run"
)]
#[command(add = Syntax::new().main("spares", Shape::Any).mark(Mark::FreeHosts).mark(Mark::NotOnPage))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Minimum number of servers
    #[arg(long, value_name = "COUNT")]
    pub min: usize,
    /// Maximum number of servers
    #[arg(long, value_name = "COUNT")]
    pub max: usize,
    /// Registered hosts for new servers: HOST or @GROUP; repeatable. Hosts that already have a node are
    /// skipped
    #[arg(long, required = true, num_args = 1.., value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub spares: Vec<String>,
    /// Node port of new servers
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_NODE_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Grow when a server uses more than this share of its memory_bytes
    #[arg(long, value_name = "PERCENT", default_value_t = 90)]
    pub memory: u32,
    /// Grow when a server uses more than this share of its disk
    #[arg(long, value_name = "PERCENT", default_value_t = 75)]
    pub disk: u32,
    /// Grow when the average server handles more than COUNT operations per second (default: load is ignored)
    #[arg(long, value_name = "COUNT")]
    pub operations: Option<u64>,
    /// How long a threshold must stay crossed before the cluster is resized
    #[arg(long = "for", value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    pub for_time: Duration,
    /// Time to wait after a change before making another
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
    pub cooldown: Duration,
    /// Replace a server that has been unreachable for this long; at least 1m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    pub serviceout_after: Duration,
    /// Time between checks
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub interval: Duration,
    /// Check once, make any change that is due, and exit
    #[arg(long)]
    pub once: bool,
}

/// The machine-readable result of one check.
#[derive(Serialize)]
struct DecisionOutput {
    cluster: String,
    servers: usize,
    spares: Vec<String>,
    decision: &'static str,
    why: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    session.ui.note_change(false);
    let rules = rules_from_args(&args)?;
    let name = session.cluster_name(args.of.name.as_ref())?;
    let inventory = session.inventory()?;
    operation::cluster_servers("autoscale", &inventory, &name)?;
    SelectorMatches::parse(session.resolver(&inventory), &args.spares, None)?;
    check_consent(session)?;
    let unfinished = if session.settings.dry_run { None } else { resumable_id(session, &name, &inventory) };
    let mut loops = AutoscaleLoop {
        args,
        rules,
        name,
        scaler: Scaler::default(),
        started: Instant::now(),
        last: None,
        unfinished,
    };
    loops.run(session).await
}

/// Returns the id of an operation that an earlier `autoscale` left unfinished, unless the cluster's members
/// have been changed since.
fn resumable_id(session: &Session, name: &ClusterName, inventory: &Inventory) -> Option<String> {
    let dir = session.store.journal_dir();
    let newest =
        JournalContent::newest_if_open(&dir, inventory.generation, |plan| changes_members(plan, name))?;
    stored_texts::is_autoscaled(&newest.command).then_some(newest.operation)
}

/// Returns whether the plan has a membership step for the cluster `name`.
fn changes_members(plan: &Plan, name: &ClusterName) -> bool {
    let is_of_cluster = |endpoint: &Endpoint| {
        let node = endpoint.dir.rsplit('/').next().unwrap_or_default();
        node.rsplit_once('-').is_some_and(|(cluster, _)| cluster == name.as_str())
    };
    plan.steps.iter().any(|step| match &step.action {
        Action::Cluster { endpoints, action } => {
            let is_change = matches!(
                action,
                ClusterAction::BeginOperation { .. }
                    | ClusterAction::ChangeMembers { .. }
                    | ClusterAction::EndOperation { .. }
            );
            is_change && endpoints.iter().any(is_of_cluster)
        }
        _ => false,
    })
}

fn rules_from_args(args: &Args) -> Result<Rules, CommandError> {
    let ms = |time: Duration| time.as_millis() as u64;
    let rules = Rules {
        min: args.min,
        max: args.max,
        memory_percent: args.memory,
        disk_percent: args.disk,
        operations_per_s: args.operations,
        for_ms: ms(args.for_time),
        cooldown_ms: ms(args.cooldown),
        serviceout_after_ms: ms(args.serviceout_after),
    };
    rules.check().map_err(|bad| CommandError::usage(format!("autoscale: {bad}")))?;
    Ok(rules)
}

/// Fails if steps can be confirmed neither by `--yes` nor at a terminal, because no decision could then be
/// carried out.
fn check_consent(session: &Session) -> Result<(), CommandError> {
    if session.settings.yes || session.settings.dry_run || session.is_interactive {
        Ok(())
    } else {
        Err(CommandError::unchanged(
            &codes::CONFIRMATION_NEEDED,
            "autoscale: confirmation required for each step, but there is no terminal",
        )
        .next(remedy::add(&["--yes"], "add --yes to apply steps without asking")))
    }
}

/// The state that `autoscale` keeps between checks.
struct AutoscaleLoop {
    args: Args,
    rules: Rules,
    name: ClusterName,
    scaler: Scaler,
    started: Instant,
    /// The previous observation and its time in milliseconds since `began`, used to compute rates.
    last: Option<(ObservedState, u64)>,
    /// The id of an operation that failed partway. It is resumed before any new step starts.
    unfinished: Option<String>,
}

impl AutoscaleLoop {
    async fn run(&mut self, session: &mut Session) -> Result<(), CommandError> {
        let (mut failures, mut last_printed) = (0, String::new());
        let mut unfit = BTreeSet::new();
        loop {
            let (sample, mut spares) = self.sample(session, &unfit).await?;
            let decision = match &sample {
                Some(sample) => self.decide(session, sample, &mut spares).await?,
                None => Decision::Wait("no server reports a ring".into()),
            };
            if self.unfinished.is_none() {
                self.report(session, sample.as_ref(), &spares, &decision, &mut last_printed);
            }
            match self.carry_out(session, &decision, spares.first()).await {
                Ok(()) => failures = 0,
                Err(error) if self.args.once || session.interrupt.is_requested() => return Err(error),
                // Another operator or process holds the inventory or the ring. The spare is not at fault, so
                // just wait for the next check.
                Err(error) if error.exit == Exit::Busy => session.report(&error),
                Err(error) => {
                    session.report(&error);
                    failures += 1;
                    // Try another spare next time. When none is left, start over with all of them.
                    let wants_spare = needs_spare(&decision);
                    match spares.len() {
                        0 | 1 => unfit.clear(),
                        _ => unfit.extend(spares.first().filter(|_| wants_spare).map(|s| s.host.clone())),
                    }
                    if failures == FAILURES_MAX {
                        let message = format!("autoscale: {FAILURES_MAX} steps in a row failed");
                        return Err(
                            CommandError::new(error.code, message).next("status, then autoscale again")
                        );
                    }
                }
            }
            if self.args.once {
                return Ok(());
            }
            session.interrupt.until_ctrl_c(tokio::time::sleep(self.args.interval)).await?;
        }
    }

    /// Observes the cluster. Returns its state, if a server reports a ring, and the spares that are not in
    /// `unfit`.
    async fn sample(
        &mut self,
        session: &mut Session,
        unfit: &BTreeSet<HostAddress>,
    ) -> Result<(Option<UsageSample>, Vec<NodeAddress>), CommandError> {
        let inventory = session.inventory()?;
        let nodes = inventory.servers_of(&self.name);
        let hosts = nodes.iter().filter_map(|node| inventory.host_of(node));
        let (inventory, observed) = operation::observe(session, hosts).await?;
        let at_ms = self.started.elapsed().as_millis() as u64;
        let before = self.last.as_ref().map(|(observed, at_ms)| (observed, *at_ms));
        let sample = autoscale::look(&inventory, &self.name, before, (&observed, at_ms));
        self.last = Some((observed, at_ms));
        Ok((sample, self.spares(&inventory, unfit)?))
    }

    /// Decides on the next step. If the step needs a spare, removes the unreachable hosts from `spares`, and
    /// decides again if none remains.
    async fn decide(
        &mut self,
        session: &mut Session,
        sample: &UsageSample,
        spares: &mut Vec<NodeAddress>,
    ) -> Result<Decision, CommandError> {
        let before = self.scaler.clone();
        let decision = self.scaler.decide(&self.rules, sample, spares.len());
        if !needs_spare(&decision) {
            return Ok(decision);
        }
        let hosts: Vec<HostAddress> = spares.iter().map(|spare| spare.host.clone()).collect();
        let (_, observed) = operation::observe(session, hosts.iter().cloned()).await?;
        spares.retain(|spare| observed.facts(&spare.host).is_some());
        if !spares.is_empty() {
            return Ok(decision);
        }
        self.scaler = before;
        Ok(match self.scaler.decide(&self.rules, sample, 0) {
            Decision::Wait(reason) => {
                Decision::Wait(format!("{reason} that answers: check host {}", join(hosts.iter(), " ")))
            }
            other => other,
        })
    }

    /// Returns the free spare hosts. Hosts in the zone where the cluster has the fewest servers come first.
    fn spares(
        &self,
        inventory: &Inventory,
        unfit: &BTreeSet<HostAddress>,
    ) -> Result<Vec<NodeAddress>, CommandError> {
        let hosts =
            SelectorMatches::parse(Resolver::new(inventory, Some(&self.name)), &self.args.spares, None)?
                .all_hosts(inventory);
        let fit: BTreeSet<HostAddress> = hosts.into_iter().filter(|host| !unfit.contains(host)).gather();
        let spares = edit::spare_hosts(inventory, &self.name, &fit);
        Ok(spares.into_iter().map(|host| NodeAddress { host, port: self.args.port }).collect())
    }

    /// Prints the decision. Text output skips a decision that differs from the previous one (`last_printed`)
    /// only in its numbers.
    fn report(
        &self,
        session: &Session,
        sample: Option<&UsageSample>,
        spares: &[NodeAddress],
        decision: &Decision,
        last_printed: &mut String,
    ) {
        let (word, why) = describe_decision(decision);
        let servers = sample.map_or(0, |sample| sample.servers.len());
        let kind: String =
            format!("{word} {servers} {why}").chars().filter(|c| !c.is_ascii_digit()).collect();
        let is_json = session.settings.output.is_some();
        if *last_printed == kind && !is_json {
            return;
        }
        *last_printed = kind;
        let line =
            format!("{}: {}, {} spare: {word}: {why}", self.name, count(servers, "server"), spares.len());
        if !is_json {
            return session.ui.say(&line);
        }
        let shown = DecisionOutput {
            cluster: self.name.to_string(),
            servers,
            spares: spares.iter().map(ToString::to_string).collect(),
            decision: word,
            why,
        };
        let mut listing = Listing::new(&["look"]);
        listing.push(vec![line], shown);
        session.show(Format::Table, &listing);
    }

    /// Resumes the unfinished operation if there is one, and otherwise carries out the decision. The step is
    /// audited as if an operator had typed it.
    async fn carry_out(
        &mut self,
        session: &mut Session,
        decision: &Decision,
        spare: Option<&NodeAddress>,
    ) -> Result<(), CommandError> {
        let before = session.inventory()?.generation;
        let (line, done) = match self.unfinished.take() {
            Some(operation) => (format!("resume {operation}"), operation::resume(session, &operation).await),
            None => {
                let Some((verb, line, wanted)) = change_for_decision(&self.name, decision, spare) else {
                    return Ok(());
                };
                let marked =
                    if session.settings.dry_run { line.clone() } else { stored_texts::autoscaled(&line) };
                let own_line = std::mem::replace(&mut session.line, marked);
                let done = change_members::apply(session, verb, &wanted).await;
                session.line = own_line;
                (line, done)
            }
        };
        if !session.settings.dry_run {
            let after = session.inventory().map_or(before, |inventory| inventory.generation);
            session.record(&stored_texts::autoscaled(&line), &done, (before, after));
            self.unfinished = JournalContent::cut_off(&session.store.journal_dir(), after, &done);
        }
        done
    }
}

fn needs_spare(decision: &Decision) -> bool {
    matches!(decision, Decision::Grow { .. } | Decision::Replace { .. })
}

/// Returns the verb, the command line that an operator would type, and the membership change. Returns `None`
/// if there is nothing to do.
fn change_for_decision(
    cluster: &ClusterName,
    decision: &Decision,
    spare: Option<&NodeAddress>,
) -> Option<(&'static str, String, MemberChanges)> {
    let (verb, line, joining, leave) = match (decision, spare) {
        (Decision::Grow { .. }, Some(spare)) => {
            ("grow", format!("grow -n {cluster} {spare}"), Some(spare), None)
        }
        (Decision::Replace { number, .. }, Some(spare)) => {
            let line = format!("replace -n {cluster} --no {number} --address {spare}");
            ("replace", line, Some(spare), Some(*number))
        }
        (Decision::Shrink { number, .. }, _) => {
            ("shrink", format!("shrink -n {cluster} --no {number}"), None, Some(*number))
        }
        // The scaler decides to grow or replace only if a spare exists.
        (Decision::Wait(_) | Decision::Grow { .. } | Decision::Replace { .. }, _) => return None,
    };
    let wanted = MemberChanges::new(
        cluster.clone(),
        joining.cloned().into_iter().collect(),
        leave.into_iter().collect(),
        false,
    );
    Some((verb, line, wanted))
}

fn describe_decision(decision: &Decision) -> (&'static str, String) {
    match decision {
        Decision::Wait(why) => ("wait", why.clone()),
        Decision::Grow { why } => ("grow", why.clone()),
        Decision::Shrink { number, why } => ("shrink", format!("by No.{number}: {why}")),
        Decision::Replace { why, .. } => ("replace", why.clone()),
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::MemberNo;

    use super::*;

    #[test]
    fn an_autoscale_step_is_an_ordinary_command_line() {
        let (name, spare): (ClusterName, NodeAddress) =
            ("c0".parse().unwrap(), "10.0.0.9:8020".parse().unwrap());
        let check =
            |decision: Decision, want: &str, joining: Option<&NodeAddress>, leave: Option<MemberNo>| {
                let (verb, line, wanted) =
                    change_for_decision(&name, &decision, Some(&spare)).expect("a change");
                assert_eq!((line.as_str(), line.split(' ').next()), (want, Some(verb)));
                let server = wanted.joining.first().map(|host| host.server());
                assert_eq!((server.as_ref(), wanted.leave.first().copied()), (joining, leave), "{want}");
            };
        let (number, reason) = (MemberNo(1), String::new());
        check(Decision::Grow { why: reason.clone() }, "grow -n c0 10.0.0.9:8020", Some(&spare), None);
        check(Decision::Shrink { number, why: reason.clone() }, "shrink -n c0 --no 1", None, Some(number));
        let line = "replace -n c0 --no 1 --address 10.0.0.9:8020";
        check(Decision::Replace { number, why: reason.clone() }, line, Some(&spare), Some(number));
        assert!(
            change_for_decision(&name, &Decision::Replace { number, why: reason.clone() }, None).is_none(),
            "no shrink"
        );
        assert!(change_for_decision(&name, &Decision::Wait(reason), Some(&spare)).is_none());
    }
}
