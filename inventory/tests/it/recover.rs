//! Tests `recover`: what its plan reads, loses and does, in which order, and when it is refused.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeId, TabletId};
use dkc_cluster::ring::SlotId;
use dkc_cluster::salvage::{LogPosition, SalvagedReplica, SalvagedServer, SalvagedTablet, SlotRange};
use dkc_inventory::edit::{self, EditError, RecoverCluster, record_founded};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState, RunState};
use dkc_inventory::planning::{self, Endpoint, Plan, PlanRefusals, RecoverRequest, SalvageFindings};

use crate::change_members::Stage;
use crate::lab::{self, deploy_request, operation, refused};
use crate::plans::{deployed, running};

fn name() -> ClusterName {
    "c0".parse().unwrap()
}

/// Returns a bootstrapped cluster of three stopped servers. Only the servers with the given numbers still
/// have their directories.
fn stopped(present: &[u32]) -> (Inventory, ObservedState) {
    let (inventory, mut observed) = deployed();
    for number in (0..3).filter(|number| !present.contains(number)) {
        let node = NodeName::Server(name(), MemberNo(number));
        let host = inventory.host_of(&node).unwrap();
        lab::facts_mut(&mut observed, host.as_str()).nodes.remove(&node);
    }
    (record_founded(&inventory, &name()).inventory, observed)
}

fn recoverable(
    inventory: &Inventory,
    observed: &ObservedState,
    lost: &[u32],
) -> Result<Vec<u32>, PlanRefusals> {
    let lost: BTreeSet<MemberNo> = lost.iter().copied().map(MemberNo).collect();
    let left = planning::survivors(inventory, observed, &name(), &lost, false)?;
    assert!(left.running.is_empty(), "{left:?}");
    Ok(left.stopped.keys().map(|number| number.0).collect())
}

/// Builds the findings on a cluster of two tablets. Each server is given as its number, its tablets and the
/// index of its last log entry.
fn found(inventory: &Inventory, servers: &[(u32, &[u16], u64)]) -> SalvageFindings {
    let replica = |index| SalvagedReplica {
        end: LogPosition { term: 2, index },
        voters: vec![[1, 2, 3].map(NodeId).into()],
    };
    let tablet = |id: u16, index| SalvagedTablet {
        tablet: TabletId(id),
        slots: SlotRange { first: SlotId(id * 8_192), last: SlotId(id * 8_192 + 8_191) },
        replica: replica(index),
        clock_ms: 1_000,
        records: 10,
        split_from: None,
    };
    let read = |(number, tablets, index): &(u32, &[u16], u64)| {
        let server = inventory.server(&name(), MemberNo(*number)).unwrap();
        let salvaged = SalvagedServer {
            cluster_id: inventory.clusters[&name()].id,
            node_id: server.node_id,
            node_uuid: server.node_uuid,
            is_put_back: false,
            meta: Some(replica(9)),
            tablets: tablets.iter().map(|id| tablet(*id, *index)).collect(),
        };
        let endpoint =
            Endpoint { host: server.address.host.clone(), dir: format!("/var/lib/dkc/c0-{number}") };
        (MemberNo(*number), (endpoint, salvaged))
    };
    SalvageFindings { read: servers.iter().map(read).collect(), damaged: BTreeMap::new() }
}

fn request(inventory: &Inventory, found: SalvageFindings) -> RecoverRequest {
    RecoverRequest {
        newer: None,
        operation: operation("recover -n c0"),
        cluster: name(),
        base: inventory.generation,
        program: deploy_request().program,
        old: inventory.clusters[&name()].clone(),
        found,
        backup: "left".into(),
        directory: "/b/left".into(),
        time_of: |ms| format!("{ms} ms"),
    }
}

