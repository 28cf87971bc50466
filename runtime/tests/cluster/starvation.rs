//! Servers that get little processor time keep their leaders, and report it when they do not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use dkc_cluster::control::FREQUENT_ELECTIONS;
use nix::sys::signal::Signal;

use super::lab::{Lab, Server, set_at, wait_for};

const STARVED_S: u32 = 25;

fn terms(server: &Server) -> Vec<u64> {
    server.status().tablets.iter().map(|tablet| tablet.term).collect()
}

#[test]
fn servers_that_are_starved_of_cpu_keep_their_leaders() {
    // The servers run for a tenth of the time, and other tests take some of that.
    let lab = Lab::bootstrapped(3, 4, |parameters| parameters.request_deadline_ms = 50_000);
    lab.wait_for_leaders();
    let is_balanced = || {
        let (status, meta) = (lab.servers[0].status(), lab.servers[0].meta());
        status
            .tablets
            .iter()
            .zip(&meta.ring.tablets)
            .all(|(it, place)| it.leader == Some(place.preferred_leader))
    };
    wait_for("the preferred leaders lead", is_balanced);
    let (before, is_over, socket) = (terms(&lab.servers[0]), AtomicBool::new(false), lab.servers[0].socket());
    let acknowledged: Vec<bool> = std::thread::scope(|scope| {
        let writes = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
        let writer =
            scope.spawn(|| writes.map(|number| set_at(&socket, &format!("k{number}"), "v")).collect());
        for _ in 0..STARVED_S {
            for (signal, ms) in [(Signal::SIGSTOP, 900), (Signal::SIGCONT, 100)] {
                lab.servers.iter().for_each(|server| server.signal(signal));
                sleep(Duration::from_millis(ms));
            }
        }
        is_over.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    let new: Vec<u64> = terms(&lab.servers[0]).iter().zip(before).map(|(now, before)| now - before).collect();
    println!("new terms: {new:?}; writes: {}", acknowledged.len());
    assert!(new.iter().all(|terms| *terms <= 5), "{new:?}");
    assert!(acknowledged.iter().all(|is_acknowledged| *is_acknowledged));
}

#[test]
fn elections_that_replace_running_leaders_are_reported() {
    let lab = Lab::bootstrapped(3, 1, |_| ());
    let leads = |server: &&Server| server.status().tablets[0].leader == Some(server.entry.node_id);
    let reported =
        || lab.servers.iter().filter_map(|it| it.status().replica_problems.frequent_elections).max();
    wait_for("frequent elections are reported", || {
        let Some(leader) = lab.servers.iter().find(leads) else { return false };
        leader.pause();
        let mut others = lab.servers.iter().filter(|other| other.entry != leader.entry).cycle();
        wait_for("another server leads", || others.next().as_ref().is_some_and(leads));
        leader.signal(Signal::SIGCONT);
        wait_for("the old leader follows", || !leads(&leader) && leader.try_get("k").is_none());
        reported().is_some()
    });
    assert!(reported() >= Some(FREQUENT_ELECTIONS));
}
