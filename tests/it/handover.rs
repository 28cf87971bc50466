//! Restarts a slave while applications are connected to it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use dkc_net::redis_client::{self, ClientTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use dkc_cluster::control::{ControlReply, ControlRequest, RestartProgress};

use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;

const LIMIT: Duration = Duration::from_secs(60);
/// More than the kernel buffers for a client that does not read.
const LARGE_BYTES: usize = 6_000_000;

struct Client(TcpStream);

impl Client {
    /// Connects, and checks the replies to the first requests.
    #[track_caller]
    fn new(port: u16, sent: &str, want: &str) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the pair listens");
        stream.set_read_timeout(Some(LIMIT)).expect("a limit");
        let mut client = Client(stream);
        client.check(sent, want);
        client
    }

    #[track_caller]
    fn check(&mut self, sent: &str, want: &str) {
        self.0.write_all(sent.as_bytes()).expect("the connection is open");
        let mut got = vec![0; want.len()];
        self.0.read_exact(&mut got).expect("a reply");
        assert_eq!(String::from_utf8_lossy(&got), want, "{sent}");
    }

    /// Sends a request, and returns the reply up to and including `end`.
    #[track_caller]
    fn ask(&mut self, sent: &str, end: &str) -> String {
        self.check(sent, "");
        let mut reply = String::new();
        while !reply.ends_with(end) {
            let mut byte = [0];
            self.0.read_exact(&mut byte).expect("a reply");
            reply.push(byte[0].into());
        }
        reply
    }
}

/// Checks the reply to `GET large`, without its first byte.
#[track_caller]
fn check_rest_of_large_reply(rest: &[u8]) {
    let want = format!("{LARGE_BYTES}\r\n{}x\r\n", "\0".repeat(LARGE_BYTES - 1));
    assert!(rest == want.as_bytes(), "{} of {} bytes", rest.len(), want.len());
}

/// Asks for the large value over TLS, and stops reading. The result reads and checks the rest.
fn stalled_tls_client(loopback: &Loopback, port: u16, password: &str) -> impl FnOnce() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let tls = ClientTls::with_trusted(&loopback.run("tls show -n c0 --ca").stdout).unwrap();
    let mut stream = runtime.block_on(async {
        let address = format!("127.0.0.1:{port}").parse().unwrap();
        let (mut stream, mut start) = (redis_client::connect(&address, Some(tls)).await.unwrap(), [0; 6]);
        stream.write_all(format!("AUTH {password}\r\nGET large\r\n").as_bytes()).await.unwrap();
        stream.read_exact(&mut start).await.unwrap();
        assert_eq!(&start, b"+OK\r\n$");
        stream
    });
    move || {
        let mut rest = Vec::new();
        runtime.block_on(async {
            // A closed socket would answer this with a reset.
            stream.write_all(b"PING\r\n").await.unwrap();
            tokio::time::timeout(LIMIT, stream.read_to_end(&mut rest)).await.unwrap().unwrap();
        });
        check_rest_of_large_reply(&rest);
    }
}

/// Asks the slave itself to restart, and returns the result.
fn restart_directly(loopback: &Loopback, dir: &Path) -> String {
    let ask = |call: ControlRequest| {
        let output =
            loopback.run(&format!("daemon ctl --dir {} '{}'", dir.display(), call.to_json().unwrap()));
        ControlReply::from_json(&String::from_utf8_lossy(&output.stdout)).ok()
    };
    ask(ControlRequest::Restart);
    wait_for("the end of the restart", LIMIT, || match ask(ControlRequest::RestartProgress)? {
        ControlReply::Restart(progress) if progress != RestartProgress::Restarting => {
            Some(progress.to_string())
        }
        _ => None,
    })
}

fn link_program(dir: &Path, program: &Path) {
    std::fs::remove_file(dir.join("dkcd")).unwrap();
    symlink(program, dir.join("dkcd")).unwrap();
}