fn recovered(inventory: &Inventory, servers: &str) -> Result<Inventory, EditError> {
    let servers = servers.split(' ').map(|word| word.parse().unwrap()).collect();
    let request = RecoverCluster { name: name(), servers };
    let mut next = 0x7000_u128;
    let mut fresh = || {
        next += 1;
        uuid::Uuid::from_u128(0x3000_0000_0000_4000_8000_0000_0000_0000 + next)
    };
    edit::recover_cluster(inventory, &request, &mut fresh).map(|edited| edited.inventory)
}

fn planned(
    inventory: &Inventory,
    observed: &ObservedState,
    found: SalvageFindings,
) -> Result<Plan, PlanRefusals> {
    let after = recovered(inventory, "10.77.0.11:8020").unwrap();
    planning::recover(&after, observed, &request(inventory, found))
}

#[test]
fn the_recovered_cluster_has_a_new_id_and_reuses_nothing_of_the_old_one() {
    let (inventory, _) = stopped(&[0]);
    let after = recovered(&inventory, "10.77.0.11:8020 10.77.0.21:8020").unwrap();
    let (old, new) = (&inventory.clusters[&name()], &after.clusters[&name()]);
    assert_ne!(old.id, new.id);
    assert!(!new.founded && after.generation == inventory.generation.next());
    let numbers = |servers: &[dkc_inventory::model::Server]| -> Vec<(u32, u64)> {
        servers.iter().map(|server| (server.number.0, server.node_id.0)).collect()
    };
    assert_eq!(numbers(&new.servers), [(3, 4), (4, 5)]);
    assert_eq!(numbers(&new.removed), [(0, 1), (1, 2), (2, 3)]);
    assert_eq!((new.replicas, new.tablets, new.next_node_id), (old.replicas, old.tablets, NodeId(6)));
    // The new cluster's servers bootstrap it with each other, and not with the servers of the old cluster.
    let node = NodeName::Server(name(), MemberNo(3));
    let config = dkc_inventory::render::node_config(&after, &node).unwrap();
    assert_eq!(config.servers.iter().map(|server| server.number.0).collect::<Vec<_>>(), [3, 4]);
    assert!(matches!(recovered(&inventory, "10.9.9.9:8020"), Err(EditError::UnknownHost { .. })));
}

#[test]
fn only_stopped_servers_are_read_and_unreachable_ones_must_be_declared_lost() {
    let (inventory, observed) = stopped(&[0, 2]);
    assert_eq!(recoverable(&inventory, &observed, &[]).unwrap(), [0, 2]);
    let mut silent = observed.clone();
    lab::silence(&mut silent, "10.77.0.12");
    let check = |observed: &ObservedState, lost: &[u32], message: &str| {
        let text = refused(recoverable(&inventory, observed, lost));
        assert!(text.contains(message), "{text}");
    };
    check(&silent, &[], "No.1 does not answer, but may still be serving");
    assert_eq!(recoverable(&inventory, &silent, &[1]).unwrap(), [0, 2]);
    check(&observed, &[0], "the host of No.0, 10.77.0.11, answers");
    check(&observed, &[9], "9 is not registered");
    let (bootstrapped, all_run) = running();
    check(&all_run, &[], "No.0, No.1, No.2 still run");
    let mut restarting = observed.clone();
    let node = NodeName::Server(name(), MemberNo(0));
    lab::facts_mut(&mut restarting, "10.77.0.11").nodes.get_mut(&node).unwrap().run =
        RunState::Running { pid: 7 };
    check(&restarting, &[], "No.0 still runs");
    let (never, undeployed_state) = deployed();
    assert!(refused(recoverable(&never, &undeployed_state, &[])).contains("it was never started"));
    assert!(refused(recoverable(&Inventory::empty(), &observed, &[])).contains("c0 is not registered"));
    drop(bootstrapped);
}

