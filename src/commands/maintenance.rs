//! `maintenance` takes the nodes of hosts away and brings them back, while their clusters keep serving.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{self, MaintenanceAction, MaintenanceRequest, PlanRefusals};
use dkc_platform::concurrent::join_limited;

use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Entity;

/// The most hosts that are asked for their identity at once.
const CONCURRENT_HOSTS_MAX: usize = 16;

/// Take hosts away for maintenance, bring them back, or reboot them one by one
///
/// dkc first checks that every cluster keeps serving without the host. A server in maintenance keeps its
/// replicas: serviceout_after_ms and autoscale leave it alone, and status shows its absence as planned. The
/// name of a cluster selects the hosts of its servers.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  maintenance enter 10.0.0.11\n  maintenance enter 10.0.0.11 --dry-run\n  \
                  maintenance exit 10.0.0.11\n  maintenance reboot c0\n  \
                  maintenance run @rack1 --reboot -- sudo apt-get -y upgrade"
)]
#[command(add = syntax())]
pub enum Args {
    /// Move leadership away from hosts, and stop their nodes
    #[command(add = enter_syntax())]
    Enter {
        #[command(flatten)]
        hosts: Hosts,
        /// Also begin the maintenance of servers whose host is already down
        #[arg(long)]
        allow_silent: bool,
    },
    /// Start the nodes of hosts again, and wait until their clusters are healthy
    #[command(add = exit_syntax())]
    Exit {
        #[command(flatten)]
        hosts: Hosts,
        /// Also end the maintenance of hosts that do not answer; their servers then count as failed
        #[arg(long)]
        allow_silent: bool,
    },
    /// Reboot one host at a time, and wait for health in between
    #[command(add = Syntax::new().verbs("reboot").search("kernel"))]
    Reboot(RollArgs),
    /// Run a program on one host at a time while its nodes are stopped, and wait for health in between
    #[command(add = Syntax::new().synonyms("exec rolling").search("patch apt yum"))]
    Run {
        #[command(flatten)]
        rolling: RollArgs,
        /// Reboot each host after the program
        #[arg(long)]
        reboot: bool,
        /// The program and its arguments, after --. They appear in the plan and in the audit log
        #[arg(last = true, required = true, value_name = "PROGRAM")]
        program: Vec<String>,
    },
}

fn exit_syntax() -> Syntax {
    Syntax::new()
        .verbs("undrain uncordon")
        .synonyms("stop end off disable leave done finish")
        .listing("SELECTOR", "status")
        .idiom("maintenance TARGET off|done", "TARGET")
}

fn enter_syntax() -> Syntax {
    Syntax::new()
        .verbs("drain cordon")
        .synonyms("start begin on enable drain")
        .search("evacuate evict")
        .idiom("evacuate TARGET", "TARGET")
        .idiom("put TARGET in|into maintenance mode?", "TARGET")
        .idiom("maintenance TARGET on", "TARGET")
        .refuse(
            "step|leader down|transfer ...",
            "dkc cannot move one leader by hand; maintenance moves all off a host",
            "help maintenance",
        )
}

fn syntax() -> Syntax {
    const MOVE_BY_HAND: &str = "move one tablet or leader by hand; maintenance moves all off a host";
    Syntax::new()
        .nouns("maintenance")
        .by_default("enter")
        .implied_options("rolling wait graceful")
        .cannot("move transfer move-leader transfer-leader stepdown elect", MOVE_BY_HAND)
        .mark(Mark::Disruptive)
}