/// Makes a script the node's program. Bash passes its signal mask on to a program that it executes.
fn link_script(dir: &Path, text: &str) {
    let script = dir.join("other-program");
    std::fs::write(&script, format!("#!/bin/bash\n{text}\n")).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    link_program(dir, &script);
}

/// Restarts the slave, whose process receives a signal between the old program and the new one.
fn restart_with_signal(loopback: &Loopback, signal: &str) {
    let dir = loopback.dir("c0-slave0");
    let link = dir.join("dkcd");
    let program = std::fs::read_link(&link).unwrap();
    let relink = format!("ln -sf {program:?} {link:?}");
    link_script(
        &dir,
        &format!("[[ $4 = --trial ]] && exit; {relink}; kill -{signal} $$; exec {link:?} \"$@\""),
    );
    loopback.run(&format!(
        "daemon ctl --dir {} '{}'",
        dir.display(),
        ControlRequest::Restart.to_json().unwrap()
    ));
    wait_for("the end of the old program", LIMIT, || {
        std::fs::read_link(&link).ok().filter(|it| *it == program)
    });
}

fn a_slave_that_crashes_in_a_restart_is_started_again(loopback: &Loopback, redis: u16) {
    let mut client = Client::new(redis, "PING\r\n", "+PONG\r\n");
    restart_with_signal(loopback, "KILL");
    assert_eq!(client.0.read(&mut [0]).unwrap(), 0);
    wait_for("the next process", LIMIT, || {
        loopback
            .run(&format!("daemon ctl --dir {} VERSION", loopback.dir("c0-slave0").display()))
            .status
            .success()
            .then_some(())
    });
}

fn a_slave_that_is_stopped_in_a_restart_sends_its_replies(loopback: &Loopback, redis: u16) {
    let (mut client, mut rest) = (Client::new(redis, "GET large\r\n", "$"), Vec::new());
    restart_with_signal(loopback, "TERM");
    client.0.read_to_end(&mut rest).unwrap();
    check_rest_of_large_reply(&rest);
}

fn restarts_that_fail_leave_the_old_program_serving(loopback: &Loopback, memcached: u16) {
    let dir = loopback.dir("c0-slave0");
    let program = std::fs::read_link(dir.join("dkcd")).unwrap();
    for (text, want) in [
        ("echo broken >&2; exit 2", "failed: its trial ended with exit status: 2: broken"),
        // This program works, but refuses the trial's arguments.
        ("[ \"$1\" = version ] || exit 2", "declined: the new program cannot take over from this one"),
    ] {
        link_script(&dir, text);
        assert_eq!(restart_directly(loopback, &dir), want);
    }
    link_program(&dir, &program);

    // The trial binds no port, so this start fails after the old program is gone.
    let (file, taken) = (dir.join("node.yaml"), TcpListener::bind("127.0.0.1:0").unwrap());
    let (config, address) = (std::fs::read_to_string(&file).unwrap(), taken.local_addr().unwrap());
    let raised = config.replace("memcached_value_max_bytes: 2048", "memcached_value_max_bytes: 4096");
    assert_ne!(raised, config);
    std::fs::write(&file, raised.replace(&format!("127.0.0.1:{memcached}"), &address.to_string())).unwrap();
    let result = restart_directly(loopback, &dir);
    assert!(result.starts_with("failed: ") && result.contains(&address.to_string()), "{result}");
    let too_large = format!("set m2 0 0 3000\r\n{}\r\n", "v".repeat(3000));
    Client::new(memcached, &too_large, "SERVER_ERROR object too large");
    std::fs::write(&file, config).unwrap();
}

