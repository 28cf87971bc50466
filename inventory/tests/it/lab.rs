//! Fixtures for all tests: a small inventory, and hosts in known states.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::ClusterName;
use dkc_base::ids::{HostAddress, MemberNo, NodeId, RingVersion, SlaveId};
use dkc_cluster::control::{MemberView, NodeStatus, RoleStatus, ServerStatus, SlaveStatus};
use dkc_cluster::ring;
use dkc_inventory::check::{self, Finding};
use dkc_inventory::edit::{
    self, Change, EditError, EditOutcome, ModifyCluster, RegisterCluster, RegisterHosts, RegisterPair,
    RegisterSlave,
};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostFacts, HostView, ObservedState, RunState, ServiceManager, Silence};
use dkc_inventory::planning::{AuthorityView, DeployRequest, Operation, PlanRefusals, Program, Target};
use dkc_inventory::render::UnitHost;
use dkc_inventory::status::{Diagnosis, SlaveReport};
use dkc_inventory::troubles::{Details, Problem};
use uuid::Uuid;

pub const PROGRAM: &str = "0123456789abcdef";

/// Returns a generator of sequential UUIDs.
pub fn counter() -> impl FnMut() -> Uuid {
    let mut next = 0_u128;
    move || {
        next += 1;
        Uuid::from_u128(0x1000_0000_0000_4000_8000_0000_0000_0000 + next)
    }
}

pub fn hosts(addresses: &str) -> Vec<HostAddress> {
    addresses.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

pub fn host(word: &str) -> HostAddress {
    word.parse().unwrap()
}

pub fn register_hosts(inventory: &Inventory, addresses: &str) -> Result<EditOutcome, EditError> {
    edit::register_hosts(inventory, &RegisterHosts { hosts: hosts(addresses), ..RegisterHosts::default() })
}

pub fn cluster_request(name: &str, servers: &str) -> RegisterCluster {
    RegisterCluster {
        name: name.parse().unwrap(),
        servers: servers.split_whitespace().map(|word| word.parse().unwrap()).collect(),
        replicas: None,
        tablets: None,
        config: None,
        parameters: BTreeMap::new(),
    }
}

pub fn slave_request(cluster: &str, host: Option<&str>) -> RegisterSlave {
    RegisterSlave { cluster: cluster.parse().unwrap(), id: None, host: host.map(|h| h.parse().unwrap()) }
}

pub fn pair_request(id: u32) -> RegisterPair {
    RegisterPair { id: SlaveId(id), ..Default::default() }
}

/// Three servers of `c0` and a slave with one pair.
pub fn three_servers() -> Inventory {
    let mut fresh = counter();
    let empty = Inventory::empty();
    let inventory = register_hosts(&empty, "10.77.0.21").unwrap().inventory;
    let servers = cluster_request("c0", "10.77.0.11:8020 10.77.0.12:8020 10.77.0.13:8020");
    let inventory = edit::register_cluster(&inventory, &servers, &mut fresh).unwrap().inventory;
    let slave = slave_request("c0", Some("10.77.0.21"));
    let inventory = edit::register_slave(&inventory, &slave, &mut fresh).unwrap().inventory;
    edit::register_pair(&inventory, &pair_request(0)).unwrap().inventory
}

/// Returns the inventory after `modify cluster` has set these parameters on `c0`.
pub fn with_parameters(inventory: &Inventory, set: &[(&str, u64)]) -> Inventory {
    let change = ModifyCluster {
        name: "c0".parse().unwrap(),
        replicas: None,
        tablets: None,
        config: Change::Keep,
        set: set.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect(),
        unset: Vec::new(),
    };
    edit::modify_cluster(inventory, &change).unwrap().inventory
}

/// Returns the inventory after `c0` has been fitted to hosts with two cores and this much memory.
pub fn fitted(inventory: &Inventory, memory_gib: u64) -> Inventory {
    let size = dkc_cluster::config::sizing::HostSize { cores: 2, memory_bytes: memory_gib << 30 };
    let sizes = inventory.hosts.keys().map(|host| (host.clone(), size)).collect();
    dkc_inventory::sizing::fit_cluster(inventory, &"c0".parse().unwrap(), &sizes).inventory
}

/// Returns a fresh host that has no files of dkc.
pub fn bare_host() -> HostFacts {
    HostFacts {
        architecture: "x86_64".into(),
        kernel: "Linux 6.1.0".into(),
        libc: "unknown".into(),
        machine_id: None,
        user: "dkc".into(),
        root: "/var/lib/dkc".into(),
        root_has_marker: false,
        root_is_foreign: false,
        root_is_writable: true,
        root_exposure: None,
        is_root_exposed_by_mode: false,
        runtime_exposure: None,
        disk_free_bytes: 50_000_000_000,
        clock_offset_ms: 3,
        clock_doubt_ms: 2,
        service: ServiceManager::Supervise,
        login_user_only: None,
        inodes_free: None,
        first_unprivileged_port: None,
        lacks_linger: false,
        has_selinux: false,
        root_is_noexec: false,
        obstacles: Default::default(),
        leftovers: Vec::new(),
        user_sandbox: None,
        programs: Default::default(),
        program_versions: Default::default(),
        listening: Default::default(),
        other_nodes: Default::default(),
        nodes: Default::default(),
        reaches: Default::default(),
    }
}

pub fn bare_hosts(inventory: &Inventory) -> ObservedState {
    let nodes = inventory.node_names();
    let hosts = nodes.iter().filter_map(|node| inventory.host_of(node));
    ObservedState { hosts: hosts.map(|host| (host, HostView::Facts(Box::new(bare_host())))).collect() }
}

pub fn facts_mut<'a>(observed: &'a mut ObservedState, word: &str) -> &'a mut HostFacts {
    match observed.hosts.get_mut(&host(word)) {
        Some(HostView::Facts(facts)) => facts,
        other => panic!("{word} has no facts: {other:?}"),
    }
}