#[test]
fn a_reachable_host_without_data_counts_as_lost() {
    let (inventory, mut observed) = stopped(&[0]);
    lab::silence(&mut observed, "10.77.0.13");
    assert_eq!(recoverable(&inventory, &observed, &[1, 2]).unwrap(), [0]);
    lab::silence(&mut observed, "10.77.0.12");
    let message = refused(recoverable(&inventory, &observed, &[]));
    assert!(message.contains("No.1, No.2 do not answer, but may still be serving"), "{message}");
    let problem = planning::survivors(&inventory, &observed, &name(), &BTreeSet::new(), false)
        .unwrap_err()
        .problem("recover");
    assert!(
        problem.advice.contains(&"if they are lost for good, add --lost 1 --lost 2".to_owned()),
        "{problem:?}"
    );
}

/// Returns a cluster in which only No.0 is up. With `are_lost`, the other servers have also lost their
/// directories.
fn only_one_runs(are_lost: bool) -> Stage {
    let mut stage = Stage::three().with_server_down(1).with_server_down(2);
    for (number, host) in [(1, "10.77.0.12"), (2, "10.77.0.13")].into_iter().filter(|_| are_lost) {
        lab::facts_mut(&mut stage.observed, host).nodes.remove(&NodeName::Server(name(), MemberNo(number)));
    }
    stage
}

#[test]
fn running_servers_are_stopped_only_if_they_cannot_serve() {
    let survivors = |stage: &Stage, allow: bool| {
        planning::survivors(&stage.inventory, &stage.observed, &name(), &BTreeSet::new(), allow)
    };
    let stage = only_one_runs(true);
    let left = survivors(&stage, false).unwrap();
    assert_eq!((left.running.len(), left.stopped.len()), (1, 0));
    let plan =
        planning::stop_survivors(&stage.inventory, &stage.observed, &operation("recover"), &name(), &left);
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    assert_eq!(steps, ["stop c0-0 (dkcd's own supervisor)"]);
    assert_eq!(plan.undo, "start cluster -n c0 --no 0");
    assert!(
        plan.impact.contains(&"No.0 has 6 of 6 tablets, about 60 records".to_owned()),
        "{:?}",
        plan.impact
    );

    for allow in [false, true] {
        let message = refused(survivors(&only_one_runs(false), allow));
        assert!(message.contains("there is a majority when No.1, No.2 are started"), "{message}");
        let message = refused(survivors(&Stage::three().with_server_down(2), allow));
        assert!(message.contains("No.0, No.1 still run, and can serve all data"), "{message}");
    }
}

#[test]
fn the_advice_after_a_recovery_is_to_grow_onto_reachable_former_hosts() {
    let (inventory, mut observed) = stopped(&[0]);
    let old = &inventory.clusters[&name()];
    let after = |servers| recovered(&inventory, servers).unwrap();
    let check = |observed: &ObservedState, servers, want: Option<&str>| {
        assert_eq!(planning::left_to_do(&after(servers), observed, &name(), old).as_deref(), want);
    };
    let both = "1 server for 3 replicas → grow -n c0 10.77.0.12:8020 10.77.0.13:8020";
    check(&observed, "10.77.0.11:8020", Some(both));
    lab::silence(&mut observed, "10.77.0.12");
    let one = "1 server for 3 replicas → grow -n c0 10.77.0.13:8020 HOST:PORT";
    check(&observed, "10.77.0.11:8020", Some(one));
    check(&observed, "10.77.0.11:8020 10.77.0.13:8020 10.77.0.21:8020", None);
}

#[test]
fn recovery_is_refused_with_a_surviving_majority_or_without_readable_data() {
    let (inventory, observed) = stopped(&[0, 1]);
    let two = found(&inventory, &[(0, &[0, 1], 5), (1, &[0, 1], 6)]);
    let message = refused(planned(&inventory, &observed, two));
    assert!(message.contains("No.0, No.1 are a majority and can serve without losing data"), "{message}");
    let none = SalvageFindings { read: BTreeMap::new(), damaged: [(MemberNo(0), "torn".to_owned())].into() };
    let message = refused(planned(&inventory, &observed, none));
    assert!(message.contains("no server has data that can be read; No.0: torn"), "{message}");
}

