//! Runs a third-party S3 server with a bucket `backups`. Unit tests include this file too, so it uses no
//! other support module.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The only account that the server knows. Its name is also its secret.
pub(crate) const ACCOUNT: &str = "S3RVER";
const PROGRAM: &str = "target/node/node_modules/s3rver/bin/s3rver.js";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of polls for the server's first answer, which amounts to half a minute.
const TRIES_MAX: u32 = 600;

pub(crate) struct S3Server {
    child: Child,
    pub port: u16,
    pub directory: tempfile::TempDir,
}

impl S3Server {
    pub(crate) fn started() -> S3Server {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        drop(listener);
        let server = S3Server::spawn(Command::new("node"), "127.0.0.1", port);
        let answers = |_: u32| {
            std::thread::sleep(POLL_INTERVAL);
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        };
        assert!((0..TRIES_MAX).any(answers), "the server does not answer");
        server
    }

    /// Starts a server without waiting for it. `node` runs Node.js, for example in the network of a lab's
    /// host.
    pub(crate) fn spawn(mut node: Command, address: &str, port: u16) -> S3Server {
        let directory = tempfile::tempdir().expect("a directory");
        // The tests of two packages include this file, and `target` is at the root of their workspace.
        let parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let program = parents.map(|parent| parent.join(PROGRAM)).find(|path| path.exists());
        let program = program.unwrap_or_else(|| panic!("{PROGRAM} is missing: tests/gate installs it"));
        let child = node
            .arg(program)
            .args(["--silent", "--address", address, "--port", &port.to_string()])
            .args(["--configure-bucket", "backups", "--directory"])
            .arg(directory.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("node runs");
        S3Server { child, port, directory }
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
