//! Tests hosts as a cloud provides them: an ordinary account, SSH through a translated address, and a private
//! network that the admin host cannot reach.

use std::fs;

use crate::support::Ran;
use crate::support::lab::Lab;
use crate::support::program::preinstall;

/// The data directory of an account that cannot write to `/var/lib`.
const DATA: &str = "/home/cloud-user/.local/share/dkc";

/// Puts the program on these hosts, so that the next command has nothing to upload.
pub fn preinstall_on(lab: &Lab, hosts: &[&str]) {
    for host in hosts {
        lab.run(&["as", "cloud-user", host, "mkdir", "-p", DATA]).ok();
        preinstall(&lab.path_on(host, DATA));
    }
}

fn write_on_admin(lab: &Lab, path: &str, text: &str) {
    fs::write(lab.path_on("admin", path), text).expect("written");
}

#[test]
#[ignore = "needs root for a lab"]
fn new_hosts_are_named_as_for_ssh() {
    let lab = Lab::up_strict_cloud(3);
    only_ssh_to_a_public_address_gets_in(&lab);
    hosts_are_checked_and_planned_in_every_form(&lab);
    aliases_that_differ_only_in_their_port_are_three_hosts(&lab);
    lab.reset_admin();
    a_launch_behind_nat_pins_the_key_after_a_dry_run(&lab);
    further_hosts_get_the_login_of_the_cluster_or_of_their_alias(&lab);
}

fn only_ssh_to_a_public_address_gets_in(lab: &Lab) {
    let ssh = "ssh -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
    lab.sh("admin", &format!("{ssh} h1 ip address")).ok().says("10.77.0.11").never_says("198.51.100.11");
    lab.sh("admin", &format!("{ssh} dkc@h1 true")).exits(255).says("Permission denied");
    lab.sh("admin", &format!("{ssh} -o ConnectTimeout=1 cloud-user@10.77.0.11 true")).exits(255);
}

/// Plans a cluster, and asserts that it has a server at the private address of each host.
#[track_caller]
fn plan_three_servers(lab: &Lab, hosts: &str) -> Ran {
    let plan = lab.dkc(&format!("launch c0 {hosts} --no-slaves --accept-new --dry-run --long")).ok();
    (1..=3).fold(plan.says("creates c0: 3 servers"), |plan, host| plan.says(&format!("10.77.0.1{host}")))
}

fn hosts_are_checked_and_planned_in_every_form(lab: &Lab) {
    let checked = lab.dkc("check host h[1-3] --accept-new --long").ok().stdout;
    assert_eq!(checked.matches("as cloud-user, over SSH").count(), 3, "{checked}");
    let hosts = "h1\ncloud-user@198.51.100.12\nssh://cloud-user@198.51.100.13:22\n";
    write_on_admin(lab, "/root/hosts", hosts);
    plan_three_servers(lab, "--hosts-file /root/hosts --data-dir /data/dkc").says("/data/dkc/c0-2");
    write_on_admin(lab, "/root/.ssh/config", "User nobody\n");
    lab.dkc("launch c0 h1 --accept-new --dry-run").exits(7).says("tried the users nobody, dkc");
    lab.dkc("list host").ok().prints("");
}

/// Vagrant and home routers forward one port to each machine.
fn aliases_that_differ_only_in_their_port_are_three_hosts(lab: &Lab) {
    let (mut rules, mut config) = (String::new(), String::new());
    for host in 1..=3 {
        let port = format!("ip daddr 198.51.100.99 tcp dport 220{host}");
        rules += &format!("insert rule ip cloud firewall {port} accept\n");
        rules += &format!("insert rule ip cloud public {port} dnat to 10.77.0.1{host}:22\n");
        config += &format!("Host vm{host}\n HostName 198.51.100.99\n Port 220{host}\n User cloud-user\n");
    }
    lab.on("admin", &["nft", &rules]).ok();
    write_on_admin(lab, "/root/.ssh/config", &config);
    plan_three_servers(lab, "vm1 vm2 vm3");
}

fn a_launch_behind_nat_pins_the_key_after_a_dry_run(lab: &Lab) {
    preinstall_on(lab, &["h1"]);
    lab.sh("admin", "mv /root/.ssh/id_ed25519 /root/cloud.pem").ok();
    let launch = "launch c0 198.51.100.11 --user cloud-user --ssh-key /root/cloud.pem --zone a --no-slaves";
    let mut shell = lab.terminal(&[]);
    shell.prompt();
    for (option, want) in [("--dry-run", "creates c0: 1 server"), ("", "c0: running")] {
        let seen = shell.run(&format!("{launch} {option}"), || "y".into());
        assert!(seen.contains(want), "{seen}");
    }
    shell.line("quit").ends();
    lab.dkc("show host").ok().says("SHA256:");
    lab.dkc("status").ok().says("c0 is serving").says("10.77.0.11:8020");
    // The pinned key shows that this address leads to another machine.
    lab.dkc("-c 'modify host 10.77.0.11 --ssh-address 198.51.100.12; exec 10.77.0.11 -- true'")
        .exits(7)
        .says("has changed");
    lab.dkc("-c 'undo; exec 10.77.0.11 -- true; undo'").ok();
    lab.dkc("-c 'modify host 10.77.0.11 --ssh-address 198.51.100.11; exec 10.77.0.11 -- true'").ok();
    lab.dkc("show host").ok().says("ssh_address: 198.51.100.11").says("ssh_key: /root/cloud.pem");
}

