//! Tests that a command which moves data ends with status 0 only if everything has arrived.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::applications::{LIMIT, slaves};
use crate::backup::client::Client;
use crate::loopback::Loopback;
use crate::support::wait_for;
use crate::true_answers::{last, pipe};

const LIBRARY: &str =
    "function load '#!lua name=shop\nredis.register_function(\"one\", function() return 1 end)'";

/// Stores this many keys, so that an export or a restore takes several pages.
fn fill(client: &mut Client, keys: usize) {
    let script =
        format!("eval 'for i = 1, {keys} do redis.call(\"set\", \"m\" .. i, (\"x\"):rep(900)) end' 0");
    assert_eq!(last(client, &script), "nil");
}

/// Runs `work` while another thread repeats `step`.
fn while_repeating<T>(mut step: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                step();
            }
        });
        work()
    })
}

#[test]
fn an_export_shows_one_moment_and_names_what_it_cannot_hold() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let (mut client, export) = (Client::to(&port), "data export -n c0 --namespace {app}");
    fill(&mut client, 3000);
    pipe(&mut client, "set a the-only-copy");
    while_repeating(
        || drop([pipe(&mut client, "rename a z"), pipe(&mut client, "rename z a")]),
        || (0..6).for_each(|_| assert_eq!(loopback.ok(export).matches("the-only-copy").count(), 1)),
    );

    pipe(&mut client, &format!("flushdb ; {LIBRARY} ; select 3 ; set job 3"));
    loopback.dkc(export).exits(1).says(r#"{"database":3,"key":"#).says("the function libraries");
    loopback.dkc(&format!("{export} --database 3")).ok().says("\"job\"");
}

/// Users keep such files, so this sample never changes.
#[test]
fn an_export_of_format_2_restores_each_database() {
    const SAMPLE: &str = r#"{"dkc_export":{"format":2,"cluster":"c0","namespace":"{app}"}}
{"key":{"text":"job"},"type":"string","value":{"text":"zero"}}
{"database":3,"key":{"text":"job"},"type":"list","value":[{"text":"three"}]}
{"end":{"records":2}}
"#;
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let file = loopback.stage.state().join("sample.jsonl");
    std::fs::write(&file, SAMPLE).unwrap();
    loopback.ok(&format!("data import -n c0 {}", file.display()));
    let mut client = Client::to(&port);
    assert_eq!(last(&mut client, "get job"), "zero");
    assert_eq!(last(&mut client, "select 3 ; lindex job 0"), "three");
    assert_eq!(loopback.ok("data export -n c0 --namespace {app}"), SAMPLE);
}

#[test]
fn an_import_goes_to_the_namespace_of_its_file_and_replaces_keys_only_with_the_word() {
    let loopback = Loopback::registered(1);
    let [app, other] = slaves(&loopback, [("c0", "{app}"), ("c0", "default")]);
    let [mut app, mut other] = [&app, &other].map(|port| Client::to(port));
    let file = loopback.stage.state().join("old.jsonl");
    pipe(&mut app, "mset balance old gone old");
    loopback.ok(&format!("data export -n c0 --namespace {{app}} --to {}", file.display()));
    pipe(&mut app, "set balance new ; del gone");
    let import = format!("data import -n c0 {} --yes", file.display());

    loopback.dkc(&import).exits(5).says("replaces 1 key of namespace {app}");
    assert_eq!(last(&mut app, "mget balance gone"), "[new nil]");
    let mut piped = loopback.stage.program();
    piped.args(["data", "import", "-n", "c0", "-"]).stdin(std::fs::File::open(&file).unwrap());
    assert!(!piped.output().unwrap().status.success());
    assert_eq!(last(&mut app, "get balance"), "new");
    loopback.ok(&format!("{import} --confirm c0"));
    assert_eq!(last(&mut app, "mget balance gone"), "[old old]");
    assert_eq!(last(&mut other, "dbsize"), "0");
    loopback.ok(&format!("-c 'use namespace default; {import}'"));
    assert_eq!(last(&mut other, "dbsize"), "2");
}

#[test]
fn a_migration_waits_for_the_clients_of_its_source_and_moves_all_databases_and_functions() {
    let [source, target] = [(); 2].map(|()| Loopback::registered(1));
    let ([from], [to]) = (slaves(&source, [("c0", "{old}")]), slaves(&target, [("c0", "{app}")]));
    let (mut application, mut moved) = (Client::to(&from), Client::to(&to));
    pipe(&mut application, &format!("{LIBRARY} ; select 3 ; set job 3 ; select 0 ; set order 1"));
    let log = target.stage.state().join("migration.log");
    let mut migration = target.stage.program();
    migration.args(["data", "migrate", "-n", "c0", "--namespace", "{app}", "--yes", "--from"]);
    migration.arg(format!("redis://127.0.0.1:{from}")).stderr(std::fs::File::create(&log).unwrap());
    let mut migration = migration.spawn().unwrap();
    let said = || std::fs::read_to_string(&log).unwrap();

    wait_for("the pause to be noticed", LIMIT, || {
        assert_eq!(migration.try_wait().unwrap(), None, "{}", said());
        said().contains("the source has 1 other client").then_some(())
    });
    pipe(&mut application, "set order 2");
    drop(application);
    assert!(migration.wait().unwrap().success(), "{}", said());
    assert_eq!(pipe(&mut moved, "get order ; fcall one 0 ; select 3 ; get job"), ["2", "1", "OK", "3"]);
}

#[test]
fn a_live_restore_keeps_concurrent_writes_and_leaves_users_alone() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let (mut client, mut writer) = (Client::to(&port), Client::to(&port));
    fill(&mut client, 3000);
    assert_eq!(last(&mut client, "set orders 0 ; acl setuser contractor on >leaked ~* +@all"), "OK");
    loopback.ok("backup create -n c0 --name nightly --yes");
    assert_eq!(last(&mut client, "acl deluser contractor ; del m1"), "1");

    let (mut counts, restore) = (Vec::new(), "restore -n c0 --into-live --yes --confirm c0 --backup");
    let restored = while_repeating(
        || counts.push(last(&mut writer, "incr orders").parse::<usize>().unwrap()),
        || loopback.dkc(&format!("{restore} nightly --namespace {{app}}")),
    );
    assert_eq!(pipe(&mut client, "exists m1 ; acl users"), ["1", "[default]"]);
    match counts.windows(2).find(|pair| pair[1] != pair[0] + 1) {
        None => drop(restored.exits(8).says("\"orders\" in {app}")),
        // The writer paused from the save until the replacement, so the undo has its last value.
        Some(&[before, _]) => {
            let said = restored.ok().stderr;
            let undo = said.split_whitespace().find(|word| word.starts_with("undo-")).expect("an undo");
            loopback.ok(&format!("{restore} {undo}"));
            assert_eq!(last(&mut client, "get orders"), before.to_string());
        }
        Some(_) => unreachable!("a window has two counts"),
    }
}

#[test]
fn output_to_a_pipe_is_complete() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let mut client = Client::to(&port);
    fill(&mut client, 1500);
    pipe(&mut client, "eval 'for i = 1, 1500 do redis.call(\"rpush\", \"list\", \"item\") end' 0");
    let lines = |line: &str| loopback.dkc(&format!("data -n c0 --namespace {{app}} {line}")).ok().stdout;
    assert_eq!(lines("keys --prefix m").lines().count(), 1500);
    for line in ["print list", "queue dump list"] {
        assert_eq!(lines(line).matches("item").count(), 1500, "{line}");
    }
}
