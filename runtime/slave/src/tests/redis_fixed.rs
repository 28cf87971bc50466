//! Compares a fixed sequence of commands with the real Redis, where replies depend on Redis's encodings or
//! configuration. Two cases are not compared: `OBJECT REFCOUNT` of small numbers, which Redis shares, and the
//! encoding of a value that had another encoding before.

use std::collections::BTreeSet;

use super::redis::{Answers, Redis, RespReply, both, encode};
use super::*;

/// In these commands, `@` stands for a string that Redis regards as long, and a number stands for that many
/// elements.
const COMMANDS: &[&str] = &[
    "set k 5",
    "restore k 0 x",
    "object encoding k",
    "set k text",
    "object encoding k",
    "object refcount k",
    "set k @",
    "object encoding k",
    "rpush list a",
    "object encoding list",
    "sadd numbers 1 2 3",
    "object encoding numbers",
    "sadd words a 1",
    "object encoding words",
    "hset hash f v",
    "object encoding hash",
    "hset longhash f @",
    "object encoding longhash",
    "zadd sorted 1 a",
    "object encoding sorted",
    "zadd longsorted 1 @",
    "object encoding longsorted",
    "zadd manysorted 129",
    "object encoding manysorted",
    "hset somehash 129",
    "object encoding somehash",
    "hset manyhash 513",
    "object encoding manyhash",
    "sadd manynumbers 513",
    "object encoding manynumbers",
    "object encoding absent",
    "object refcount absent",
    "object encoding",
    "object encoding a b",
    "object HELP me",
    "object",
    "config set nonsense 1",
    "config set databases 16",
    "config set maxmemory",
    "config set maxmemory 0",
    "config set maxmemory-policy noeviction maxmemory",
    "config set save ",
    "config set maxmemory 0MB",
    "config set maxmemory-policy NoEviction",
    "config get cluster-enabled",
    "config set cluster-enabled no",
    "config get replica-read-only",
    "config get slave-read-only",
    "config set replica-read-only yes",
    "config get",
    "config set",
    "config resetstat x",
    "config help x",
    "config nonsense",
    "role",
    "role x",
    "slowlog",
    "slowlog nonsense",
    "slowlog len x",
    "module list",
    "module list x",
    "slowlog reset",
    "slowlog get x",
    "slowlog get -2",
    "slowlog get 1 2",
    "slowlog get 0",
    "config get slowlog-log-slower-than",
    "config get slowlog-max-len",
    "config set slowlog-log-slower-than -2",
    "config set slowlog-max-len x",
    "config set latency-monitor-threshold -1",
    "latency history nothing",
    "latency reset nothing",
    "client id x",
    "client setname",
    "client nonsense",
    "client help x",
    "client no-evict",
    "client no-evict on",
    "client no-evict x",
    "client reply",
    "client reply x",
    "client reply ON",
    "client reply on x",
    "command count x",
    "command help x",
    "command nonsense",
    "command getkeys",
    "command getkeys get",
    "command getkeys set a",
    "command getkeys nonsense a",
    "command getkeys ping x",
    "command getkeys command getkeys get a",
    "command getkeys GET a",
    "command getkeys mget a b a",
    "command getkeys mset a 1 b 2",
    "command getkeys bitop and to a b",
    "command getkeys lcs a b",
    "command getkeys lmove a b left right",
    "command getkeys blpop a b 0",
    "command getkeys blmpop 0 2 a b left",
    "command getkeys sdiffstore to a b",
    "command getkeys sintercard 2 a b",
    "command getkeys sintercard 9 a",
    "command getkeys zunion 2 a b",
    "command getkeys zunionstore to 2 a b",
    "command getkeys zrangestore to a 0 1",
    "command getkeys hscan a 0",
    "command getkeys scan 0",
    "command getkeys object help",
    "command getkeys object encoding a",
    "command getkeys watch a b",
    "bitfield k",
    "bitfield_ro k set u8 0 1",
    "bitfield list get u8 0",
    "bitfield new overflow fail incrby u2 100 9",
    "strlen new",
];

