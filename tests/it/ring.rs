//! Tests the CHMPX commands on real hosts, by running and aborting merges manually.

use std::time::Duration;

use crate::support::elastic::{
    assert_writes_continue, ends_well, is_merging, press_ctrl_c, with_a_partitioned_spare,
};
use crate::support::lab::Lab;
use crate::support::wait_for;
use crate::support::writer::start_writer;

#[test]
#[ignore = "needs root for a lab"]
fn an_aborted_merge_can_be_retried_and_a_suspended_one_runs_manually() {
    let lab = with_a_partitioned_spare();
    abortmerge_reverts_and_the_same_command_starts_again(&lab);
    merges_held_by_suspendmerge_or_without_automerge_are_run_manually(&lab);
}

/// Ends with four servers in service.
fn abortmerge_reverts_and_the_same_command_starts_again(lab: &Lab) {
    let mut shell = lab.terminal(&["grow", "-n", "c0", "10.77.0.15:8020", "--yes"]);
    is_merging(lab);
    shell.expect("merging");
    press_ctrl_c(lab);
    shell.expect("interrupted");
    shell.ends();
    lab.dkc("ring serviceout -n c0 --no 1 --yes").exits(4).says("wait until all is Done, or ABORTMERGE");
    lab.dkc("ring abortmerge -n c0 --yes").ok().says("aborts the operation of");
    lab.wait_until_running();
    lab.dkc("status cluster -n c0").ok().never_says("grow c0").says("[SERVICE OUT] [UP]");
    lab.dkc("ring compmerge -n c0 --yes").exits(4).says("nothing is merging").says("SERVICEIN or SERVICEOUT");
    lab.run(&["heal"]).ok();
    // Each link reconnects after its own backoff, which can outlast a merge without data.
    wait_for("all links to reconnect", Duration::from_secs(60), || {
        let status = lab.dkc("status cluster -n c0 --long -o json").stdout;
        (!status.contains("unanswered_ms")).then_some(())
    });
    lab.dkc("grow -n c0 10.77.0.15:8020 --yes").ok().says("c0: running, 4 servers");
}

fn merges_held_by_suspendmerge_or_without_automerge_are_run_manually(lab: &Lab) {
    start_writer(lab);
    lab.dkc("ring suspendmerge -n c0 --yes").ok();
    lab.dkc("ring serviceout -n c0 --no 3 --yes").ok();
    lab.dkc("status cluster -n c0").says("merges are suspended").says("[DELETE] [Pending]");
    assert_writes_continue(lab);
    lab.dkc("status cluster -n c0").says("[DELETE] [Pending]");
    lab.dkc("ring compmerge -n c0 --yes").exits(4).says("MERGE");
    // Watch the status as an operator would in a second terminal.
    let mut watch = lab.terminal(&["status", "cluster", "-n", "c0", "--watch=1s", "-o", "yaml"]);
    watch.expect("Pending").expect("Pending");
    lab.dkc("ring merge -n c0 --yes").ok();
    // The state Doing may begin and end between two refreshes.
    watch.expect("Done");
    wait_for("all to be caught up", Duration::from_secs(60), || {
        lab.dkc("status cluster -n c0").stdout.contains("[DELETE] [Done]").then_some(())
    });
    assert_writes_continue(lab);
    lab.dkc("status cluster -n c0").says("[DELETE] [Done]");
    lab.dkc("ring compmerge -n c0 --yes").ok();
    watch.expect("SERVICE OUT");
    press_ctrl_c(lab);
    watch.ends();
    lab.dkc("ring nosuspendmerge -n c0 --yes").ok();
    lab.wait_until_running();

    lab.dkc("--yes -c 'modify cluster -n c0 --config automerge=off; deploy; restart cluster -n c0'").ok();
    lab.dkc("ring servicein -n c0 --no 3 --yes").ok();
    assert_writes_continue(lab);
    lab.dkc("status cluster -n c0").says("[ADD] [Pending]");
    // `grow` itself issues the merge commands that automerge does not.
    lab.dkc("grow -n c0 10.77.0.15 --yes").ok().says("c0: running, 4 servers");
    ends_well(lab);
}
