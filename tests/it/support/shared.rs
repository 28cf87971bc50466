//! Settings, locks and ports that tests share between processes, because cargo-nextest runs each test in its
//! own process. The daemon's cluster tests include this file too, so it uses no other support module.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Above the ports of playgrounds, and below the ports that Linux gives to outgoing connections.
const PORTS: Range<u16> = 21_000..32_000;
/// The distance between two ports that are handed out. The gap is for commands that choose the next port
/// themselves, such as `rescue`.
const PORT_STRIDE: u16 = 5;

/// Returns the variables that give nodes several threads, and the same sizes on every machine.
pub fn node_environment() -> [(&'static str, String); 2] {
    let threads = std::env::var("DKC_WORKER_THREADS").unwrap_or_else(|_| "2".into());
    [("DKC_WORKER_THREADS", threads), ("DKC_HOST_SIZE", "off".into())]
}

/// Returns a path in the directory that cargo provides for all tests of the workspace.
pub fn path(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
    fs::create_dir_all(directory).expect("a directory for shared files");
    directory.join(name)
}

/// Waits for the lock with this name. It excludes other threads and processes until the file is dropped.
#[must_use]
pub fn lock(name: &str) -> File {
    let file = File::create(path(&format!("{name}.lock"))).expect("a lock file");
    file.lock().expect("the lock");
    file
}

/// Returns a port that stays free even while nothing listens on it. All tests draw from one counter, so a
/// port is handed out again only after all the others.
pub fn free_port() -> u16 {
    let (_lock, counter) = (lock("next-port"), path("next-port"));
    let stored = fs::read_to_string(&counter).ok().and_then(|text| text.parse().ok());
    // Test runs in different checkouts start at different ports.
    let first: u16 = stored.unwrap_or(PORTS.start + (std::process::id() % 100) as u16 * 100);
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let port = (first..PORTS.end).chain(PORTS).find(is_free).expect("a free port");
    fs::write(counter, (port + PORT_STRIDE).to_string()).expect("the counter is written");
    port
}
