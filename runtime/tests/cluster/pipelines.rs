//! The log entries that pipelines cost on real servers, and the replies that show their order.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::RangeInclusive;

use dkc_cluster::config::{Parameters, Protocol, Role, Upstream, UpstreamWrites};

use crate::lab::{Lab, Server, TIMEOUT, preferred_leaders_lead, wait_for};
use crate::slave::Application;

/// Starts a cluster whose leaders never end a log entry early because its scripts were slow. The number of
/// entries then does not depend on the speed of the machine.
fn without_time_limits(servers: usize, tablets: u16) -> Lab {
    let mut lab = Lab::new(servers, tablets, long_script_timeout);
    for server in &lab.servers {
        std::fs::write(server.directory.join("injected-faults"), "entry-time-max-ms 60000\n")
            .expect("written");
    }
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    // A later transfer of leadership would append an entry while a test counts them.
    wait_for("the preferred leaders lead", || preferred_leaders_lead(&lab.servers[0]));
    lab
}

/// Servers and a slave that has already written to every tablet.
struct Bench {
    lab: Lab,
    slave: Server,
    listen: String,
}

impl Bench {
    fn new(lab: Lab, protocol: Protocol) -> Bench {
        let (slave, listen) = lab.slave_of(protocol, |all| all.request_deadline_ms = 30_000, None);
        let bench = Bench { lab, slave, listen };
        bench.warm_up(protocol);
        bench
    }

    /// Restarts the slave with an upstream.
    fn move_from(&mut self, address: &str, protocol: Protocol) {
        let upstream = Upstream { address: address.parse().unwrap(), writes: UpstreamWrites::Cluster };
        self.slave.kill();
        self.slave.rewrite(|config| {
            let Role::Slave(role) = &mut config.role else { panic!("it is a slave") };
            role.pairs[0].upstream = Some(upstream);
        });
        self.slave.start();
        wait_for("the slave listens", || TcpStream::connect(&self.listen).is_ok());
        self.warm_up(protocol);
    }

    fn warm_up(&self, protocol: Protocol) {
        let mut application = Application::connect(&self.listen);
        for n in 0..20 {
            let (sent, want) = match protocol {
                // Warm up with a hash. If a tablet's first write is a string, the tablet later upgrades its
                // collection format with an extra log entry, which would distort the tests' entry counts.
                Protocol::Redis => (format!("HMSET warm{n} f v\r\n"), "+OK\r\n"),
                _ => (format!("set warm{n} 0 0 1\r\n1\r\n"), "STORED\r\n"),
            };
            wait_for("a leader", || application.line(&sent) == want);
        }
    }

    /// The length of the longest log of each tablet, added up.
    fn entries(&self) -> u64 {
        let of_server = |server: &Server| server.status().tablets.iter().map(|it| it.last_index).sum();
        self.lab.servers.iter().map(of_server).max().expect("there is a server")
    }

