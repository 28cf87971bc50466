//! Runs the servers of one cluster as real processes on loopback. Each server has its own directory, with
//! certificates like those that the shell creates. Every process that a test starts ends with the test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dkc_base::ids::{ClusterId, MemberNo, Namespace, NodeAddress, NodeId, NodeUuid, SlaveId};
use dkc_cluster::config::{
    NODE_CONFIG_VERSION, NodeConfig, Pair, PairCache, Parameters, Protocol, Role, ServerEntry, ServerRole,
    SlaveRole, paths,
};
use dkc_cluster::control::{
    ControlReply, ControlRequest, DataRequest, MetaView, NodeStatus, RoleStatus, ServerStatus,
};
use dkc_cluster::layout::{LayoutReply, LayoutRequest};
use dkc_cluster::meta::MemberChange;
use dkc_cluster::ring::{ActionProgress, MemberAction, Node};
use dkc_kv::{Expiry, Key, Read, Reply, StoreMode, Write};
use dkc_net::{Identity, NodeRole, Tls};
use tempfile::TempDir;
use uuid::Uuid;

use super::authority::Authority;
use super::shared::{free_port, node_environment};

/// The timeout for any wait. Nothing in these tests takes this long, even on a machine that is also
/// compiling.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Server {
    pub directory: PathBuf,
    pub entry: ServerEntry,
    process: Option<Child>,
}

pub struct Lab {
    pub servers: Vec<Server>,
    cluster: ClusterId,
    tablets: u16,
    parameters: Parameters,
    authority: Authority,
    root: TempDir,
}

