//! Suggests the dkc equivalent when an operator types a command or setting of a predecessor system: K2HDKC,
//! CHMPX or the PAXOS shell.

use dkc_inventory::model::Inventory;

/// Pairs of a legacy command's first words, in lower case, and the dkc command to suggest. The first match
/// wins.
pub(crate) const REPLACEMENTS: &[(&str, &str)] = &[
    ("automerge", "modify config -c c0 automerge=off     (or on)"),
    ("wait_dependproc_pidfile", "modify config -c c0 before_start_pid_file=/run/app.pid"),
    ("wait_sec_after_dependproc_up", "modify config -c c0 before_start_pid_file_pause_s=15"),
    ("wait_sec_startup", "modify config -c c0 before_start_pause_s=10"),
    ("before_run_subprocess", "modify config -c c0 before_start_command='mount /data'"),
    ("interval_sec_for_loop", "modify config -c c0 restart_pause_s=10"),
    ("trycount_stop_subproc", "modify config -c c0 stop_max_s=120"),
    (
        "cluster-name",
        "modify cluster -n c0 --config prod     (a cluster names its group, not the other way round)",
    ),
    ("extdata-url", "userdata -n c0 --token FILE"),
    ("ctlport", "ring allstatus -n c0     (control goes over SSH, without a port)"),
    ("ini_conf_file", "show config -c c0     (deploy writes the file of each node)"),
    ("chmpx_ini_conf_file", "show config -c c0     (deploy writes the file of each node)"),
    ("subprocess_options", "show config -c c0     (deploy writes the file of each node)"),
    ("piddir", "modify host HOST --data-dir DIRECTORY"),
    ("service_pidfile", "modify host HOST --data-dir DIRECTORY"),
    ("subprocess_pidfile", "modify host HOST --data-dir DIRECTORY"),
    ("subprocess_user", "modify host HOST --user USER"),
    ("logdir", "logs -n c0"),
    ("service_logfile", "logs -n c0"),
    ("subprocess_logfile", "logs -n c0"),
    ("wait_sec_after_subprocess_up", "start cluster -n c0     (waits until the nodes are ready)"),
    ("add parameter", "modify config -n prod KEY=VALUE"),
    ("apply changes", "apply config -n NAME"),
    ("add", "grow -n c0 HOST:8020"),
    ("launch instance", "grow -n c0 HOST:8020"),
    ("delete instance", "shrink -n c0 --no 3"),
    ("restart instance", "restart cluster -n c0 --no 3"),
    ("detach configuration", "detach -n c0 --no 3"),
    ("attach configuration", "attach -n c0 --no 3"),
    ("restore backup", "launch cluster -n c1 --servers 3 --from @GROUP --backup NAME     (or restore)"),
    ("backup database", "backup create -n c0"),
    ("manage role", "token list -n c0"),
    ("create new role", "token issue -n c0"),
    ("user data", "userdata -n c0 --token FILE"),
    ("chmpxbench", "bench -n c0"),
    ("systemctl stop", "stop cluster -n c0"),
    ("systemctl", "start cluster -n c0"),
    ("paxos", "help"),
    ("set", "set output FORMAT, set timeout TIME, or for a key: data set -n c0 KEY VALUE"),
    ("create backup", "backup create -n c0"),
    (
        "create cluster",
        "launch cluster -n c0 --servers 3 --from @GROUP     (or register cluster, then deploy)",
    ),
    ("create configuration", "register config -n NAME KEY=VALUE"),
    ("create", "launch cluster, register cluster, register config or backup create"),
    ("delete backup", "backup delete NAME"),
    ("delete cluster", "destroy cluster -n c0"),
    ("delete", "destroy cluster, destroy slave, unregister host or backup delete"),
    ("status node", "show instance     (or status cluster --long)"),
    ("openstack", "launch cluster -n c0 --servers 3 --from @GROUP"),
    ("trove", "launch cluster -n c0 --servers 3 --from @GROUP"),
    ("chmpxlinetool", "ring allstatus -n c0"),
    ("k2hdkclinetool", "data -n c0"),
    ("chmpx", "start slave --id 0"),
    ("print", "data print -n c0 KEY"),
];

/// The cluster name in [`REPLACEMENTS`].
const EXAMPLE_CLUSTER: &str = " c0";

/// Like [`advice`], but names the operator's cluster. With several clusters it leaves a placeholder, because
/// a guess could be the wrong one. A command that creates a cluster also gets the placeholder.
pub(crate) fn advice_for(words: &[String], inventory: &Inventory) -> Option<String> {
    let advice = advice(words)?;
    let names: Vec<String> = inventory.clusters.keys().map(|item| item.to_string()).collect();
    Some(match &names[..] {
        [] => advice.to_owned(),
        [only] if !advice.starts_with("launch") => advice.replace(EXAMPLE_CLUSTER, &format!(" {only}")),
        _ => advice.replace(EXAMPLE_CLUSTER, " NAME"),
    })
}

/// Returns the dkc command to suggest for a line that begins with a legacy command or setting.
pub(crate) fn advice(words: &[String]) -> Option<&'static str> {
    let typed: Vec<String> =
        words.iter().skip_while(|word| *word == "sudo").map(|word| word.to_lowercase()).collect();
    let begins = |known: &&(&str, &str)| {
        known.0.split(' ').enumerate().all(|(at, word)| {
            typed.get(at).is_some_and(|typed| typed.split('=').next().is_some_and(|name| name.trim() == word))
        })
    };
    REPLACEMENTS.iter().find(begins).map(|(_, alternative)| *alternative)
}
