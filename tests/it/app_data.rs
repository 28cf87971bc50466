//! Tests that `data usage`, a copy and a restore cover all of an application's Redis databases.

use serde_json::{Value, json};

use crate::applications::LIMIT;
use crate::backup::client::Client;
use crate::backup::point_in_time::{Follower, stored_moment_in};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::true_answers::last;

fn usage(loopback: &Loopback, options: &str) -> Vec<Value> {
    serde_json::from_str(&loopback.dkc(&format!("data usage {options} -o json")).ok().stdout).expect("JSON")
}

/// Returns the database, the prefix and the keys of each row.
fn counts(rows: &[Value]) -> Value {
    rows.iter().map(|row| json!([row["database"], row["prefix"], row["keys"]])).collect()
}

#[test]
fn usage_counts_every_key_of_a_spread_namespace_once_while_a_server_is_down() {
    let (loopback, port) = Loopback::bootstrapped();
    let set = |number: u32| {
        let (prefix, seconds) = [("user:", 0), ("cart:", 600), ("cart:", 0)][number as usize % 3];
        format!("set {prefix}{number:05}:x 0 {seconds} 2 noreply\r\nab\r\n")
    };
    let writes = String::from_iter((0..3000).map(set)) + "set counter 0 0 1\r\n7\r\nquit\r\n";
    assert!(crate::support::exchange(port, &writes).contains("STORED"));
    loopback.kill_node("c0-0");
    let rows = usage(&loopback, "-n c0");
    assert_eq!(counts(&rows), json!([[0, "cart:", 2000], [0, "user:", 1000], [0, "", 1]]));
    assert_eq!(
        [&rows[0]["bytes"], &rows[0]["bytes_without_expiry"], &rows[2]["largest_bytes"]],
        [28_000, 14_000, 8]
    );
    let users = usage(&loopback, "-n c0 --prefix user: --limit 1");
    assert_eq!([&users[0]["keys"], &users[1]["keys"]], [1, 999]);
    assert!(users[1]["prefix"].is_null());
}

#[test]
fn an_application_is_measured_and_copied_with_its_databases_and_functions() {
    let (loopback, [live, staging]) = (Loopback::running(1), [(); 2].map(|()| free_port().to_string()));
    let second = format!("register cluster -n c1 --replicas 1 --tablets 2 127.0.0.1:{}", free_port());
    loopback.ok(&format!("--yes -c '{second}; deploy -n c1; start cluster -n c1'"));
    loopback.ok(&format!("register app shop -n c0 --on 127.0.0.1 --listen {live} --no-password --yes"));
    let mut client = Client::to(&live);
    last(
        &mut client,
        "set user:1 Ann ; set jobs:1 mail ; select 3 ; set user:2 Bob ex 900 ; select 15 ; hset cart:1 tea 2",
    );
    last(&mut client, "select 0");
    let fill = "for i = 1, 30000 do redis.call('rpush', KEYS[1], i) end";
    loopback.ok(&format!("data shop eval \"{fill}\" 1 log:all"));
    let library = "#!lua name=own\nredis.register_function('seven', function() return 7 end)";
    loopback.ok(&format!("data shop function load \"{library}\""));
    loopback.ok("data shop user set web 'on >word ~* +get'");
    let rows = usage(&loopback, "shop");
    assert_eq!(
        counts(&rows),
        json!([[0, "log:", 1], [0, "jobs:", 1], [0, "user:", 1], [3, "user:", 1], [15, "cart:", 1]])
    );
    assert_eq!(rows[0]["largest_key"], "log:all");
    loopback.dkc("data usage --namespace {shop} -n c0").ok().says("100 %").says("\"log:all\"");

    loopback.ok(&format!(
        "register app test -n c1 --on 127.0.0.1 --listen {staging} --spread --no-password --yes"
    ));
    let mut copy = Client::to(&staging);
    last(&mut copy, "select 7 ; set stale yes");
    let migrate = "data migrate -n c1 --namespace test --from c0/shop --without jobs:";
    loopback.dkc(&format!("{migrate} --dry-run")).ok().says("would copy 2 keys of database 0");
    for pattern in ["jobs:*", "jobs:,user:"] {
        loopback.dkc(&format!("{migrate} --without '{pattern}' --confirm c1")).exits(1).says("no pattern");
    }
    let other_prefixes = format!("{migrate} --without cart: --without carts: --dry-run");
    loopback.dkc(&other_prefixes).ok().says("begins with 'carts:'").never_says("'cart:'");
    loopback.dkc(&format!("{migrate} --yes")).exits(5).says("test-7 has 1 key");
    assert_eq!(last(&mut copy, "get stale"), "yes");
    loopback.dkc(&format!("{migrate} --confirm c1")).ok().says("4 keys copied");
    assert_eq!(
        counts(&usage(&loopback, "test")),
        json!([[0, "log:", 1], [0, "user:", 1], [3, "user:", 1], [15, "cart:", 1]])
    );
    assert_eq!(
        ["select 0 ; llen log:all", "fcall seven 0"].map(|line| last(&mut copy, line)),
        ["30000", "7"]
    );
    assert!((1..=900).contains(&last(&mut copy, "select 3 ; ttl user:2").parse::<i64>().unwrap()));
    loopback.dkc("data test user list").ok().never_says("web");
    loopback
        .dkc("data migrate -n c0 --namespace {shop}-3 --from c0/shop --confirm c0")
        .says("a part of its source");
    loopback.dkc("data migrate -n c1 --namespace test --from c0/shpo --confirm c1").says("has no keys");
    assert_eq!([last(&mut client, "dbsize"), last(&mut copy, "dbsize")], ["3", "1"]);
}

