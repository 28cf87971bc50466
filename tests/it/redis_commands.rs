//! Tests Redis commands at the prompt and in scripts, and the everyday questions, on one cluster on loopback.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use crate::loopback::Loopback;
use crate::support::exchange;
use crate::support::shared::free_port;

/// Returns a cluster whose slave also has a one-slot Redis pair, and that pair's port.
fn with_redis_pair() -> (Loopback, u16) {
    let ((loopback, _), port) = (Loopback::bootstrapped(), free_port());
    loopback.ok(&format!("register pair --id 0 --protocol redis --one-slot --listen 127.0.0.1:{port}"));
    loopback.ok("deploy --yes");
    (loopback, port)
}

#[test]
fn redis_commands_at_the_prompt_see_the_applications_data() {
    let (loopback, port) = with_redis_pair();
    let redis = |command: &str| exchange(port, &format!("{command}\r\nQUIT\r\n"));
    let mut terminal = loopback.terminal(&[]);
    terminal.prompt();
    assert_eq!(terminal.shell_prompt(), "(dkc {default}) ");
    let mut check = |line: &str, want: &str| {
        let seen = terminal.run(line, || "c0".into());
        assert!(seen.contains(want), "{line}: {seen}");
    };
    check("data set own 1", "stored");
    check("hset user:1 name Ann", "(integer) 1");
    assert_eq!(redis("GET own\r\nHGET user:1 name"), "$1\r\n1\r\n$3\r\nAnn\r\n+OK\r\n");
    check("data hgetall user:1", "1) \"name\"\n2) \"Ann\"");
    check("lpush user:1 x", "WRONGTYPE");
    check("CONFIG SET maxmemory 512mb", "modify config -c c0 'quotas={default}:512MiB:refuse:all'");
    check("config get maxmemory", "limits the size of each namespace with a quota");
    check("del user:*", "* is part of the key here");
    check("reboot c0-0 --dry-run", "this affects the whole host of c0-0");
    check("history", "for earlier commands");
    check("multi", "OK");
    check("set a 1", "QUEUED");
    check("data incr a", "QUEUED");
    assert!(redis("EXISTS a").starts_with(":0"));
    check("exec", "1) OK\n2) (integer) 2");
    check("watch a", "OK");
    redis("SET a 9");
    check("multi; incr a; exec", "(nil)");
    check("keys * | sort | head -n 2 | tr a-z A-Z", "A\nOWN");
    check("select 1; set b 1; flushdb; dbsize", "(integer) 0");
    check("select 0; rpush list a -y b", "(integer) 3");
    check("set c0 1", "SET c0 1");
    check("SET c0 1; exists c0", "(integer) 1");
    check("del c0", "(integer) 1");
    check("multi; keys l*; use namespace other; discard; use none; get a", "QUEUED");
    check("set j {\"a\":1}", "try:   set j '{\"a\":1}'");
    check("reset", "RESET");
    check("use namespace default; get a", "(nil)");
    check("dbsize", "(integer) 0");
    check("randomkey", "try:   use namespace '{default}'");
    check("use none; flushall", "deletes all keys");
    assert!(redis("DBSIZE").starts_with(":0"));

    // A blocked command that was interrupted takes no element later.
    terminal.line("subscribe news").expect("\"subscribe\"");
    redis("PUBLISH news hello");
    terminal.expect("\"hello\"").type_text("\x03").prompt().line("blpop jobs 0");
    crate::support::wait_for("the pop to block", std::time::Duration::from_secs(60), || {
        redis("CLIENT LIST").contains("cmd=blpop").then_some(())
    });
    terminal.type_text("\x03").prompt();
    crate::support::wait_for("the pop to end", std::time::Duration::from_secs(60), || {
        (!redis("CLIENT LIST").contains("cmd=blpop")).then_some(())
    });
    assert!(redis("RPUSH jobs one\r\nLLEN jobs").starts_with(":1\r\n:1"));
    terminal.line("quit").ends();
    let history = std::fs::read_to_string(loopback.stage.state().join("dkc/history")).unwrap();
    let audit = loopback.ok("audit list");
    assert!(
        history.contains("hset user:1") && !history.contains("Ann") && !audit.contains("Ann"),
        "{history}"
    );

    scripts_name_their_namespace_and_need_confirmation(&loopback, port);
    questions_have_answers(&loopback);
}