#[test]
fn connections_keep_their_state_when_a_slave_restarts_or_fails_to() {
    let (loopback, redis, memcached) = (Loopback::registered(1), free_port(), free_port());
    loopback.ok("modify config -c c0 memcached_value_max_bytes=2048");
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:{redis}"));
    loopback.ok(&format!("register pair --id 0 --protocol memcache --listen 127.0.0.1:{memcached}"));
    let tls = free_port();
    let password = loopback
        .ok(&format!("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:{tls} --password"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");

    let mut plain = Client::new(redis, "CLIENT SETNAME shop\r\nSET a 1\r\nSET n 0\r\n", &"+OK\r\n".repeat(3));
    let id = plain.ask("CLIENT ID\r\n", "\r\n");
    let digest = plain.ask("SCRIPT LOAD 'return 7'\r\nPING\r\n", "+PONG\r\n")[5..45].to_owned();
    plain.check("ACL SETUSER reader on >secret ~* +get\r\n", "+OK\r\n");
    plain.check("XADD events 1-1 f old\r\n", "$3\r\n1-1\r\n");
    let mut reader = Client::new(redis, "AUTH reader secret\r\n", "+OK\r\n");
    let mut partial = Client::new(redis, "PING\r\n*3\r\n$3\r\nSET\r\n$1\r\np\r\n$4\r\nha", "+PONG\r\n");
    let mut worker = Client::new(redis, "BRPOP queue 600\r\n", "");
    let mut follower = Client::new(redis, "XREAD BLOCK 0 STREAMS events $\r\n", "");
    let mut unchanged = Client::new(redis, "WATCH n\r\nMULTI\r\nINCR n\r\n", "+OK\r\n+OK\r\n+QUEUED\r\n");
    let mut changed = Client::new(redis, "WATCH a\r\nMULTI\r\nINCR a\r\n", "+OK\r\n+OK\r\n+QUEUED\r\n");
    let mut caching = Client::new(redis, "", "");
    caching.ask("HELLO 3\r\nCLIENT TRACKING ON\r\n", "+OK\r\n");
    let mut subscriber = Client::new(redis, "", "");
    subscriber.ask("SUBSCRIBE news\r\n", ":1\r\n");
    let mut text = Client::new(memcached, "mn\r\nset m 0 0 4\r\nha", "MN\r\n");
    plain.check(&format!("SETRANGE large {} x\r\n", LARGE_BYTES - 1), &format!(":{LARGE_BYTES}\r\n"));
    let finish_tls_client = stalled_tls_client(&loopback, tls, password.lines().next().unwrap());
    wait_for("two blocked clients", LIMIT, || {
        (plain.ask("CLIENT LIST\r\n", "\n\r\n").matches("flags=b").count() == 2).then_some(())
    });

    assert!(loopback.ok("restart slave --id 0 --yes").contains("restart in place"));
    assert_eq!(subscriber.0.read(&mut [0]).unwrap(), 0, "it may have missed messages");
    caching.check("", ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    restarts_that_fail_leave_the_old_program_serving(&loopback, memcached);
    finish_tls_client();

    plain.check("CLIENT GETNAME\r\nCLIENT ID\r\n", &format!("$4\r\nshop\r\n{id}"));
    plain.check(&format!("EVALSHA {digest} 0\r\n"), ":7\r\n");
    reader.check("GET a\r\nSET a 5\r\n", "$1\r\n1\r\n-NOPERM");
    partial.check("lf\r\nGET p\r\n", "+OK\r\n$4\r\nhalf\r\n");
    plain.check("LPUSH queue job\r\nXADD events 2-1 f new\r\nSET a 2\r\n", ":1\r\n$3\r\n2-1\r\n+OK\r\n");
    worker.check("", "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert!(!follower.ask("", "new\r\n").contains("old"));
    unchanged.check("INCR n\r\nEXEC\r\n", "+QUEUED\r\n*2\r\n:1\r\n:2\r\n");
    changed.check("EXEC\r\n", "*-1\r\n");
    text.check("lf\r\nget m\r\n", "STORED\r\nVALUE m 0 4\r\nhalf\r\nEND\r\n");
    Client::new(memcached, "mn\r\n", "MN\r\n");

    a_slave_that_crashes_in_a_restart_is_started_again(&loopback, redis);
    a_slave_that_is_stopped_in_a_restart_sends_its_replies(&loopback, redis);
}