/// Waits for a condition. On a timeout, it panics with the description `text`.
pub fn wait_for(text: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < TIMEOUT, "waited in vain for: {text}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Lab {
    pub fn new(servers: usize, tablets: u16, change: impl Fn(&mut Parameters)) -> Lab {
        Lab::under(Authority::new(), servers, tablets, change)
    }

    /// Creates servers whose certificates come from this authority.
    pub fn under(
        authority: Authority,
        servers: usize,
        tablets: u16,
        change: impl Fn(&mut Parameters),
    ) -> Lab {
        let root = TempDir::new().expect("a folder");
        let cluster = authority.cluster;
        let entries: Vec<ServerEntry> = (1..=servers as u32).map(entry).collect();
        let mut parameters = Parameters { log_segment_bytes: 4 << 20, ..Parameters::default() };
        change(&mut parameters);
        let mut lab = Lab { servers: Vec::new(), cluster, tablets, parameters, authority, root };
        for entry in &entries {
            lab.make(entry, &entries, true);
        }
        lab
    }

    /// Creates one server with these ids and this address, so that it can use its data from another
    /// directory.
    #[cfg(not(feature = "simulation"))]
    pub fn of_one(
        (cluster, node_uuid): (ClusterId, NodeUuid),
        address: &str,
        change: impl Fn(&mut Parameters),
    ) -> Lab {
        let mut lab = Lab::under(Authority::of_cluster(cluster), 0, 2, change);
        let entry = ServerEntry { node_uuid, address: address.parse().expect("an address"), ..entry(1) };
        lab.make(&entry, std::slice::from_ref(&entry), true);
        lab
    }

    /// Creates the directory of one more server, whose configuration lists the servers in `known`.
    fn make(&mut self, entry: &ServerEntry, known: &[ServerEntry], is_initial_member: bool) {
        let directory = self.root.path().join(format!("c0-{}-{}", entry.number, entry.node_id));
        self.authority.write(&directory, NodeRole::Server, entry.node_uuid, &[]);
        let config =
            config(self.cluster, entry, known, self.tablets, self.parameters.clone(), is_initial_member);
        fs::write(directory.join(paths::CONFIG), config.to_yaml()).expect("the configuration is written");
        let server = Server { directory, entry: entry.clone(), process: None };
        let (status, text) = server.dkcd(&["init", "--uuid", &entry.node_uuid.to_string()]);
        assert_eq!((status, text.trim()), (0, "made"));
        self.servers.push(server);
    }

    /// Creates a server with the next number, registers it through server `at` and starts it.
    pub fn join(&mut self, at: usize) -> usize {
        let number = self.servers.len() as u32 + 1;
        let known: Vec<ServerEntry> = self.servers.iter().map(|server| server.entry.clone()).collect();
        let entry = entry(number);
        let registered = self.servers[at].change(MemberChange::register(&entry));
        assert_eq!(registered, ControlReply::Registered { node_id: entry.node_id });
        self.make(&entry, &known, false);
        let new = self.servers.len() - 1;
        self.servers[new].start();
        self.servers[new].wait_until_responsive();
        new
    }

    /// Creates a second directory for server `at`, without its data. It listens on another port, as a clone
    /// of the server's machine listens on another address.
    pub fn twin_of(&self, at: usize) -> Server {
        let (original, directory) = (&self.servers[at], self.root.path().join("twin"));
        self.authority.write(&directory, NodeRole::Server, original.entry.node_uuid, &[]);
        fs::copy(original.directory.join(paths::CONFIG), directory.join(paths::CONFIG)).expect("copied");
        let twin = Server { directory, entry: original.entry.clone(), process: None };
        twin.listen_at(&entry(0).address);
        twin
    }

    /// Starts a slave of the cluster, and returns it with its memcached address.
    pub fn slave(&self, change: impl Fn(&mut Parameters)) -> (Server, String) {
        self.slave_with(change, None)
    }

    /// Like `slave`, but with an optional cache.
    pub fn slave_with(&self, change: impl Fn(&mut Parameters), cache: Option<PairCache>) -> (Server, String) {
        self.slave_of(Protocol::Memcache, change, cache)
    }

    pub fn slave_of(
        &self,
        protocol: Protocol,
        change: impl Fn(&mut Parameters),
        cache: Option<PairCache>,
    ) -> (Server, String) {
        self.slave_in(Namespace::default(), protocol, change, cache)
    }

    pub fn slave_in(
        &self,
        namespace: Namespace,
        protocol: Protocol,
        change: impl Fn(&mut Parameters),
        cache: Option<PairCache>,
    ) -> (Server, String) {
        let entry = entry(0);
        let directory = self.root.path().join("c0-slave0");
        self.authority.write(&directory, NodeRole::Slave, entry.node_uuid, std::slice::from_ref(&namespace));
        let servers: Vec<ServerEntry> = self.servers.iter().map(|server| server.entry.clone()).collect();
        let mut parameters = self.parameters.clone();
        change(&mut parameters);
        let mut config = config(self.cluster, &entry, &servers, self.tablets, parameters, false);
        let listen = entry.address.to_string();
        let pair = Pair { cache, ..Pair::new(listen.clone(), protocol, namespace) };
        config.role = Role::Slave(SlaveRole { id: SlaveId(0), pairs: vec![pair] });
        fs::write(directory.join(paths::CONFIG), config.to_yaml()).expect("the configuration is written");
        let mut slave = Server { directory, entry, process: None };
        let (status, text) = slave.dkcd(&["init", "--uuid", &slave.entry.node_uuid.to_string()]);
        assert_eq!((status, text.trim()), (0, "made"));
        slave.start();
        wait_for("the slave answers", || slave.try_node_status().is_some());
        (slave, listen)
    }

    /// Restarts a slave with a certificate for these namespaces.
    pub fn restart_with_namespaces(&self, slave: &mut Server, namespaces: &[Namespace]) {
        slave.kill();
        self.authority.write(&slave.directory, NodeRole::Slave, slave.entry.node_uuid, namespaces);
        slave.start();
        wait_for("the slave answers", || slave.try_node_status().is_some());
    }

    /// Returns the TLS identity of a slave that is not a dkc program. A test can use it to send arbitrary
    /// messages.
    pub fn foreign_slave_tls(&self) -> Arc<Tls> {
        let node = NodeUuid(Uuid::new_v4());
        let directory = self.root.path().join(format!("stranger-{node}"));
        self.authority.write(&directory, NodeRole::Slave, node, &[Namespace::default()]);
        let identity = Identity { cluster: self.cluster, role: NodeRole::Slave, node };
        Tls::load(&directory, identity).expect("its own certificate")
    }

    /// Waits until server `at` sees no pending action of any member, and every tablet has its voters.
    pub fn wait_until_merged(&self, at: usize) {
        wait_for("the merge ends", || {
            let Some(meta) = self.servers[at].try_meta() else { return false };
            let is_still =
                |node: &Node| (node.action, node.operate) == (MemberAction::None, ActionProgress::Nothing);
            meta.merge.is_none() && meta.ring.nodes.iter().all(is_still)
        });
    }

    /// Starts all servers and bootstraps the cluster.
    pub fn bootstrapped(servers: usize, tablets: u16, change: impl Fn(&mut Parameters)) -> Lab {
        let mut lab = Lab::new(servers, tablets, change);
        lab.start_all();
        lab.found();
        lab
    }

    pub fn found(&self) {
        assert_eq!(self.servers[0].ask(&ControlRequest::Found), ControlReply::Ok);
    }

    /// Sets the clock for all certificates this many days ahead.
    pub fn set_days_ahead(&self, days: i64) {
        let (clock, unfinished) = (self.root.path().join("clock"), self.root.path().join("clock.new"));
        fs::write(&unfinished, (days * 86_400).to_string()).expect("written");
        fs::rename(unfinished, clock).expect("renamed");
    }

    pub fn start_all(&mut self) {
        self.servers.iter_mut().for_each(Server::start);
        self.servers.iter().for_each(Server::wait_until_responsive);
    }

    pub fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(Server::kill);
    }

    /// Waits until the running servers see a leader for every tablet.
    pub fn wait_for_leaders(&self) {
        for server in self.servers.iter().filter(|server| server.is_running()) {
            wait_for("every tablet has a leader", || {
                server.try_status().is_some_and(|status| {
                    !status.tablets.is_empty() && status.tablets_without_leader.is_empty()
                })
            });
        }
    }
}