pub fn silence(observed: &mut ObservedState, word: &str) {
    let view = HostView::Silent { kind: Silence::Unreachable, message: "no reply within 5 s".into() };
    observed.hosts.insert(host(word), view);
}

pub fn operation(command: &str) -> Operation {
    Operation { id: "op-0000002a".into(), command: command.into() }
}

/// Returns the certificate authority of `c0`. A symbolic deploy writes the text `anchors` to the hosts as its
/// trust anchors.
pub fn authorities() -> BTreeMap<ClusterName, AuthorityView> {
    [("c0".parse().unwrap(), authority())].into()
}

pub fn authority() -> AuthorityView {
    AuthorityView { anchors: "anchors".into(), key_id: "ca".into(), is_delegating: true }
}

pub fn deploy_request() -> DeployRequest {
    DeployRequest::new(
        &operation("deploy"),
        &Program {
            digest: PROGRAM.into(),
            bytes: 30_000_000,
            architecture: "x86_64".into(),
            ..Program::default()
        },
        &authorities(),
    )
}

pub fn servers(numbers: &[u32]) -> Target {
    Target::Servers {
        cluster: "c0".parse().unwrap(),
        numbers: numbers.iter().map(|number| MemberNo(*number)).collect(),
    }
}

pub fn slave(id: u32) -> Target {
    Target::Slaves { ids: vec![SlaveId(id)] }
}

/// Returns the status of a running server. It reports the members whose numbers are in `up` as up.
pub fn server_status(inventory: &Inventory, node: &NodeName, up: &[u32], leader: u64) -> NodeStatus {
    let NodeName::Server(name, number) = node else { panic!("{node} is no server") };
    let cluster = &inventory.clusters[name];
    let member = |server: &dkc_inventory::model::Server| MemberView {
        node: ring::Node {
            node_id: server.node_id,
            uuid: server.node_uuid,
            number: server.number,
            address: server.address.clone(),
            zone: None,
            in_ring: ring::ServiceState::ServiceIn,
            action: ring::MemberAction::None,
            operate: ring::ActionProgress::Nothing,
        },
        is_up: up.contains(&server.number.0),
        silent_ms: (!up.contains(&server.number.0)).then_some(90_000),
        leaders: 4,
        replicas: 12,
    };
    let server = inventory.server(name, *number).unwrap();
    NodeStatus {
        release: "0.1.0".into(),
        cluster: name.clone(),
        cluster_id: cluster.id,
        node_uuid: server.node_uuid,
        pid: 100,
        uptime_s: 60,
        role: RoleStatus::Server(ServerStatus {
            number: *number,
            node_id: server.node_id,
            address: server.address.clone(),
            is_founded: true,
            meta_leader: Some(NodeId(leader)),
            members: cluster.servers.iter().map(member).collect(),
            is_brief: false,
            tablets: Vec::new(),
            tablets_without_leader: Vec::new(),
            tolerates: 1,
            disk_free_bytes: 1,
            quotas: Vec::new(),
            replica_problems: Default::default(),
            feed: Default::default(),
            trouble: None,
            is_disk_full: None,
            merge: None,
            operation: None,
            holder_silent_ms: None,
            meta_voters: Vec::new(),
            transfers: Vec::new(),
            served: Default::default(),
            health: None,
            state: Default::default(),
        }),
        ring_version: RingVersion(7),
        memory_bytes: 1,
        memory_max_bytes: 0,
        connections: 1,
        config_in_use: None,
        certificate: None,
        program: None,
    }
}

