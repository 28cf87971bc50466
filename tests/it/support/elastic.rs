//! A cluster whose members change while an application writes.

use std::time::Duration;

use super::cluster::{bootstrapped, preinstall_on};
use super::lab::Lab;
use super::writer::{acknowledged, assert_acknowledged_writes_present, end_writer, wait_until_acknowledged};
use super::{STATE_WAIT_MAX, wait_for, wait_for_state};

/// Checks that the application keeps writing, and that all its acknowledged writes are present.
pub fn assert_writes_continue(lab: &Lab) {
    wait_until_acknowledged(lab, acknowledged(lab).len() + 200);
}

pub fn ends_well(lab: &Lab) {
    assert_writes_continue(lab);
    end_writer(lab);
    assert_acknowledged_writes_present(lab);
}

/// Adds a fourth member in the state [SERVICE OUT], and cuts it off from the other servers but not from the
/// admin. A merge that moves data to it then begins but cannot finish.
pub fn with_a_partitioned_spare() -> Lab {
    let lab = bootstrapped(5, &[]);
    lab.dkc("register host --accept-new 10.77.0.15").ok();
    preinstall_on(&lab, &["h5"]);
    lab.dkc("grow -n c0 10.77.0.15 --yes").ok();
    lab.dkc("ring serviceout -n c0 --no 3 --yes").ok();
    wait_for("No.3 to be out", Duration::from_secs(60), || {
        lab.dkc("status cluster -n c0").stdout.contains("[SERVICE OUT] [UP]").then_some(())
    });
    for host in ["h1", "h2", "h3"] {
        lab.run(&["cut", "h5", host]).ok();
    }
    lab
}

/// Sends the signal that a terminal sends for Ctrl-C. Typing the key would end the lab's own process that
/// holds the terminal.
pub fn press_ctrl_c(lab: &Lab) {
    lab.on("admin", &["pkill", "-INT", "-x", "dkc"]).ok();
}

pub fn is_merging(lab: &Lab) {
    wait_for_state("merging", STATE_WAIT_MAX, |line| lab.dkc(line));
}
