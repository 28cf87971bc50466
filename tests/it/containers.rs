//! `dkc serve` and `dkc sidecar`, as plain processes and from the OCI image.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use crate::applications::{LIMIT, ask};
use crate::clients::runs;
use crate::loopback::{Loopback, exchange};
use crate::recover::word;
use crate::spread_transactions::key_of_each_tablet;
use crate::support::lab::Lab;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::{Signal, cluster, send_signal, wait_for, wait_for_slowly};

/// `serve` or `sidecar` with a directory and ports of its own. It is killed when it is dropped.
struct Foreground<'h> {
    loopback: &'h Loopback,
    line: String,
    child: Child,
    redis: String,
    memcached: u16,
}

impl<'h> Foreground<'h> {
    fn start(loopback: &'h Loopback, command: &str, directory: &str) -> Foreground<'h> {
        let (redis, memcached) = (free_port().to_string(), free_port());
        let line = format!("{command} --dir {}", loopback.stage.state().join(directory).display());
        let mut program = loopback.stage.program();
        program
            .args(line.split(' '))
            .env("DKC_REDIS_LISTEN", &redis)
            .args(["--memcached", &memcached.to_string()]);
        let child = program.stderr(Stdio::null()).spawn().unwrap();
        let started = Foreground { loopback, line, child, redis, memcached };
        wait_for("readiness", LIMIT, || started.is_ready().then_some(()));
        started
    }

    fn is_ready(&self) -> bool {
        self.loopback.run(&format!("{} --check", self.line)).status.success()
    }

    fn terminate(&self) {
        send_signal(self.child.id(), Signal::SIGTERM);
    }
}

impl Drop for Foreground<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "needs Redis"]
fn serve_answers_both_protocols_and_keeps_its_data() {
    let loopback = Loopback::bare(0);
    let mut store = Foreground::start(&loopback, "serve", "store");
    assert_eq!(
        ["set a 1", "rename a b", "-n 7 incr n"].map(|line| ask(&store.redis, line)),
        ["OK", "OK", "1"]
    );
    assert_eq!(exchange(store.memcached, "set m 0 0 1\r\nx\r\nquit\r\n"), "STORED\r\n");
    let second = loopback.run(&format!("{} --redis {} --memcached off", store.line, free_port()));
    assert!(!second.status.success(), "a second process must not open the directory");
    loopback.exits(&format!("{} --emulate cluster --announce 127.0.0.1", store.line), 2);
    store.terminate();
    assert!(store.child.wait().unwrap().success() && !store.is_ready());
    // The first restart follows SIGTERM, and the second one SIGKILL.
    for count in ["2", "3"] {
        let store = Foreground::start(&loopback, "serve", "store");
        assert_eq!(["get b", "-n 7 incr n"].map(|line| ask(&store.redis, line)), ["1", count]);
        assert_eq!(exchange(store.memcached, "get m\r\nquit\r\n"), "VALUE m 0 1\r\nx\r\nEND\r\n");
    }
}

#[test]
#[ignore = "needs Redis"]
fn databases_share_their_channels() {
    let loopback = Loopback::bare(0);
    let store = Foreground::start(&loopback, "serve", "store");
    let mut subscriber = TcpStream::connect(format!("127.0.0.1:{}", store.redis)).unwrap();
    subscriber.set_read_timeout(Some(LIMIT)).unwrap();
    subscriber.write_all(b"select 1\r\nssubscribe shard\r\nsubscribe news __keyevent@2__:set\r\n").unwrap();
    let mut lines = BufReader::new(&subscriber).lines();
    let mut expect = |want: &str| assert!(lines.any(|line| line.unwrap() == want), "{want}");
    expect(":2");
    // `SUBSCRIBE` waits only half a second for the databases that are not selected.
    for database in [0, 2] {
        let subscribers = || ask(&store.redis, &format!("-n {database} pubsub numsub news"));
        wait_for("the subscription", LIMIT, || (subscribers() == "news\n1").then_some(()));
    }
    for database in 0..3 {
        assert_eq!(ask(&store.redis, &format!("-n {database} publish news in{database}")), "1");
        expect(&format!("in{database}"));
    }
    assert_eq!(ask(&store.redis, "-n 2 pubsub numsub news"), "news\n1");
    let after_reset = "subscribe brief\r\nreset\r\npubsub numsub brief\r\nquit\r\n";
    let replies = exchange(store.redis.parse::<u16>().unwrap(), after_reset);
    assert!(replies.contains("+RESET\r\n*2\r\n$5\r\nbrief\r\n:0\r\n"), "{replies}");
    assert_eq!(ask(&store.redis, "-n 2 spublish shard sharded"), "1");
    expect("sharded");
    assert_eq!(ask(&store.redis, "-n 2 eval return(redis.call(ARGV[1],ARGV[2],7)) 0 publish news"), "1");
    expect("7");
    let replies = exchange(
        store.redis.parse::<u16>().unwrap(),
        "select 2\r\nmulti\r\nincr n\r\npublish news queued\r\nexec\r\nquit\r\n",
    );
    assert!(replies.contains("*2\r\n:1\r\n:1\r\n"), "{replies}");
    expect("queued");
    assert_eq!(ask(&store.redis, "-n 2 config set notify-keyspace-events EA"), "OK");
    assert_eq!(ask(&store.redis, "-n 2 set changed 1"), "OK");
    expect("changed");
}

