//! Gives a backup node its own SSH key for the host that stores its backups.
//!
//! *Invariant:* the key is not authorised on a server's host or on the admin machine, where it would give the
//! node control of the cluster.
//!
//! *Invariant:* the key reaches only the files of backups, unless the node's program is too old for that.
//!
//! *Invariant:* the node accepts only host keys that were read through the operator's verified login.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use dkc_archive::store::{
    SSH_CONFIG_VARIABLE, SSH_GATE_VARIABLE, SSH_KEY_VARIABLE, SSH_KNOWN_HOSTS_VARIABLE, gate_script,
    run_on_host,
};
use dkc_base::ids::{ClusterId, HostAddress};
use dkc_base::ordering::Gather;
use dkc_cluster::backup_node::Secrets;
use dkc_inventory::model::{Inventory, NodeName, this_machine};

use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::host_error;
use crate::execution::session::Session;
use crate::hosts::fleet::{STEP_LIMIT, Script};
use crate::hosts::observe;

const SURVEY: &str = include_str!("scripts/survey.sh");
const AUTHORIZED_KEYS: &str = include_str!("scripts/authorized_keys.sh");
const NEW_KEY: &str = include_str!("scripts/new_key.sh");
const OTHER_PLACE: &str = "name another place with --to";

/// The name of the public key among the files of the secrets.
const PUBLIC_KEY: &str = "DKC_BACKUP_SSH_PUBLIC_KEY";
/// The host's name in the node's list of known hosts.
const HOST_KEY_ALIAS: &str = "backups";

/// Lines that consist of a name, a space and a value.
struct Facts(String);

impl Facts {
    fn all(&self, name: &str) -> BTreeSet<&str> {
        self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).gather()
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.all(name).into_iter().find(|value| !value.is_empty())
    }
}