#[test]
fn every_command_that_takes_an_applications_name_has_its_three_databases() {
    let (loopback, [live, staging]) = (Loopback::running(1), [(); 2].map(|()| free_port().to_string()));
    for (name, port) in [("shop", &live), ("copy", &staging)] {
        loopback.ok(&format!("register app {name} --on 127.0.0.1 --listen {port} --no-password --yes"));
    }
    let has_all = |port: &str, step: &str| {
        let values = [0, 1, 15]
            .map(|number| last(&mut Client::to(port), &format!("select {number} ; get a:{number}")));
        assert_eq!(values, ["zero", "one", "last"], "after {step}");
    };
    last(&mut Client::to(&live), "set a:0 zero ; select 1 ; set a:1 one ; select 15 ; set a:15 last");
    assert_eq!(counts(&usage(&loopback, "shop")), json!([[0, "a:", 1], [1, "a:", 1], [15, "a:", 1]]));
    loopback.dkc("data shop count").ok().says("database 1 has 1 more key").says("database 15 has 1 more key");
    let json = loopback.stage.state().join("shop.jsonl").display().to_string();
    loopback.dkc(&format!("data shop export --to {json}")).ok().says("3 records");
    assert!(loopback.dkc("data shop export --format redis").ok().stdout.contains("SELECT\r\n$2\r\n15\r\n"));
    loopback.dkc("data shop export --format memcached").exits(1).says("the keys of database 15,");
    let dump = loopback.stage.state().join("shop.rdb");
    loopback.ok(&format!("data shop export --format rdb --to {}", dump.display()));
    for file in [json.clone(), dump.display().to_string()] {
        loopback.ok(&format!("data import --app copy {file}"));
        has_all(&staging, &format!("the import of {file}"));
        loopback.dkc(&format!("data import --app copy {file} --dry-run")).ok().says("replaces 3 keys");
        last(&mut Client::to(&staging), "flushall");
    }
    loopback.dkc("data shop export --prefix a:").ok().says("a:15");
    let one = loopback.stage.state().join("one.jsonl").display().to_string();
    loopback.ok(&format!("data shop export --database 15 --to {one}"));
    loopback.dkc(&format!("data shop import {one} --dry-run")).ok().says("1 key of namespace {shop}-15");
    loopback.dkc("data shop export --database 16").exits(2).says("--database").never_says("unknown command");
    // A pipe's own key in one database says nothing about the key of that name in another one.
    last(&mut Client::to(&staging), "select 1 ; set same live");
    let records =
        [0, 1].map(|number| json!({"database": number, "key": "same", "type": "string", "value": "new"}));
    let piped = loopback.stage.state().join("piped.jsonl");
    std::fs::write(&piped, format!("{}\n{}\n", records[0], records[1])).expect("written");
    let mut import = loopback.stage.program();
    import
        .args(["data", "import", "--app", "copy", "-"])
        .stdin(std::fs::File::open(piped).expect("the records"));
    assert_eq!(import.output().expect("an import").status.code(), Some(1));
    assert_eq!(last(&mut Client::to(&staging), "select 1 ; get same"), "live");
    last(&mut Client::to(&staging), "flushall");
    // Without a pair, `plain-1` may be somebody else's namespace.
    loopback.dkc(&format!("data import --namespace plain {json}")).exits(1).says("--database 15 imports it");
    loopback.dkc(&format!("data import --namespace other {json} --database 15")).ok().says("1 record");
    loopback.dkc("token issue --app shop --yes -o json").ok().says("\"{shop}-1\"").says("\"{shop}-15\"");
    loopback.ok("token issue --namespace {copy}-2 --yes");
    loopback.dkc(&format!("data import --app copy {json} --dry-run")).ok().says("would leave out");
    loopback.dkc("token issue --app copy --yes -o json").ok().never_says("\"{copy}-2\"");
    loopback.dkc("token issue --app shop --no-databases --yes -o json").ok().never_says("{shop}-1");
    loopback
        .dkc("token issue --namespace {shop}-4 --dry-run")
        .ok()
        .says("an earlier token for {shop} also grants");
    loopback.dkc("modify app copy --quota 8MiB:lru --yes").ok().says("a pair or a token names another one");
    loopback.ok("modify app shop --quota 8MiB --yes");
    assert!(last(&mut Client::to(&live), "select 15 ; config get maxmemory").contains("8388608"));

    loopback.ok("data migrate --app copy --from c0/shop");
    has_all(&staging, "the copy");
    loopback.ok("backup create --name nightly --yes");
    last(&mut Client::to(&live), "flushall");
    has_all(&staging, "a flush of its source");
    loopback.ok("restore shop --into-live --backup nightly --yes");
    has_all(&live, "the restore");
    loopback.ok("modify namespace {shop} --spread --yes");
    has_all(&live, "the change of layout");
    loopback.dkc("status -n c0").says("namespace shop with its databases");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", free_port()));
    loopback.ok("standby promote c1 --yes");
    for line in ["data shop count".to_owned(), format!("data shop import {json} --dry-run")] {
        loopback.dkc(&line).exits(1).says("its keys are now in c1").says("replace c0 c1");
    }
    loopback.dkc("data --app shop -n c1 export").ok().says("a:15");
    loopback.dkc("data -n c1 --namespace copy set k v").says("has its keys in {copy}");
    let register = format!("--on 127.0.0.1 --listen {} --no-password --yes", free_port());
    loopback.dkc(&format!("register app shop-3 --spread -n c1 {register}")).says("a Redis database of shop");
    loopback.dkc(&format!("register app late -n c0 {register}")).says("c1 has replaced it");
    loopback.ok("replace c0 c1 --yes");
    has_all(&live, "the promotion");
    assert_eq!(usage(&loopback, "shop").len(), 3);
    // The change of layout has given the two rings different versions.
    loopback.ok("modify app shop --quota 9MiB --yes");
    loopback.ok(&format!("--yes -c 'use c1; unregister app shop; register app shop --on 127.0.0.1 --listen {live} --no-password'"));
    has_all(&live, "a new registration");
}