fn split_args(line: &str) -> Vec<String> {
    let many = line
        .split(' ')
        .next_back()
        .and_then(|word| word.parse::<usize>().ok())
        .filter(|n| *n > 100 && *n < 1000);
    let plain = line.split(' ').map(|word| word.replace('@', &"x".repeat(70)).to_owned());
    let Some(many) = many else { return plain.collect() };
    let is_pair = line.starts_with("hset") || line.starts_with("zadd");
    let elements = (0..many).flat_map(|n| [Some(n.to_string()), is_pair.then(|| n.to_string())]).flatten();
    plain.take(2).chain(elements).collect()
}

/// Commands that create the key `k` in each of the encodings that Redis uses.
const VALUES: &[&str] = &[
    "set k text",
    "set k 12",
    "set k -30000",
    "set k 2000000000",
    "set k 9000000000000000000",
    "set k @@@@@@@@@@",
    "rpush k a 1 -1 70000 -5000000 9000000000 @@",
    "rpush k 300",
    "sadd k 1 2 3",
    "sadd k 1 70000",
    "sadd k 1 9000000000",
    "sadd k a @",
    "hset k f v g 7",
    "hset k f @@",
    "hset k 300",
    "zadd k 1 a 2.5 b -inf c",
    "zadd k 1 @",
    "zadd k 300",
];

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_dump_from_dkc_or_redis_is_restored_by_both() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    for line in VALUES {
        for side in [&mut ours, &mut theirs] {
            side.ask(&[b"FLUSHALL"]).await;
            let args = split_args(line);
            side.ask(&args.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).await;
        }
        for is_ours in [true, false] {
            let from = if is_ours { &mut ours } else { &mut theirs };
            let RespReply::Text(payload) = from.ask(&[b"DUMP", b"k"]).await else { panic!("{line}") };
            let mut contents = Vec::new();
            for side in [&mut ours, &mut theirs] {
                let restored = side.ask(&[b"RESTORE", b"copy", b"0", &payload, b"REPLACE"]).await;
                assert_eq!(restored, RespReply::Line("+OK".into()), "{line} {is_ours}");
                let copy = side.content(b"copy").await;
                contents.push(side.content(b"k").await);
                contents.push(copy);
                assert_eq!(
                    side.ask(&[b"RESTORE", b"k", b"0", &payload]).await,
                    RespReply::Line("-BUSYKEY Target key name already exists.".into())
                );
            }
            assert!(contents.iter().all(|content| *content == contents[0]), "{line}: {contents:?}");
        }
    }
    for side in [&mut ours, &mut theirs] {
        let RespReply::Text(payload) = side.ask(&[b"DUMP", b"k"]).await else { panic!("a dump") };
        let mut torn = payload.clone();
        torn[0] ^= 1;
        let wrong = RespReply::Line("-ERR DUMP payload version or checksum are wrong".into());
        assert_eq!(side.ask(&[b"RESTORE", b"n", b"0", &torn]).await, wrong);
        assert_eq!(side.ask(&[b"RESTORE", b"n", b"0", b"x"]).await, wrong);
        let time = RespReply::Line("-ERR Invalid TTL value, must be >= 0".into());
        assert_eq!(side.ask(&[b"RESTORE", b"n", b"-1", &payload]).await, time);
        assert_eq!(side.ask(&[b"RESTORE", b"n", b"100000", &payload]).await, RespReply::Line("+OK".into()));
        assert!(matches!(side.ask(&[b"TTL", b"n"]).await, RespReply::Line(line) if line == ":100"));
        assert_eq!(
            side.ask(&[b"RESTORE", b"n", b"1", &payload, b"REPLACE", b"ABSTTL"]).await,
            RespReply::Line("+OK".into())
        );
        assert_eq!(side.ask(&[b"EXISTS", b"n"]).await, RespReply::Line(":0".into()));
        assert_eq!(side.ask(&[b"DUMP", b"n"]).await, RespReply::Line("$-1".into()));
    }
}