/// Returns the plan's line. `login` has the form `[USER@]HOST[:PORT]`.
pub(super) async fn prepare(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
    login: &str,
    path: &Path,
    secrets: &mut Secrets,
) -> Result<String, CommandError> {
    let refusal = |cause: String, advice: &str| {
        CommandError::unchanged(
            &codes::BACKUP_FILE,
            format!("the backup node cannot use ssh://{login}{}", path.display()),
        )
        .cause(cause)
        .next(format!("{advice}\nhelp backup enable"))
    };
    let configured = Facts(run_here(session, inventory, r#"ssh -G "ssh://$1""#, login).await?);
    let names = [configured.get("host"), configured.get("hostname")];
    let is_named = |address: &HostAddress| names.contains(&Some(address.as_str()));
    let registered = inventory
        .hosts
        .iter()
        .find(|(address, host)| is_named(address) || host.ssh_alias.as_ref().is_some_and(is_named));
    let registered = registered.map(|(address, _)| address);
    let inventory_dir = std::path::absolute(session.store.dir()).unwrap_or_default();
    let facts =
        run(login, SURVEY, vec![path.display().to_string(), inventory_dir.display().to_string()]).await;
    let facts = Facts(facts.map_err(|error| {
        refusal(error.to_string(), "register that host, or let ssh log in there without a question")
    })?);
    let is_same_machine = |address: &HostAddress| {
        registered == Some(address)
            || facts.get("address") == Some(address.as_str())
            || (inventory.hosts.get(address).and_then(|host| host.machine_id.as_deref()))
                .is_some_and(|id| facts.get("machine") == Some(id))
    };
    let mut servers = inventory.clusters.values().flat_map(|cluster| &cluster.servers);
    let has_server = servers.any(|server| is_same_machine(&server.address.host));
    let own_machine = run_here(session, inventory, r#"cat "$1" || true"#, "/etc/machine-id").await?;
    if let Some(reason) = objection(&facts, has_server, own_machine.trim()) {
        return Err(refusal(reason, OTHER_PLACE));
    }
    let address = inventory.host_of(node).unwrap_or_else(this_machine);
    let node_host = observe::open(&session.fleet, inventory, &address).await.map_err(host_error)?;
    let found = node_host.run(Script::new("look for ssh", "command -v ssh", &[], STEP_LIMIT)).await;
    if found.map_err(host_error)?.status != 0 {
        return Err(refusal(
            format!("{address} has no ssh"),
            "install OpenSSH's client there, or name another host with --on",
        ));
    }

    // The admin machine may reach a registered host through a public address or a forwarded port.
    let (target, port) = match registered {
        Some(address) => (Some(address.as_str()), facts.get("port")),
        None => (configured.get("hostname"), configured.get("port")),
    };
    let (Some(user), Some(target), Some(port), Some(cluster)) =
        (facts.get("user"), target, port, inventory.clusters.get(node.cluster()))
    else {
        return Err(refusal("its user and address are unknown".into(), OTHER_PLACE));
    };
    // A node on another host gets a new key, because the former host may still have the old one.
    // So does another gate, because a key can have only one entry.
    let purpose =
        Some(format!("{user}@{target}:{port} from {address} for {} in {}", cluster.id, path.display()));
    if secrets.prepared_for != purpose {
        let pair = run_here(session, inventory, NEW_KEY, &comment(cluster.id)).await?;
        let (public, private) =
            pair.split_once('\n').ok_or_else(|| CommandError::bug("ssh-keygen made no key"))?;
        secrets.files = BTreeMap::from([
            (PUBLIC_KEY.to_owned(), public.to_owned()),
            (SSH_KEY_VARIABLE.to_owned(), private.to_owned()),
        ]);
        secrets.prepared_for = purpose;
    }
    let known_hosts = Vec::from_iter(facts.all("key").iter().map(|key| format!("{HOST_KEY_ALIAS} {key}\n")));
    secrets.environment.clear();
    secrets.files.insert(SSH_KNOWN_HOSTS_VARIABLE.to_owned(), known_hosts.concat());
    secrets.files.insert(SSH_CONFIG_VARIABLE.to_owned(), ssh_config(user, target, port));
    secrets.environment.insert(SSH_GATE_VARIABLE.to_owned(), path.display().to_string());
    Ok(format!(
        "the backup node gets its own SSH key, with which it can reach only the backups of {user} on {target}"
    ))
}

/// Returns the reason why a host cannot be the place. `own_machine` is the id of the admin machine.
fn objection(facts: &Facts, has_server: bool, own_machine: &str) -> Option<String> {
    Some(if has_server {
        "that host runs a server, and a backup node must have no SSH key to a server".into()
    } else if facts.get("inventory").is_some() && facts.get("machine").unwrap_or_default() == own_machine {
        "that login can read this inventory, and a backup node must have no access to the authority".into()
    } else if facts.get("home_type") == Some("nfs") {
        "that user's home directory is on NFS, so other hosts would accept the node's key too".into()
    } else if let Some(root) = facts.get("root") {
        format!("it is in {root}, the directory of the nodes, where destroy removes files")
    } else if facts.get("writable").is_none() {
        format!("{} may not write there", facts.get("user").unwrap_or("the login user"))
    } else if facts.get("key").is_none() {
        "that host has neither public host keys in /etc/ssh nor ssh-keyscan".into()
    } else {
        return None;
    })
}

/// Returns the node's ssh configuration, which replaces the user's and the system's configuration files.
fn ssh_config(user: &str, target: &str, port: &str) -> String {
    format!(
        "HostName {}\nPort {port}\nUser \"{user}\"\n\
         IdentitiesOnly yes\nIdentityAgent none\n\
         GlobalKnownHostsFile /dev/null\nHostKeyAlias {HOST_KEY_ALIAS}\n\
         StrictHostKeyChecking yes\nCheckHostIP no\nUpdateHostKeys no\nLogLevel ERROR\n",
        target.replace('%', "%%")
    )
}

/// The comment identifies a cluster's keys even on an admin machine that lacks the secrets.
fn comment(cluster: ClusterId) -> String {
    format!("dkc-backup-{cluster}")
}

/// Returns the line for `authorized_keys`, and its gate's file below the home directory or an empty name.
fn entry(secrets: &Secrets) -> Option<[String; 2]> {
    let key = secrets.files.get(PUBLIC_KEY)?;
    if !secrets.environment.contains_key(SSH_GATE_VARIABLE) {
        return Some([format!("restrict {key}"), String::new()]);
    }
    let digest = hex::encode(&<sha2::Sha256 as sha2::Digest>::digest(key)[..4]);
    let gate = format!(".ssh/{}-{digest}", key.split_whitespace().last()?);
    Some([format!("restrict,command=\"exec /bin/sh ~/{gate}\" {key}"), gate])
}

pub(super) async fn authorise(login: &str, secrets: &Secrets) -> Result<(), CommandError> {
    let failure = |cause: String| {
        CommandError::new(
            &codes::BACKUP_FILE,
            format!("the backup node's key cannot be authorised on {login}"),
        )
        .cause(cause)
        .next(remedy::repeat("run backup enable again"))
    };
    let [line, gate] =
        entry(secrets).ok_or_else(|| failure("this inventory does not have the key".into()))?;
    let script = secrets.environment.get(SSH_GATE_VARIABLE).map(|place| gate_script(Path::new(place)));
    run(login, AUTHORIZED_KEYS, vec!["add".into(), line, gate, script.unwrap_or_default()])
        .await
        .map(drop)
        .map_err(|error| failure(error.to_string()))
}

pub(super) async fn withdraw(
    login: &str,
    cluster: ClusterId,
    kept: Option<&Secrets>,
) -> Result<(), CommandError> {
    let [line, gate] = kept.and_then(entry).unwrap_or_default();
    let arguments = vec!["remove".into(), line, gate, comment(cluster)];
    run(login, AUTHORIZED_KEYS, arguments).await.map(drop).map_err(|error| {
        let message =
            format!("the old key {} is still in ~/.ssh/authorized_keys on {login}", comment(cluster));
        CommandError::new(&codes::BACKUP_FILE, message).cause(error.to_string()).next("remove its line there")
    })
}

/// Runs a script through the login with which the operator reads the backups.
async fn run(login: &str, script: &'static str, arguments: Vec<String>) -> io::Result<String> {
    let login = login.to_owned();
    tokio::task::spawn_blocking(move || run_on_host(&login, script, &arguments))
        .await
        .map_err(io::Error::other)?
}

async fn run_here(
    session: &Session,
    inventory: &Inventory,
    script: &str,
    argument: &str,
) -> Result<String, CommandError> {
    let here = observe::open(&session.fleet, inventory, &this_machine()).await.map_err(host_error)?;
    let output = here.must(Script::new("prepare the SSH key", script, &[argument], STEP_LIMIT)).await;
    Ok(output.map_err(host_error)?.text())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_host_that_would_give_control_of_the_cluster_is_refused() {
        let check = |more: &str, has_server: bool, want: &str| {
            let facts = Facts(format!("user ann\nwritable yes\nkey ssh-ed25519 A\n{more}"));
            let reason = objection(&facts, has_server, "admin").unwrap_or_else(|| "accepted".into());
            assert!(reason.contains(want), "{more}: {reason}");
        };
        check("machine nas\ninventory yes", false, "accepted");
        check("machine nas", true, "runs a server");
        check("machine admin\ninventory yes", false, "authority");
        check("home_type nfs", false, "NFS");
        check("root /var/lib/dkc", false, "destroy");
    }

    #[test]
    fn only_the_keys_of_one_cluster_are_added_and_withdrawn() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".ssh/authorized_keys");
        let check = |arguments: &[&str], want: &str| {
            let mut shell = Command::new("sh");
            shell.env("HOME", home.path()).args(["-c", AUTHORIZED_KEYS, "dkc"]).args(arguments);
            assert!(shell.status().unwrap().success());
            assert_eq!(fs::read_to_string(&file).unwrap(), want);
        };
        check(&["add", "old c0", ".ssh/c0-old", "old"], "old c0\n");
        fs::write(&file, "old c0\n\nkey ann").unwrap();
        check(&["add", "new c0", ".ssh/c0-new", "new"], "old c0\n\nkey ann\nnew c0\n");
        check(&["add", "new c0", ".ssh/c0-new", "new"], "old c0\n\nkey ann\nnew c0\n");
        check(&["remove", "new c0", ".ssh/c0-new", "c0"], "\nkey ann\nnew c0\n");
        let gate = |name: &str| fs::read_to_string(home.path().join(".ssh").join(name)).ok();
        assert_eq!((gate("c0-old"), gate("c0-new")), (None, Some("new".into())));
        check(&["remove", "", "", "c0"], "\nkey ann\n");
        assert_eq!(gate("c0-new"), None);
    }
}
