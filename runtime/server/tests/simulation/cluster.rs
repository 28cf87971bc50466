//! Models the servers of one simulation: their configurations, their processes, and the requests that an
//! operator can send to them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterId, MemberNo, NodeId, NodeUuid};
use dkc_cluster::config::{
    NODE_CONFIG_VERSION, NodeConfig, Parameters, ReadPolicy, Role, ServerEntry, ServerRole,
};
use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::{MemberChange, OperationId};
use dkc_kv::Key;
use dkc_platform::simulation::process::{CrashKind, Process};
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::world;
use dkc_router::Router;
use dkc_server::server::Server;
use dkc_server::simulated::Node;
use uuid::Uuid;

/// The timeout for one request to a server.
const ASK_MAX: Duration = Duration::from_secs(4);
const STARTED_IN_TURN_MAX: usize = 16;
/// The upper bound of the ordinary clock error of a host.
const CLOCK_OFF_MAX_MS: u64 = 3_000;
/// The error of the one clock that is far off: ten years.
pub const CLOCK_ERROR_MS: i64 = 10 * 365 * 24 * 60 * 60 * 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifecycle {
    Member,
    /// The server and its disk are permanently lost.
    Lost,
    /// The server was removed from the cluster, but its disk still exists.
    Removed,
}

pub struct Member {
    pub config: NodeConfig,
    pub entry: ServerEntry,
    pub lifecycle: Cell<Lifecycle>,
    /// The error of the server's clock. It persists across restarts.
    clock_error_ms: Cell<i64>,
    is_starting: Cell<bool>,
    node: RefCell<Option<Node>>,
}

pub struct Cluster {
    pub id: ClusterId,
    pub members: RefCell<Vec<Rc<Member>>>,
    pub parameters: Parameters,
    pub initial_members: Vec<ServerEntry>,
    pub replicas: u32,
    /// Whether a host has been permanently lost. A simulation loses at most one.
    pub has_lost: Cell<bool>,
    tablets: u16,
}

fn draw_uuid() -> Uuid {
    let world = world();
    Uuid::from_u64_pair(world.draw(u64::MAX), world.draw(u64::MAX))
}

fn entry(number: u32) -> ServerEntry {
    ServerEntry {
        number: MemberNo(number),
        node_id: NodeId(u64::from(number)),
        node_uuid: NodeUuid(draw_uuid()),
        address: format!("host{number}:8020").parse().expect("an address"),
        zone: None,
    }
}

fn in_zone(entry: ServerEntry) -> ServerEntry {
    ServerEntry { zone: Some(format!("zone{}", entry.number.0 % 3)), ..entry }
}

impl Cluster {
    /// Creates a cluster whose parameters allow for this round-trip time between servers.
    pub fn new(initial_members: u32, tablets: u16, round_trip_ms: u64) -> Cluster {
        let world = world();
        let entries = (1..=initial_members).map(entry).collect();
        let parameters = Parameters {
            read: if world.chance(30) { ReadPolicy::Lease } else { ReadPolicy::Index },
            persist_interval_ms: 300 + world.draw(2_500),
            // This is the only limit that uses the real clock, and the test machine may be busy.
            script_timeout_ms: 20_000,
            request_deadline_ms: 1_000 + world.draw(2_500),
            round_trip_ms,
            ..Parameters::default()
        };
        Cluster::with_members(entries, tablets, parameters)
    }

    /// Creates a cluster of one tablet with this way of reading.
    pub fn reading_by(read: ReadPolicy, servers: u32, round_trip_ms: u64) -> Cluster {
        let parameters = Parameters { read, round_trip_ms, ..Parameters::default() };
        Cluster::with_members((1..=servers).map(entry).collect(), 1, parameters)
    }

    /// Like [`Cluster::new`], on other hosts. Their numbers start after `before`.
    pub fn second(initial_members: u32, tablets: u16, before: u32, parameters: Parameters) -> Cluster {
        Cluster::with_members(
            (before + 1..=before + initial_members).map(entry).collect(),
            tablets,
            parameters,
        )
    }

