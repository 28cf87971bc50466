//! `replace --apps-of` moves the applications of one host to another, with their ports and passwords.

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::edit::{self, MovedPairs};
use dkc_inventory::planning;
use uuid::Uuid;

use crate::commands::deploy;
use crate::errors::CommandError;
use crate::execution::new_hosts::{Destination, NewHostArgs, NewHosts};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;

const VERB: &str = "replace";

pub(crate) async fn run(
    session: &mut Session,
    cluster: &ClusterName,
    (from, to): (&HostAddress, Destination),
    options: &NewHostArgs,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    if to.node_port.is_some() {
        return Err(CommandError::usage("the new host of applications takes no port")
            .cause("the applications keep their ports, and --ssh-port sets sshd's")
            .next("help replace"));
    }
    let from = inventory.address_of(from);
    let mut members = Vec::from_iter(operation::cluster_hosts(VERB, &inventory, cluster)?);
    // Put the old host first, so that its SSH login is the preferred default for the new host.
    members.sort_by_key(|host| *host != from);
    let mut hosts = NewHosts::new(&inventory, members, options.network());
    let named = hosts.add(session, options.applied_to_all(vec![to]), |_| false)?.remove(0);
    let make_edit = |hosts: &NewHosts| -> Result<MovedPairs, CommandError> {
        let (added, to) = (hosts.edit(&inventory), hosts.address(&named));
        let moved = edit::move_pairs(&added.inventory, cluster, (&from, &to), &mut Uuid::new_v4)?;
        Ok(MovedPairs { outcome: added.and(moved.outcome), ..moved })
    };
    // A mistake in the request is reported before any login to a new host.
    make_edit(&hosts)?;
    hosts.meet(session, VERB).await?;
    let MovedPairs { outcome, changed, retired } = make_edit(&hosts)?;
    let (edited, observed, mut request) =
        deploy::observe_for_slave_plan(session, VERB, cluster, outcome, retired).await?;
    request.allow_silent = false;
    let mut plan = planning::move_applications(&edited.inventory, &observed, &request, &changed)
        .map_err(operation::refused(VERB))?;
    plan.impact.extend(edited.messages());
    plan.undo = format!("replace -n {cluster} --apps-of {} --address {from}", hosts.address(&named));
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await
}