#[test]
fn a_copy_touches_neither_another_application_nor_the_primary_of_its_source() {
    let loopback = Loopback::running(1);
    for name in ["site", "site-2", "old"] {
        let register = format!("register app {name} --on 127.0.0.1 --memcached --listen {}", free_port());
        loopback.ok(&format!("--yes -c '{register}; data --namespace {name} set own:key {name}'"));
    }
    assert_eq!(counts(&usage(&loopback, "site")), json!([[0, "own:", 1]]));
    loopback.ok("data migrate --namespace site --from c0/old --confirm c0");
    loopback.dkc("data --namespace site print own:key").ok().says("old");
    loopback.dkc("data --namespace site-2 print own:key").ok().says("site-2");
    let pair = format!(
        "register pair --id 0 --spread --protocol redis --namespace web --listen 127.0.0.1:{}",
        free_port()
    );
    loopback.ok(&pair);
    loopback.ok(&format!("register pair --id 0 --namespace web-2 --listen 127.0.0.1:{}", free_port()));
    loopback
        .dkc("data migrate --namespace web --from c0/old --confirm c0")
        .says("web-2, which is another application");
    loopback.ok("token issue --namespace docs-2 --yes");
    loopback
        .dkc("data migrate --namespace docs --from c0/old --confirm c0")
        .says("docs-2, which is another application");
    loopback.ok("deploy --yes");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", free_port()));
    loopback.dkc("data migrate -n c0 --namespace site --from c1 --confirm c0").says("a part of its source");
}