/// Returns the status of a running slave.
pub fn slave_status(inventory: &Inventory, node: &NodeName) -> NodeStatus {
    let NodeName::Slave(name, id) = node else { panic!("{node} is no slave") };
    let role = RoleStatus::Slave(SlaveStatus {
        partner: None,
        id: *id,
        listeners: Vec::new(),
        servers: Vec::new(),
        operations: 0,
        client_connections: 0,
        latency: Default::default(),
        upstreams: Vec::new(),
        cross_slot: Vec::new(),
        reloads_pairs: true,
    });
    let server = inventory.servers_of(name).remove(0);
    let node_uuid = inventory.slaves[id].node_uuid;
    NodeStatus { role, node_uuid, ..server_status(inventory, &server, &[], 1) }
}

/// Returns the state in which every running node answers with its status.
pub fn answering(inventory: &Inventory, observed: &ObservedState) -> ObservedState {
    let mut observed = observed.clone();
    for host in observed.hosts.values_mut() {
        let HostView::Facts(facts) = host else { continue };
        for (node, view) in facts.nodes.iter_mut().filter(|(_, view)| view.is_running()) {
            view.status = Some(Box::new(match node {
                NodeName::Server(..) => server_status(inventory, node, &Vec::from_iter(0..16), 1),
                NodeName::Slave(..) => slave_status(inventory, node),
            }));
        }
    }
    observed
}

/// Marks a node as running, with its status when it is a server.
pub fn run(inventory: &Inventory, observed: &mut ObservedState, node: &NodeName) {
    let host = inventory.host_of(node).unwrap();
    let is_server = matches!(node, NodeName::Server(..));
    let status = is_server.then(|| Box::new(server_status(inventory, node, &[0, 1, 2], 1)));
    let view = facts_mut(observed, host.as_str()).nodes.get_mut(node).expect("deployed before it runs");
    view.run = RunState::Running { pid: 100 };
    view.status = status;
}

/// Returns the overall kind of a refusal, followed by its reasons, one per line.
pub fn refused<T: std::fmt::Debug>(result: Result<T, PlanRefusals>) -> String {
    match result {
        Ok(value) => format!("not refused: {value:?}"),
        Err(refused) => {
            let reasons: Vec<String> = refused.reasons.iter().map(|reason| reason.to_string()).collect();
            format!("{:?}: {}", refused.kind(), reasons.join("\n"))
        }
    }
}

pub fn unit_host((manager, is_in_sandbox): (ServiceManager, bool)) -> UnitHost {
    UnitHost { manager, is_in_sandbox, has_selinux: false }
}

/// Diagnoses a cluster whose nodes have reported nothing besides their status.
pub fn diagnosis(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Diagnosis {
    Diagnosis::of(inventory, observed, &Details::default(), cluster).expect("it is registered")
}

pub fn problems_of(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Vec<Problem> {
    diagnosis(inventory, observed, cluster).problems
}

pub fn slave_report(inventory: &Inventory, observed: &ObservedState, id: SlaveId) -> SlaveReport {
    let reports = diagnosis(inventory, observed, &inventory.slaves[&id].cluster).slaves;
    reports.into_iter().find(|report| report.id == id).expect("it has a report")
}

/// Checks these hosts for all clusters.
pub fn findings(
    inventory: &Inventory,
    observed: &ObservedState,
    hosts: &BTreeSet<HostAddress>,
) -> Vec<Finding> {
    check::check(inventory, observed, &Details::default(), hosts, &deploy_request().program, &|_| true)
}

pub fn lock() -> dkc_inventory::planning::Lock {
    let id = dkc_cluster::meta::OperationId(Uuid::from_u128(42));
    dkc_inventory::planning::Lock { id, holder: "ann@admin1".into() }
}

/// Plans an upgrade that holds no formats.
pub fn upgrade(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &dkc_inventory::planning::UpgradeRequest,
) -> Result<dkc_inventory::planning::Plan, PlanRefusals> {
    use dkc_inventory::planning::{Holding, upgrade};
    upgrade(inventory, observed, request, Holding::Never).map(|(plan, _)| plan)
}