    /// Creates three servers that are `round_trip` apart, with parameters that allow for `allowed_ms`.
    pub fn with_latency(read: ReadPolicy, round_trip: Duration, allowed_ms: u64) -> Cluster {
        let parameters = Parameters { read, round_trip_ms: allowed_ms, ..Parameters::default() };
        world().network().set_regions(3, round_trip);
        Cluster::with_members((1..=3).map(entry).collect(), 3, parameters)
    }

    /// Creates a cluster whose servers are assigned to three zones in turn. Rows are ingested as rarely as on
    /// a real server, because a simulated generation is otherwise smaller than a large ring map.
    pub fn of_size(servers: u32, tablets: u16) -> Cluster {
        let parameters =
            Parameters { memory_bytes: Parameters::default().memory_bytes << 12, ..Parameters::default() };
        Cluster::with_members(
            (1..=servers).map(|number| in_zone(entry(number))).collect(),
            tablets,
            parameters,
        )
    }

    /// Creates one server with one tablet, which keeps a single replica when servers are added.
    pub fn unreplicated() -> Cluster {
        Cluster::with_replicas(vec![entry(1)], 1, 1, Parameters::default())
    }

    fn with_members(initial_members: Vec<ServerEntry>, tablets: u16, parameters: Parameters) -> Cluster {
        Cluster::with_replicas(initial_members, tablets, 3, parameters)
    }

    fn with_replicas(
        initial_members: Vec<ServerEntry>,
        tablets: u16,
        replicas: u32,
        parameters: Parameters,
    ) -> Cluster {
        let id = ClusterId(draw_uuid());
        let cluster = Cluster {
            id,
            members: RefCell::default(),
            parameters,
            initial_members: initial_members.clone(),
            replicas,
            has_lost: Cell::new(false),
            tablets,
        };
        for entry in initial_members {
            cluster.add(entry, true);
        }
        cluster
    }

    fn add(&self, entry: ServerEntry, is_founder: bool) -> Rc<Member> {
        let role = ServerRole {
            number: entry.number,
            node_id: entry.node_id,
            listen: entry.address.clone(),
            zone: entry.zone.clone(),
            tablets: self.tablets,
            replicas: self.replicas,
            is_founder,
        };
        let mut servers: Vec<ServerEntry> = self
            .members
            .borrow()
            .iter()
            .filter(|m| m.lifecycle.get() == Lifecycle::Member)
            .map(|m| m.entry.clone())
            .collect();
        if is_founder {
            servers = self.initial_members.clone();
        } else {
            // The shell lists the first sixteen servers. This lists the last sixteen, which are rarely voters
            // of the meta group.
            servers.drain(..servers.len().saturating_sub(16));
            servers.push(entry.clone());
        }
        let config = NodeConfig {
            version: NODE_CONFIG_VERSION,
            moved: Default::default(),
            cluster: "c0".parse().expect("a name"),
            cluster_id: self.id,
            node_uuid: entry.node_uuid,
            role: Role::Server(role),
            servers,
            parameters: self.parameters.clone(),
        };
        let member = Rc::new(Member {
            config,
            entry,
            lifecycle: Cell::new(Lifecycle::Member),
            clock_error_ms: Cell::new(0),
            is_starting: Cell::new(false),
            node: RefCell::default(),
        });
        self.members.borrow_mut().push(member.clone());
        member
    }

    /// Returns an entry for a host that has never been a member.
    pub fn fresh(&self) -> ServerEntry {
        let fresh = entry(self.initial_members[0].number.0 + self.members.borrow().len() as u32);
        if self.initial_members[0].zone.is_some() { in_zone(fresh) } else { fresh }
    }

    /// Gives a registered node its configuration.
    pub fn deploy(&self, entry: ServerEntry) -> Rc<Member> {
        self.add(entry, false)
    }

    pub fn all(&self) -> Vec<Rc<Member>> {
        self.members.borrow().clone()
    }

    pub fn with_lifecycle(&self, lifecycle: Lifecycle) -> Vec<Rc<Member>> {
        self.all().into_iter().filter(|member| member.lifecycle.get() == lifecycle).collect()
    }

    /// Returns the members whose process is running.
    pub fn running(&self) -> Vec<Rc<Member>> {
        self.with_lifecycle(Lifecycle::Member)
            .into_iter()
            .filter(|member| member.server().is_some())
            .collect()
    }