#[test]
#[ignore = "needs Redis"]
fn two_stores_run_side_by_side_with_the_arguments_of_redis_server() {
    let loopback = Loopback::bare(0);
    let directory = loopback.stage.state().join("redis");
    std::fs::create_dir_all(&directory).unwrap();
    let file = directory.join("redis.conf");
    let text = format!("dir '{}'\nrequirepass S3CRET\nmaxmemory 2mb\n", directory.display());
    let text = text + "rename-command FLUSHDB ''\n";
    std::fs::write(&file, text).unwrap();
    let stores = [free_port(), free_port()].map(|port| {
        let line = format!("serve {} --port {port} --save 60 1", file.display());
        let child = loopback.stage.program().args(line.split(' ')).stderr(Stdio::null()).spawn().unwrap();
        (port, Foreground { loopback: &loopback, line, child, redis: port.to_string(), memcached: 0 })
    });
    for (port, store) in &stores {
        wait_for("readiness", LIMIT, || store.is_ready().then_some(()));
        assert!(exchange(*port, "incr n\r\nquit\r\n").starts_with("-NOAUTH"));
        let logged_in = |line: &str| ask(&store.redis, &format!("--no-auth-warning -a S3CRET -n 7 {line}"));
        assert_eq!(logged_in("incr n"), "1");
        let flushes =
            "auth S3CRET\r\nselect 7\r\nflushdb\r\neval \"return redis.call('flushdb')\" 0\r\nquit\r\n";
        let replies = exchange(*port, flushes);
        assert_eq!(replies.lines().filter(|line| line.starts_with('-')).count(), 2, "{replies}");
        assert_eq!(logged_in("incr n"), "2");
        assert!(logged_in("config get maxmemory").contains("2097152"));
    }
    std::fs::write(directory.join("dump.rdb"), "REDIS").unwrap();
    let refusal = loopback.exits(&format!("serve {} --port {}", file.display(), free_port()), 78);
    assert!(refusal.contains("dump.rdb"), "{refusal}");
}

#[test]
#[ignore = "needs Redis"]
fn a_new_store_loads_all_databases_of_a_redis_once() {
    let (loopback, redis) = (Loopback::bare(0), crate::export::Redis::start());
    let (old, directory) = (redis.port.to_string(), loopback.stage.state().join("store"));
    std::fs::create_dir_all(&directory).unwrap();
    let save = || {
        assert_eq!(ask(&old, "save"), "OK");
        std::fs::copy(redis.directory.path().join("dump.rdb"), directory.join("dump.rdb")).unwrap();
    };
    ask(&old, "set order paid ex 9999");
    ask(&old, "-n 3 eval \"for i = 1, 9000 do redis.call('rpush', 'jobs', ('x'):rep(300)) end\" 0");
    ask(&old, "function load \"#!lua name=shop\nredis.register_function('one', function() return 1 end)\"");
    save();

    let mut store = Foreground::start(&loopback, "serve", "store");
    assert_eq!([ask(&store.redis, "-n 3 llen jobs"), ask(&store.redis, "persist order")], ["9000", "1"]);
    assert_eq!(ask(&store.redis, "fcall one 0"), "1");
    assert_eq!(ask(&store.redis, "getset order sent"), "paid");
    store.terminate();
    assert!(store.child.wait().unwrap().success());
    assert_eq!(ask(&Foreground::start(&loopback, "serve", "store").redis, "get order"), "sent");
}