fn scripts_name_their_namespace_and_need_confirmation(loopback: &Loopback, port: u16) {
    // The namespace `default` has no Redis pair, so a server runs these.
    loopback
        .dkc("-c 'use namespace default; set k v EX 600; data get k; rpush l a b; lrange l 0 -1'")
        .ok()
        .says("\"v\"")
        .says("a\nb\n");
    assert!(exchange(port, "EXISTS k\r\nQUIT\r\n").starts_with(":0"));
    for line in ["get k", "data set flag raised", "randomkey", "dbsize"] {
        loopback.dkc(line).exits(2).says("add --namespace '{default}'").says("add --namespace default");
    }
    assert_eq!(loopback.dkc("-c 'use namespace default; get k; get k'").ok().says("v\nv").stderr, "");
    // A command without keys uses the pair, as at the prompt.
    loopback.dkc("ping").ok().says("PONG");
    loopback.dkc("ping --namespace default").says("needs a running slave");
    let in_default = |line: &str| loopback.dkc(&format!("{line} --namespace default")).ok();
    in_default("set scripted 1");
    in_default("keys s?ripted").says("scripted");
    in_default("scan 0 match *ripted").says("0\nscripted");
    in_default("dbsize");
    in_default("del scripted");
    loopback
        .dkc("data user set bob --namespace default --password hunter2")
        .says("takes no value")
        .never_says("hunter2");
    loopback.dkc("llen l -o json --namespace default").ok().says("\"reply\": 2");
    loopback.dkc("flushdb --namespace {default} --yes").exits(5).says("--confirm c0");
    loopback.dkc("llen jobs --namespace {default}").ok().prints("1");
    loopback
        .dkc("-c 'set before 1; hset k'")
        .exits(2)
        .says("its form is HSET key field value")
        .says("no command was run");

    // A reply that needs several requests arrives whole.
    let fill = "for i = 1, 30 do redis.call('rpush', KEYS[1], string.rep('x', 100000)) end";
    loopback.dkc(&format!("eval \"{fill}\" 1 large --namespace {{default}}")).ok();
    assert_eq!(loopback.dkc("lrange large 0 -1 --namespace {default}").ok().stdout.len(), 30 * 100_001);

    // Each command of a pipe runs before the next is written.
    let mut dkc = loopback.stage.program().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) =
        (dkc.stdin.take().unwrap(), BufReader::new(dkc.stdout.take().unwrap()).lines());
    for number in ["1", "2"] {
        writeln!(input, "incr counter --namespace default").unwrap();
        assert_eq!(output.next().unwrap().unwrap(), number);
    }
    drop(input);
    assert!(dkc.wait().unwrap().success());
}

fn questions_have_answers(loopback: &Loopback) {
    let json =
        |line: &str| serde_json::from_str::<serde_json::Value>(&loopback.dkc(line).ok().stdout).unwrap();
    let (tablets, place) = (json("ring -o json"), json("where k -o json --namespace default")[0].take());
    let tablet = tablets.as_array().unwrap().iter().find(|it| it["tablet"] == place["tablet"]).unwrap();
    assert!((tablet["first_slot"].as_u64()..=tablet["last_slot"].as_u64()).contains(&place["slot"].as_u64()));
    assert_eq!((&place["replicas"], place["leader"].is_u64()), (&serde_json::json!([0, 1, 2]), true));

    loopback.dkc("logs 127.0.0.1 --tail 1").ok().says("[c0-2]").says("[c0-slave0]");
    loopback.dkc("logs server 1 --since 1h").ok().says("INFO").never_says("[c0-0]");
    loopback.dkc("logs slave 0 --since 1ms").ok().prints("");
    loopback.dkc("events").ok().says("start cluster -n c0");
    loopback.dkc("status c0 --long").ok().says("leader_no:");
    let long = json("status --long -o json");
    for (node, name) in [(&long[0]["server"][2], "persist"), (&long[1], "saved-ring")] {
        assert!(node["workers"].as_array().unwrap().iter().any(|worker| worker["name"] == name), "{node}");
    }
    loopback.dkc("status --long").ok().says("WORKERS").says("c0-slave0").says(" idle");
    loopback.dkc("maintenance reboot 127.0.0.1 --yes").exits(4).says("this machine");

    let mut terminal = loopback.terminal(&["status", "c0", "--long"]);
    terminal.ends();
    assert!(terminal.screen().contains("c0 is serving"), "{}", terminal.screen());
}
