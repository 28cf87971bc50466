//! Tests `rescue`. A server that cannot read its data is rebuilt on its own host from the other servers, even
//! if the shell is killed after each step. The command is refused if the other servers lack some data.

use std::fs;
use std::time::Duration;

use crate::export::{content, records};
use crate::kill_and_resume::kill_after_each_step;
use crate::recover::{Ring, damage_the_log};
use crate::support::wait_for;

/// Returns three servers with records. The last server is damaged and has reported it.
fn damaged(damage: impl Fn(&Ring)) -> (Ring, String) {
    let ring = Ring::started(3);
    ring.import(&records());
    let before = now(&ring);
    ring.loopback.ok("stop cluster -n c0 --no 2 --yes");
    damage(&ring);
    let output = ring.loopback.exits("start cluster -n c0 --no 2 --yes", 8);
    assert!(output.contains("`dkc rescue` replaces it"), "{output}");
    (ring, before)
}

/// Returns all current records.
fn now(ring: &Ring) -> String {
    format!("{:#?}", content(&ring.exported()))
}

#[test]
fn a_rescue_killed_after_each_step_keeps_the_damaged_log_and_restores_the_server() {
    let (ring, before) = damaged(|ring| damage_the_log(ring, 2));
    let loopback = &ring.loopback;
    let healthy = loopback.exits("rescue -n c0 --no 1", 4);
    assert!(healthy.contains("DKC-E0473") && healthy.contains("replace -n c0 --no 1"), "{healthy}");
    let shown = loopback.run("status cluster -n c0");
    assert!(String::from_utf8_lossy(&shown.stdout).contains("the Raft log is damaged"), "{shown:?}");
    assert!(loopback.exits("check cluster -n c0", 1).contains("rescue -n c0 --no 2"));
    let taken = loopback.exits(&format!("rescue -n c0 --no 2 --port {}", loopback.port(2)), 4);
    assert!(taken.contains("DKC-E0446"), "{taken}");
    let plan = loopback.exits("rescue -n c0 --no 2 --dry-run --exit-code", 10);
    let kept = ring.dir(2);
    assert!(plan.contains(&format!("{} is kept as it is", kept.display())), "{plan}");
    assert!(!loopback.ok("show cluster c0").contains("No.: 3"), "a dry run registers nothing");

    let log = fs::read(kept.join("data/log/0000000000000001.seg")).expect("the damaged log");
    let steps = kill_after_each_step(loopback, "rescue -n c0 --no 2 --yes");
    assert!(steps > 10, "only {steps} steps");
    let state = loopback.ok("status cluster -n c0");
    assert!(state.contains("every tablet has 3 of 3 replicas; tolerates 1 failure"), "{state}");
    assert_eq!(now(&ring), before);
    assert!(fs::read(kept.join("data/log/0000000000000001.seg")).expect("it is kept") == log);
    assert_eq!(ring.started_again(2).0, Some(78), "the old server never returns");
    assert!(loopback.ok("rescue -n c0 --no 2").contains("nothing to do"));
    loopback.ok("deploy --dry-run --exit-code");
}

#[test]
fn a_repeated_rescue_continues_with_the_same_new_server() {
    let (ring, before) = damaged(|ring| {
        let state = ring.dir(2).join("data/state");
        let files =
            fs::read_dir(&state).expect("the state store").flatten().filter(|entry| entry.path().is_file());
        let mut count = 0;
        for file in files {
            fs::write(file.path(), "not what was written").expect("damaged");
            count += 1;
        }
        assert!(count > 0, "nothing was damaged");
    });
    let loopback = &ring.loopback;
    for steps in [1, 2, 6, 12] {
        // Without a journal, the command can learn only from the inventory and the ring what is already done.
        let journal = loopback.stage.inventory().join("journal");
        let _ = fs::remove_dir_all(&journal);
        let mut shell = loopback.stage.program();
        let mut shell = shell.args(["rescue", "-n", "c0", "--no", "2", "--yes"]).spawn().expect("it starts");
        wait_for("some steps, or the end", Duration::from_secs(60), || {
            let files = fs::read_dir(&journal).into_iter().flatten().flatten();
            let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
            let done: usize = texts.map(|text| text.matches("\"step\"").count()).sum();
            (done >= steps || shell.try_wait().expect("a child").is_some()).then_some(())
        });
        let _ = shell.kill();
        shell.wait().expect("ended");
    }
    loopback.ok("rescue -n c0 --no 2 --yes");
    let shown = loopback.ok("show cluster c0");
    assert!(shown.contains("No.: 3") && !shown.contains("No.: 4"), "{shown}");
    assert!(loopback.ok("status cluster -n c0").contains("tolerates 1 failure"));
    assert_eq!(now(&ring), before);
}

#[test]
fn without_a_remaining_majority_rescue_advises_recover_and_changes_nothing() {
    let (ring, _) = damaged(|ring| damage_the_log(ring, 2));
    let loopback = &ring.loopback;
    ring.kill(&[1]);
    let refused = loopback.exits("rescue -n c0 --no 2 --yes", 4);
    assert!(refused.contains("DKC-E0472") && refused.contains("recover -n c0"), "{refused}");
    assert!(!loopback.ok("show cluster c0").contains("No.: 3"), "something was registered");
    loopback.ok("start cluster -n c0 --no 1 --yes");
    loopback.ok("rescue -n c0 --no 2 --yes");
}
