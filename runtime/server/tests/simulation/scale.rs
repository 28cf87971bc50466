//! Tests a large ring in three zones, which is bootstrapped, idles, grows, shrinks, splits a tablet and loses
//! a zone. The test counts what each server sends, and checks it against bounds that do not grow with the
//! ring, except for the voters of the meta group. Run another size with `SERVERS=1000 TABLETS=10000
//! tests/simulate scale`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::control::{ControlReply, RoleStatus, ServerStatus};
use dkc_cluster::meta::MemberChange;
use dkc_cluster::ring::{MemberAction, RingMap, ServiceState};
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::process::{CrashKind, Traffic};
use dkc_platform::simulation::world;
use dkc_router::Router;
use dkc_server::server::Server;
use tokio::time::{Instant, sleep};

use crate::clients::{Client, client_host, key, number_of};
use crate::cluster::{Cluster, Member};
use crate::number;
use crate::operators::newest_ring;

const SERVERS: u64 = 60;
const TABLETS_PER_SERVER: u64 = 2;
const SLAVES: u64 = 300;
const KEYS: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PHASE_MAX: Duration = Duration::from_secs(120);
/// After this time, gossip has reached every server and idle connections have closed.
const SETTLED: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(2);

/// The number of messages that an idle server may send per second to each connected server. Partners exchange
/// heartbeats, their replies and the time. A voter and the other servers exchange pings, their replies and
/// gossip.
const IDLE_MESSAGES_TO_PARTNER: u64 = 20;
const IDLE_MESSAGES_TO_OTHER: u64 = 2;
const IDLE_MESSAGES_TO_SLAVE: u64 = 6;
const IDLE_BYTES_PER_MESSAGE: u64 = 64;
/// The bytes that a slave may receive for each replica that moves. The whole ring map has thousands of bytes.
const BYTES_PER_MOVE_TO_SLAVE: u64 = 200;
/// The number of log entries that the meta group may write for each moved replica, and in addition for each
/// membership change.
const ENTRIES_PER_MOVE: u64 = 12;
const ENTRIES_PER_CHANGE: u64 = 12;

struct Ring {
    cluster: Cluster,
    client: Client,
    started: std::time::Instant,
}

fn server(member: &Member) -> Arc<Server> {
    member.server().unwrap_or_else(|| panic!("node {} has ended: {:?}", member.id(), world().failure()))
}

fn status(member: &Member, may_be_brief: bool) -> ServerStatus {
    let RoleStatus::Server(status) = server(member).status_as(may_be_brief).role else { panic!("a server") };
    status
}

impl Ring {
    fn map(&self) -> Arc<RingMap> {
        newest_ring(&self.cluster).expect("a ring map")
    }

    fn meta_leader(&self) -> Rc<Member> {
        let leads = |member: &Rc<Member>| server(member).meta().group().is_leader();
        self.cluster.running().into_iter().find(leads).expect("the meta group has a leader")
    }

    fn meta_entries(&self) -> u64 {
        server(&self.meta_leader()).meta().group().progress().last_index
    }

    fn report(&self, text: &str) {
        println!(
            "{:6.1} s ({:5.1} s real) {text}",
            world().elapsed().as_secs_f64(),
            self.started.elapsed().as_secs_f64()
        );
    }

    async fn until(&self, text: &str, is_so: impl Fn() -> bool) {
        let until = Instant::now() + PHASE_MAX;
        while !is_so() {
            assert_eq!(world().failure(), None);
            assert!(Instant::now() < until, "not in time: {text}");
            sleep(POLL_INTERVAL).await;
        }
        self.report(text);
    }

    /// Waits until every server has the newest ring map and all its groups hibernate.
    async fn hibernates(&self) {
        let is_hibernating = |member: &Rc<Member>, ring: &RingMap| {
            let server = server(member);
            let groups = server.replicas().all();
            server.ring().version() == ring.version
                && groups.iter().all(|it| it.hibernation.hibernating_under().is_some())
        };
        let all_hibernate = || {
            let ring = self.map();
            self.cluster.running().iter().all(|member| is_hibernating(member, &ring))
        };
        self.until("all groups hibernate", all_hibernate).await;
    }