    /// Sends the steps from 1 to `count` as one pipeline on a new connection. Each step gives its requests
    /// and their replies.
    #[track_caller]
    fn check<T: AsRef<[u8]>>(
        &self,
        count: usize,
        entries: RangeInclusive<u64>,
        step: impl Fn(usize) -> (T, T),
    ) {
        let (mut sent, mut want) = (Vec::new(), Vec::new());
        for (requests, replies) in (1..=count).map(step) {
            sent.extend_from_slice(requests.as_ref());
            want.extend_from_slice(replies.as_ref());
        }
        let mut stream = TcpStream::connect(&self.listen).expect("the slave listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        let before = self.entries();
        stream.write_all(&sent).expect("the slave reads");
        for want in want.chunks(64) {
            let mut got = vec![0; want.len()];
            let read = stream.read_exact(&mut got);
            assert!(got == want, "{read:?}: got {}, not {}", got.escape_ascii(), want.escape_ascii());
        }
        let taken = self.entries() - before;
        println!("{taken} entries: {}", sent[..sent.len().min(50)].escape_ascii());
        assert!(entries.contains(&taken), "{taken} entries");
    }
}

/// Sets limits so generous that the scripts of these tests do not time out on a loaded machine.
fn long_script_timeout(parameters: &mut Parameters) {
    parameters.script_timeout_ms = 20_000;
}

fn bulk(text: impl ToString) -> String {
    let text = text.to_string();
    format!("${}\r\n{text}\r\n", text.len())
}

fn command(args: &[&str]) -> String {
    format!("*{}\r\n{}", args.len(), args.iter().map(bulk).collect::<String>())
}

/// Twelve commands of all kinds. Each reply depends on the commands before it.
fn mixture(n: usize) -> (String, String) {
    let sent = format!(
        "SET {{m}}a {n}\r\nGET {{m}}a\r\nEVAL \"return redis.call('incr', KEYS[1])\" 1 {{m}}a\r\n\
         MGET {{m}}a {{m}}b\r\nPUBLISH c m\r\nRENAME {{m}}a {{m}}b\r\n\
         MULTI\r\nINCR {{m}}b\r\nECHO e\r\nEXEC\r\nSTRLEN {{m}}a\r\nDEL {{m}}a {{m}}b\r\n"
    );
    let want = format!(
        "+OK\r\n{}:{}\r\n*2\r\n{}$-1\r\n:0\r\n+OK\r\n\
         +OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{}\r\n$1\r\ne\r\n:0\r\n:1\r\n",
        bulk(n),
        n + 1,
        bulk(n + 1),
        n + 2
    );
    (sent, want)
}

#[test]
fn a_redis_pipeline_for_one_tablet_takes_at_most_two_entries() {
    let bench = Bench::new(without_time_limits(3, 1), Protocol::Redis);
    bench.check(100, 1..=2, |n| (format!("RPUSH list {n}\r\n"), format!(":{n}\r\n")));
    let mut application = Application::connect(&bench.listen);
    application.line("SCRIPT LOAD \"return redis.call('incr', KEYS[1])\"\r\n");
    let digest = application.line("");
    bench.check(100, 1..=2, |n| (format!("EVALSHA {} 1 n\r\n", digest.trim()), format!(":{n}\r\n")));
    bench.check(50, 1..=2, |n| (format!("HSET h{n} f v\r\nEXPIRE h{n} 9999\r\n"), ":1\r\n:1\r\n".into()));
    bench.check(50, 1..=2, |n| {
        (format!("XADD s {n}-0 f v\r\nPUBLISH c {n}\r\n"), format!("{}:0\r\n", bulk(format!("{n}-0"))))
    });
    bench.check(50, 1..=2, |n| (format!("SET k {n}\r\nGET k\r\n"), format!("+OK\r\n{}", bulk(n))));
    bench.check(50, 1..=2, |n| (format!("SET k{n} {n}\r\nGET k{n}\r\n"), format!("+OK\r\n{}", bulk(n))));
    bench.check(100, 1..=2, |n| {
        let want = format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{n}\r\n{}", bulk(n));
        ("MULTI\r\nINCR t\r\nGET t\r\nEXEC\r\n".to_owned(), want)
    });
    let value = "x".repeat(1000);
    bench.check(100, 1..=2, |n| (command(&["SET", &format!("large{n}"), &value]), "+OK\r\n".into()));
    bench.check(9, 1..=2, mixture);
    // This is more than the slave reads at once.
    let padding = "p".repeat(200);
    bench.check(25, 1..=2, |n| {
        let want = format!("+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:{n}\r\n");
        (format!("WATCH w\r\nMULTI\r\nRPUSH w {padding}\r\nEXEC\r\n"), want)
    });
    bench.check(50, 0..=0, |n| {
        (format!("GET k{n}\r\nMGET k{n} k{n}\r\n"), format!("{0}*2\r\n{0}{0}", bulk(n)))
    });
}

#[test]
fn the_messages_of_scripts_keep_their_order() {
    let bench = Bench::new(without_time_limits(1, 1), Protocol::Redis);
    let mut subscriber = Application::connect(&bench.listen);
    subscriber.check("SUBSCRIBE c\r\n", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let script = |n| (format!("EVAL \"redis.call('publish', 'c', ARGV[1])\" 1 k {n}\r\n"), "$-1\r\n".into());
    bench.check(100, 1..=2, script);
    bench.check(4, 1..=6, |n| {
        if n % 2 == 1 { script(n) } else { (format!("PUBLISH c {n}\r\n"), ":1\r\n".into()) }
    });
    bench.check(4, 1..=6, |n| {
        if n % 2 == 1 {
            (format!("EVAL \"redis.call('pub' .. 'lish', 'c', ARGV[1])\" 1 k {n}\r\n"), "$-1\r\n".into())
        } else {
            (format!("PUBLISH c {n}\r\n"), ":1\r\n".to_owned())
        }
    });
    for n in (1..=100).chain(1..=4).chain(1..=4) {
        subscriber.check("", &command(&["message", "c", &n.to_string()]));
    }
}

#[test]
fn transactions_with_messages_take_at_most_two_entries_in_a_namespace_without_a_tag() {
    let bench = Bench::new(without_time_limits(1, 1), Protocol::Redis);
    let mut subscriber = Application::connect(&bench.listen);
    subscriber.check("SUBSCRIBE c\r\n", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let transaction = |command: &str, reply: String, n: usize| {
        let want = format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n{reply}");
        (format!("MULTI\r\nPUBLISH c {n}\r\n{command}\r\nEXEC\r\n"), want)
    };
    bench.check(25, 1..=2, |n| transaction("INCR t", format!(":{n}\r\n"), n));
    bench.check(25, 1..=2, |n| transaction("GET t", bulk(25), n));
    bench.check(25, 1..=2, |n| transaction("PUBLISH nobody m", ":0\r\n".into(), n));
    // A plain message must not overtake the message of a transaction.
    bench.check(4, 1..=6, |n| {
        if n % 2 == 1 {
            transaction("GET t", bulk(25), n)
        } else {
            (format!("PUBLISH c {n}\r\n"), ":1\r\n".into())
        }
    });
    for n in [25, 25, 25, 4].into_iter().flat_map(|count| 1..=count) {
        subscriber.check("", &command(&["message", "c", &n.to_string()]));
    }
}

#[test]
fn parallel_large_reads_are_all_answered() {
    const READERS: usize = 12;
    let bench = Bench::new(without_time_limits(1, 1), Protocol::Redis);
    let element = "x".repeat(500_000);
    let mut writer = Application::connect(&bench.listen);
    for length in 1..=8 {
        writer.check(&command(&["RPUSH", "list", &element]), &format!(":{length}\r\n"));
    }
    let want = format!("*8\r\n{}:8\r\n", bulk(&element).repeat(8));
    std::thread::scope(|scope| {
        for _ in 0..READERS {
            scope.spawn(|| {
                Application::connect(&bench.listen).check("LRANGE list 0 -1\r\nLLEN list\r\n", &want)
            });
        }
    });
}

/// A packet of memcached's binary protocol, without a CAS value.
fn packet(magic: u8, opcode: u8, [extras, key, value]: [&[u8]; 3]) -> Vec<u8> {
    let body = [extras, key, value].concat();
    let head = [magic, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    [&head[..], &(body.len() as u32).to_be_bytes(), &[0; 12], &body].concat()
}

#[test]
fn a_memcached_pipeline_for_one_tablet_takes_at_most_two_entries() {
    let bench = Bench::new(Lab::bootstrapped(1, 1, |_| {}), Protocol::Memcache);
    bench.check(100, 1..=2, |n| ("incr warm0 1\r\n".to_owned(), format!("{}\r\n", n + 1)));
    bench.check(25, 1..=2, |n| {
        let sent = format!("set k {n} 0 2\r\n{n:02}\r\nget k none\r\ngat 9999 k\r\ndelete k noreply\r\n");
        (sent, format!("STORED\r\n{0}{0}", format_args!("VALUE k {n} 2\r\n{n:02}\r\nEND\r\n")))
    });
    let value = "x".repeat(4000);
    // This is more than the socket buffers hold, so on a loaded machine it can arrive with pauses.
    bench.check(100, 1..=4, |n| (format!("set large{n} 0 0 4000\r\n{value}\r\n"), "STORED\r\n".into()));
    bench.check(25, 1..=2, |n| {
        let sent = format!("ms m 3 F{n}\r\n{}\r\nma m\r\nmg m v f\r\nmd m\r\n", 100 + n);
        (sent, format!("HD\r\nHD\r\nVA 3 f{n}\r\n{}\r\nHD\r\n", 101 + n))
    });
    // The pipeline has not set these keys, so the slave does not know their records.
    bench.check(50, 1..=2, |n| (format!("mg u{n} v\r\nms u{n} 1\r\n1\r\n"), "EN\r\nHD\r\n".into()));
    bench.check(50, 1..=2, |n| (format!("mg u{n} v\r\nma u{n}\r\n"), "VA 1\r\n1\r\nHD\r\n".into()));
    bench.check(50, 1..=2, |n| {
        (format!("gat 9999 u{n}\r\nincr u{n} 1\r\n"), format!("VALUE u{n} 0 1\r\n2\r\nEND\r\n3\r\n"))
    });
    bench.check(50, 1..=2, |n| (format!("mg u{n} T9999 v\r\nmd u{n}\r\n"), "VA 1\r\n3\r\nHD\r\n".into()));
    // Quiet commands answer only a failure or a hit, so the no-op is the only reply if they keep their order.
    let (add, append, delete, get, noop) = (0x12, 0x19, 0x14, 0x09, 0x0a);
    bench.check(25, 1..=2, |_| {
        let sent = [
            packet(0x80, add, [&[0; 8], b"b", b"1"]),
            packet(0x80, append, [b"", b"b", b"2"]),
            packet(0x80, delete, [b"", b"b", b""]),
            packet(0x80, get, [b"", b"b", b""]),
            packet(0x80, noop, [b"", b"", b""]),
        ];
        (sent.concat(), packet(0x81, noop, [b"", b"", b""]))
    });
}

/// The upstream is another cluster.
#[test]
fn a_pair_with_an_upstream_needs_extra_entries_only_to_migrate_keys() {
    let old = Bench::new(Lab::bootstrapped(1, 1, |_| {}), Protocol::Memcache);
    old.check(10, 1..=2, |n| (format!("set n{n} 0 0 2\r\n10\r\n"), "STORED\r\n".into()));
    let mut bench = Bench::new(Lab::bootstrapped(1, 1, |_| {}), Protocol::Memcache);
    bench.move_from(&old.listen, Protocol::Memcache);
    let step = |first: usize| {
        move |n: usize| {
            let (key, value) = (format!("n{}", (n - 1) % 10 + 1), first + (n - 1) / 10);
            (
                format!("incr {key} 1\r\nget {key}\r\n"),
                format!("{value}\r\nVALUE {key} 0 2\r\n{value}\r\nEND\r\n"),
            )
        }
    };
    // The ten values and their marks are written before the run, and may arrive in separate entries.
    bench.check(50, 2..=22, step(11));
    bench.check(50, 1..=2, step(16));
}

#[test]
fn a_pipeline_over_all_tablets_takes_the_entries_of_one_transaction() {
    let bench = Bench::new(without_time_limits(1, 4), Protocol::Redis);
    // Each tablet prepares and finishes, and one of them also forgets the decision.
    bench.check(33, 4..=10, |n| {
        (format!("HSET h{n} f v\r\nHLEN h{n}\r\nEXPIRE h{n} 9999\r\n"), ":1\r\n:1\r\n:1\r\n".into())
    });
    bench.check(9, 1..=100, mixture);
}

#[test]
fn the_pipelines_of_many_clients_over_the_same_keys_each_take_effect_once() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 15;
    const KEYS: usize = 20;
    let bench = Bench::new(without_time_limits(3, 3), Protocol::Redis);
    let pipeline: String = (0..KEYS).map(|key| format!("INCR count{key}\r\n")).collect();
    let run_client = || {
        let mut application = Application::connect(&bench.listen);
        let round = |_| {
            let first = application.line(&pipeline);
            Vec::from_iter([first].into_iter().chain((1..KEYS).map(|_| application.line(""))))
        };
        Vec::from_iter((0..ROUNDS).map(round))
    };
    let rounds: Vec<Vec<String>> = std::thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(run_client));
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let want = BTreeSet::from_iter((1..=CLIENTS * ROUNDS).map(|count| format!(":{count}\r\n")));
    for key in 0..KEYS {
        assert_eq!(BTreeSet::from_iter(rounds.iter().map(|replies| replies[key].clone())), want, "{key}");
    }
}

/// The client keeps a fixed number of scripts unanswered, as a job worker does.
#[test]
fn a_stream_of_scripts_runs_once_and_in_order_while_its_leader_is_killed() {
    const SCRIPTS: usize = 2_000;
    const UNANSWERED: usize = 60;
    let mut bench = Bench::new(Lab::bootstrapped(3, 1, long_script_timeout), Protocol::Redis);
    let script = "EVAL \"for _ = 1, 20000 do end return redis.call('incr', 'n')\" 1 n\r\n";
    let mut application = Application::connect(&bench.listen);
    application.send(&script.repeat(UNANSWERED));
    for number in 1..=SCRIPTS {
        assert_eq!(application.line(script), format!(":{number}\r\n"));
        if number == SCRIPTS / 2 {
            let leads =
                |server: &&mut Server| server.status().tablets[0].leader == Some(server.entry.node_id);
            bench.lab.servers.iter_mut().find(leads).into_iter().for_each(Server::kill);
        }
    }
}

#[test]
fn an_endless_script_behind_a_full_batch_runs_only_once() {
    let bench = Bench::new(Lab::bootstrapped(1, 1, |all| all.script_timeout_ms = 2_000), Protocol::Redis);
    let ended = "-ERR the script ran for more than 2000 ms (script_timeout_ms); it was ended and has changed nothing\r\n";
    bench.check(3 * 128, 3..=3 * 128, |n| match n {
        129 => ("EVAL \"while true do end\" 1 n\r\n".to_owned(), ended.to_owned()),
        _ => (format!("EVAL \"return redis.call('set', 'n', ARGV[1])\" 1 n {n}\r\n"), "+OK\r\n".to_owned()),
    });
    assert_eq!(bench.lab.servers[0].log().matches("script ended").count(), 1);
}

#[test]
fn a_pipeline_continues_in_order_after_an_aborted_script_a_refusal_and_a_full_log_entry() {
    let bench = Bench::new(Lab::bootstrapped(1, 1, |all| all.script_timeout_ms = 50), Protocol::Redis);
    let ended = "-ERR the script ran for more than 50 ms (script_timeout_ms); it was ended and has changed nothing\r\n";
    bench.check(2, 3..=6, |n| {
        let sent =
            "INCR n\r\nEVAL \"redis.call('incr', 'n') while true do end\" 1 n\r\nGET n\r\nINCRBY n 0\r\n";
        (sent.to_owned(), format!(":{n}\r\n{ended}{}:{n}\r\n", bulk(n)))
    });
    let key = "k".repeat(66_000);
    bench.check(2, 1..=4, |n| {
        let refusal = "-TOOLARGE the key has 66000 bytes; the limit is 65024\r\n";
        (
            format!("INCR r\r\n{}INCRBY r 0\r\n", command(&["INCR", &key])),
            format!(":{n}\r\n{refusal}:{n}\r\n"),
        )
    });
    // The replies exceed the budget of one entry. Each read must see the write before it, and no later one.
    const BYTES: usize = 1_000_000;
    bench.check(1, 1..=1, |_| (format!("SETRANGE big {} x\r\n", BYTES - 1), format!(":{BYTES}\r\n")));
    bench.check(36, 2..=4, |n| {
        let value = format!("{n:02}{}x", "\0".repeat(BYTES - 3));
        (format!("SETRANGE big 0 {n:02}\r\nGET big\r\n"), format!(":{BYTES}\r\n{}", bulk(value)))
    });
}

#[test]
fn a_refused_store_does_not_fail_the_other_stores_of_its_pipeline() {
    let lab = Lab::bootstrapped(1, 1, |all| all.value_max_bytes = 1024);
    lab.wait_for_leaders();
    // The slave's limit is higher, so only the server refuses the long values.
    let change = |all: &mut Parameters| (all.value_max_bytes, all.request_deadline_ms) = (4096, 30_000);
    let (_slave, listen) = lab.slave_in("{app}".parse().unwrap(), Protocol::Redis, change, None);
    let mut application = Application::connect(&listen);
    application.check("SET warm 1\r\n", "+OK\r\n");
    let sizes = [1, 2, 1025, 3, 1025, 1024];
    let sets = sizes.iter().enumerate().map(|(n, size)| format!("SET k{n} {}\r\n", "x".repeat(*size)));
    let (pipeline, mut replies) = (String::from_iter(sets), Vec::new());
    // If the server stalls, the slave retries, and the refusal of a retry leaves the outcome unknown.
    wait_for("definite replies", || {
        application.send(&pipeline);
        replies = Vec::from(sizes.map(|_| application.line("")));
        !replies.iter().any(|reply| reply.starts_with("-UNKNOWN"))
    });
    for (size, reply) in sizes.into_iter().zip(replies) {
        assert!(reply.starts_with(if size > 1024 { "-TOOLARGE" } else { "+OK" }), "{size} bytes: {reply}");
    }
    for (n, size) in sizes.into_iter().enumerate() {
        application
            .check(&format!("STRLEN k{n}\r\n"), &format!(":{}\r\n", if size > 1024 { 0 } else { size }));
    }
}

#[test]
fn only_the_append_of_memcached_stops_at_the_memcached_limit() {
    const LIMIT: usize = 1 << 20;
    let lab =
        Lab::bootstrapped(1, 1, |all| (all.value_max_bytes, all.log_segment_bytes) = (64 << 20, 65 << 20));
    lab.wait_for_leaders();
    let change = |all: &mut Parameters| all.request_deadline_ms = 30_000;
    let (slave, listen) = lab.slave_in("{app}".parse().unwrap(), Protocol::Memcache, change, None);
    let mut memcached = Application::connect(&listen);
    memcached.check(&format!("set k 0 0 {}\r\n{}\r\n", LIMIT - 1, "x".repeat(LIMIT - 1)), "STORED\r\n");
    memcached.check("append k 0 0 1\r\ny\r\n", "STORED\r\n");
    memcached.check("append k 0 0 1\r\ny\r\nprepend k 0 0 1\r\ny\r\n", "NOT_STORED\r\nNOT_STORED\r\n");
    // A lab has one directory for a slave.
    let directory = slave.directory.clone();
    drop(slave);
    std::fs::remove_dir_all(directory).unwrap();
    let (_slave, listen) = lab.slave_in("{app}".parse().unwrap(), Protocol::Redis, change, None);
    Application::connect(&listen).check("APPEND k z\r\n", &format!(":{}\r\n", LIMIT + 1));
}

#[test]
fn reads_and_writes_of_small_values_in_one_slot_share_an_entry_and_keep_their_own_errors() {
    let lab = without_time_limits(1, 1);
    lab.wait_for_leaders();
    let (_slave, listen) = lab.slave_in("{app}".parse().unwrap(), Protocol::Redis, |_| (), None);
    let mut application = Application::connect(&listen);
    application.check("SET k 0\r\n", "+OK\r\n");
    // The connection first has to learn that its values are small.
    for n in 1..=30 {
        let sent =
            format!("GET k\r\nGET none\r\nINCR k\r\nLPOP k\r\nSET l {n}\r\nGET l\r\nDEL l\r\nGET l\r\n");
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
        application
            .check(&sent, &format!("{}$-1\r\n:{n}\r\n{wrong}+OK\r\n{}:1\r\n$-1\r\n", bulk(n - 1), bulk(n)));
    }
}