fn entry(number: u32) -> ServerEntry {
    let port = free_port();
    ServerEntry {
        number: MemberNo(number),
        node_id: NodeId(u64::from(number)),
        node_uuid: NodeUuid(Uuid::new_v4()),
        address: format!("127.0.0.1:{port}").parse().expect("an address"),
        zone: None,
    }
}

fn config(
    cluster_id: ClusterId,
    entry: &ServerEntry,
    servers: &[ServerEntry],
    tablets: u16,
    parameters: Parameters,
    is_founder: bool,
) -> NodeConfig {
    let role = ServerRole {
        number: entry.number,
        node_id: entry.node_id,
        listen: entry.address.clone(),
        zone: None,
        tablets,
        replicas: 3,
        is_founder,
    };
    NodeConfig {
        version: NODE_CONFIG_VERSION,
        moved: Default::default(),
        cluster: "c0".parse().expect("a name"),
        cluster_id,
        node_uuid: entry.node_uuid,
        role: Role::Server(role),
        servers: servers.to_vec(),
        parameters,
    }
}

/// The daemon under test. `DKC_TEST_DAEMON` names the daemon of another release, to keep a directory of it.
fn daemon() -> String {
    std::env::var("DKC_TEST_DAEMON").unwrap_or_else(|_| env!("CARGO_BIN_EXE_dkcd").to_owned())
}

