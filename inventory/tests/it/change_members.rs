//! Tests the plans that change members, and every reason for refusing them. The ring comes from a real meta
//! state, so a plan shows what the meta group would do.

use dkc_base::ids::{MemberNo, NodeId, TabletId};
use dkc_cluster::config::{ServerEntry, Vocabulary};
use dkc_cluster::control::{MetaView, RoleStatus, TabletStatus, TokensView};
use dkc_cluster::meta::{InitialMember, MemberChange, MetaCommand, MetaReply, MetaState, OperationId};
use dkc_inventory::autoscale::{self, Decision, Rules, Scaler};
use dkc_inventory::model::{Inventory, NodeName, Server};
use dkc_inventory::observed::{ObservedState, RunState};
use dkc_inventory::planning::{
    self, Danger, HostAction, Lock, MembersRequest, Plan, PlanRefusals, Program, RescueRequest, RingRequest,
    RingSubcommand,
};
use dkc_inventory::{cross_check, edit, render};
use uuid::Uuid;

use crate::lab::{self, operation, refused};
use crate::plans::running;

const TABLET_BYTES: u64 = 2_000_000;

/// A running cluster `c0` with three servers and its ring.
pub struct Stage {
    pub inventory: Inventory,
    pub observed: ObservedState,
    meta: MetaState,
    up: Vec<u32>,
    /// How long the holder of the lock has been silent, as every server reports it.
    pub silent_ms: Option<u64>,
    uuids: Box<dyn FnMut() -> Uuid>,
}

fn node(number: u32) -> NodeName {
    NodeName::Server("c0".parse().unwrap(), MemberNo(number))
}

impl Stage {
    pub fn three() -> Stage {
        Stage::three_with_replicas(3)
    }

    pub fn three_with_replicas(replicas: u32) -> Stage {
        let (inventory, observed) = running();
        let initial_members: Vec<InitialMember> =
            inventory.server_entries(&"c0".parse().unwrap()).iter().map(InitialMember::from).collect();
        let cluster = inventory.clusters[&"c0".parse().unwrap()].id;
        let mut uuids = Box::new(lab::counter());
        // Skip the UUIDs that the initial members took from the same counter.
        (0..10).for_each(|_| _ = uuids());
        let up = vec![0, 1, 2];
        let mut stage = Stage { inventory, observed, meta: MetaState::default(), up, silent_ms: None, uuids };
        stage.submit(MetaCommand::Found { cluster, nodes: initial_members, tablets: 6, replicas });
        stage
    }

    pub fn submit(&mut self, command: MetaCommand) {
        let reply = self.meta.apply(&command);
        assert!(!matches!(reply, MetaReply::Refused(_)), "{reply:?}");
        self.refresh_statuses();
    }

    pub fn change(&mut self, change: MemberChange) {
        let operation = self.meta.operation().map(|running| running.id);
        self.submit(MetaCommand::Change { operation, change });
    }

    pub fn register(&mut self, server: Server) {
        let Server { node_id, node_uuid, number, address, .. } = server;
        self.change(MemberChange::register(&ServerEntry { number, node_id, node_uuid, address, zone: None }));
    }

    /// Makes every running server report the current ring.
    pub fn refresh_statuses(&mut self) {
        let view = MetaView::of(&self.meta).expect("a founded ring");
        let meta_leader = u64::from(self.up.first().copied().unwrap_or(0)) + 1;
        for server in self.inventory.clusters[&"c0".parse().unwrap()].servers.clone() {
            let name = node(server.number.0);
            let Some(facts) = self.observed.hosts.get_mut(&server.address.host) else { continue };
            let dkc_inventory::observed::HostView::Facts(facts) = facts else { continue };
            let found = facts.nodes.entry(name.clone()).or_default();
            if !self.up.contains(&server.number.0) {
                (found.run, found.status, found.meta) = (RunState::Stopped, None, None);
                continue;
            }
            let mut status = lab::server_status(&self.inventory, &name, &self.up, meta_leader);
            status.ring_version = view.ring.version;
            let tokens = TokensView {
                tokens: self.meta.tokens(),
                enrolled: self.meta.enrolled().map(|(uuid, slave)| (*uuid, slave.clone())).collect(),
                connected: Default::default(),
                certificates_until_s: Default::default(),
            };
            found.tokens = Some(Box::new(tokens));
            if let RoleStatus::Server(server_status) = &mut status.role {
                server_status.members.retain(|member| view.ring.node(member.node.node_id).is_some());
                server_status.tablets = (0..6).map(tablet).collect();
                (server_status.operation, server_status.holder_silent_ms) =
                    (self.meta.operation().cloned(), self.silent_ms);
            }
            found.run = RunState::Running { pid: 100 };
            found.status = Some(Box::new(status));
            found.meta = Some(Box::new(view.clone()));
        }
    }

    pub fn with_server_down(mut self, number: u32) -> Stage {
        self.up.retain(|up| *up != number);
        self.refresh_statuses();
        self
    }

    /// Prepares and plans a change as the shell does. The new servers are registered first, and their hosts
    /// answer.
    pub fn plan(&mut self, joining: &str, leave: &[u32]) -> Result<Plan, PlanRefusals> {
        self.plan_with(joining, leave, false)
    }

