//! A cluster whose members change while an application writes.

use std::time::Duration;

use super::cluster::{founded, preinstall_on};
use super::lab::Lab;
use super::writer::{acknowledged, all_acknowledged_are_there, end_writer, wait_until_acknowledged};
use super::{STATE_WAIT_MAX, wait_for, wait_for_state};

/// Checks that the application keeps writing, and that all its acknowledged writes are present.
pub fn writes_go_on(lab: &Lab) {
    wait_until_acknowledged(lab, acknowledged(lab).len() + 200);
}

pub fn ends_well(lab: &Lab) {
    writes_go_on(lab);
    end_writer(lab);
    all_acknowledged_are_there(lab);
}

/// Adds a fourth member in the state [SERVICE OUT], and cuts it off from the other servers but not from the
/// admin. A merge that moves data to it then begins but cannot finish.
pub fn with_a_spare_that_is_cut_off() -> Lab {
    let lab = founded(5, &[]);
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