impl Server {
    /// Runs `dkcd WORDS --dir DIR` to completion. Returns the exit status and the output, or the error output
    /// if there is any.
    pub fn dkcd(&self, args: &[&str]) -> (i32, String) {
        let output = Command::new(daemon())
            .envs(node_environment())
            .arg(args[0])
            .arg("--dir")
            .arg(&self.directory)
            .args(&args[1..])
            .stdin(Stdio::null())
            .output()
            .expect("dkcd starts");
        let text = if output.stderr.is_empty() { output.stdout } else { output.stderr };
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned())
    }

    pub fn start(&mut self) {
        self.start_under(&[]);
    }

    /// Like `start`, but under a wrapper program that runs the command that follows its own arguments.
    pub fn start_under(&mut self, args: &[&str]) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.directory.join("out.log"))
            .expect("a log");
        let daemon = daemon();
        let args = [args, &[&daemon, "run", "--dir"]].concat();
        let process = Command::new(args[0])
            .envs(node_environment())
            .args(&args[1..])
            .arg(&self.directory)
            .env(dkc_platform::clock::TEST_CLOCK_AHEAD, self.clock())
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("dkcd starts");
        self.process = Some(process);
    }

    pub fn wait_until_responsive(&self) {
        wait_for(&format!("server {} answers\n{}", self.entry.number, self.log()), || {
            self.try_status().is_some()
        });
    }

    /// The file that holds how many seconds the certificate clock is ahead, for all nodes of a lab.
    fn clock(&self) -> PathBuf {
        self.directory.with_file_name("clock")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.join("out.log")).unwrap_or_default()
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("it runs").id()
    }

    /// Returns the exit status if the process has exited on its own.
    pub fn has_ended(&mut self) -> Option<i32> {
        self.process.as_mut()?.try_wait().expect("a child")?.code()
    }

    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("it can be killed");
            process.wait().expect("it ends");
        }
    }

    /// Stops the process as `kill` does, and returns its exit status.
    pub fn stop(&mut self) -> i32 {
        let mut process = self.process.take().expect("it runs");
        nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(process.id() as i32),
            nix::sys::signal::Signal::SIGTERM,
        )
        .expect("a signal");
        process.wait().expect("it ends").code().unwrap_or(-1)
    }

    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid() as i32), signal).expect("a signal");
    }

    /// Pauses the process and waits until all its threads have stopped. Until then, the threads that were
    /// busy can still answer.
    pub fn pause(&self) {
        self.signal(nix::sys::signal::Signal::SIGSTOP);
        wait_for("every thread stands still", || self.threads_at_work() == 0);
    }

    fn threads_at_work(&self) -> usize {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).expect("its threads");
        // The file has the form `PID (NAME) STATE …`. It is missing if the thread has exited in the meantime.
        let is_stopped = |stat: &str| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'));
        let stats =
            threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
        stats.filter(|stat| !is_stopped(stat)).count()
    }

    pub fn socket(&self) -> PathBuf {
        self.directory.join(paths::CONTROL_SOCKET)
    }

    pub fn word(&self, word: &str) -> String {
        dkc_node::control::ask(&self.socket(), word, TIMEOUT).expect("an answer")
    }

    pub fn layout(&self, request: LayoutRequest) -> LayoutReply {
        self.try_ask(&ControlRequest::Layout(request)).expect("an answer").into_layout()
    }

    pub fn try_ask(&self, request: &ControlRequest) -> Option<ControlReply> {
        let line = request.to_json().expect("a request is JSON");
        let answer = dkc_node::control::ask(&self.socket(), &line, TIMEOUT).ok()?;
        ControlReply::from_json(&answer).ok()
    }

    pub fn ask(&self, request: &ControlRequest) -> ControlReply {
        self.try_ask(request)
            .unwrap_or_else(|| panic!("server {} gave no answer\n{}", self.entry.number, self.log()))
    }

    /// Changes the file that the node reads when it starts or reloads.
    pub fn reconfigure(&self, change: impl FnOnce(&mut Parameters)) {
        self.rewrite(|config| change(&mut config.parameters));
    }

    /// Makes the server listen on `listen` while other nodes still connect to its registered address. The
    /// test provides the link between the two.
    pub fn listen_at(&self, listen: &NodeAddress) {
        self.rewrite(|config| match &mut config.role {
            Role::Server(role) => role.listen = listen.clone(),
            Role::Slave(_) => panic!("a slave has no node port"),
        });
    }

    pub fn rewrite(&self, change: impl FnOnce(&mut NodeConfig)) {
        let path = self.directory.join(paths::CONFIG);
        let text = fs::read_to_string(&path).expect("a configuration");
        let mut config = NodeConfig::parse(&text, "node.yaml").expect("a good one");
        change(&mut config);
        fs::write(path, config.to_yaml()).expect("the configuration is written");
    }

    pub fn try_node_status(&self) -> Option<NodeStatus> {
        match self.try_ask(&ControlRequest::STATUS)? {
            ControlReply::Status(status) => Some(*status),
            _ => None,
        }
    }

    pub fn try_status(&self) -> Option<ServerStatus> {
        match self.try_node_status()?.role {
            RoleStatus::Server(server) => Some(server),
            RoleStatus::Slave(_) => None,
        }
    }

    pub fn try_meta(&self) -> Option<MetaView> {
        match self.try_ask(&ControlRequest::Meta)? {
            ControlReply::Meta(meta) => meta.map(|meta| *meta),
            _ => None,
        }
    }

    pub fn meta(&self) -> MetaView {
        self.try_meta().expect("a founded cluster")
    }

    pub fn change(&self, change: MemberChange) -> ControlReply {
        self.ask(&ControlRequest::Change { operation: None, change })
    }

    pub fn status(&self) -> ServerStatus {
        self.try_status().expect("a status")
    }

    pub fn data(&self, request: DataRequest) -> ControlReply {
        self.ask(&ControlRequest::Data(request))
    }

    pub fn set(&self, key: &str, value: &str) -> ControlReply {
        self.data(set(key, value))
    }

    /// Returns `None` if the key is missing or if no server answers.
    pub fn try_get(&self, key: &str) -> Option<String> {
        match self.try_ask(&ControlRequest::Data(get(key)))? {
            ControlReply::Data(Reply::Record(record)) => String::from_utf8(record.value.to_vec()).ok(),
            _ => None,
        }
    }

    pub fn get(&self, key: &str) -> Option<String> {
        match self.data(get(key)) {
            ControlReply::Data(Reply::Record(record)) => {
                Some(String::from_utf8(record.value.to_vec()).expect("values of tests are text"))
            }
            ControlReply::Data(Reply::NotFound) => None,
            other => panic!("get {key}: {other:?}"),
        }
    }
}