#[test]
#[ignore = "needs Redis"]
fn the_image_takes_bare_options_and_a_password_from_a_variable() {
    let (loopback, port) = (Loopback::bare(0), free_port());
    let options = format!("--port {port} --dir {}", loopback.stage.state().join("store").display());
    let mut program = loopback.stage.program();
    program.args(["--appendonly", "yes", "--requirepass", "overridden"]).args(options.split(' '));
    program.env("DKC_IN_IMAGE", "1").env("DKC_PASSWORD", "S3CRET");
    let (child, line) = (program.stderr(Stdio::null()).spawn().unwrap(), format!("serve {options}"));
    let store = Foreground { loopback: &loopback, line, child, redis: port.to_string(), memcached: 0 };
    wait_for("readiness", LIMIT, || store.is_ready().then_some(()));
    assert!(exchange(port, "incr n\r\nquit\r\n").starts_with("-NOAUTH"));
    assert_eq!(ask(&store.redis, "--no-auth-warning -a S3CRET incr n"), "1");
}

#[test]
#[ignore = "needs Redis"]
fn sidecars_share_a_token_drain_and_leave_nothing_behind() {
    let loopback = Loopback::running(1);
    let file = loopback.stage.state().join("token");
    let issue = || {
        let issued =
            loopback.run("token issue -n c0 --namespace {shop} --databases --reusable-for 400d --yes");
        std::fs::write(&file, issued.stdout).unwrap();
    };
    issue();
    let command = format!("sidecar --drain-seconds 600 --token-file {}", file.display());
    let [mut first, second] = ["first", "second"].map(|name| Foreground::start(&loopback, &command, name));
    assert_eq!([&first, &second].map(|slave| ask(&slave.redis, "-n 15 incr n")), ["1", "2"]);
    let wait_for_listed = |count: usize| {
        wait_for("the list of slaves", LIMIT, || {
            (loopback.ok("status --short").matches("slave ").count() == count).then_some(())
        });
    };
    wait_for_listed(2);

    let mut application = TcpStream::connect(format!("127.0.0.1:{}", first.redis)).unwrap();
    let mut increment = || {
        application.write_all(b"incr drained\r\n").unwrap();
        BufReader::new(std::io::Read::by_ref(&mut application)).lines().next().unwrap().unwrap()
    };
    assert_eq!(increment(), ":1");
    first.terminate();
    wait_for("the drain", LIMIT, || (!first.is_ready()).then_some(()));
    assert_eq!(increment(), ":2");
    application.shutdown(std::net::Shutdown::Write).unwrap();
    application.read_to_end(&mut Vec::new()).unwrap();
    assert!(first.child.wait().unwrap().success());
    wait_for_listed(1);

    // A container that restarts finds its directory.
    let again = Foreground::start(&loopback, &command, "first");
    assert_eq!(ask(&again.redis, "get drained"), "2");
    drop(again);
    let wrong = loopback.exits(
        &format!("{command} --dir {} --namespace shop", loopback.stage.state().join("first").display()),
        78,
    );
    assert!(wrong.contains("for namespace {shop} or {shop}-1..15, not shop"), "{wrong}");
    wait_for_listed(1);
    let list = loopback.ok("token list -n c0");
    assert!(list.contains("unlimited") && list.contains("{shop}-1..15"), "{list}");
    let id = list.split_whitespace().find(|word| word.parse::<uuid::Uuid>().is_ok()).expect("an id");
    loopback.ok(&format!("token revoke -n c0 {id} --yes"));
    wait_for("the revocation", LIMIT, || (!second.is_ready()).then_some(()));
    assert_ne!(ask(&second.redis, "get drained"), "2");
    let late = loopback.run(&format!("{command} --dir {}", loopback.stage.state().join("late").display()));
    assert!(!late.status.success() && String::from_utf8_lossy(&late.stderr).contains("revoked"), "{late:?}");
    drop(second);
    issue();
    assert_eq!(ask(&Foreground::start(&loopback, &command, "second").redis, "get drained"), "2");

    std::fs::write(&file, loopback.run("token issue -n c0 --reusable-for 1d --yes").stdout).unwrap();
    transactions_work_in_a_recreated_cluster(&Foreground::start(&loopback, &command, "spread"));
}