    fn plan_with(&mut self, joining: &str, leave: &[u32], allow: bool) -> Result<Plan, PlanRefusals> {
        let request = self.request(joining, leave, allow);
        planning::change_members(&self.inventory, &self.observed, &request).map(|(plan, _)| plan)
    }

    fn detach(&mut self, leave: &[u32]) -> Result<Plan, PlanRefusals> {
        let request = MembersRequest { is_detached: true, ..self.request("", leave, false) };
        planning::change_members(&self.inventory, &self.observed, &request).map(|(plan, _)| plan)
    }

    fn request(&mut self, joining: &str, leave: &[u32], allow: bool) -> MembersRequest {
        let base = self.inventory.generation;
        let addresses: Vec<_> = joining.split_whitespace().map(|word| word.parse().unwrap()).collect();
        let name = "c0".parse().unwrap();
        if !addresses.is_empty() {
            let edited = edit::add_members(&self.inventory, &name, &addresses, &mut self.uuids).unwrap();
            self.inventory = edited.inventory;
        }
        for address in &addresses {
            let bare = || dkc_inventory::observed::HostView::Facts(Box::new(lab::bare_host()));
            self.observed.hosts.entry(address.host.clone()).or_insert_with(bare);
        }
        let servers = &self.inventory.clusters[&name].servers;
        MembersRequest {
            operation: operation("grow"),
            lock: Lock { id: OperationId(Uuid::from_u128(42)), holder: "ann@admin1".into() },
            come: servers.iter().filter(|s| addresses.contains(&s.address)).map(|s| s.number).collect(),
            leave: leave.iter().map(|number| MemberNo(*number)).collect(),
            cluster: name,
            base,
            is_detached: false,
            program: Program {
                digest: lab::PROGRAM.into(),
                bytes: 30_000_000,
                architecture: "x86_64".into(),
                ..Default::default()
            },
            authorities: lab::authorities(),
            allow_no_tolerance: allow,
        }
    }

    pub fn ring_command(
        &self,
        word: RingSubcommand,
        numbers: &[u32],
        take_over: bool,
    ) -> Result<Plan, PlanRefusals> {
        let request = RingRequest {
            operation: operation("ring"),
            cluster: "c0".parse().unwrap(),
            base: self.inventory.generation,
            word,
            numbers: numbers.iter().map(|number| MemberNo(*number)).collect(),
            lock: Lock { id: OperationId(Uuid::from_u128(43)), holder: "bob@admin2".into() },
            take_over,
        };
        planning::ring(&self.inventory, &self.observed, &request)
    }

    pub fn begin(&mut self, holder: &str, what: &str) {
        let (holder, what) = (holder.to_owned(), what.to_owned());
        self.submit(MetaCommand::BeginOperation { id: OperationId(Uuid::from_u128(7)), holder, what });
    }
}

fn tablet(number: u16) -> TabletStatus {
    TabletStatus {
        tablet: TabletId(number),
        leader: Some(NodeId(1)),
        term: 1,
        last_index: 1,
        applied_index: 1,
        records: 10,
        bytes: TABLET_BYTES,
        operations: 0,
    }
}

/// Checks only the steps of the plan and their impact.
fn check(plan: &Plan, want: &str) {
    let text = plan.text();
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with("            "));
    let got: String = lines.map(|line| format!("{}\n", line.trim_start())).collect();
    assert_eq!(got, want, "\n{text}");
}

#[test]
fn two_new_members_are_installed_join_and_merge_once() {
    let plan = Stage::three().plan("10.77.0.14 10.77.0.15:8020", &[]).unwrap();
    check(
        &plan,
        "\
plan op-0000002a: grow
inventory: generation 6 → 8
ring:      version 1
class:     online (data moves, the cluster keeps serving)
phase 1 of 10
10.77.0.11
1. acquire the ring's lock through c0-0
phase 2 of 10
10.77.0.14
2. create /var/lib/dkc
3. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)
10.77.0.15
4. create /var/lib/dkc
5. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)
phase 3 of 10
10.77.0.14
6. create /var/lib/dkc/c0-3
7. issue a server certificate into /var/lib/dkc/c0-3/tls
8. write /var/lib/dkc/c0-3/node.yaml
9. link /var/lib/dkc/c0-3/dkcd to 0123456789abcdef
10. initialise /var/lib/dkc/c0-3/data
11. check the configuration in /var/lib/dkc/c0-3
10.77.0.15
12. create /var/lib/dkc/c0-4
13. issue a server certificate into /var/lib/dkc/c0-4/tls
14. write /var/lib/dkc/c0-4/node.yaml
15. link /var/lib/dkc/c0-4/dkcd to 0123456789abcdef
16. initialise /var/lib/dkc/c0-4/data
17. check the configuration in /var/lib/dkc/c0-4
phase 4 of 10
10.77.0.11
18. register No.3 (10.77.0.14:8020) in the ring
19. register No.4 (10.77.0.15:8020) in the ring
phase 5 of 10
10.77.0.14
20. start c0-3 (dkcd's own supervisor)
10.77.0.15
21. start c0-4 (dkcd's own supervisor)
phase 6 of 10
10.77.0.14
22. wait until c0-3 has joined the ring
10.77.0.15
23. wait until c0-4 has joined the ring
phase 7 of 10
10.77.0.11
24. split: tablet 0 (slots 0-2729) becomes tablets 0 and 6
25. split: tablet 1 (slots 2730-5460) becomes tablets 1 and 7
26. split: tablet 2 (slots 5461-8191) becomes tablets 2 and 8
27. split: tablet 3 (slots 8192-10921) becomes tablets 3 and 9
28. wait until tablets 6, 7, 8, 9 have leaders
phase 8 of 10
10.77.0.11
29. check that 1 failure is still tolerated
30. SUSPENDMERGE: merge all members at once
31. SERVICEIN No.3
32. SERVICEIN No.4
33. NOSUSPENDMERGE
34. merge: move data to its new replicas
phase 9 of 10
10.77.0.21
35. replace /var/lib/dkc/c0-slave0/node.yaml
36. check the configuration in /var/lib/dkc/c0-slave0
phase 10 of 10
10.77.0.11
37. wait until every replica is complete and 1 failure is tolerated
38. release the ring's lock
impact: 4 splits first: 6 tablets become 10, nothing to copy
impact: 6 of 10 tablets change, 12 replicas to copy: 11 MiB, about 1 s at 32 MiB/s (merge_bytes_per_s)
impact: replicas per server: No.0 10 → 6, No.1 10 → 6, No.2 10 → 6, No.3 0 → 6, No.4 0 → 6
impact: while the data moves, the cluster tolerates 1 further failure
impact: c0 then has 5 servers and tolerates 1 failure
undo:   before completion: ring abortmerge -n c0; after: shrink -n c0 --no 3 --no 4
",
    );
}