    /// Counts what each server sends while the cluster is idle.
    async fn idles(&self) {
        sleep(SETTLED).await;
        let sent = |member: &Rc<Member>| (member.id(), member.process().expect("it runs").traffic());
        let before: BTreeMap<NodeId, Traffic> = self.cluster.running().iter().map(sent).collect();
        let entries = self.meta_entries();
        sleep(IDLE).await;
        assert_eq!(self.meta_entries(), entries);
        let voters = server(&self.meta_leader()).meta().group().voters();
        let mut most = [(0, 0, 0); 2];
        for member in self.cluster.running() {
            let (server, (node, sent)) = (server(&member), sent(&member));
            let messages = (sent.messages - before[&node].messages) / IDLE.as_secs();
            let bytes = (sent.bytes - before[&node].bytes) / IDLE.as_secs();
            let (is_voter, connections) = (voters.contains(&node), server.transport().connections() as u64);
            let partners = 2 * server.replicas().tablets().len() as u64 + 2 * u64::from(is_voter);
            let others = if is_voter { before.len() } else { voters.len() } as u64;
            let messages_max = partners * IDLE_MESSAGES_TO_PARTNER + others * IDLE_MESSAGES_TO_OTHER;
            assert!(connections <= partners + others, "node {node} has {connections} connections");
            assert!(
                messages <= messages_max,
                "node {node} sends {messages} messages, {messages_max} at most"
            );
            assert!(bytes <= messages_max * IDLE_BYTES_PER_MESSAGE, "node {node} sends {bytes} bytes");
            let of_kind = &mut most[usize::from(is_voter)];
            *of_kind = (of_kind.0.max(connections), of_kind.1.max(messages), of_kind.2.max(bytes));
        }
        let [plain, voter] = most;
        self.report(&format!(
            "idle; most connections, messages and bytes a second: {plain:?}, of a voter {voter:?}"
        ));
    }

    async fn change(&self, change: MemberChange) {
        let reply = self.meta_leader().change(None, change.clone()).await;
        assert!(
            matches!(reply, Some(ControlReply::Ok | ControlReply::Registered { .. })),
            "{change:?}: {reply:?}"
        );
    }

    /// Puts a node into service or takes it out. Checks that only the necessary replicas move, and that each
    /// costs only a few entries of the meta group.
    async fn serves(&self, node: NodeId, wanted: ServiceState) -> u64 {
        let (before, entries) = (self.map(), self.meta_entries());
        let is_in = wanted == ServiceState::ServiceIn;
        self.change(if is_in { MemberChange::ServiceIn { node } } else { MemberChange::ServiceOut { node } })
            .await;
        let is_done = || {
            let meta = server(&self.meta_leader()).meta().state();
            let is_there =
                meta.node(node).is_some_and(|it| it.in_ring == wanted && it.action == MemberAction::None);
            is_there && meta.leaving().is_empty()
        };
        self.until(&format!("node {node} is {wanted:?}"), is_done).await;
        let (after, entries) = (self.map(), self.meta_entries() - entries);
        let moved =
            before.tablets.iter().zip(&after.tablets).filter(|(a, b)| a.voters != b.voters).count() as u64;
        let share = (3 * before.tablets.len()).div_ceil(before.nodes.len() - 3) as u64;
        assert!((1..=share + 1).contains(&moved), "{moved} tablets moved; a server has {share}");
        assert!(
            entries <= ENTRIES_PER_CHANGE + moved * ENTRIES_PER_MOVE,
            "{entries} entries for {moved} moves"
        );
        self.report(&format!("{moved} tablets moved in {entries} entries"));
        moved
    }