/// The element arrives right after the slave has checked for it. The count from that check must not be
/// returned as the reply to the pop.
#[tokio::test]
async fn a_blocking_pop_returns_an_element_pushed_right_after_its_first_attempt() {
    let (store, reads) = (Store::at_time_of_day(), AtomicUsize::new(0));
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        let reply = store.carry_out(request, tablet);
        let is_read = matches!(&request.command, Command::Read(_));
        if is_read && reads.fetch_add(1, Ordering::SeqCst) == 0 {
            let Ok(dkc_resp::Request::Operation(push)) =
                dkc_resp::request(&["RPUSH", "q", "job"].map(|word| word.to_owned().into()), 0)
            else {
                panic!("a command on a key");
            };
            let push = dkc_kv::Operations::one(dkc_base::ids::Namespace::default(), push);
            let mut pushing = request.clone();
            pushing.command = Command::Write(Write::Operations(Box::new(push)));
            store.carry_out(&pushing, tablet);
        }
        reply
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let reply = ours.ask(&[b"BLPOP", b"q", b"10"]).await;
    assert_eq!(
        reply,
        RespReply::All('*', vec![RespReply::Text(b"q".to_vec()), RespReply::Text(b"job".to_vec())])
    );
}

impl Answers {
    pub(super) async fn ask(&mut self, args: &[&[u8]]) -> RespReply {
        self.stream.write_all(&dkc_resp::command(args)).await.unwrap();
        self.next().await
    }

