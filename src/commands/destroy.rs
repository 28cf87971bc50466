//! `destroy` removes nodes and their data from hosts. The nodes stay registered, as before the first deploy.
//! A destroyed cluster can be unregistered, or deployed and started again without data.

use dkc_base::ids::SlaveId;
use dkc_inventory::planning::{self, DestroyRequest, DestroyTarget};
use dkc_inventory::ring_facts::RingFacts;

use crate::commands::backup::node::place;
use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::local::authority::save_revocations;
use crate::words::arguments::NamedCluster;
use crate::words::spellings::REMOVE_VERBS;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;

/// Remove a cluster and all its data, or a slave, from the hosts
///
/// Shows a plan first. To destroy a cluster that holds data, type the word that the plan shows, such as
/// c0@g42, or pass it with --confirm; --yes is not enough. The cluster stays registered: deploy and start
/// create it again, empty; unregister removes the entry. Refused while slaves of the cluster are installed,
/// unless --with-slaves is given.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  destroy slave --id 0\n  destroy cluster -n c0\n  destroy cluster -n c0 --with-slaves --with-programs\n  destroy cluster -n c0 --confirm c0@g42"
)]
#[command(add = syntax())]
pub enum Args {
    /// Remove all servers of a cluster; all its data is lost
    #[command(alias = "css")]
    #[command(add = Syntax::new().phrase("del delete drop", "cluster"))]
    Cluster {
        #[command(flatten)]
        of: NamedCluster,
        /// Also remove its slaves
        #[arg(long)]
        with_slaves: bool,
        /// Also remove the program from hosts where no other node is left
        #[arg(long)]
        with_programs: bool,
        /// Leave out hosts that do not answer; their nodes stay installed
        #[arg(long)]
        allow_silent: bool,
    },
    /// Remove a slave; local applications lose their listener, no data is lost
    #[command(alias = "memcache")]
    #[command(add = Syntax::new().phrase(REMOVE_VERBS, "slave"))]
    Slave {
        /// Slave id
        #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
        id: SlaveId,
        /// Also remove the program if no other node is left on the host
        #[arg(long)]
        with_programs: bool,
    },
}

fn syntax() -> Syntax {
    Syntax::new()
        .by_default("cluster")
        .instead(&[Kind::Server, Kind::Host], "remove {}")
        .mark(Mark::Dangerous)
        .search("uninstall teardown purge wipe")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let allow_silent = matches!(args, Args::Cluster { allow_silent: true, .. });
    let (target, with_roots) = match args {
        Args::Cluster { of: NamedCluster { name }, with_slaves, with_programs, .. } => {
            (DestroyTarget::Cluster { name, with_slaves }, with_programs)
        }
        Args::Slave { id, with_programs } => (DestroyTarget::Slave { id }, with_programs),
    };
    let hosts = target.hosts(&session.inventory()?).map_err(operation::refused("destroy"))?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let request = DestroyRequest { operation: operation::begin(session), target, with_roots };
    let plan = planning::destroy(&inventory, &observed, &request, allow_silent)
        .map_err(operation::refused("destroy"))?;
    let mut forgotten = request.target.nodes(&inventory).map_err(operation::refused("destroy"))?;
    forgotten.retain(|node| inventory.host_of(node).is_none_or(|host| observed.facts(&host).is_some()));
    // Revocations are permanent, so the copy stays correct if the operator declines the plan.
    if !session.settings.dry_run
        && let DestroyTarget::Cluster { name, .. } = &request.target
        && let Some(ring) = RingFacts::of(&inventory, &observed, name)
    {
        save_revocations(&session.store.authority_dir(), name.as_str(), &ring.view.revoked)?;
    }
    let nodes = request.target.nodes(&inventory).map_err(operation::refused("destroy"))?;
    operation::carry_out(session, plan, InventoryChanges { forgotten, ..InventoryChanges::default() })
        .await?;
    if let Some(record) = nodes.iter().find_map(|node| inventory.as_backup_node(node))
        && !session.settings.dry_run
    {
        place::withdraw(inventory.clusters[&record.cluster].id, &record.settings.to, None).await?;
    }
    if let DestroyTarget::Slave { id } = request.target
        && session.is_on_screen()
    {
        session.ui.say(&format!(
            "note: the slave stays registered; to remove its entry: unregister slave --id {id}"
        ));
    }
    Ok(())
}