fn named(key: &str) -> Key {
    Key { namespace: Default::default(), bytes: key.to_owned().into() }
}

pub fn get(key: &str) -> DataRequest {
    DataRequest::Command(dkc_kv::Command::Read(Read::Get { key: named(key) }))
}

fn set(key: &str, value: &str) -> DataRequest {
    let (key, mode, expiry) = (named(key), StoreMode::Set, Expiry::Never);
    let write = Write::Store { key, mode, flags: 0, expiry, value: value.to_owned().into() };
    DataRequest::Command(dkc_kv::Command::Write(write))
}

/// Sets a key through a control socket, and returns whether the write was acknowledged.
pub fn set_at(socket: &Path, key: &str, value: &str) -> bool {
    let request = ControlRequest::Data(set(key, value));
    let line = serde_json::to_string(&request).expect("a request is JSON");
    let answer = dkc_node::control::ask(socket, &line, TIMEOUT);
    let reply = answer.ok().and_then(|answer| serde_json::from_str(&answer).ok());
    matches!(reply, Some(ControlReply::Data(Reply::Stored { .. })))
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- server {}\n{}", self.entry.number, self.log());
        }
    }
}

/// Returns whether this server sees every tablet led by its preferred leader.
pub fn preferred_leaders_lead(server: &Server) -> bool {
    let (Some(meta), Some(status)) = (server.try_meta(), server.try_status()) else { return false };
    meta.ring.tablets.iter().all(|place| {
        status.tablets.iter().any(|it| it.tablet == place.tablet && it.leader == Some(place.preferred_leader))
    })
}
