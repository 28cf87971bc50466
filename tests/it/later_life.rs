//! Tests what happens to a cluster in its second year: disks move, hosts are renamed, and keys get lost.

use std::fs;

use crate::loopback::Loopback;
use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;

#[track_caller]
fn confirmed(loopback: &Loopback, line: &str) {
    let plan = loopback.exits(&format!("{line} --yes"), 5);
    let word = plan.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect("the word");
    loopback.ok(&format!("{line} --confirm {word}"));
}

#[test]
fn a_lost_authority_is_replaced_after_a_confirmation_word() {
    let (loopback, _) = Loopback::bootstrapped();
    loopback.ok("data set kept yes");
    let anchors = || fs::read_to_string(loopback.dir("c0-1").join("tls/ca.pem")).unwrap();
    let old = anchors();
    fs::remove_dir_all(loopback.stage.inventory().join("authority")).unwrap();
    assert!(loopback.exits("tls rotate --yes", 4).contains("tls rotate -n c0 --ca"));
    confirmed(&loopback, "tls rotate -n c0 --ca");
    assert!(!anchors().contains(&old));
    loopback.ok("deploy --dry-run --exit-code");
    loopback.dkc("restart all --dry-run").ok().says("add --rolling").says("restart slave --id 0");
    loopback.ok("restart cluster -n c0 --rolling --yes");
    loopback.wait_until_running();
    loopback.dkc("data get kept").ok().says("yes");
}

#[test]
fn the_nodes_of_a_host_move_to_another_directory_and_back() {
    let loopback = Loopback::running(1);
    loopback.ok("data set kept yes");
    let (old, new) = (loopback.data(), loopback.stage.state().join("new"));
    fs::create_dir(&new).unwrap();
    fs::write(new.join("foreign"), "").unwrap();
    let line = |dir: &str| format!("deploy 127.0.0.1 --data-dir {dir} --yes");
    loopback.exits(&line(new.to_str().unwrap()), 4);
    loopback.exits(&line(&format!("{old}/below")), 4);
    fs::remove_file(new.join("foreign")).unwrap();
    for (dir, left) in [(new.to_str().unwrap(), old.as_str()), (&old, new.to_str().unwrap())] {
        loopback.ok(&line(dir));
        let names = Vec::from_iter(fs::read_dir(left).unwrap().map(|entry| entry.unwrap().file_name()));
        assert!(names.iter().all(|name| !name.to_string_lossy().starts_with("c0-")), "{names:?}");
        loopback.dkc("data get kept").ok().says("yes");
        loopback.dkc(&line(dir)).ok().says("already uses");
        loopback.ok("deploy --dry-run --exit-code");
    }
}

#[test]
fn a_deleted_directory_of_certificates_is_made_again() {
    let loopback = Loopback::running(3);
    loopback.kill_node("c0-1");
    fs::remove_dir_all(loopback.dir("c0-1").join("tls")).unwrap();
    loopback.dkc("status c0").says("deploy -n c0 --config-only");
    loopback.ok("--yes -c 'deploy -n c0 --config-only; start c0'");
}

#[test]
fn a_node_directory_that_became_a_link_is_repaired_by_deploy() {
    let loopback = Loopback::running(1);
    loopback.ok("--yes -c 'data set kept yes; stop c0'");
    let elsewhere = loopback.stage.state().join("elsewhere");
    fs::rename(loopback.dir("c0-0"), &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, loopback.dir("c0-0")).unwrap();
    loopback.ok("--yes -c 'deploy c0; start c0'");
    loopback.dkc("data get kept").ok().says("yes");
    loopback.ok("stop c0 --yes");
}

#[test]
fn a_node_whose_files_in_run_were_deleted_can_be_restarted() {
    let loopback = Loopback::running(1);
    let pid = loopback.pid(0);
    fs::read_dir(loopback.dir("c0-0").join("run"))
        .unwrap()
        .for_each(|it| fs::remove_file(it.unwrap().path()).unwrap());
    loopback.dkc("status c0").says("runs and does not answer").never_says("is stopped");
    loopback.ok("--yes -c 'stop c0; start c0'");
    assert_ne!(loopback.pid(0), pid);
}

