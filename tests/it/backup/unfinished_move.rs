//! Restores backups from the middle of a change of layout. Only a debug build can hold a change.

use std::fs;

use dkc_archive::{Backup, BackupLocation};
use dkc_cluster::control::NodeStatus;
use dkc_cluster::layout::{LayoutRequest, Link, Phase};

use crate::applications::LIMIT;
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::support::wait_for;

#[test]
fn backups_during_a_move_restore_whole_into_a_cluster_that_is_created_again() {
    let loopback = Loopback::registered(1);
    let data = |command: &str| loopback.ok(&format!("data -n c0 --namespace {{app}} {command}"));
    let ask = |request: LayoutRequest| loopback.layout(0, request);
    let hold = |phase: Phase| {
        let next = loopback.dir("c0-0").join("next-faults");
        fs::write(&next, format!("hold-layout {phase}")).unwrap();
        fs::rename(&next, next.with_file_name("injected-faults")).unwrap();
    };
    let back_up_both_twins = |name: &str| {
        loopback.ok(&format!("backup create -n c0 --name {name} --yes"));
        let place = BackupLocation::Directory(loopback.stage.inventory().join("backups").join(name));
        assert_eq!(Backup::open(&place).unwrap().manifest.records(), 4);
    };
    loopback.deploy();
    hold(Phase::Copying);
    loopback.ok("start cluster -n c0 --yes");
    data("set changed before");
    data("set before before");
    let link = Link { serving: "app".parse().unwrap(), other: "{app}".parse().unwrap() };
    wait_for("the order", LIMIT, || ask(LayoutRequest::Start(link.other.clone(), link.serving.clone())));
    wait_for("the copy", LIMIT, || {
        let status = loopback.ask(0, r#"{"do":"status"}"#)["status"].take();
        let status: NodeStatus = serde_json::from_value(status).ok()?;
        let records: u64 = status.server()?.tablets.iter().map(|tablet| tablet.records).sum();
        (records == 4).then_some(())
    });

    // In each phase, the hidden twin misses a change, a deletion and a new key.
    let phases = [(Phase::Copying, "before", "copying"), (Phase::CleaningUp, "copying", "cleaning")];
    for (phase, previous, name) in phases {
        hold(phase);
        wait_for("the phase", LIMIT, || ask(LayoutRequest::Status)?.change.filter(|it| it.phase == phase));
        data(&format!("set changed {name}"));
        data(&format!("rm {previous}"));
        data(&format!("set {name} {name}"));
        back_up_both_twins(name);
    }
    hold(Phase::Done);
    loopback.ok("modify namespace {app} -n c0 --spread --yes");

    loopback.ok("stop cluster -n c0 --yes");
    let plan = loopback.ok("destroy cluster -n c0 --dry-run");
    loopback.ok(&format!("destroy cluster -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    assert_eq!(wait_for("the record", LIMIT, || ask(LayoutRequest::Status)).links, [link]);
    assert!(loopback.ok("backup create -n c0 --name blank --yes").contains("blank is empty"));

    for (_, previous, name) in phases {
        loopback.ok(&format!("restore -n c0 --backup {name} --yes"));
        assert!(!data("export").contains(previous));
        for key in ["changed", name] {
            assert!(data(&format!("get {key}")).contains(name));
            data(&format!("rm {key}"));
        }
    }
}
