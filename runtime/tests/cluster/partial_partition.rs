//! Tests a slave that is cut off from one server while the servers can reach each other. Another server
//! relays its requests exactly once, and the slave reports that.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use dkc_base::ids::NodeAddress;
use dkc_cluster::control::{RoleStatus, ServerLink};

use super::lab::{Lab, Server, wait_for};
use super::shared::free_port;
use super::slave::Application;

/// The name by which a slave identifies itself in the unencrypted part of the handshake (ALPN).
const SLAVE: &[u8] = b"dkc-slave";
/// More than the size of the first message of a handshake.
const FIRST_BYTES: usize = 16 * 1024;
const KEYS: u32 = 24;

/// A proxy that is the only route to a server. It can cut the connections of slaves silently, so that no data
/// arrives in either direction.
#[derive(Clone)]
struct Proxy(Arc<(Mutex<bool>, Condvar)>);

impl Proxy {
    /// Accepts connections at `from` and forwards them to `to`.
    fn open(from: &NodeAddress, to: u16) -> Proxy {
        let listener = TcpListener::bind((from.host.as_str(), from.port)).expect("a free port");
        let proxy = Proxy(Arc::default());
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
        *self.0.0.lock().expect("no panic inside") = is_partitioned;
        self.0.1.notify_all();
    }

    fn pass(&self, is_slave: bool) {
        let mut is_partitioned = self.0.0.lock().expect("no panic inside");
        while *is_partitioned && is_slave {
            is_partitioned = self.0.1.wait(is_partitioned).expect("no panic inside");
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
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            self.pass(is_slave);
            if to.write_all(&bytes[..count]).is_err() {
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
    let port = free_port();
    lab.servers[0].listen_at(&format!("127.0.0.1:{port}").parse().expect("an address"));
    let proxy = Proxy::open(&lab.servers[0].entry.address, port);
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
