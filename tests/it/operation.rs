//! Tests changes between an operation's plan and its end, on local nodes. The ring or the inventory changes
//! while the operator reviews the plan, or before an unfinished operation is resumed.

use crate::kill_and_resume::kill_after_one_more_step;
use crate::loopback::Loopback;
use crate::support::shared::free_port;

#[test]
fn a_ring_that_changed_during_the_confirmation_is_not_touched() {
    let loopback = Loopback::running(2);
    let mut terminal = loopback.prompt();
    terminal.line("restart cluster -n c0").expect("Apply? [y/N]");
    loopback.ok("ring suspendmerge -n c0 --yes");
    loopback.ok("ring serviceout -n c0 --no 1 --yes");
    terminal.line("y").expect("DKC-E0602").expect("nothing changed").prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
    // A new plan uses the current ring.
    loopback.ok("ring servicein -n c0 --no 1 --yes");
    loopback.ok("status cluster --short");
}

#[test]
fn an_authority_is_created_only_after_confirmation_and_never_again_after_bootstrap() {
    let loopback = Loopback::registered(1);
    let authority = loopback.stage.inventory().join("authority/c0");
    let mut terminal = loopback.prompt();
    let creation = "create the certificate authority of c0";
    terminal.line("deploy").expect("create a certificate authority for c0").expect("Apply? [y/N]");
    terminal.line("n").expect("Nothing changed.").prompt().line("quit");
    terminal.ends();
    assert!(loopback.exits("deploy --dry-run", 0).contains(creation));
    assert!(!authority.exists(), "made although nobody said yes");
    loopback.ok("deploy --yes");
    loopback.ok("start cluster -n c0 --yes");

    let trusted = std::fs::read_to_string(authority.join("ca.pem")).expect("the authority");
    std::fs::remove_file(authority.join("ca.key")).expect("removed");
    // A plan that needs no certificate needs no authority.
    assert!(loopback.ok("deploy --yes").contains("nothing to do"));
    std::fs::remove_file(format!("{}/c0-0/tls/node.pem", loopback.data())).expect("removed");
    let refused = loopback.exits("deploy --yes", 4);
    assert!(refused.contains("DKC-E0450"), "{refused}");
    assert!(!authority.join("ca.key").exists(), "made again");
    assert_eq!(std::fs::read_to_string(authority.join("ca.pem")).expect("the authority"), trusted);
}

#[test]
fn after_any_other_change_an_unfinished_operation_is_replanned() {
    let loopback = Loopback::registered(1);
    let node = format!("{}/c0-0", loopback.data());
    let mut terminal = loopback.prompt();
    terminal.line("deploy").expect("Apply? [y/N]");
    // Meanwhile, another program puts foreign files where the node's directory should go.
    std::fs::create_dir_all(&node).expect("a directory");
    std::fs::write(format!("{node}/thesis.txt"), "years of work").expect("a file");
    terminal.line("y").expect("does not belong to this node").expect("resume op-").prompt().line("quit");
    terminal.ends();
    let text = terminal.text();
    let operation =
        text.rsplit("resume op-").next().map(|rest| format!("op-{}", &rest[..8])).expect("its name");
    std::fs::remove_dir_all(&node).expect("removed");

    let file = loopback.stage.inventory().join("inventory.yaml");
    let planned = std::fs::read_to_string(&file).expect("the inventory");
    std::fs::write(&file, planned.replacen("replicas: 1", "replicas: 2", 1)).expect("edited by hand");
    assert!(loopback.exits(&format!("resume {operation} --yes"), 6).contains("its content has changed"));
    std::fs::write(&file, planned).expect("edited back");

    loopback.ok("modify cluster -n c0 --config heartbeat_ms=60");
    let refused = loopback.exits(&format!("resume {operation} --yes"), 6);
    assert!(refused.contains("DKC-E0601"), "{refused}");
    assert!(!std::path::Path::new(&node).exists(), "nothing changed");
    // The nodes that were not deployed still need a deploy.
    loopback.exits("deploy --dry-run --exit-code", 10);
    loopback.ok("deploy --yes");
    loopback.exits("deploy --dry-run --exit-code", 0);
    let deployed = std::fs::read_to_string(format!("{node}/node.yaml")).expect("the configuration");
    assert!(deployed.contains("heartbeat_ms: 60"), "{deployed}");
}

#[test]
fn nothing_is_deployed_where_others_could_replace_it() {
    let loopback = Loopback::registered(1);
    let root = loopback.data();
    let mode = |mode: u32| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::set_permissions(&root, std::fs::Permissions::from_mode(mode)).expect("a mode");
    };
    std::fs::create_dir_all(&root).expect("a directory");
    for open_to_others in [0o777, 0o1777, 0o775] {
        mode(open_to_others);
        let refused = loopback.exits("deploy --yes", 4);
        assert!(refused.contains("is not safe: others may write there"), "{refused}");
        assert!(
            refused.contains("DKC-E0448") && refused.contains(&format!("chmod go-w {root}")),
            "{refused}"
        );
        assert!(std::fs::read_dir(&root).expect("there").next().is_none(), "something was written");
    }
    mode(0o755);
    loopback.ok("deploy --yes");
    // The check also covers a running node whose directory permissions were loosened later.
    mode(0o757);
    assert!(loopback.exits("check", 1).contains("is not safe"), "check is silent");
    loopback.exits("deploy --config-only --yes", 4);
    mode(0o755);
}

#[test]
fn autoscale_resumes_only_its_own_operation() {
    let loopback = Loopback::running(1);
    let spare = loopback.stage.state().join("spare").display().to_string();
    loopback.ok(&format!("register host --local --data-dir {spare} --group pool 127.0.0.2"));
    let resumed = |loopback: &Loopback| loopback.ok("audit list -o json").matches("resume op-").count();
    let grow = format!("autoscale -n c0 --min 2 --max 3 --spares @pool --port {} --once --yes", free_port());
    kill_after_one_more_step(&loopback, &grow).expect("a step");
    loopback.ok(&grow);
    assert_eq!(resumed(&loopback), 1);
    assert!(loopback.ok("list instance").contains("c0-1"));
    loopback.ok("status cluster --short");

    // An operator deliberately leaves an operation unfinished.
    kill_after_one_more_step(&loopback, "shrink -n c0 --no 1 --yes").expect("a step");
    loopback.run("autoscale -n c0 --min 1 --max 3 --spares @pool --once --yes");
    assert_eq!(resumed(&loopback), 1);
    assert!(loopback.ok("list instance").contains("c0-1"));
    let unit = include_str!("../../packaging/autoscale/dkc-autoscale@.service");
    assert!(!unit.contains("dkc resume"), "the unit resumes what it did not begin");
}