#[test]
fn an_application_is_restored_with_all_its_databases() {
    let (loopback, port) = (Loopback::running(1), free_port().to_string());
    let place = loopback.stage.state().join("backups").display().to_string();
    loopback.ok(&format!("register app shop --on 127.0.0.1 --listen {port} --no-password --yes"));
    let follower = Follower::start(&loopback, &format!("--to {place}"));
    // A cluster takes one backup at a time, so the follower's base must be complete.
    let list = format!("backup list --from {place} -o json");
    stored_moment_in(|| String::from_utf8(loopback.run(&list).stdout).unwrap());
    let mut client = Client::to(&port);
    last(&mut client, "select 1 ; set jobs:1 mail ; select 15 ; set cart:1 tea");
    loopback.ok(&format!("backup create -n c0 --to {place} --name nightly --yes"));
    last(&mut client, "select 0 ; set user:1 Ann ; select 2 ; set late:1 yes");
    let at_latest = format!("restore -n c0 --into-live --namespace {{shop}} --from {place} --at latest");
    wait_for("the last write", LIMIT, || {
        loopback.dkc(&format!("{at_latest} --dry-run")).stdout.contains("{shop}-2").then_some(())
    });
    follower.stop();
    let databases =
        |name: &str| Vec::from_iter(usage(&loopback, name).iter().map(|row| row["database"].clone()));

    last(&mut client, "flushall");
    let restore =
        format!("restore -n c0 --into-live --namespace {{shop}} --from {place} --backup nightly --yes");
    loopback.ok(&format!("{restore} --database 15"));
    assert_eq!(databases("shop"), [15]);
    loopback.ok(&restore);
    assert_eq!(databases("shop"), [1, 15]);
    loopback.ok(&format!("{at_latest} --as-namespace before --yes"));
    assert_eq!(databases("--namespace before"), [0, 1, 2, 15]);
    loopback.ok(&format!("register pair --id 0 --namespace before-1 --listen 127.0.0.1:{}", free_port()));
    loopback
        .dkc(&format!("{at_latest} --as-namespace before --yes"))
        .exits(4)
        .says("the Redis databases 1, 2, 15");
    loopback.ok(&format!(
        "restore -n c1 --namespace {{shop}} --from {place} --backup nightly 127.0.0.1:{} --yes",
        free_port()
    ));
    assert_eq!(databases("-n c1 --namespace {shop}"), [1, 15]);
}
