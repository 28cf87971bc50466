//! Tests a slave that is cut off from one server while the servers can reach each other. Another server
//! relays its requests exactly once, and the slave reports that. Also tests a server to which nobody can
//! connect.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use dkc_base::ids::{NodeAddress, NodeId};
use dkc_cluster::control::{RoleStatus, ServerLink};

use super::lab::{Lab, Server, preferred_leaders_lead, set_at, wait_for};
use super::shared::free_port;
use super::slave::Application;

/// The name by which a slave identifies itself in the unencrypted part of the handshake (ALPN).
const SLAVE: &[u8] = b"dkc-slave";
/// More than the size of the first message of a handshake.
const FIRST_BYTES: usize = 16 * 1024;
const KEYS: u32 = 24;

/// A proxy that is the only route to a server. It can cut the connections of slaves silently, so that no data
/// arrives in either direction.
#[derive(Clone, Default)]
struct Proxy {
    partition: Arc<(Mutex<bool>, Condvar)>,
    /// Ends every connection as soon as it carries data.
    is_closed: Arc<AtomicBool>,
}

impl Proxy {
    /// Moves a server that has not started to another port, and takes over its registered address.
    fn in_front_of(server: &Server) -> Proxy {
        let port = free_port();
        server.listen_at(&format!("127.0.0.1:{port}").parse().expect("an address"));
        Proxy::open(&server.entry.address, port)
    }

    /// Accepts connections at `from` and forwards them to `to`.
    fn open(from: &NodeAddress, to: u16) -> Proxy {
        let listener = TcpListener::bind((from.host.as_str(), from.port)).expect("a free port");
        let proxy = Proxy::default();
        let opened = proxy.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let proxy = opened.clone();
                thread::spawn(move || proxy.carry(stream, to));
            }
        });
        proxy
    }

    fn set_partitioned(&self, is_partitioned: bool) {
        *self.partition.0.lock().expect("no panic inside") = is_partitioned;
        self.partition.1.notify_all();
    }

    fn pass(&self, is_slave: bool) {
        let mut is_partitioned = self.partition.0.lock().expect("no panic inside");
        while *is_partitioned && is_slave {
            is_partitioned = self.partition.1.wait(is_partitioned).expect("no panic inside");
        }
    }

    fn carry(self, mut stream: TcpStream, to: u16) {
        let mut first = vec![0; FIRST_BYTES];
        let Ok(count) = stream.read(&mut first) else { return };
        let is_slave = first[..count].windows(SLAVE.len()).any(|bytes| bytes == SLAVE);
        self.pass(is_slave);
        let Ok(mut server) = TcpStream::connect(("127.0.0.1", to)) else { return };
        if server.write_all(&first[..count]).is_err() {
            return;
        }
        let back = (server.try_clone().expect("a socket"), stream.try_clone().expect("a socket"));
        let proxy = self.clone();
        thread::spawn(move || proxy.copy(back.0, back.1, is_slave));
        self.copy(stream, server, is_slave);
    }

    fn copy(&self, mut from: TcpStream, mut to: TcpStream, is_slave: bool) {
        let _ = to.set_nodelay(true);
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            self.pass(is_slave);
            if self.is_closed.load(Ordering::Relaxed) || to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}

fn link(slave: &Server) -> ServerLink {
    match slave.try_node_status().expect("it answers").role {
        RoleStatus::Slave(slave) => slave.servers.into_iter().next().expect("the first server"),
        RoleStatus::Server(_) => panic!("a slave"),
    }
}

fn relayed(lab: &Lab) -> u64 {
    lab.servers.iter().map(|server| super::slave::metric(server, "dkc_relayed_total")).sum()
}

/// Increments each counter once more, and reads each key.
fn round(application: &mut Application, count: u32) {
    for key in 0..KEYS {
        application.check(&format!("incr counter{key} 1\r\n"), &format!("{count}\r\n"));
        let bytes = count.to_string().len();
        application.check(
            &format!("get counter{key}\r\n"),
            &format!("VALUE counter{key} 0 {bytes}\r\n{count}\r\nEND\r\n"),
        );
    }
}

#[test]
fn a_slave_cut_off_from_one_server_is_served_through_another() {
    let mut lab = Lab::new(3, 6, |_| {});
    let proxy = Proxy::in_front_of(&lab.servers[0]);
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    let led = || {
        lab.servers[0]
            .status()
            .tablets
            .iter()
            .filter(|tablet| tablet.leader == Some(lab.servers[0].entry.node_id))
            .count()
    };
    wait_for("the first server leads a tablet", || led() > 0);
    let (slave, listen) = lab.slave(|parameters| parameters.request_deadline_ms = 20_000);
    let mut application = Application::connect(&listen);
    (0..KEYS).for_each(|key| application.check(&format!("set counter{key} 0 0 1\r\n0\r\n"), "STORED\r\n"));
    round(&mut application, 1);
    assert_eq!(relayed(&lab), 0);

    proxy.set_partitioned(true);
    round(&mut application, 2);
    wait_for("the slave notices", || !link(&slave).is_connected);
    let before = relayed(&lab);
    round(&mut application, 3);
    let cut = link(&slave);
    assert!(cut.is_relayed && cut.relayed > 0, "{cut:?}");
    assert!(relayed(&lab) > before, "nothing was passed on");
    assert!(led() > 0, "the servers see each other all the time");

    proxy.set_partitioned(false);
    wait_for("the slave is connected again", || link(&slave).is_connected);
    let healed = link(&slave).relayed;
    round(&mut application, 4);
    assert_eq!(link(&slave).relayed, healed, "passed on without need");
}

#[test]
fn a_server_to_which_nobody_can_connect_gives_up_its_leaderships() {
    let mut lab = Lab::new(3, 3, |_| {});
    let proxies: Vec<Proxy> = lab.servers.iter().map(Proxy::in_front_of).collect();
    lab.start_all();
    lab.found();
    let mut blocked = None;
    wait_for("every server leads a tablet, and one the meta group", || {
        blocked = lab.servers[0].status().meta_leader;
        blocked.is_some() && preferred_leaders_lead(&lab.servers[0])
    });
    let at = lab.servers.iter().position(|server| Some(server.entry.node_id) == blocked).expect("a member");
    proxies[at].is_closed.store(true, Ordering::Relaxed);

    let other = &lab.servers[(at + 1) % 3];
    let is_reachable = |leader: Option<NodeId>| leader.is_some() && leader != blocked;
    wait_for("the other servers lead all groups", || {
        let status = other.status();
        is_reachable(status.meta_leader) && status.tablets.iter().all(|tablet| is_reachable(tablet.leader))
    });
    for key in 0..KEYS {
        wait_for("a write succeeds", || set_at(&other.socket(), &format!("key{key}"), "value"));
    }
}