#[test]
fn a_shrink_removes_and_stops_the_server_and_needs_confirmation_below_the_replica_count() {
    let plan = Stage::three().plan("", &[1]).unwrap();
    assert_eq!(plan.danger, Danger::LosesData);
    check(
        &plan,
        "\
plan op-0000002a: grow
inventory: generation 6 → 7
ring:      version 1
class:     reduces redundancy
phase 1 of 5
10.77.0.11
1. acquire the ring's lock through c0-0
phase 2 of 5
10.77.0.11
2. check that 1 failure is still tolerated
3. SERVICEOUT No.1
4. merge: move data to its new replicas
5. remove No.1 from the ring permanently
phase 3 of 5
10.77.0.12
6. stop c0-1 (dkcd's own supervisor)
7. mark /var/lib/dkc/c0-1 as removed; its data stays
phase 4 of 5
10.77.0.21
8. replace /var/lib/dkc/c0-slave0/node.yaml
9. check the configuration in /var/lib/dkc/c0-slave0
phase 5 of 5
10.77.0.11
10. wait until every replica is complete
11. release the ring's lock
impact: 2 servers for 3 replicas: every tablet loses a replica
impact: 6 of 6 tablets change, nothing to copy
impact: replicas per server: No.1 6 → 0
impact: c0-1 cannot rejoin; its directory on 10.77.0.12 stays, marked as removed
impact: while the data moves, the cluster tolerates 0 further failures
impact: c0 then has 2 servers and tolerates 0 failures; 3 replicas configured, so every server has all data
undo:   before completion: ring abortmerge -n c0; after: grow -n c0 HOST:PORT (a removed server cannot rejoin)
to confirm: c0@g6
",
    );
}

#[test]
fn a_terminal_gets_a_line_for_each_host_and_the_whole_impact() {
    let tasks = |plan: &Plan| {
        let text = plan.text_on(planning::Screen { columns: 100, rows: 200 });
        let (head, foot) = text.split_once("\n\n").unwrap();
        assert!(plan.text().ends_with(&format!("\n\n{foot}")), "{text}");
        head.lines().skip(2).map(|line| line.trim().to_owned()).collect::<Vec<_>>()
    };
    let mut plan = Stage::three().plan("10.77.0.14", &[1]).unwrap();
    let want = [
        "data directory: /var/lib/dkc",
        "10.77.0.14  c0-3: install, start",
        "cluster     move data to its new replicas",
        "cluster     remove No.1 from the ring permanently",
        "10.77.0.12  c0-1: stop, mark as removed",
        "10.77.0.21  c0-slave0: configure",
    ];
    assert_eq!(tasks(&plan), want);

    // Many hosts with the same tasks share a line.
    let stop = plan.steps.iter().find(|step| step.action.words().starts_with("stop")).unwrap().clone();
    let on_host = |number: u32| {
        let (host, node) = (lab::host(&format!("h{number}")), format!("c0-{number}").parse().ok());
        changed!(stop.clone(), host, node)
    };
    plan.steps = (1..=100).map(on_host).collect();
    assert_eq!(tasks(&plan), ["h1 and 99 more  c0-1 and 99 more: stop"]);
}

#[test]
fn a_dead_member_on_a_dead_host_is_replaced() {
    let mut stage = Stage::three().with_server_down(2);
    lab::silence(&mut stage.observed, "10.77.0.13");
    let plan = stage.plan("10.77.0.14", &[2]).unwrap();
    check(
        &plan,
        "\
plan op-0000002a: grow
inventory: generation 6 → 8
ring:      version 1
class:     online (data moves, the cluster keeps serving)
phase 1 of 9
10.77.0.11
1. acquire the ring's lock through c0-0
phase 2 of 9
10.77.0.14
2. create /var/lib/dkc
3. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)
phase 3 of 9
10.77.0.14
4. create /var/lib/dkc/c0-3
5. issue a server certificate into /var/lib/dkc/c0-3/tls
6. write /var/lib/dkc/c0-3/node.yaml
7. link /var/lib/dkc/c0-3/dkcd to 0123456789abcdef
8. initialise /var/lib/dkc/c0-3/data
9. check the configuration in /var/lib/dkc/c0-3
phase 4 of 9
10.77.0.11
10. register No.3 (10.77.0.14:8020) in the ring
phase 5 of 9
10.77.0.14
11. start c0-3 (dkcd's own supervisor)
phase 6 of 9
10.77.0.14
12. wait until c0-3 has joined the ring
phase 7 of 9
10.77.0.11
13. check that every tablet has its quorum
14. SUSPENDMERGE: merge all members at once
15. SERVICEIN No.3
16. SERVICEOUT No.2
17. NOSUSPENDMERGE
18. merge: move data to its new replicas
19. remove No.2 from the ring permanently
phase 8 of 9
10.77.0.21
20. replace /var/lib/dkc/c0-slave0/node.yaml
21. check the configuration in /var/lib/dkc/c0-slave0
phase 9 of 9
10.77.0.11
22. wait until every replica is complete and 1 failure is tolerated
23. release the ring's lock
impact: 6 of 6 tablets change, 6 replicas to copy: 11 MiB, about 1 s at 32 MiB/s (merge_bytes_per_s)
impact: replicas per server: No.2 6 → 0, No.3 0 → 6
impact: 10.77.0.13 does not answer: c0-2 is not stopped there; if it comes back, the ring refuses it
impact: while the data moves, the cluster tolerates 0 further failures
impact: c0 then has 3 servers and tolerates 1 failure
undo:   before completion: ring abortmerge -n c0; after: grow -n c0 HOST:PORT (a removed server cannot rejoin)
",
    );
}

/// Follows `autoscale` from the servers' reports to the plan. `lab::server_status` reports a dead server as
/// silent for 90 s.
#[test]
fn a_server_that_has_been_dead_for_too_long_is_replaced_by_a_registered_spare() {
    let mut stage = Stage::three().with_server_down(2);
    lab::silence(&mut stage.observed, "10.77.0.13");
    stage.inventory = lab::register_hosts(&stage.inventory, "10.77.0.14").unwrap().inventory;
    let name = "c0".parse().unwrap();
    let pool = lab::hosts("10.77.0.12 10.77.0.21 10.77.0.14").into_iter().collect();
    let spares = edit::spare_hosts(&stage.inventory, &name, &pool);
    assert_eq!(spares, lab::hosts("10.77.0.14"), "the others have nodes");
    let sample = autoscale::look(&stage.inventory, &name, None, (&stage.observed, 0)).expect("a ring");
    let decide = |serviceout_after_ms| {
        let rules = Rules { serviceout_after_ms, ..Rules::between(3, 3) };
        rules.check().unwrap();
        Scaler::default().decide(&rules, &sample, spares.len())
    };
    assert_eq!(
        decide(100_000),
        Decision::Wait("No.2 has been silent for 90 s; it is replaced after 100 s".into())
    );
    let Decision::Replace { number, .. } = decide(60_000) else { panic!("{:?}", decide(60_000)) };
    let plan = stage.plan(&format!("{}:8020", spares[0]), &[number.0]).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    for want in ["register No.3 (10.77.0.14:8020) in the ring", "remove No.2 from the ring permanently"] {
        assert!(steps.iter().any(|steps| steps == want), "no {want}: {steps:?}");
    }
    // The new server is registered, but has never joined the ring.
    assert_eq!(stage.inventory.clusters[&name].servers.len(), 4);
    let sample = autoscale::look(&stage.inventory, &name, None, (&stage.observed, 0)).expect("a ring");
    assert_eq!(sample.servers.len(), 3);
}

/// If an interrupted command is run again, it performs only the steps that the ring does not yet reflect.
#[test]
fn a_repeated_change_plans_only_the_remaining_steps() {
    let mut stage = Stage::three();
    stage.plan("10.77.0.14", &[]).unwrap();
    stage.begin("ann@admin1", "grow c0 by 10.77.0.14:8020");
    let server = stage.inventory.server(&"c0".parse().unwrap(), MemberNo(3)).unwrap().clone();
    let node_id = server.node_id;
    stage.register(server);
    stage.change(MemberChange::ServiceIn { node: node_id });
    stage.change(MemberChange::Merge);
    let mut plan = stage.plan("10.77.0.14", &[]).unwrap();
    plan.steps.retain(|step| step.host.as_str() == "10.77.0.11");
    check(
        &plan,
        "\
plan op-0000002a: grow
inventory: generation 7 → 8
ring:      version 4
class:     online (data moves, the cluster keeps serving)
phase 1 of 8
10.77.0.11
1. acquire the ring's lock through c0-0
phase 2 of 8
phase 3 of 8
phase 4 of 8
phase 5 of 8
phase 6 of 8
10.77.0.11
12. SERVICEIN No.3
13. merge: move data to its new replicas
phase 7 of 8
phase 8 of 8
10.77.0.11
16. wait until every replica is complete and 1 failure is tolerated
17. release the ring's lock
impact: 4 of 6 tablets change, 4 replicas to copy: 7.6 MiB, about 1 s at 32 MiB/s (merge_bytes_per_s)
impact: replicas per server: No.0 6 → 4, No.1 6 → 5, No.2 6 → 5, No.3 0 → 4
impact: continues the running operation
impact: while the data moves, the cluster tolerates 1 further failure
impact: c0 then has 4 servers and tolerates 1 failure
undo:   before completion: ring abortmerge -n c0; after: shrink -n c0 --no 3
",
    );
}

/// The shell is killed after it removes the old server and before it releases the lock. The rerun is still
/// the same command, and not a removal without a new server.
#[test]
fn a_rescue_resumes_after_the_old_server_has_left_the_ring() {
    let mut stage = Stage::three();
    let name = "c0".parse().unwrap();
    stage.plan("10.77.0.14", &[]).unwrap();
    let old = stage.inventory.server(&name, MemberNo(3)).unwrap().clone();
    stage.register(old.clone());
    stage.plan("10.77.0.14:8021", &[3]).unwrap();
    let new = stage.inventory.server(&name, MemberNo(4)).unwrap().clone();
    stage.begin("ann@admin1", "replace No.3 of c0 by 10.77.0.14:8021");
    stage.register(new.clone());
    stage.change(MemberChange::RemoveNode { node: old.node_id });
    let mut request = RescueRequest {
        cluster: name,
        number: MemberNo(3),
        port: None,
        allow_undamaged: false,
        holder: "ann@admin1".into(),
    };
    let rescue = planning::rescue(&stage.inventory, &stage.observed, &request).unwrap();
    assert_eq!(rescue.address, Some(new.address));
    let plan = stage.plan("10.77.0.14:8021", &[3]).unwrap();
    assert!(plan.text().contains("continues the running operation"), "{}", plan.text());

    request.holder = "bob@admin2".into();
    assert_eq!(planning::rescue(&stage.inventory, &stage.observed, &request).unwrap().address, None);
}

#[test]
fn a_registered_server_that_never_joined_can_be_removed() {
    let mut stage = Stage::three();
    stage.plan("10.77.0.14", &[]).unwrap();
    let plan = stage.plan("", &[3]).unwrap();
    check(&plan, "grow: no steps; c0-3 not in the ring, removed from the inventory\n");
    assert_eq!(plan.leaves, [node(3)]);
}

#[test]
fn adding_an_existing_member_plans_nothing() {
    let mut stage = Stage::three();
    let plan = stage.plan("10.77.0.13:8020", &[]).unwrap();
    check(&plan, "grow: nothing to do\n");
    assert_eq!(plan.target, plan.base);
}

#[test]
fn a_change_of_members_is_refused_where_data_or_quorum_would_be_lost() {
    let check = |stage: &mut Stage, joining: &str, leave: &[u32], want: &str| {
        assert_eq!(refused(stage.plan(joining, leave)), want);
    };
    check(&mut Stage::three(), "", &[0, 1, 2], "Refused: c0 would be left without a server");
    check(&mut Stage::three(), "", &[9], "UnknownName: server No. 9 is not registered");
    let mut stopped = Stage::three().with_server_down(0).with_server_down(1).with_server_down(2);
    let silent = "Refused: the ring of c0 is unreachable: no server that knows the ring answers";
    check(&mut stopped, "10.77.0.14", &[2], silent);
    let mut unanswered = Stage::three().with_server_down(0).with_server_down(1).with_server_down(2);
    lab::silence(&mut unanswered.observed, "10.77.0.12");
    check(&mut unanswered, "", &[2], &format!("{silent} (10.77.0.12: no reply within 5 s)"));
    check(
        &mut Stage::three().with_server_down(2),
        "10.77.0.14",
        &[],
        "Refused: No.2 of c0 is down; c0 would tolerate 0 failures while data moves",
    );
    check(
        &mut Stage::three().with_server_down(2),
        "",
        &[1],
        "Refused: c0 would lose its quorum: 6 tablets would have too few running replicas\n\
         No.2 of c0 is down; c0 would tolerate 0 failures while data moves",
    );
    let mut stage = Stage::three();
    stage.begin("bob@admin2", "shrink c0 by No.1");
    check(&mut stage, "10.77.0.14", &[], "Stale: bob@admin2 is running 'shrink c0 by No.1' on c0");
    let mut stage = Stage::three();
    stage.change(MemberChange::ServiceOut { node: NodeId(3) });
    stage.change(MemberChange::Merge);
    let want = "Refused: c0 is already merging: a merge is Done (6 of 6 tablets have caught up)";
    check(&mut stage, "10.77.0.14", &[], want);
}

#[test]
fn a_degraded_cluster_grows_only_with_an_explicit_override() {
    let plan = Stage::three().with_server_down(2).plan_with("10.77.0.14", &[], true).unwrap();
    assert!(plan.text().contains("tolerates 0 further failures"), "{}", plan.text());
}

#[test]
fn a_new_host_gets_the_same_checks_as_in_a_deploy() {
    let mut stage = Stage::three();
    stage.plan("10.77.0.14", &[]).unwrap();
    lab::facts_mut(&mut stage.observed, "10.77.0.14").listening.insert("0.0.0.0:8020".into());
    assert_eq!(
        refused(stage.plan("10.77.0.14", &[])),
        "Refused: 10.77.0.14: port 8020 is in use by another program (listening on 0.0.0.0:8020)"
    );
    lab::silence(&mut stage.observed, "10.77.0.14");
    assert_eq!(refused(stage.plan("10.77.0.14", &[])), "Unreachable: 10.77.0.14: no reply within 5 s");
}

fn descriptions(plan: Result<Plan, PlanRefusals>) -> Vec<String> {
    plan.unwrap().steps.iter().map(|step| step.action.words()).collect()
}

#[test]
fn ring_subcommands_are_plans_of_one_step() {
    let stage = Stage::three();
    assert_eq!(
        descriptions(stage.ring_command(RingSubcommand::ServiceOut, &[1], false)),
        ["SERVICEOUT No.1 (10.77.0.12:8020)"]
    );
    assert_eq!(descriptions(stage.ring_command(RingSubcommand::SuspendMerge, &[], false)), ["SUSPENDMERGE"]);
    let mut stage = Stage::three();
    stage.change(MemberChange::SuspendMerge);
    stage.change(MemberChange::ServiceOut { node: NodeId(3) });
    assert_eq!(descriptions(stage.ring_command(RingSubcommand::Merge, &[], false)), ["MERGE"]);
    assert_eq!(descriptions(stage.ring_command(RingSubcommand::AbortMerge, &[], false)), ["ABORTMERGE"]);
}

#[test]
fn a_subcommand_that_the_ring_would_refuse_is_refused_before_confirmation() {
    let mut stage = Stage::three();
    let idle = "nothing is merging; next: SERVICEIN or SERVICEOUT";
    let check = |stage: &Stage, word: RingSubcommand, numbers: &[u32], want: &str| {
        assert_eq!(refused(stage.ring_command(word, numbers, false)), format!("Refused: {want}"));
    };
    check(
        &stage,
        RingSubcommand::Merge,
        &[],
        "MERGE is not possible: the tablets are already balanced, and no member is [Pending]; next: SERVICEIN or SERVICEOUT",
    );
    check(&stage, RingSubcommand::CompleteMerge, &[], &format!("COMPMERGE is not possible: {idle}"));
    check(&stage, RingSubcommand::AbortMerge, &[], &format!("ABORTMERGE is not possible: {idle}"));
    let last = "SERVICEOUT is not possible: No.2 is [SERVICE IN] [n/a] [Nothing] and the last member in service; next: \
                SERVICEIN of another member";
    check(&stage, RingSubcommand::ServiceOut, &[0, 1, 2], last);
    stage.change(MemberChange::ServiceOut { node: NodeId(3) });
    stage.change(MemberChange::Merge);
    let done = "a merge is Done (6 of 6 tablets have caught up); next: COMPMERGE, or ABORTMERGE";
    check(&stage, RingSubcommand::ServiceOut, &[0], &format!("SERVICEOUT is not possible: {done}"));
    assert_eq!(descriptions(stage.ring_command(RingSubcommand::CompleteMerge, &[], false)), ["COMPMERGE"]);
}

#[test]
fn abortmerge_restores_the_state_before_the_merge() {
    let mut stage = Stage::three();
    stage.begin("ann@admin1", "replace No.2 of c0 by 10.77.0.14:8020");
    stage.change(MemberChange::SuspendMerge);
    stage.change(MemberChange::ServiceOut { node: NodeId(3) });
    let held = "Stale: ann@admin1 is running 'replace No.2 of c0 by 10.77.0.14:8020' on c0";
    assert_eq!(refused(stage.ring_command(RingSubcommand::AbortMerge, &[], false)), held);
    assert_eq!(refused(stage.ring_command(RingSubcommand::Merge, &[], true)), held);
    let back = ["ABORTMERGE", "NOSUSPENDMERGE", "release the ring's lock"];
    assert_eq!(descriptions(stage.ring_command(RingSubcommand::AbortMerge, &[], true)), back);
}

#[test]
fn the_cross_check_compares_all_servers_views_of_each_server() {
    let cross_check_text = |stage: &Stage| {
        let name = "c0".parse().unwrap();
        cross_check::text(&name, &cross_check::sides(&stage.inventory, &stage.observed, &name))
    };
    let mut stage = Stage::three();
    assert_eq!(
        cross_check_text(&stage),
        "\
c0: each server as the others see it
  OK  No.0 10.77.0.11:8020
        ring version 1, [SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]; 3 servers agree
  OK  No.1 10.77.0.12:8020
        ring version 1, [SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]; 3 servers agree
  OK  No.2 10.77.0.13:8020
        ring version 1, [SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]; 3 servers agree
"
    );
    stage.up = vec![0, 1];
    stage.refresh_statuses();
    let view = lab::facts_mut(&mut stage.observed, "10.77.0.12").nodes.get_mut(&node(1)).unwrap();
    view.status.as_mut().unwrap().ring_version.0 = 0;
    assert_eq!(
        cross_check_text(&stage),
        "\
c0: each server as the others see it
  OK  No.0 10.77.0.11:8020
        ring version 1, [SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]; 2 servers agree
  NG  No.1 10.77.0.12:8020
        it has ring version 0, the newest is 1
  NG  No.2 10.77.0.13:8020
        it does not answer or does not know the ring
        No.0 sees it DOWN
        No.1 sees it DOWN
"
    );
}

/// The configuration of an existing member is unchanged after other members have joined and left.
#[test]
fn adding_and_removing_members_leaves_other_members_configuration_unchanged() {
    let name = "c0".parse().unwrap();
    let mut stage = Stage::three();
    stage.plan("10.77.0.14 10.77.0.15", &[]).unwrap();
    let config = |inventory: &Inventory, number| render::node_config(inventory, &node(number)).unwrap();
    let before: Vec<_> = (0..5).map(|number| config(&stage.inventory, number)).collect();
    assert_eq!(before[3].servers.len(), 3, "who joins knows whom it joins");
    let after = edit::remove_members(&stage.inventory, &name, &[MemberNo(0), MemberNo(3)]).inventory;
    for number in [1, 2, 4] {
        assert_eq!(config(&after, number), before[number as usize]);
    }
    let grown = edit::add_members(&after, &name, &["10.77.0.11".parse().unwrap()], &mut lab::counter());
    let new = grown.unwrap().inventory.clusters[&name].servers.last().unwrap().clone();
    assert_eq!((new.number, new.node_id), (MemberNo(5), NodeId(6)), "numbers and ids are never given again");
    assert_eq!(new.joins, [NodeId(2), NodeId(3), NodeId(5)]);
}

/// The ring determines the membership, so returning to an earlier inventory forgets no member.
#[test]
fn an_undo_neither_forgets_a_member_nor_brings_one_back() {
    let name = "c0".parse().unwrap();
    let before = Stage::three().inventory;
    let grown = edit::add_members(&before, &name, &["h9".parse().unwrap()], &mut lab::counter()).unwrap();
    let now = edit::remove_members(&grown.inventory, &name, &[MemberNo(1)]).inventory;
    let back = edit::keep_recorded(before, &now);
    assert_eq!(back.clusters[&name].servers, now.clusters[&name].servers);
    assert_eq!(back.clusters[&name].removed, now.clusters[&name].removed);
    assert!(back.hosts.contains_key(&lab::host("h9")), "its server would stand on an unknown host");
}

#[test]
fn destroy_also_removes_what_members_that_left_have_left_behind() {
    let name: dkc_base::ids::ClusterName = "c0".parse().unwrap();
    let stage = Stage::three();
    let inventory = edit::remove_members(&stage.inventory, &name, &[MemberNo(1), MemberNo(2)]).inventory;
    let mut observed = stage.observed;
    lab::silence(&mut observed, "10.77.0.13");
    let request = planning::DestroyRequest {
        operation: operation("destroy"),
        target: planning::DestroyTarget::Cluster { name, with_slaves: true },
        with_roots: true,
    };
    let removed: Vec<String> = descriptions(planning::destroy(&inventory, &observed, &request, false))
        .into_iter()
        .filter(|steps| steps.contains("with all its data"))
        .collect();
    assert_eq!(
        removed,
        [
            "remove the service and /var/lib/dkc/c0-slave0 with all its data",
            "remove the service and /var/lib/dkc/c0-0 with all its data",
            "remove the service and /var/lib/dkc/c0-1 with all its data"
        ]
    );
}

#[test]
fn a_merge_reports_its_progress() {
    let mut stage = Stage::three();
    stage.plan("10.77.0.14", &[]).unwrap();
    let server = stage.inventory.server(&"c0".parse().unwrap(), MemberNo(3)).unwrap().clone();
    let node_id = server.node_id;
    stage.register(server);
    stage.change(MemberChange::ServiceIn { node: node_id });
    stage.change(MemberChange::Merge);
    let moves = stage.meta.merge().unwrap().moves.clone();
    let merge = stage.meta.merge().unwrap().id;
    for tablet in [moves[0].tablet, moves[1].tablet] {
        stage.submit(MetaCommand::MoveStarted { merge, tablet });
    }
    stage.submit(MetaCommand::CaughtUp { merge, tablet: moves[0].tablet });
    let first = lab::facts_mut(&mut stage.observed, "10.77.0.11").nodes.get_mut(&node(0)).unwrap();
    if let RoleStatus::Server(server_status) = &mut first.status.as_mut().unwrap().role {
        server_status.transfers = vec![dkc_cluster::control::Transfer {
            tablet: moves[1].tablet,
            to: node_id,
            bytes_sent: TABLET_BYTES / 2,
            bytes_total: TABLET_BYTES,
            bytes_per_s: 500_000,
        }];
    }
    let name = "c0".parse().unwrap();
    let facts = dkc_inventory::ring_facts::RingFacts::of(&stage.inventory, &stage.observed, &name).unwrap();
    let want = format!(
        "merging: 1 of {} tablets done, 2.9 MiB of 7.6 MiB, 488 KiB/s, 10 s left; tablet {} to No.3: 50 %",
        moves.len(),
        moves[1].tablet
    );
    assert_eq!(facts.progress().unwrap().words(), want);

    // Returns the second move's share in percent, the time left, and the end of the move's line.
    let progress_with = |status: &dkc_cluster::control::ServerStatus| {
        let mut facts =
            dkc_inventory::ring_facts::RingFacts::of(&stage.inventory, &stage.observed, &name).unwrap();
        facts.statuses = vec![status];
        let progress = facts.progress().unwrap();
        let text = progress.moving[0].split_once(": ").unwrap().1.to_owned();
        (progress.bytes_done * 100 / TABLET_BYTES - 100, progress.seconds_left, text)
    };
    let mut status =
        facts.statuses.iter().copied().find(|status| !status.transfers.is_empty()).unwrap().clone();
    // With small records, a snapshot is much larger than the keys and values.
    status.transfers[0].bytes_total = 4 * TABLET_BYTES;
    status.transfers[0].bytes_sent = TABLET_BYTES;
    assert_eq!(progress_with(&status), (25, Some(20), "25 %".to_owned()));
    status.transfers[0].bytes_sent = 4 * TABLET_BYTES;
    assert_eq!(progress_with(&status), (99, None, "7.6 MiB sent".to_owned()));
    status.transfers.clear();
    status.node_id = node_id;
    status.tablets.iter_mut().for_each(|held| held.applied_index = 7);
    assert_eq!(progress_with(&status), (99, None, "applying the log".to_owned()));
}

#[test]
fn a_detached_server_gives_its_data_away_and_is_neither_stopped_nor_removed() {
    let mut stage = Stage::three();
    let plan = stage.detach(&[2]).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    assert!(steps.contains(&"SERVICEOUT No.2".to_owned()), "{steps:?}");
    assert!(steps.last().is_some_and(|last| last == "release the ring's lock"), "{steps:?}");
    let is_final = |steps: &String| ["stop", "mark", "remove"].iter().any(|word| steps.starts_with(word));
    assert!(!steps.iter().any(is_final), "{steps:?}");
    assert!(plan.leaves.is_empty() && plan.target == plan.running, "the inventory stays as it is");
    assert!(plan.undo.ends_with("after: attach -n c0 --no 2"), "{}", plan.undo);
    let steps = "No.2 keeps running without data; it stays a member but does not vote";
    assert!(plan.impact.iter().any(|line| line == steps), "{:?}", plan.impact);
    assert_eq!(plan.danger, Danger::LosesData, "two servers for three replicas");
    assert_eq!(plan.warning(), "This operation reduces redundancy.");
    assert!(plan.confirm.is_some());
    let mut detached = Stage::three();
    detached.change(MemberChange::ServiceOut { node: NodeId(3) });
    let plan = detached.plan("10.77.0.13:8020", &[]).unwrap();
    assert!(plan.undo.ends_with("after: detach -n c0 --no 2"), "{}", plan.undo);
    assert!(refused(stage.detach(&[0, 1, 2])).contains("would be left without a server"));
    let text = refused(stage.with_server_down(0).detach(&[2]));
    assert!(text.starts_with("Refused: c0 would lose its quorum"), "{text}");
}

/// This is the state after `upgrade --without-slaves`. A slave that restarts must find the servers that exist
/// at that time.
#[test]
fn a_slave_of_the_previous_release_gets_new_servers_in_a_configuration_that_it_can_read() {
    let mut stage = Stage::three();
    let slave = stage.inventory.node_names().pop().unwrap();
    let config = render::node_config(&stage.inventory, &slave).unwrap();
    let text = render::config_text_for(&config, Vocabulary::PREVIOUS, None).unwrap();
    let view = lab::facts_mut(&mut stage.observed, "10.77.0.21").nodes.get_mut(&slave).unwrap();
    view.files.insert("node.yaml".into(), render::digest(&text));
    (view.config_text, view.reads) = (Some(text), Some(Vocabulary::PREVIOUS));
    let plan = stage.plan("10.77.0.14", &[]).unwrap();
    let written = plan.steps.iter().filter(|step| step.node.as_ref() == Some(&slave));
    let written = written.filter_map(|step| match step.action.on_host()? {
        HostAction::WriteFile { text, .. } => Some(text),
        _ => None,
    });
    let written: Vec<_> = written.collect();
    let [text] = written[..] else { panic!("{written:?}") };
    assert!(Vocabulary::PREVIOUS.reads(text) && text.contains("10.77.0.14:8020"), "{text}");
}

/// Only the server that sends a replica reports the transfer's progress, and the shell gives up on a merge
/// without progress.
#[test]
fn merge_progress_is_polled_from_every_server_even_with_brief_statuses() {
    let mut stage = Stage::three();
    let more =
        lab::cluster_request("c0", &Vec::from_iter((14..20).map(|n| format!("10.77.0.{n}:8020"))).join(" "));
    stage.inventory =
        edit::add_members(&stage.inventory, &more.name, &more.servers, &mut stage.uuids).unwrap().inventory;
    for server in stage.inventory.clusters[&more.name].servers.clone().into_iter().skip(3) {
        stage.observed.hosts.insert(
            server.address.host.clone(),
            dkc_inventory::observed::HostView::Facts(Box::new(lab::bare_host())),
        );
        stage.up.push(server.number.0);
        stage.register(server);
    }
    for number in 0..9 {
        let host = stage.inventory.host_of(&node(number)).unwrap();
        let view = lab::facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(&node(number)).unwrap();
        let RoleStatus::Server(server_status) = &mut view.status.as_mut().unwrap().role else {
            unreachable!()
        };
        server_status.is_brief = true;
    }
    let plan = stage.plan("10.77.0.30:8020", &[]).unwrap();
    let queried = plan.steps.iter().filter_map(|step| match &step.action {
        planning::Action::Cluster { endpoints, .. } => Some(endpoints.len()),
        _ => None,
    });
    assert_eq!(queried.max(), Some(9));
}