#[test]
#[ignore = "needs Redis"]
fn a_revoked_token_gives_no_access_to_the_promoted_standby() {
    let loopback = Loopback::bare(2);
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 1 127.0.0.1:{}", loopback.port(0)));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", loopback.port(1)));
    let [revoked, kept] = ["revoked", "kept"].map(|name| {
        let file = loopback.stage.state().join(format!("{name}.token"));
        let issued = loopback.run(&format!("token issue -n c0 --reusable-for 1d --label {name} --yes"));
        std::fs::write(&file, issued.stdout).unwrap();
        let sidecar = Foreground::start(&loopback, &format!("sidecar --token-file {}", file.display()), name);
        let access = loopback.stage.state().join(name).join("sidecar/data/partner");
        wait_for("a certificate for the standby", LIMIT, || access.exists().then_some(()));
        sidecar
    });
    crate::backup::standby::wait_until_slave_reaches_standby(|line| loopback.ok(line));
    let list = loopback.ok("token list -n c0");
    let row = list.lines().find(|row| row.contains("revoked")).expect("the label");
    let id = row.split_whitespace().find(|word| word.parse::<uuid::Uuid>().is_ok()).expect("an id");

    loopback.dkc(&format!("token revoke -n c0 {id} --yes")).ok().says("the link is renewed");

    assert_eq!(ask(&kept.redis, "set k v"), "OK");
    crate::backup::standby::wait_until_slave_reaches_standby(|line| loopback.ok(line));
    loopback.ok("standby promote -n c1 --yes");
    wait_for("the other slave to switch", LIMIT, || (ask(&kept.redis, "get k") == "v").then_some(()));
    assert_ne!(ask(&revoked.redis, "get k"), "v");
}

/// Destroys the cluster and creates it again. Returns the plan of `destroy`.
fn recreate(loopback: &Loopback) -> String {
    let plan = loopback.ok("destroy cluster -n c0 --dry-run");
    loopback.ok(&format!("destroy cluster -n c0 --confirm {}", word(&plan)));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    plan
}

#[test]
#[ignore = "needs Redis"]
fn a_recreated_cluster_serves_surviving_sidecars_and_refuses_revoked_ones() {
    let loopback = Loopback::running(1);
    let join = |name: &str| {
        let file = loopback.stage.state().join(format!("{name}.token"));
        std::fs::write(&file, loopback.run("token issue -n c0 --reusable-for 1d --yes").stdout).unwrap();
        Foreground::start(&loopback, &format!("sidecar --token-file {}", file.display()), name)
    };
    let revoked = join("revoked");
    let list = loopback.ok("token list -n c0");
    let id = list.split_whitespace().find(|word| word.parse::<uuid::Uuid>().is_ok()).expect("an id");
    loopback.ok(&format!("token revoke -n c0 {id} --yes"));
    // `destroy` must also save a revocation that another operator has made.
    std::fs::remove_file(loopback.stage.inventory().join("authority/c0/revoked").join(id)).unwrap();

    let survivor = join("survivor");
    // The users are the first write to both clusters, so they get the same version twice.
    assert_eq!(ask(&survivor.redis, "acl setuser old on"), "OK");
    assert_eq!(ask(&survivor.redis, "acl users"), "default\nold");
    loopback.ok("ring split -n c0 --tablet 0 --yes");
    assert_eq!(["dbsize", "publish news old"].map(|line| ask(&survivor.redis, line)), ["0", "0"]);
    let mut subscriber = TcpStream::connect(format!("127.0.0.1:{}", survivor.redis)).unwrap();
    subscriber.set_read_timeout(Some(LIMIT)).unwrap();
    subscriber.write_all(b"subscribe news\r\n").unwrap();
    assert!(BufReader::new(&subscriber).lines().any(|line| line.unwrap() == ":1"));

    let plan = recreate(&loopback);
    assert!(plan.contains("all tokens are deleted"), "{plan}");
    let newcomer = join("newcomer");
    let saved_ring = loopback.stage.state().join("survivor/sidecar/data/ring");
    wait_for("the new ring map", LIMIT, || {
        let ring = dkc_cluster::wire::decode_ring(&std::fs::read(&saved_ring).ok()?).ok()?;
        (ring.tablets.len() == 2).then_some(())
    });
    assert_eq!(ask(&survivor.redis, "dbsize"), "0");
    assert_eq!(ask(&newcomer.redis, "acl setuser new on"), "OK");
    wait_for("the new users", LIMIT, || (ask(&survivor.redis, "acl users") == "default\nnew").then_some(()));
    subscriber.read_to_end(&mut Vec::new()).expect("the subscriber is disconnected");
    wait_for("the refusal", LIMIT, || {
        (!revoked.is_ready() && ask(&revoked.redis, "get key").contains("was revoked by")).then_some(())
    });
}