    /// Returns the whole content of a key, in an order that does not depend on the server.
    async fn content(&mut self, key: &[u8]) -> RespReply {
        let RespReply::Line(kind) = self.ask(&[b"TYPE", key]).await else { panic!("a type") };
        let reply = match kind.as_str() {
            "+string" => self.ask(&[b"GET", key]).await,
            "+list" => return self.ask(&[b"LRANGE", key, b"0", b"-1"]).await,
            "+hash" => self.ask(&[b"HGETALL", key]).await,
            "+set" => self.ask(&[b"SMEMBERS", key]).await,
            _ => return self.ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]).await,
        };
        match reply {
            RespReply::All(mark, all) if kind == "+hash" => {
                let mut pairs: Vec<RespReply> =
                    all.chunks(2).map(|pair| RespReply::All('*', pair.to_vec())).collect();
                pairs.sort();
                RespReply::All(mark, pairs)
            }
            RespReply::All(mark, mut all) => {
                all.sort();
                RespReply::All(mark, all)
            }
            text => text,
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn encodings_and_configuration_are_answered_as_redis_answers_them() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    let mut differences = Vec::new();
    for line in COMMANDS {
        let bytes = encode(&split_args(line));
        let mut reply = Vec::new();
        for side in [&mut ours, &mut theirs] {
            side.stream.write_all(&bytes).await.unwrap();
            reply.push(side.next().await);
        }
        if reply[0] != reply[1] {
            differences.push(format!("{line}\nours  {:?}\nredis {:?}", reply[0], reply[1]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

/// Commands of which some get no reply. The last command always gets one.
const REPLIES: &str = "client reply skip|set a 1|get a|client reply off|get a|nonsense|client reply skip|get a|blpop a 1|client reply on|\
    get a|client reply skip|client reply skip|get a|get a|client reply off|reset|get a|client reply skip|reset|get a|\
    client reply skip|multi|get a|exec|client reply skip|client reply on|mget a b|client reply skip|mget a b|client reply skip|\
    select 1|client reply skip|dbsize|echo end";

#[tokio::test]
#[ignore = "needs Redis"]
async fn database_arguments_and_key_permissions_are_checked_as_in_redis() {
    const LINES: &str = "move a x|move a 0|move a -1|move a 16|move a 1|copy a b db|copy a b db x|\
        copy a b db 16 other|copy a a db 0|copy a a db 0 db 1|swapdb x 1|swapdb 99 x|swapdb 99 99|\
        swapdb 1 99999999999|swapdb 1 1|command getkeys move a 1|command getkeys copy a b db 1|\
        acl setuser mover on >secret +@all ~a %R~r|auth mover secret|copy r a db 1";
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    for line in LINES.split('|') {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        assert_eq!(ours.ask(&words).await, theirs.ask(&words).await, "{line}");
    }
    for line in ["move r 1", "copy a r db 1", "copy other a db 1"] {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        for reply in [ours.ask(&words).await, theirs.ask(&words).await] {
            assert!(
                matches!(&reply, RespReply::Line(text) if text.starts_with("-NOPERM")),
                "{line}: {reply:?}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn keys_are_moved_and_copied_between_databases_as_in_redis() {
    const LINES: &str = "set a 1|move a 1|exists a|set a 2|move a 1|get a|rpush l x y|copy l a db 1|\
        copy l m db 1|copy a m db 1 replace|watch a|select 1|get a|get m|multi|incr a|exec|get a";
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    for line in LINES.split('|') {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        assert_eq!(ours.ask(&words).await, theirs.ask(&words).await, "{line}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_transaction_copies_only_within_the_selected_database() {
    const REFUSED: &str = "-ERR MOVE and COPY to another database are not supported inside a transaction";
    let (_slave, _redis, mut ours, _) = both().await;
    for (line, want) in [
        ("set {t}a 1", "+OK"),
        ("COPY {t}a {t}b DB 0", ":1"),
        ("copy {t}a {t}b db 0", ":0"),
        ("copy {t}a {t}b db 0 replace", ":1"),
        ("select 1", "+OK"),
        ("multi", "+OK"),
        ("move {t}a 0", REFUSED),
        ("copy {t}a {t}b db 0", REFUSED),
        ("copy {t}a {t}b db 1 db 0", REFUSED),
        ("copy {t}a {t}b replace db 1", "+QUEUED"),
        ("discard", "+OK"),
        ("multi", "+OK"),
        ("select 0", "+QUEUED"),
        ("copy {t}a {t}b db 1", REFUSED),
    ] {
        let reply = ours.ask(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await;
        assert_eq!(reply, RespReply::Line(want.into()), "{line}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn client_reply_off_suppresses_replies_but_executes_commands() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    let bytes: Vec<u8> = REPLIES.split('|').flat_map(|line| encode(&split_args(line))).collect();
    let mut reply = Vec::new();
    for side in [&mut ours, &mut theirs] {
        side.stream.write_all(&bytes).await.unwrap();
        let mut all = Vec::new();
        while all.last() != Some(&RespReply::Text(b"end".to_vec())) {
            all.push(side.next().await);
        }
        reply.push(all);
    }
    assert_eq!(reply[0], reply[1]);
    assert_eq!(reply[0].len(), 12);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn help_and_the_key_count_use_the_wording_of_redis() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    for name in ["CLIENT", "COMMAND", "CONFIG", "SLOWLOG"] {
        let args = [name.as_bytes(), b"HELP"];
        let (RespReply::All(_, ours), RespReply::All(_, theirs)) =
            (ours.ask(&args).await, theirs.ask(&args).await)
        else {
            panic!("lines")
        };
        assert!(ours.len() > 5, "{ours:?}");
        // dkc's lines omit the options that it does not support.
        let is_known = |line: &RespReply| match line {
            RespReply::Line(ours) => {
                theirs.iter().any(|reply| matches!(reply, RespReply::Line(line) if line.starts_with(ours)))
            }
            _ => false,
        };
        let unknown: Vec<&RespReply> = ours.iter().filter(|line| !is_known(line)).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
    let (mut reply, mut fields) = (Vec::new(), Vec::new());
    for side in [&mut ours, &mut theirs] {
        side.ask(&[b"MSET", b"a", b"1", b"b", b"2"]).await;
        let RespReply::Text(all) = side.ask(&[b"INFO"]).await else { panic!("a text") };
        let all = String::from_utf8(all).unwrap();
        let names = all.lines().filter_map(|line| Some(line.split_once(':')?.0.to_owned()));
        fields.push(names.collect::<BTreeSet<String>>());
        let RespReply::Text(text) = side.ask(&[b"INFO", b"keyspace"]).await else { panic!("a text") };
        reply.push(String::from_utf8(text).unwrap());
    }
    assert!(reply[1].contains("db0:keys=2") && reply[0].starts_with(&reply[1]), "{reply:?}");
    let mut own: Vec<&str> = fields[0].difference(&fields[1]).map(String::as_str).collect();
    // Redis has these since 7.2.
    own.retain(|name| !name.starts_with("acl_access_denied_") && *name != "pubsub_clients");
    let only_of_a_slave = [
        "auth_cmds",
        "auth_errors",
        "clients_numbered",
        "dkcd_version",
        "errors_cross_slot",
        "keyspace_bytes",
        "outcomes_unknown",
        "timed_out_connections",
    ];
    assert_eq!(own, only_of_a_slave);
    // `redis-cli --stat` shows these.
    for name in ["used_memory", "connected_clients", "blocked_clients", "total_connections_received"] {
        assert!(fields[0].contains(name), "{name}");
    }
}

#[tokio::test]
async fn a_database_that_the_certificate_is_not_for_is_refused_when_it_is_selected() {
    let (store, refusals) = (Store::default(), Arc::new(AtomicUsize::new(0)));
    let counted = refusals.clone();
    let script =
        move |_: NodeId, request: &Request, tablet: TabletId| match request.command.namespace().as_str() {
            "default-2" => {
                counted.fetch_add(1, Ordering::SeqCst);
                Act::Answer(Answer::Refused("this slave's certificate is not for it".into()))
            }
            _ => store.carry_out(request, tablet),
        };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let okay = RespReply::Line("+OK".into());
    assert_eq!(ours.ask(&[b"SELECT", b"1"]).await, okay);
    assert_eq!(ours.ask(&[b"SET", b"k", b"of 1"]).await, okay);
    let RespReply::Line(reason) = ours.ask(&[b"SELECT", b"2"]).await else { panic!("an error") };
    assert!(
        reason.starts_with("-ERR database 2 is the namespace default-2, which this slave may not use."),
        "{reason}"
    );
    assert!(reason.contains("register pair --id ID --namespace default-2 "), "{reason}");
    // The connection still uses the previous database.
    assert_eq!(ours.ask(&[b"GET", b"k"]).await, RespReply::Text(b"of 1".to_vec()));
    assert_eq!(ours.ask(&[b"SELECT", b"0"]).await, okay);
    assert_eq!(ours.ask(&[b"GET", b"k"]).await, RespReply::Line("$-1".into()));
    assert_eq!(refusals.load(Ordering::SeqCst), 1);
}

/// Commands on a missing key whose replies are numbers.
const COUNTS: &[&str] = &[
    "del none",
    "unlink none",
    "del none none2",
    "unlink none none",
    "exists none",
    "touch none",
    "expire none 10",
    "pexpire none 10",
    "expireat none 4000000000",
    "pexpireat none 4000000000000",
    "persist none",
    "ttl none",
    "pttl none",
    "expiretime none",
    "pexpiretime none",
    "copy none none2",
    "strlen none",
    "getbit none 1",
    "bitcount none",
    "bitpos none 1",
    "bitop and none none",
    "llen none",
    "lpushx none x",
    "rpushx none x",
    "lrem none 0 x",
    "linsert none before x y",
    "hlen none",
    "hdel none x",
    "hexists none x",
    "hstrlen none x",
    "scard none",
    "srem none x",
    "sismember none x",
    "smove none none x",
    "sintercard 1 none",
    "sinterstore none none",
    "sunionstore none none",
    "sdiffstore none none",
    "zcard none",
    "zrem none x",
    "zcount none 0 1",
    "zlexcount none - +",
    "zremrangebyrank none 0 1",
    "zremrangebyscore none 0 1",
    "zremrangebylex none - +",
    "zintercard 1 none",
    "zunionstore none 1 none",
    "zinterstore none 1 none",
    "zdiffstore none 1 none",
    "zrangestore none none 0 1",
    // Each of these commands creates the key, and the command after it removes the key.
    "setnx none x",
    "del none",
    "append none x",
    "unlink none",
    "setrange none 0 x",
    "del none",
    "setbit none 1 1",
    "del none",
    "msetnx none x",
    "del none",
    "incr none",
    "del none",
    "hset none f v",
    "del none",
    "del none",
];

/// Tests the commands directly, in a transaction, and through a pair with a cache or an upstream.
#[tokio::test]
#[ignore = "needs Redis"]
async fn an_integer_command_returns_an_integer_even_for_a_missing_key() {
    let upstream = Redis::start();
    drop(upstream.connect().await);
    let plain: fn(&mut Vec<Pair>, &str) = |_, _| {};
    let cached: fn(&mut Vec<Pair>, &str) = |pairs, _| {
        pairs[2].cache = Some(dkc_cluster::config::PairCache { bytes: 1 << 20, ttl_ms: 1000 });
        pairs[2].staleness_max_ms = Some(100);
    };
    let moving: fn(&mut Vec<Pair>, &str) = |pairs, address| {
        let writes = dkc_cluster::config::UpstreamWrites::Both;
        pairs[2].upstream = Some(dkc_cluster::config::Upstream { address: address.parse().unwrap(), writes });
    };
    for change in [plain, cached, moving] {
        let store = Store::at_time_of_day();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        let cluster = Cluster::start(1, 1, script).await;
        let change = |pairs: &mut Vec<Pair>| change(pairs, &upstream.listen);
        let slave = TestSlave::start_pairs(cluster, Parameters::default(), change).await;
        let redis = Redis::start();
        let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        let mut theirs = Answers::new(redis.connect().await);
        for is_transaction in [false, true] {
            for line in COUNTS {
                let line = line.replace("none", "{t}none");
                let mut reply = Vec::new();
                for side in [&mut ours, &mut theirs] {
                    let args = split_args(&line);
                    let lines = if is_transaction {
                        [encode(&["multi"]), encode(&args), encode(&["exec"])].concat()
                    } else {
                        encode(&args)
                    };
                    side.stream.write_all(&lines).await.unwrap();
                    let mut all = Vec::new();
                    for _ in 0..if is_transaction { 3 } else { 1 } {
                        all.push(side.next().await);
                    }
                    reply.push(all);
                }
                assert_eq!(reply[0], reply[1], "{line}, in a transaction: {is_transaction}");
            }
        }
    }
}

/// ioredis waits for `INFO` before it sends anything else, and other clients select a database. These
/// commands must not wait for the cluster. The request deadline is far longer than `LIMIT`, so a command that
/// did wait would hang.
#[tokio::test]
async fn connection_setup_commands_are_answered_quickly_without_a_leader() {
    let slave = TestSlave::start(Cluster::start(1, 4, |_, _, _| Act::Silence).await, 600_000).await;
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let mut memcached = slave.connect().await;
    let mut waiting = slave.connect().await;
    waiting.write_all(b"get k\r\n").await.unwrap();
    for line in
        ["hello 3", "client setname x", "client setinfo lib-name x", "command", "select 1", "ping", "info"]
    {
        let args = split_args(line);
        let output = ours.ask(&args.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).await;
        assert!(!matches!(&output, RespReply::Line(line) if line.starts_with('-')), "{line}: {output:?}");
    }
    exchange(&mut memcached, b"version\r\n", &format!("VERSION {}\r\n", memcache::VERSION)).await;
    assert!(read_until_end(&mut memcached, "stats\r\n").await.contains("STAT accepting_conns 1\r\n"));
    let reply = waiting.try_read(&mut [0; 1]).map_err(|error| error.kind());
    assert_eq!(reply, Err(std::io::ErrorKind::WouldBlock), "the earlier get still waits for the cluster");
}

/// Drops a connection without notifying the server, as a host does when it loses power.
fn vanish(stream: TcpStream) {
    use nix::sys::socket::setsockopt;
    use nix::sys::socket::sockopt::TcpRepair;
    setsockopt(&stream, TcpRepair, &1).expect("tests run as root");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_worker_whose_host_dies_while_it_waits_does_not_take_the_next_job() {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { client_stall_timeout_ms: 4000, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 1, script).await, parameters).await;
    let mut worker = TcpStream::connect(&slave.redis).await.unwrap();
    worker.write_all(&encode(&["BLPOP", "jobs", "0"])).await.unwrap();
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let mut blocked = async || {
        let RespReply::Text(info) = ours.ask(&[b"INFO", b"clients"]).await else { panic!("a text") };
        String::from_utf8(info).unwrap().contains("blocked_clients:1")
    };
    let until = Instant::now() + LIMIT;
    while !blocked().await {
        assert!(Instant::now() < until, "it does not wait");
    }
    vanish(worker);
    while blocked().await {
        assert!(Instant::now() < until, "nobody notices");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ours.ask(&[b"RPUSH", b"jobs", b"job"]).await;
    assert_eq!(ours.ask(&[b"LLEN", b"jobs"]).await, RespReply::Line(":1".into()));
}

/// Commands that Redis 7.0 does not have.
pub(super) const NEWER_COMMANDS: &str = "delifeq hexpire hexpireat hexpiretime hgetdel hgetex hpersist hpexpire \
    hpexpireat hpexpiretime hpttl hsetex httl msetex sentinel waitaof xackdel xdelex delex digest";

#[tokio::test]
#[ignore = "needs Redis"]
async fn the_rows_of_the_command_table_agree_with_redis() {
    let server = Redis::start();
    let (mut redis, mut differences) = (Answers::new(server.connect().await), Vec::new());
    for row in dkc_resp::COMMANDS.iter().filter(|row| NEWER_COMMANDS.split(' ').all(|name| name != row.name))
    {
        redis.stream.write_all(&encode(&["command", "info", row.name])).await.unwrap();
        let RespReply::All(_, mut all) = redis.next().await else { panic!("{}", row.name) };
        let RespReply::All(_, info) = all.remove(0) else { panic!("Redis lacks {}", row.name) };
        let number = |number: i32| RespReply::Line(format!(":{number}"));
        // Redis 7.2 has added an option to these two.
        let arity = if matches!(row.name, "zrank" | "zrevrank") { -row.arity } else { row.arity };
        let mut is_same = info[1] == number(arity);
        // Redis describes the keys and categories of such a command in its subcommands.
        if row.subcommands.is_empty() {
            let RespReply::All(_, mut theirs) = info[6].clone() else { panic!("{}", row.name) };
            let mut ours: Vec<RespReply> =
                row.categories().map(|name| RespReply::Line(format!("+@{name}"))).collect();
            ours.sort();
            theirs.sort();
            // Redis lists the positions of shard channels as if they were keys. They are not keys here.
            let keys = match (row.name, row.keys) {
                ("spublish", (0, 0, 0)) => [1, 1, 1],
                ("ssubscribe" | "sunsubscribe", (0, 0, 0)) => [1, -1, 1],
                (_, (first, last, step)) => [first, last, step],
            };
            is_same &= ours == theirs && info[3..6] == keys.map(number);
        }
        if !is_same {
            differences.push(format!("{} {} {:?}: {:?}", row.name, row.arity, row.keys, &info[1..7]));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Returns the key specifications in a reply to `COMMAND INFO`, without their notes and flags.
fn key_searches(info: &[RespReply]) -> Vec<Vec<RespReply>> {
    let RespReply::All(_, specs) = &info[8] else { panic!("{info:?}") };
    let searches = |spec: &RespReply| match spec {
        RespReply::All(_, fields) => fields[fields.len() - 4..].to_vec(),
        other => panic!("{other:?}"),
    };
    specs.iter().map(searches).collect()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn command_describes_keys_and_flags_as_redis_does() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    let mut differences = Vec::new();
    for row in dkc_resp::COMMANDS.iter().filter(|row| NEWER_COMMANDS.split(' ').all(|name| name != row.name))
    {
        let mut infos = Vec::new();
        for side in [&mut ours, &mut theirs] {
            let RespReply::All(_, mut all) = side.ask(&[b"command", b"info", row.name.as_bytes()]).await
            else {
                panic!()
            };
            let RespReply::All(_, info) = all.remove(0) else { panic!("{}", row.name) };
            let RespReply::All(_, flags) = &info[2] else { panic!("{info:?}") };
            // These are the flags by which clients route a command.
            let has = ["+write", "+readonly", "+blocking", "+movablekeys"]
                .map(|flag| flags.contains(&RespReply::Line(flag.into())));
            infos.push((has, info[3..6].to_vec(), key_searches(&info)));
        }
        // Like Redis 6, dkc also gives key positions for a command with subcommands.
        if infos[0] != infos[1] && row.subcommands.is_empty() {
            differences.push(format!("{}\nours  {:?}\nredis {:?}", row.name, infos[0], infos[1]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    for filter in ["pattern zrange*", "aclcat geo", "pattern xinfo|*", "module none"] {
        let mut lists = Vec::new();
        for side in [&mut ours, &mut theirs] {
            let line = format!("command list filterby {filter}");
            let RespReply::All(_, mut all) =
                side.ask(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await
            else {
                panic!()
            };
            all.sort();
            lists.push(all);
        }
        assert_eq!(lists[0], lists[1], "{filter}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_worker_that_disconnects_behind_a_long_pipeline_does_not_take_the_next_job() {
    let (slave, _redis, mut ours, _) = both().await;
    let mut wait_for_blocked = async |count: usize| {
        let (until, want) = (Instant::now() + LIMIT, format!("blocked_clients:{count}"));
        loop {
            let RespReply::Text(info) = ours.ask(&[b"INFO", b"clients"]).await else { panic!("a text") };
            if String::from_utf8(info).unwrap().contains(&want) {
                return;
            }
            assert!(Instant::now() < until, "never {want}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let mut worker = TcpStream::connect(&slave.redis).await.unwrap();
    worker.write_all(&encode(&["BLPOP", "jobs", "0"])).await.unwrap();
    wait_for_blocked(1).await;
    worker.write_all(&encode(&["PING"]).repeat(5_000)).await.unwrap();
    drop(worker);
    wait_for_blocked(0).await;
    ours.ask(&[b"RPUSH", b"jobs", b"job"]).await;
    assert_eq!(ours.ask(&[b"LLEN", b"jobs"]).await, RespReply::Line(":1".into()));
}

#[tokio::test]
async fn enabling_keyspace_events_on_only_some_tablets_reports_an_unknown_outcome() {
    let (store, writes) = (Store::default(), AtomicUsize::new(0));
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match &request.command {
        Command::Write(Write::Notify { .. }) if writes.fetch_add(1, Ordering::SeqCst) == 0 => {
            Act::Answer(Answer::Refused("this tablet refuses".into()))
        }
        _ => store.carry_out(request, tablet),
    };
    let slave = TestSlave::start(Cluster::start(1, 4, script).await, 10_000).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    for want in ["-UNKNOWN ", "+OK"] {
        let reply = client.ask(&[b"CONFIG", b"SET", b"notify-keyspace-events", b"KEA"]).await;
        assert!(matches!(&reply, RespReply::Line(line) if line.starts_with(want)), "{reply:?}");
    }
}