/// On a terminal, a wrong login would ask for a password.
fn further_hosts_get_the_login_of_the_cluster_or_of_their_alias(lab: &Lab) {
    let alias = "Host db2\n HostName 198.51.100.12\n User cloud-user\n IdentityFile /root/cloud.pem\n";
    write_on_admin(lab, "/root/.ssh/config", alias);
    for line in ["replace 198.51.100.11 h2", "grow h2", "grow cloud-user@h2", "grow c0 db2"] {
        let mut shell = lab.terminal(&[]);
        let seen = shell.prompt().run(&format!("{line} --dry-run"), || "y".into());
        assert!(seen.contains("c0-1: install, start") && seen.contains("10.77.0.12"), "{line}: {seen}");
        shell.line("quit").ends();
    }
    lab.dkc("grow -n c0 cloud-user@h2 --accept-new --stage")
        .ok()
        .says("grow by 10.77.0.12:8020")
        .says("pinned host key");
    lab.dkc("plan show").ok().says("joins");
}

/// Takes the README's cluster through the rest of its life. It has servers on h1, h3 and h5, and a slave on
/// h4. The host h6 is unused.
pub fn operate_and_destroy(lab: &Lab) {
    lab.dkc("--yes -c 'grow c0 h6 --accept-new; restart h6; logs h6; status'")
        .ok()
        .says("c0: running, 4 servers")
        .says("10.77.0.16:8020");
    a_key_comes_back_from_a_backup_on_another_host(lab);
    descriptions_match_the_cluster(lab);
    a_colleague_takes_over_and_shrinks(lab);
    let destroy = "destroy cluster -n c0 --with-slaves";
    let plan = lab.dkc(&format!("{destroy} --dry-run")).ok().stdout;
    let word = plan.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect(&plan);
    let nodes = [("h1", "c0-0"), ("h3", "c0-2"), ("h4", "c0-slave0"), ("h5", "c0-3")];
    let installed = || nodes.map(|(host, node)| lab.path_on(host, DATA).join(node).exists());
    assert_eq!(installed(), [true; 4]);
    lab.dkc(&format!("{destroy} --confirm {word}")).ok();
    assert_eq!(installed(), [false; 4]);
}

fn a_key_comes_back_from_a_backup_on_another_host(lab: &Lab) {
    let place = "ssh://h2/data/backups";
    let commands = [
        "data set -n c0 --namespace default saved before",
        &format!("backup create -n c0 --to {place} --unencrypted"),
        "data set -n c0 --namespace default saved after",
    ];
    lab.dkc(&format!("--yes -c '{}'", commands.join("; "))).ok();
    assert!(lab.path_on("h2", "/data/backups").exists());
    let backup = format!("--from {place} --backup latest");
    lab.dkc(&format!("restore -n c1 {backup} h2:8030 --dry-run --long")).ok().says("10.77.0.12");
    lab.dkc(&format!("restore -n c0 {backup} --into-live --key saved --yes")).ok();
    lab.dkc("data print -n c0 --namespace default saved").ok().says("before");
}

fn descriptions_match_the_cluster(lab: &Lab) {
    write_on_admin(lab, "/root/printed.yaml", &lab.dkc("show cluster c0 --spec").ok().stdout);
    let named = "{cluster: c0, servers: [h1, h3, h5, 'h6:8020'],
        slaves: [{host: h4, pairs: [{protocol: memcache}, {protocol: redis, one_slot: true}]}]}";
    write_on_admin(lab, "/root/named.yaml", named);
    lab.dkc("apply /root/printed.yaml --dry-run --exit-code").ok();
    lab.dkc("apply /root/named.yaml --dry-run --exit-code").ok();
    // A CI job has only the description.
    lab.dkc("--inventory /root/job apply /root/printed.yaml --dry-run --exit-code").ok();
}

fn a_colleague_takes_over_and_shrinks(lab: &Lab) {
    let colleague = |line: &str| lab.dkc(&format!("--inventory /root/colleague {line}"));
    colleague("fetch --follow --accept-new h1").ok();
    let description = "show cluster c0 --spec";
    // Each operator decides whether to accept new keys.
    let settings = |ran: Ran| ran.ok().stdout.replace("    accept_new: true\n", "");
    assert_eq!(settings(colleague(description)), settings(lab.dkc(description)));
    colleague("--yes -c 'deploy --dry-run --exit-code; shrink c0 h6'").ok().says("c0: running, 3 servers");
    lab.dkc("fetch").ok().says("No.4 was removed");
    // Commands that only edit the inventory know the names too.
    colleague("-c 'register cluster -n c1 h3:8030; register slave -n c1 --id 1 --host h1'").ok();
    colleague("-c 'modify slave --id 1 --host h5; show slave --id 1'").ok().says("10.77.0.15");
    colleague("show cluster c1").ok().says("10.77.0.13");
}