#[derive(Debug, clap::Args)]
pub struct Hosts {
    /// Hosts, groups, clusters, servers or slaves
    #[arg(required = true, value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub struct RollArgs {
    #[command(flatten)]
    pub hosts: Hosts,
    /// Time limit for the program on each host, and again for its reboot
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = crate::words::arguments::parse_duration)]
    pub limit: Duration,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let roll = |RollArgs { hosts, limit }, program, reboots| {
        (hosts, MaintenanceAction::Rolling { program, reboots, limit_s: limit.as_secs().max(1) })
    };
    let (hosts, action) = match args {
        Args::Enter { hosts, allow_silent } => (hosts, MaintenanceAction::Enter { allow_silent }),
        Args::Exit { hosts, allow_silent } => (hosts, MaintenanceAction::Exit { allow_silent }),
        Args::Reboot(rolling) => roll(rolling, Vec::new(), true),
        // The program would return before the host goes down, and the next host would follow too early.
        Args::Run { rolling, program, .. } if is_reboot(&program) => roll(rolling, Vec::new(), true),
        Args::Run { rolling, reboot, program } => roll(rolling, program, reboot),
    };
    let inventory = session.inventory()?;
    if let [word] = &hosts.selectors[..]
        && session.is_on_screen()
        && !matches!(action, MaintenanceAction::Exit { .. })
        && let [Entity::Node(node)] = &session.resolver(&inventory).meanings(word)[..]
    {
        session.ui.say(&format!(
            "note: this affects the whole host of {node}; stop and restart affect only the node"
        ));
    }
    let hosts = selected_hosts(session, &inventory, &hosts.selectors)?;
    let request = MaintenanceRequest { operation: operation::begin(session), hosts, action };
    let (inventory, observed) = operation::observe(session, request.observed_hosts(&inventory)).await?;
    let mut plan =
        planning::maintenance(&inventory, &observed, &request).map_err(operation::refused("maintenance"))?;
    if let MaintenanceAction::Rolling { reboots, .. } = request.action
        && let Some(own) = own_machine(session, &inventory, &request.hosts).await
    {
        if reboots {
            let mut refusals = PlanRefusals::from(planning::refuse_own_machine(own));
            refusals.instead.extend((request.hosts.len() > 1).then(|| "or name only the other hosts".into()));
            return Err(operation::refused("maintenance")(refusals));
        }
        plan.impact.push(format!("{own} is this machine; if the program ends this shell, type resume"));
    }
    operation::carry_out(session, plan, InventoryChanges::default()).await
}

/// Returns the host on which dkc runs. A host that does not answer is asked again before its reboot.
async fn own_machine<'a>(
    session: &Session,
    inventory: &Inventory,
    hosts: &'a BTreeSet<HostAddress>,
) -> Option<&'a HostAddress> {
    let asking = hosts.iter().map(|address| async move {
        let entry = inventory.host(address)?;
        let host = session.fleet.host(address, &entry).await.ok()?;
        host.is_this_machine().await.ok()?.then_some(address)
    });
    let answers: Vec<_> = join_limited(CONCURRENT_HOSTS_MAX, asking).await;
    answers.into_iter().flatten().next()
}

fn selected_hosts(
    session: &Session,
    inventory: &Inventory,
    selectors: &[String],
) -> Result<BTreeSet<HostAddress>, CommandError> {
    let entities = session.resolver(inventory).all(selectors, None)?;
    let hosts = |entity: &Entity| {
        let mut nodes = entity.nodes(inventory);
        match entity {
            Entity::Cluster(_) => nodes.retain(|node| node.is_server()),
            Entity::Host(_) | Entity::Group(_) => return entity.hosts(inventory),
            Entity::Node(_) => {}
        }
        inventory.hosts_of(nodes)
    };
    Ok(entities.iter().flat_map(hosts).gather())
}

/// Returns the words of a program after `sudo` and its options, with the program's name without its
/// directory.
fn without_sudo(program: &[String]) -> Vec<&str> {
    let names = program.iter().map(|word| word.rsplit('/').next().unwrap_or(word));
    names.skip_while(|word| ["sudo", "doas"].contains(word) || word.starts_with('-')).collect()
}

fn is_reboot(program: &[String]) -> bool {
    matches!(without_sudo(program)[..], ["reboot", ..] | ["systemctl", "reboot"] | ["shutdown", "-r", ..])
}

/// Returns whether the program is one of the usual commands that take a host down.
pub(super) fn takes_host_down(program: &[String]) -> bool {
    is_reboot(program)
        || matches!(
            without_sudo(program)[..],
            ["shutdown" | "poweroff" | "halt", ..] | ["systemctl", "poweroff" | "halt" | "kexec"]
        )
}