    /// Checks that every key has the value of the previous round, and advances it to that of this round.
    async fn counts(&self, round: u64) {
        let count = async |number: u32| {
            if round > 0 {
                let read = self.client.execute(Command::Read(Read::Get { key: key(number) })).await;
                assert!(
                    matches!(&read, Ok(Reply::Record(it)) if number_of(&it.value) == round - 1),
                    "{read:?}"
                );
            }
            let (key, value) = (key(number), round.to_string().into());
            let store = Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value };
            self.client.execute(Command::Write(store)).await.expect("it is stored");
        };
        futures::future::join_all((0..KEYS).map(count)).await;
    }

    /// Starts slaves that each write a key and follow a membership change, and then stops them.
    async fn with_slaves(&self, count: u32, change: impl Future<Output = u64>) {
        let new = |number| Client::new(number, &self.cluster, self.cluster.initial_members.clone());
        let slaves: Vec<Client> = (2..count + 2).map(new).collect();
        let write = async |(number, slave): (u32, &Client)| {
            let delete = Write::Delete { key: key(KEYS + number), version: None };
            assert_eq!(slave.execute(Command::Write(delete)).await, Ok(Reply::NotFound));
        };
        futures::future::join_all((0..).zip(&slaves).map(write)).await;
        sleep(SETTLED).await;
        let connected = || {
            Vec::from_iter(self.cluster.running().iter().map(|it| server(it).connections().slaves().len()))
        };
        let each: Vec<usize> = connected();
        let (all, most) = (each.iter().sum::<usize>(), each.iter().copied().max().unwrap_or(0));
        assert_eq!(all, slaves.len() + 1, "an idle slave has one connection");
        assert!(most <= 8 + 2 * all / each.len(), "{most} of {all} slaves follow the ring at one server");
        let before: Vec<u64> = slaves.iter().map(|slave| slave.process().traffic().received_bytes).collect();
        let (started, moved) = (Instant::now(), change.await);
        sleep(IDLE).await;
        let (version, mut most_bytes) = (self.map().version, 0);
        for (slave, before) in slaves.iter().zip(before) {
            let ring = slave.with_router(async |router: Router| router.ring().borrow().clone()).await;
            assert_eq!(ring.map(|ring| ring.version), Some(version));
            most_bytes = most_bytes.max(slave.process().traffic().received_bytes - before);
        }
        let idle_bytes = (started.elapsed().as_secs() + 1) * IDLE_MESSAGES_TO_SLAVE * IDLE_BYTES_PER_MESSAGE;
        assert!(most_bytes <= idle_bytes + moved * BYTES_PER_MOVE_TO_SLAVE, "a slave got {most_bytes} bytes");
        self.report(&format!(
            "{count} slaves, {most} at one server at most, were told it in {most_bytes} bytes each"
        ));
        slaves.iter().for_each(|slave| slave.process().end(CrashKind::Kill));
        self.until("they are gone", || connected().iter().sum::<usize>() == 1).await;
    }

    /// Checks relaying. The server from which a slave gets the ring map is rarely connected to the leader
    /// that the slave cannot reach.
    async fn relays(&self, number: u32) {
        let (ring, key) = (self.map(), key(KEYS));
        let tablet = ring.route(&key).tablet.group();
        let leads =
            |it: &Rc<Member>| server(it).replicas().get(tablet).is_some_and(|group| group.is_leader());
        let leader = self.cluster.running().into_iter().find(leads).expect("the tablet has a leader");
        world().network().cut(&client_host(number), leader.host());
        let slave = Client::new(number, &self.cluster, self.cluster.initial_members.clone());
        let deleted = slave.execute(Command::Write(Write::Delete { key, version: None })).await;
        assert_eq!(deleted, Ok(Reply::NotFound));
        slave.process().end(CrashKind::Kill);
        world().network().heal();
    }

    /// Checks that a server's router has no ring map before its first request, whether that is a read or a
    /// listing.
    async fn routes(&self, round: u64) {
        let [one, other, ..] = &self.cluster.running()[..] else { panic!("two servers") };
        let [reading, listing] = [one, other].map(|member| member.router().expect("it runs"));
        assert!(reading.ring().borrow().is_none() && listing.ring().borrow().is_none());
        let read =
            one.ask(async move { reading.execute(Command::Read(Read::Get { key: key(0) })).await }).await;
        assert!(matches!(&read, Some(Ok(Reply::Record(it))) if number_of(&it.value) == round), "{read:?}");
        let listed = other.ask(async move { listing.tablets().await.map(|all| all.len()) }).await;
        assert_eq!(listed, Some(Ok(self.map().tablets.len())));
    }

    /// Checks the view of the last server in the list. It is not a voter of the meta group, and knows of most
    /// other servers only through gossip.
    fn sees_down(&self, dead: &BTreeSet<NodeId>, tolerates: u32) -> bool {
        let last = self.cluster.running().pop().expect("a server");
        let full_status = status(&last, false);
        let down: BTreeSet<NodeId> =
            full_status.members.iter().filter(|it| !it.is_up).map(|it| it.node.node_id).collect();
        down == *dead && full_status.tolerates == tolerates && full_status.tablets_without_leader.is_empty()
    }
}