#[test]
fn the_plan_states_possible_data_loss_and_reads_before_any_change() {
    let (inventory, observed) = stopped(&[0]);
    let plan = planned(&inventory, &observed, found(&inventory, &[(0, &[0, 1], 5)])).unwrap();
    let word = format!("c0@g{}", inventory.generation);
    assert_eq!((plan.danger, plan.confirm.as_ref()), (planning::Danger::LosesData, Some(&word)));
    assert_eq!((plan.base, plan.running), (inventory.generation, inventory.generation.next()));
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let place = |fragment: &str| {
        steps
            .iter()
            .position(|step| step.contains(fragment))
            .unwrap_or_else(|| panic!("{fragment}: {steps:#?}"))
    };
    let order = [
        "read what is left of c0 in c0-0",
        "mark /var/lib/dkc/c0-0 as removed; its data stays",
        "create another certificate authority of c0, and keep the old one",
        "initialise /var/lib/dkc/c0-3/data",
        "start c0-3",
        "create the ring through c0-3",
        "store and count the records of /b/left",
        "write and read back a key of every tablet through c0-3",
        "start c0-slave0",
    ];
    let positions: Vec<usize> = order.iter().map(|fragment| place(fragment)).collect();
    assert!(positions.is_sorted(), "{steps:#?}");
    let message = plan.impact.join("\n");
    for fragment in [
        "reads about 20 records from No.0: tablets 0 (term 2, entry 5), 1 (term 2, entry 5)",
        "MAY BE LOST: writes to tablets 0 (term 2, entry 5), 1 (term 2, entry 5) acknowledged after about 1000 ms",
        "transactions across slots may be recovered in part",
        "old directories are kept, but can no longer be started: 10.77.0.11:/var/lib/dkc/c0-0",
    ] {
        assert!(message.contains(fragment), "{message}");
    }
    assert!(!message.contains("LOST: all"), "{message}");
    assert!(message.contains("the backup is not encrypted"), "{message}");
}

#[test]
fn lost_slots_are_reported_and_unreachable_hosts_are_left_unchanged() {
    let (inventory, mut observed) = stopped(&[0]);
    lab::silence(&mut observed, "10.77.0.13");
    lab::silence(&mut observed, "10.77.0.21");
    let mut half = found(&inventory, &[(0, &[1], 5)]);
    half.damaged.insert(MemberNo(1), "a log segment is torn".into());
    let message = planned(&inventory, &observed, half.clone()).unwrap().impact.join("\n");
    for fragment in [
        "LOST: all records of 8192 slots (50.0 % of all keys): no server that can be read has slots 0-8191",
        "No.1 is not read: a log segment is torn",
        "do not restart the unreachable servers (No.2 on 10.77.0.13)",
        "slave 0 cannot be reached: deploy and restart later",
    ] {
        assert!(message.contains(fragment), "{message}");
    }
    let only = planning::salvage(&inventory, &request(&inventory, half)).unwrap();
    assert_eq!((only.steps.len(), only.danger), (1, planning::Danger::Reversible));
    assert_eq!(only.target, inventory.generation, "the cluster stays as it is");
    assert!(observed.hosts.values().any(|view| matches!(view, HostView::Silent { .. })));
}

#[test]
fn a_backup_replaces_a_damaged_replica_only_if_it_is_recent() {
    let (inventory, _) = stopped(&[0]);
    let mut found = found(&inventory, &[(0, &[0, 1], 5)]);
    let damaged = &mut found.read.get_mut(&MemberNo(0)).unwrap().1.tablets[0];
    (damaged.replica.end, damaged.clock_ms) = (LogPosition::default(), 0);
    found.read.get_mut(&MemberNo(0)).unwrap().1.tablets[1].clock_ms = 100_000;
    assert_eq!([39_000, 41_000, 100_001].map(|at_ms| found.slots_older_than(at_ms).len()), [0, 1, 2]);
    assert_eq!([99_999, 100_001].map(|at_ms| found.is_newer_than(at_ms)), [true, false]);
}