    pub fn any_running(&self) -> Option<Rc<Member>> {
        pick(&self.running())
    }

    /// Returns whether every other member's clock is free of an error of years.
    pub fn has_no_other_clock_error(&self, member: &Member) -> bool {
        self.all().iter().all(|other| other.clock_error_ms.get() == 0 || other.id() == member.id())
    }

    pub async fn found(&self) -> Result<(), String> {
        // Starting a thousand servers one by one would take minutes of simulated time.
        for some in
            self.all().chunks(if self.initial_members.len() > STARTED_IN_TURN_MAX { usize::MAX } else { 1 })
        {
            futures::future::join_all(some.iter().map(|member| member.start())).await;
        }
        let first = self.all()[0].clone();
        let (process, server) = (first.process().ok_or("no process")?, first.server().ok_or("no server")?);
        let bootstrap = spawn_in(&process, async move { server.bootstrapper().found().await }).await;
        bootstrap.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// Returns a random element.
pub fn pick<T: Clone>(items: &[T]) -> Option<T> {
    (!items.is_empty()).then(|| items[world().draw(items.len() as u64) as usize].clone())
}

impl Member {
    pub fn id(&self) -> NodeId {
        self.entry.node_id
    }

    pub fn host(&self) -> &str {
        self.entry.address.host.as_str()
    }

    pub fn process(&self) -> Option<Arc<Process>> {
        world().network().process(self.host()).filter(|process| process.is_alive())
    }

    pub fn server(&self) -> Option<Arc<Server>> {
        self.process()?;
        self.node.borrow().as_ref().map(|node| node.server.clone())
    }

    /// Returns whether the server believes that it leads the key's tablet.
    pub fn leads(&self, key: &Key) -> bool {
        let Some(server) = self.server() else { return false };
        let group =
            server.ring().map().and_then(|ring| server.replicas().get(ring.route(key).tablet.group()));
        group.is_some_and(|group| group.is_leader())
    }

    /// Returns the router that the server's control socket uses.
    pub fn router(&self) -> Option<Router> {
        self.node.borrow().as_ref().map(|node| node.router.clone())
    }

    /// Sets the error of the server's clock from now on. The value 0 corrects the clock.
    pub fn set_clock_error_ms(&self, error_ms: i64) {
        let before_ms = self.clock_error_ms.replace(error_ms);
        if let Some(process) = self.process() {
            process.set_clock_offset_ms(process.clock_offset_ms() - before_ms + error_ms);
        }
    }

    /// Starts the server from its disk, unless it is already running.
    pub async fn start(&self) {
        if self.process().is_some() || self.is_starting.get() || self.lifecycle.get() == Lifecycle::Lost {
            return;
        }
        self.is_starting.set(true);
        let offset_ms = world().draw(2 * CLOCK_OFF_MAX_MS) as i64 - CLOCK_OFF_MAX_MS as i64;
        let node = Node::start(self.config.clone(), offset_ms + self.clock_error_ms.get()).await;
        *self.node.borrow_mut() = node;
        self.is_starting.set(false);
    }

    pub fn end(&self, crash_kind: CrashKind) {
        if let Some(process) = self.process() {
            process.end(crash_kind);
        }
        *self.node.borrow_mut() = None;
    }

    /// Asks the server to change the membership. Returns `None` if no reply arrives in time.
    pub async fn change(&self, operation: Option<OperationId>, change: MemberChange) -> Option<ControlReply> {
        let server = self.server()?;
        self.ask(async move { server.meta().change_members(operation, change).await }).await
    }

    pub async fn begin_operation(&self, id: OperationId) -> Option<ControlReply> {
        let server = self.server()?;
        self.ask(
            async move { server.meta().begin_operation(id, "an operator".into(), "a change".into()).await },
        )
        .await
    }

    pub async fn end_operation(&self, id: OperationId) -> Option<ControlReply> {
        let server = self.server()?;
        self.ask(async move { server.meta().end_operation(id).await }).await
    }

    pub async fn ask<T: Send + 'static>(
        &self,
        question: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let task = spawn_in(&self.process()?, question);
        tokio::time::timeout(ASK_MAX, task).await.ok()?.ok()
    }
}