async fn play(servers: u32, tablets: u16, slaves: u32) {
    let (started, cluster) = (std::time::Instant::now(), Cluster::of_size(servers, tablets));
    cluster.found().await.expect("it is founded");
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    let ring = Ring { cluster, client, started };
    ring.report(&format!("{servers} servers with {tablets} tablets are founded"));
    ring.counts(0).await;
    ring.hibernates().await;
    ring.idles().await;
    let last = ring.cluster.running().pop().expect("a server");
    let brief = status(&last, true);
    assert!(brief.is_brief && brief.members.len() <= 2 * brief.tablets.len() + 4, "{brief:?}");
    let connections = || server(&last).transport().connections();
    ring.until("a server connects to few others", || connections() < brief.members.len()).await;

    let entry = ring.cluster.fresh();
    let node = entry.node_id;
    ring.change(MemberChange::register(&entry)).await;
    ring.cluster.deploy(entry).start().await;
    ring.serves(node, ServiceState::ServiceIn).await;
    assert_eq!(server(&last).meta().state().format_version(), 6, "the leader has computed the placement");
    ring.counts(1).await;
    ring.routes(1).await;
    // Take a server of the same zone out of service.
    ring.with_slaves(slaves, ring.serves(NodeId(node.0 - 3), ServiceState::ServiceOut)).await;
    ring.relays(slaves + 2).await;
    let child = ring.map().next_tablet(0);
    // With 10,000 tablets, some have only one slot and cannot be split.
    let tablet = ring.map().tablets.iter().find(|it| it.first_slot < it.last_slot).expect("a tablet").tablet;
    ring.change(MemberChange::SplitTablet { tablet, child }).await;
    ring.until("a tablet is split", || ring.map().place_of(child).is_some()).await;
    ring.counts(2).await;

    let zone = ring.meta_leader().entry.zone.clone();
    let dead: Vec<Rc<Member>> = ring.cluster.all().into_iter().filter(|it| it.entry.zone == zone).collect();
    dead.iter().for_each(|member| member.end(CrashKind::PowerCut));
    ring.counts(3).await;
    let dead_ids = dead.iter().map(|member| member.id()).collect();
    ring.until("the zone of the meta group's leader is seen dead", || ring.sees_down(&dead_ids, 0)).await;
    futures::future::join_all(dead.iter().map(|member| member.start())).await;
    ring.until("it is seen again", || ring.sees_down(&BTreeSet::new(), 1)).await;
    ring.counts(4).await;
    ring.hibernates().await;
    ring.idles().await;

    // This server no longer has tablets, so its loss does not keep any group from hibernating.
    let (spare, meta) = (ring.cluster.all()[node.0 as usize - 4].clone(), server(&ring.meta_leader()));
    spare.end(CrashKind::PowerCut);
    ring.change(MemberChange::SuspendMerge).await;
    ring.until("the meta group hibernates without a learner", || {
        meta.meta().group().hibernation.hibernating_under().is_some()
    })
    .await;
    spare.start().await;
    ring.until("that learns what it has missed", || server(&spare).meta().state().is_merge_suspended()).await;
    assert_eq!(world().failure(), None);
}

#[test]
fn a_servers_overhead_in_a_large_ring_depends_only_on_its_own_tablets() {
    crate::show_log();
    let servers = number("SERVERS").unwrap_or(SERVERS);
    let tablets = number("TABLETS").unwrap_or(servers * TABLETS_PER_SERVER);
    simulation::run(1, || play(servers as u32, tablets as u16, number("SLAVES").unwrap_or(SLAVES) as u32));
}