/// `destroy` does not stop a sidecar, which keeps its session.
fn transactions_work_in_a_recreated_cluster(sidecar: &Foreground<'_>) {
    let (loopback, keys) = (sidecar.loopback, key_of_each_tablet::<2>());
    let [first, second] = &keys;
    let transact = |before: &str, want: &str| {
        let requests = format!("{before}multi;incr {first};incr {second};exec;quit;").replace(';', "\r\n");
        let replies = exchange(sidecar.redis.parse().unwrap(), &requests).replace("\r\n", " ");
        assert!(replies.ends_with(&format!("+QUEUED {want} +OK ")), "{replies}");
    };
    let check = || {
        transact("", "*2 :1 :1");
        transact(&format!("watch {first} {second};get {first};"), "*2 :2 :2");
        keys.iter().for_each(|key| transact(&format!("watch {key};incr {key};"), "*-1"));
        transact("", "*2 :4 :4");
    };
    check();
    // The watched key is the first write to both new clusters, so it gets the same version twice.
    recreate(loopback);
    assert_eq!(ask(&sidecar.redis, "set watched old"), "OK");
    // The second client repeats its `WATCH` in the pipeline of the transaction.
    let watchers = [("", ""), ("watch watched\r\n", "+OK ")].map(|again| {
        let mut client = TcpStream::connect(format!("127.0.0.1:{}", sidecar.redis)).unwrap();
        client.write_all(b"watch watched\r\n").unwrap();
        assert_eq!(BufReader::new(&client).lines().next().unwrap().unwrap(), "+OK");
        (client, again)
    });
    // No message was published, so the subscriber's position is valid in both clusters.
    let mut subscriber = TcpStream::connect(format!("127.0.0.1:{}", sidecar.redis)).unwrap();
    subscriber.set_read_timeout(Some(LIMIT)).unwrap();
    subscriber.write_all(b"subscribe news\r\n").unwrap();
    assert!(BufReader::new(&subscriber).lines().any(|line| line.unwrap() == ":1"));
    recreate(loopback);
    assert_eq!(ask(&sidecar.redis, "set watched new"), "OK");
    subscriber.read_to_end(&mut Vec::new()).expect("the subscriber is disconnected");
    for (mut client, (request, reply)) in watchers {
        let requests = format!("{request}multi\r\nset watched stale\r\nexec\r\nquit\r\n");
        client.write_all(requests.as_bytes()).unwrap();
        let replies = std::io::read_to_string(client).unwrap().replace("\r\n", " ");
        assert_eq!(replies, format!("{reply}+OK +QUEUED -{} +OK ", dkc_kv::WATCH_LOST));
    }
    assert_eq!(ask(&sidecar.redis, "get watched"), "new");
    check();
}

/// Process 1 gets only the signals that it handles. An exit status shows that the program has handled one.
#[test]
fn serve_and_sidecar_exit_on_a_signal_while_their_start_is_blocked() {
    let loopback = Loopback::bare(0);
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let directory = |command: &str| loopback.stage.state().join(format!("{command}{signal}"));
        // `serve` waits for its configuration from a pipe, and `sidecar` for its token.
        let server = directory("serve").join("server");
        std::fs::create_dir_all(&server).unwrap();
        runs("mkfifo", &[&server.join("node.yaml").display().to_string()]);
        for (command, options, made) in
            [("serve", &[][..], "run"), ("sidecar", &["--token-file", "-"][..], "")]
        {
            let mut program = loopback.stage.program();
            program.args([command, "--dir"]).arg(directory(command)).args(options);
            let child = program.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
            let mut blocked = Foreground {
                loopback: &loopback,
                line: String::new(),
                child,
                redis: String::new(),
                memcached: 0,
            };
            wait_for("the start", LIMIT, || directory(command).join(made).exists().then_some(()));
            send_signal(blocked.child.id(), signal);
            let status = wait_for("the exit", LIMIT, || blocked.child.try_wait().unwrap());
            assert_eq!(status.code(), Some(0), "{command} {signal}");
        }
    }
}