#[test]
fn the_newest_hold_is_kept_outside_the_file_that_its_release_reads() {
    let loopback = Loopback::registered(1);
    let file = loopback.stage.inventory().join("inventory.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("version: 2", "version: 1")).unwrap();
    let is_held = || loopback.ok("show config -c c0 hold_formats -o json").contains(r#""value": "0.4.0""#);
    loopback.ok("modify config -c c0 hold_formats=0.4.0");
    loopback.ok("modify config -c c0 log_level=debug");
    assert!(is_held() && !fs::read_to_string(file).unwrap().contains("hold_formats"));
    loopback.ok("modify config -c c0 --reset hold_formats");
    assert!(!is_held());
    loopback.ok("undo --yes");
    assert!(is_held());
}

#[test]
#[ignore = "needs root for a lab"]
fn a_system_service_moves_to_another_directory_and_its_disk_to_another_host() {
    let lab = Lab::up(2, &[1, 2]);
    for host in ["h1", "h2"] {
        lab.sh(
            host,
            "echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc && chmod 440 /etc/sudoers.d/dkc",
        )
        .ok();
    }
    lab.dkc("launch c0 dkc@10.77.0.11 --no-slaves --accept-new --yes").ok();
    lab.dkc("data set kept yes").ok();
    lab.sh("h1", "install -d -o dkc -g dkc /srv/disk").ok();
    lab.dkc("deploy c0 --data-dir /srv/disk --yes").ok();
    lab.sh("h1", "systemctl cat dkcd@c0-0; ls /var/lib/dkc").ok().says("/srv/disk/c0-0").never_says("gone");
    lab.dkc("stop c0 --yes").ok();

    // No user or group on the new host has the numbers of the files.
    let disk = |host| lab.path_on(host, "/srv").display().to_string();
    assert!(
        std::process::Command::new("cp")
            .args(["-a", &(disk("h1") + "/disk"), &disk("h2")])
            .status()
            .unwrap()
            .success()
    );
    lab.sh("h2", "chown -R -h 4711:4712 /srv/disk").ok();
    lab.dkc("--yes -c 'modify host 10.77.0.11 --address 10.77.0.12; trust update 10.77.0.12'").ok();
    lab.dkc("start c0 --yes").exits(4).says("deploy 10.77.0.12");
    lab.dkc("--yes -c 'deploy c0; start c0'").ok();
    lab.sh("h2", "systemctl show -p User -p UnitFileState dkcd@c0-0").says("User=dkc-c0-").says("=enabled");
    lab.dkc("data get kept").ok().says("yes");
}

#[test]
#[ignore = "needs root for a lab"]
fn all_hosts_get_new_names_after_the_old_ones_are_gone() {
    let lab = Lab::up(3, &[]);
    preinstall_on(&lab, &["h1", "h2", "h3"]);
    lab.dkc("launch c0 dkc@h1 dkc@h2 dkc@h3 --network ssh --no-slaves --accept-new --yes").ok();
    lab.dkc("--yes -c 'data set kept yes; stop c0; start c0'").ok();
    for host in ["admin", "h1", "h2", "h3"] {
        lab.sh(host, r#"names=$(sed 's/\bh\([1-3]\)\b/db\1/g' /etc/hosts) && echo "$names" > /etc/hosts"#)
            .ok();
    }
    lab.dkc("modify host h1 h2 h3 --address db1,db2,db3").ok();
    lab.dkc("deploy c0 --config-only --yes").ok();
    lab.wait_until_running();
    lab.dkc("data get kept").ok().says("yes");
}

#[test]
#[ignore = "needs root for a lab"]
fn unreadable_or_swapped_data_is_not_called_lost() {
    let lab = Lab::up(3, &[]);
    preinstall_on(&lab, &["h1", "h2", "h3"]);
    lab.dkc("launch c0 dkc@10.77.0.11 dkc@10.77.0.12 dkc@10.77.0.13 --no-slaves --accept-new --yes").ok();
    lab.dkc("--yes -c 'data set kept yes; stop c0'").ok();
    lab.sh("h1", "chown -R 0:0 /var/lib/dkc/c0-0/data && chmod 700 /var/lib/dkc/c0-0/data").ok();
    lab.dkc("status c0").never_says("lost its data");
    lab.dkc("start c0 --yes").exits(4).says("chown -R");
    lab.sh("h1", "chown -R dkc: /var/lib/dkc/c0-0/data").ok();

    for (from, node, to) in [("h2", "c0-1", "h3"), ("h3", "c0-2", "h2")] {
        let (from, to) =
            (lab.path_on(from, &format!("/var/lib/dkc/{node}")), lab.path_on(to, "/var/lib/dkc"));
        assert!(std::process::Command::new("mv").args([from, to]).status().unwrap().success());
    }
    let repair = "modify host 10.77.0.12 10.77.0.13 --address 10.77.0.13,10.77.0.12";
    lab.dkc("status c0").says(repair).never_says("lost its data");
    lab.dkc(&format!(
        "--yes -c '{repair}; trust update 10.77.0.12; trust update 10.77.0.13; deploy c0; start c0'"
    ))
    .ok();
    lab.dkc("data get kept").ok().says("yes");
}

#[test]
#[ignore = "needs root for a lab"]
fn hosts_that_have_swapped_their_addresses_serve_again() {
    let lab = Lab::up(3, &[]);
    preinstall_on(&lab, &["h1", "h2", "h3"]);
    lab.dkc("launch c0 dkc@10.77.0.11 dkc@10.77.0.12 dkc@10.77.0.13 --no-slaves --accept-new --yes").ok();
    lab.dkc("--yes -c 'data set kept yes; stop c0'").ok();
    for (host, old, new) in [("h2", 12, 13), ("h3", 13, 12)] {
        let line = format!("ip addr del 10.77.0.{old}/24 dev eth0 && ip addr add 10.77.0.{new}/24 dev eth0");
        lab.sh(host, &line).ok();
    }
    for host in ["admin", "h1"] {
        assert!(lab.in_network_of(host, "ip").args(["neigh", "flush", "all"]).status().unwrap().success());
    }
    lab.dkc("status c0").says("trust update 10.77.0.12").never_says("lost its data");
    lab.dkc("--yes -c 'trust update 10.77.0.12; trust update 10.77.0.13'").ok();
    let repair = "modify host 10.77.0.12 10.77.0.13 --address 10.77.0.13,10.77.0.12";
    lab.dkc("status c0").says(repair).never_says("lost its data");
    lab.dkc(&format!(
        "--yes -c '{repair}; trust update 10.77.0.12; trust update 10.77.0.13; deploy c0; start c0'"
    ))
    .ok();
    lab.dkc("data get kept").ok().says("yes");
}
