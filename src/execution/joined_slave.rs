//! Finds, stops and moves slaves that joined with a token and are not in the inventory. The operator must be
//! able to log in to their hosts. Their directories may be anywhere.

use dkc_base::ids::{HostAddress, NodeUuid, SlaveId};
use dkc_inventory::model::{NodeName, node_dir};
use dkc_inventory::observed::ServiceManager;
use dkc_inventory::status::{JoinedSlave, joined_slaves};

use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, host_error};
use crate::execution::session::Session;
use crate::hosts::fleet::{Host, STEP_LIMIT, Script};
use crate::hosts::observe;

/// Shell script that prints the process, the service manager and the directory of a slave.
const FIND: &str =
    concat!(include_str!("../hosts/fleet/scripts/in_container.sh"), include_str!("scripts/joined.sh"));
const END_PROCESS: &str = include_str!("scripts/end_process.sh");
const MOVE: &str = include_str!("scripts/move_slave.sh");

pub(crate) struct Process {
    pid: String,
    /// The service manager that runs the process, or `None` if it was started by hand.
    manager: Option<ServiceManager>,
    pub dir: String,
}

async fn run_script(
    host: &Host,
    message: &'static str,
    text: &str,
    arguments: &[&str],
) -> Result<String, CommandError> {
    let script = Script::new(message, text, arguments, STEP_LIMIT);
    Ok(host.must(script).await.map_err(host_error)?.text())
}

/// Finds the running process of the slave with this UUID on the host.
pub(crate) async fn process(
    host: &Host,
    node: &NodeName,
    identity: NodeUuid,
) -> Result<Option<Process>, CommandError> {
    let found = run_script(host, "find slave", FIND, &[&identity.to_string(), &node.to_string()]).await?;
    let [pid, manager_word, dir] = found.splitn(3, ' ').collect::<Vec<_>>()[..] else { return Ok(None) };
    let manager = match manager_word {
        "system" => Some(ServiceManager::SystemdSystem),
        "user" => Some(ServiceManager::SystemdUser),
        "cron" => Some(ServiceManager::Cron),
        "supervise" => Some(ServiceManager::Supervise),
        _ => None,
    };
    Ok(Some(Process { pid: pid.into(), manager, dir: dir.into() }))
}

/// Moves the slave's directory from `from` into the host's data directory `root`. The slave must be stopped.
pub(crate) async fn move_to_root(
    host: &Host,
    node: &NodeName,
    identity: NodeUuid,
    from: &str,
    root: &str,
) -> Result<(), CommandError> {
    run_script(host, "move slave", MOVE, &[from, &identity.to_string(), root, &node_dir(root, node)])
        .await
        .map(drop)
}

/// Looks up a slave that joined with a token and is not in the inventory. Each cluster numbers such slaves
/// independently, so only the current cluster is searched.
pub(crate) async fn find(
    session: &mut Session,
    id: SlaveId,
) -> Result<Option<(NodeName, JoinedSlave)>, CommandError> {
    let inventory = session.inventory()?;
    if id < dkc_cluster::meta::ENROLLED_ID_FIRST
        || inventory.slaves.contains_key(&id)
        || inventory.clusters.is_empty()
    {
        return Ok(None);
    }
    let name = session.cluster_name(None).map_err(|error| error.next("use cluster NAME"))?;
    let hosts = inventory.hosts_of(inventory.servers_of(&name));
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let slave = joined_slaves(&inventory, &observed, &name).into_iter().find(|slave| slave.id == id);
    Ok(slave.map(|slave| (NodeName::Slave(name, id), slave)))
}

pub(crate) async fn stop(
    session: &Session,
    node: &NodeName,
    slave: &JoinedSlave,
) -> Result<(), CommandError> {
    let (inventory, JoinedSlave { id, cluster, .. }) = (session.inventory()?, slave);
    let refused = |message: String, next: String| {
        CommandError::unchanged(&codes::REFUSED, format!("stop: slave {id} {message}"))
            .next(format!("{next}\nor cut it off: tls revoke -n {cluster} --slave {id}"))
    };
    let Some(address) = slave.address.as_ref().and_then(|address| address.parse::<HostAddress>().ok()) else {
        return session.nothing_to_do(&format!("slave {id}: nothing to do; no server is connected to it"));
    };
    if inventory.host(&address).is_none() {
        return Err(refused(
            format!("runs on {address}, which is not registered"),
            format!("register host {address}"),
        ));
    }
    let host = observe::open(&session.fleet, &inventory, &address).await.map_err(host_error)?;
    operation::pin_learned(session)?;
    let Some(Process { pid, manager, dir }) = process(&host, node, slave.node_uuid).await? else {
        return Err(refused(
            format!("is not visible to this user on {address}"),
            format!("modify host --user USER {address}"),
        ));
    };
    session.ui.say(&format!(
        "stop slave {id} in {dir} on {address}\n  impact: applications on this host lose their listener"
    ));
    session.ui.say(&format!(
        "  undo:   adopt slave -n {cluster} --id {id} --host {address} --dir {}, deploy, start slave",
        crate::ui::word(&dir)
    ));
    if session.settings.dry_run {
        return session.exit_if_pending(true);
    }
    session.confirm("Apply?")?;
    match manager {
        Some(manager) => operation::stop_service(&host, manager, &dir).await.map_err(host_error),
        None => run_script(&host, "stop", END_PROCESS, &[&pid]).await.map(drop),
    }
}
