//! Tests the checks that follow a question or precede a stop, while the cluster changes under the operator.

use std::fs;
use std::process::Command;

use dkc_inventory::planning::InventoryDigest;
use serde_json::{Value, json};

use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::terminal::Terminal;

/// Starts a command at a terminal, and waits for its question.
pub fn asked(loopback: &Loopback, line: &str, question: &str) -> Terminal {
    let mut terminal = loopback.terminal(&line.split(' ').collect::<Vec<_>>());
    terminal.expect(question);
    terminal
}

#[test]
fn a_restore_a_resumed_restart_and_two_stops_are_checked_again() {
    let (loopback, _) = Loopback::bootstrapped();
    a_restore_refuses_a_cluster_that_got_a_key(&loopback);
    a_journal_of_0_3_0_is_resumed(&loopback);
    two_stops_during_a_membership_operation_keep_the_quorum(&loopback);
}

fn a_restore_refuses_a_cluster_that_got_a_key(loopback: &Loopback) {
    for line in ["data set k old", "backup create -n c0 --name one --yes", "data delete k"] {
        loopback.ok(line);
    }
    let mut restore = asked(loopback, "restore -n c0 --backup one", "Apply?");
    loopback.ok("data set k new");
    assert_eq!(restore.line("y").expect("c0 is not empty").ends(), 4);
    assert!(loopback.ok("data get k").contains("new"));
}

/// Release 0.3.0 wrote the files. The journal of its rolling restart is cut off before the turn of No.0.
fn a_journal_of_0_3_0_is_resumed(loopback: &Loopback) {
    let parse = |text: &str| dkc_inventory::yaml::parse(text, "inventory.yaml").unwrap();
    let journal = include_str!("journal_of_0_3_0/journal.jsonl").replace("/srv/dkc", &loopback.data());
    let (first, steps) = journal.split_once('\n').unwrap();
    let mut first: Value = serde_json::from_str(first).unwrap();
    let (plan, dir) = (&mut first["plan"], loopback.stage.inventory());
    let old = parse(include_str!("journal_of_0_3_0/inventory.yaml"));
    assert_eq!(plan["content"], json!(InventoryDigest::of(&old)), "the journal still fits its inventory");

    let own = parse(&fs::read_to_string(dir.join("inventory.yaml")).unwrap());
    plan["content"] = json!(InventoryDigest::of(&own));
    for field in ["generation", "generation_running", "generation_after"] {
        plan[field] = json!(own.generation);
    }
    let operation = plan["operation"].as_str().unwrap().to_owned();
    fs::write(dir.join(format!("journal/{operation}.jsonl")), format!("{first}\n{steps}")).unwrap();
    let pids = [0, 1, 2].map(|number| loopback.pid(number));
    loopback.dkc(&format!("resume {operation} --yes")).ok().says("12 of 18 steps done");
    assert_eq!([0, 1, 2].map(|number| loopback.pid(number) == pids[number]), [false, true, true]);
}

fn two_stops_during_a_membership_operation_keep_the_quorum(loopback: &Loopback) {
    let inventories = [loopback.stage.inventory().to_path_buf(), loopback.stage.state().join("second")];
    assert!(Command::new("cp").arg("-a").args(&inventories).status().unwrap().success());
    let id = "11111111-2222-4333-8444-555555555555";
    loopback
        .ask(0, &json!({ "do": "begin_operation", "id": id, "holder": "bob", "what": "grow" }).to_string());
    let [receipts, moved] = ["receipts", "moved"].map(|name| loopback.dir(name));
    fs::rename(&receipts, &moved).unwrap();
    loopback.dkc("stop cluster -n c0 --no 1 --yes").exits(4).says("too few hosts could store a notice");
    fs::rename(&moved, &receipts).unwrap();
    let mut stops = [1, 2].map(|number| {
        let line =
            format!("--inventory {} stop cluster -n c0 --no {number}", inventories[number - 1].display());
        asked(loopback, &line, "Apply?")
    });
    for stop in &mut stops {
        stop.line("y");
    }
    let ends = stops.map(|mut stop| (stop.ends(), stop.text()));
    assert_eq!(ends.iter().filter(|(status, _)| *status == 0).count(), 1, "{ends:?}");
    assert!(ends.iter().any(|(_, text)| text.contains("would lose its quorum")), "{ends:?}");
    assert!(loopback.ask(0, r#"{"do":"meta"}"#).to_string().contains(id), "the operation has its lock");
    let mut files = fs::read_dir(loopback.dir("receipts")).unwrap().map(|file| file.unwrap().file_name());
    assert_eq!(files.find(|name| name.to_string_lossy().starts_with(".stopping")), None);
}

#[test]
fn an_import_works_with_a_dead_host_and_a_recovery_stops_if_the_host_returns() {
    let loopback = Loopback::bare(3);
    preinstall(&loopback.register_second_host());
    let [one, two, three] = [0, 1, 2].map(|number| loopback.port(number));
    loopback
        .ok(&format!("register cluster -n c0 --tablets 2 127.0.0.1:{one} 127.0.0.1:{two} 127.0.0.2:{three}"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("stop cluster -n c0 --no 2 --yes");

    // The second host now needs SSH, at a port on which nothing listens.
    let file = loopback.stage.inventory().join("inventory.yaml");
    let reachable = fs::read_to_string(&file).unwrap();
    let (first, second) = reachable.split_once("  127.0.0.2:\n").unwrap();
    let second = second.replacen("port: 22", &format!("port: {}", free_port()), 1);
    fs::write(&file, format!("{first}  127.0.0.2:\n{}", second.replacen("    local: true\n", "", 1)))
        .unwrap();
    let records = loopback.stage.state().join("records.jsonl");
    fs::write(&records, "{\"key\":\"k\",\"type\":\"string\",\"value\":\"imported\"}\n").unwrap();
    loopback.ok(&format!("data import -n c0 {}", records.display()));
    assert!(loopback.ok("data get k").contains("imported"));

    ["c0-0", "c0-1"].into_iter().for_each(|node| loopback.kill_node(node));
    fs::rename(loopback.dir("c0-1"), loopback.stage.state().join("lost")).unwrap();
    let mut recover = asked(&loopback, "recover -n c0 --lost 2", "to continue");
    let word = crate::recover::word(&recover.text());
    fs::write(&file, &reachable).unwrap();
    assert_eq!(recover.line(&word).expect("the host 127.0.0.2 has returned").ends(), 6);
    assert_eq!(fs::read_to_string(&file).unwrap(), reachable);
}

#[test]
fn a_lock_that_changes_hands_during_the_question_is_not_broken() {
    let loopback = Loopback::bare(0);
    let path = loopback.stage.inventory().join("lock");
    let lock = fs::File::create(&path).unwrap();
    lock.lock().unwrap();
    let give_to = |who| {
        let owner = json!({ "who": who, "from": "desk", "process": 1, "what": "deploy", "since": "today" });
        fs::write(&path, owner.to_string()).unwrap();
    };
    give_to("ann");
    let mut breaking = asked(&loopback, "lock break", "to continue");
    give_to("bob");
    assert_eq!(breaking.line("break").expect("another operation has taken the lock").ends(), 6);
    assert!(loopback.ok("lock show").contains("bob"));
    assert_eq!(asked(&loopback, "lock break", "to continue").line("break").expect("lock broken").ends(), 0);
}