#[test]
fn a_token_in_place_of_its_file_is_not_printed() {
    const TOKEN: &str = "dkc-token-1.S3CRET";
    let loopback = Loopback::bare(0);
    let sidecar = format!("sidecar --dir {}", loopback.stage.state().join("data").display());
    let misplaced = format!("sidecar {TOKEN}");
    for (line, status, want) in
        [(&*sidecar, 74, "may be the secret"), ("sidecar --help", 0, "DKC_TOKEN_FILE"), (&*misplaced, 2, "…")]
    {
        let output =
            loopback.stage.program().args(line.split(' ')).env("DKC_TOKEN_FILE", TOKEN).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {text}");
        assert!(text.contains(want) && !text.contains("S3CRET"), "{line}: {text}");
    }
}

#[test]
#[ignore = "needs the right to mount: tests/lab/lab can mount"]
fn the_image_runs_in_both_roles_without_privileges_on_a_read_only_root() {
    let lab = Lab::up(1, &[]);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 --tablets 1 10.77.0.11").ok();
    preinstall(&lab.path_on("h1", "/var/lib/dkc"));
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    let (project, program) = (env!("CARGO_MANIFEST_DIR"), env!("CARGO_BIN_EXE_dkc"));
    let unpack = format!(
        "set -e; cd /root; DKC_GZIP_LEVEL=1 {project}/packaging/build --program {program} --formats oci --to .
        mkdir layout secret; tar -xf dkc-*.oci.tar -C layout; umoci unpack --image layout:latest bundle
        cmp {project}/notices/crates.txt bundle/rootfs/usr/share/doc/dkc/notices/crates.txt
        mkdir -m 1777 serve sidecar; {} token issue -n c0 --reusable-for 1d --yes > secret/token",
        lab.dkc_line()
    );
    lab.sh("admin", &unpack).ok();
    let sidecar = "USER=1234 /run/secrets/dkc=/root/secret";
    for (role, options, command, user) in
        [("serve", "", "", "65532"), ("sidecar", sidecar, "-- sidecar --memcached 11211", "1234")]
    {
        let container = format!("{project}/tests/lab/container /root/bundle /data=/root/{role} {options}");
        let lab = &lab;
        std::thread::scope(|scope| {
            let running =
                scope.spawn(|| lab.sh("admin", &format!("timeout -s KILL 200 {container} {command}")));
            wait_for_slowly("readiness", LIMIT, || {
                let is_ready = lab.sh("admin", &format!("{container} -- {role} --check")).status == 0;
                (is_ready || running.is_finished()).then_some(())
            });
            let redis = lab.sh("admin", "redis-cli incr n");
            let check = |script: &str| {
                lab.sh("admin", &format!("{container} ENTRY=/bin/sh PORT=6379 -- -c '{script}'")).status
            };
            let checks = [
                check("valkey-cli -p $PORT ping | grep -q PONG"),
                check("redis-cli -p 1 ping || exit 7"),
                check("redis-cli no-such-command"),
                check("redis-cli -e no-such-command"),
                check("[ $(redis-cli ping) = PONG ] || false"),
                check("test \"$(redis-cli -p 1 ping)\" = PONG"),
            ];
            let own_client =
                lab.sh("admin", &format!("{container} ENTRY=/usr/bin/redis-cli -- --raw echo hi"));
            let memcached = cluster::exchange(lab, "admin", 11211, "version\r\nquit\r\n");
            let stopped = lab.sh("admin", &format!("pkill -TERM -u {user} -x dkc"));
            let logged = running.join().unwrap().ok();
            assert!(logged.stdout.is_empty() && !logged.stderr.is_empty(), "it logs to standard error");
            redis.prints("1");
            own_client.prints("hi");
            assert_eq!(checks, [0, 7, 0, 1, 0, 1]);
            assert!(memcached.starts_with("VERSION"), "{memcached}");
            stopped.ok();
        });
    }
    lab.dkc("data print -n c0 n").ok().says("\"1\"");
}
