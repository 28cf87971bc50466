//! Tests that `fetch` rebuilds a working inventory from the data on the nodes, and that dkc records the
//! facts about hosts which it needs for that.

use crate::loopback::Loopback;
use crate::support::lab::Lab;
use crate::support::program::preinstall;
use crate::support::{STATE_WAIT_MAX, wait_for};

const ROOT: &str = "/home/cloud-user/.local/share/dkc";

#[test]
fn an_inventory_that_was_lost_is_rebuilt_and_works() {
    let loopback = Loopback::registered(2);
    loopback.ok("modify cluster -n c0 --config log_level=warn");
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("data set -n c0 k v");
    let authority = loopback.stage.inventory().join("authority");
    let kept = loopback.stage.state().join("kept-authority");
    std::fs::rename(&authority, &kept).expect("moved");
    let shown = loopback.ok("show cluster c0");
    std::fs::remove_dir_all(loopback.stage.inventory()).expect("it was there");
    std::fs::create_dir(loopback.stage.inventory()).expect("made");
    std::fs::write(loopback.stage.inventory().join(".supervised"), "").expect("written");
    assert!(loopback.ok("list cluster").is_empty(), "it is lost");

    let fetch = format!("fetch --local --data-dir {} 127.0.0.1", loopback.data());
    loopback.exits(&format!("{fetch} --dry-run --exit-code"), 10);
    assert!(loopback.ok("list cluster").is_empty(), "a dry run writes nothing");
    let output = loopback.ok(&fetch);
    assert!(
        output.contains("c0-0") && output.contains("running") && output.contains("authority"),
        "{output}"
    );
    assert_eq!(loopback.ok("show cluster c0"), shown);
    assert!(loopback.ok(&fetch).contains("already up to date"));
    assert!(loopback.ok("data print -n c0 k").contains("\"v\""));
    // Without the authority's key, every command works that needs no new certificate.
    loopback.ok("deploy --dry-run --exit-code");
    std::fs::rename(&kept, &authority).expect("moved back");
    assert!(loopback.ok("status --drift --exit-code").contains("no drift"));
    loopback.ok("status cluster --short");
}

#[test]
#[ignore = "needs root for a lab"]
fn hosts_behind_nat_are_recorded_and_found_again() {
    let lab = Lab::up_strict_cloud(2);
    for host in ["h1", "h2"] {
        lab.run(&["as", "cloud-user", host, "mkdir", "-p", ROOT]).ok();
        preinstall(&lab.path_on(host, ROOT));
    }
    lab.dkc("launch cluster -n c0 h1 --slaves h2 --accept-new --yes").ok().never_says("recorded the data");
    lab.dkc("modify host --zone b 10.77.0.12").ok();
    lab.dkc("register pair --id 0 --protocol redis --one-slot --listen 0.0.0.0:6380 --password").ok();
    lab.dkc("deploy --yes").ok();
    lab.dkc("tls show -n c0 -o json").ok().says("\"h2\"");
    a_colleague_gets_the_same_hosts(&lab);
    an_old_inventory_is_completed_by_its_next_change(&lab);
    a_server_below_a_mount_is_not_lost(&lab);
}

fn a_colleague_gets_the_same_hosts(lab: &Lab) {
    let colleague = |line: &str| lab.dkc(&format!("--inventory /tmp/colleague {line}"));
    let account = "useradd -m -p '*' bob && cp -r ~cloud-user/.ssh ~bob/ && chown -R bob ~bob/.ssh";
    lab.sh("h1", &format!("{account} && chmod 700 ~cloud-user")).ok();
    let advice = format!("fetch --follow --accept-new --data-dir {ROOT} cloud-user@h1");
    let refused = colleague("fetch --follow --accept-new bob@h1").exits(3);
    refused.says("looked in /home/bob/.local/share/dkc as bob").says(&advice);
    wait_for("the slave to be found", STATE_WAIT_MAX, || {
        colleague(&advice).ok().stdout.contains("c0-slave0").then_some(())
    });
    assert_eq!(colleague("show cluster --spec").ok().stdout, lab.dkc("show cluster --spec").ok().stdout);
    colleague("show host h2").ok().says(ROOT);
    let details = |dir: &str| {
        lab.sh("admin", &format!("grep -E ' (ssh_.*|machine_id):' {dir}/inventory.yaml")).ok().stdout
    };
    assert_eq!(details("/tmp/colleague"), details("/root/inventory"));
    lab.sh("admin", "cp -r /root/inventory/authority /tmp/colleague/").ok();
    colleague("deploy --dry-run --exit-code").ok();
}

fn an_old_inventory_is_completed_by_its_next_change(lab: &Lab) {
    let files = "/root/inventory/inventory.yaml";
    let read = || lab.sh("admin", &format!("grep -hv ^generation: {files}")).ok().stdout;
    let complete = read();
    lab.sh("admin", &format!("sed -i '/ data_dir:/d; / machine_id:/d' {files}")).ok();
    let old = read();
    lab.sh("h1", "install -d -o cloud-user /var/lib/dkc").ok();
    for line in [
        "data set -n c0 --namespace default k v",
        "status",
        "deploy --yes",
        "restart cluster -n c0 --dry-run",
    ] {
        lab.dkc(line).ok().never_says("lost its data");
    }
    assert_eq!(read(), old);
    lab.dkc("tls rotate -n c0 --overlap --yes").ok().says("recorded the data directory of 2 hosts");
    assert_eq!(read(), complete);
}

fn a_server_below_a_mount_is_not_lost(lab: &Lab) {
    // A server exits when it next misses one of its files. A pause keeps its port open.
    let pids =
        lab.sh("h1", &format!("cd {ROOT}/c0-0/run && head -n 1 dkcd.pid && echo && head -n 1 daemon.lock"));
    let pids = pids.ok().stdout.replace('\n', " ");
    lab.sh("h1", &format!("kill -STOP {pids}")).ok();
    lab.sh("h1", &format!("mount -t tmpfs -o mode=755,uid=2000 none {ROOT}")).ok();
    for line in ["status", "recover -n c0 --dry-run", "rescue -n c0 --no 0 --dry-run", "deploy --dry-run"] {
        let output = lab.dkc(line).says("answers on port 8020").says("unmount it");
        output.never_says("lost").never_says("destroy").never_says("another machine");
    }
    lab.dkc("destroy cluster -n c0 --with-slaves --dry-run").exits(4).says("unmount it");
    lab.sh("admin", "sed -i 's/machine_id: .*/machine_id: abcd/' /root/inventory/inventory.yaml").ok();
    lab.dkc("status").says("10.77.0.11 is another machine").never_says("10.77.0.12 is another machine");

    lab.sh("h1", &format!("kill -KILL {pids}")).ok();
    wait_for("the port to close", STATE_WAIT_MAX, || {
        lab.sh("h1", "ss -Hltn 'sport = :8020'").stdout.trim().is_empty().then_some(())
    });
    let start = "start cluster -n c0 --yes";
    for line in ["status", "recover -n c0 --dry-run", "rescue -n c0 --no 0 --dry-run", "deploy --yes", start]
    {
        lab.dkc(line).says("unmount a disk that covers it").never_says("lost").never_says("destroy");
    }
    lab.sh("h1", &format!("umount {ROOT}")).ok();
    lab.dkc(start).ok();
    lab.dkc("data print -n c0 --namespace default k").ok().prints("\"k\" => \"v\"");
}
