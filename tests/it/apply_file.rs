//! Tests `apply FILE` on loopback: random descriptions under load, interrupted runs, empty inventories and
//! the Ansible playbook.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::kill_and_resume::kill_after_one_more_step;
use crate::loopback::{Loopback, exchange};
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::writer::Writer;

/// A cluster description, represented by the ports that it uses.
#[derive(Debug, Clone, PartialEq)]
struct Wish {
    servers: Vec<u16>,
    replicas: usize,
    /// The memcached ports of each slave.
    slaves: Vec<Vec<u16>>,
    parameters: Value,
}

impl Wish {
    fn of(servers: usize, port: u16) -> Wish {
        let parameters =
            json!({ "heartbeat_ms": 250, "election_timeout_min_ms": 900, "election_timeout_max_ms": 1500 });
        let (replicas, servers) = (servers.min(3), (0..servers).map(|_| free_port()).collect());
        Wish { servers, replicas, slaves: vec![vec![port]], parameters }
    }

    fn text(&self, loopback: &Loopback) -> Value {
        let pairs = |ports: &Vec<u16>| ports.iter().map(|port| json!({ "listen": port })).collect::<Vec<_>>();
        json!({
            "cluster": "c0",
            "replicas": self.replicas,
            "tablets": 2,
            "hosts": { "127.0.0.1": { "local": true, "data_dir": loopback.data(), "zone": "a" } },
            "servers": self.servers.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>(),
            "parameters": self.parameters,
            "slaves": self.slaves.iter().map(|it| json!({ "host": "127.0.0.1", "pairs": pairs(it) })).collect::<Vec<_>>(),
        })
    }

    /// Changes one thing. The first slave keeps its first pair, which carries the load.
    fn change(&mut self, kind: u64, pick: usize) {
        match kind {
            0 if self.servers.len() == 3 => self.servers.push(free_port()),
            0 => drop(self.servers.remove(pick % 4)),
            1 => self.servers[pick % 3] = free_port(),
            2 if self.slaves.len() == 1 => self.slaves.push(vec![free_port()]),
            2 => drop(self.slaves.pop()),
            3 if self.slaves[0].len() == 1 => self.slaves[0].push(free_port()),
            3 => drop(self.slaves[0].pop()),
            _ => self.parameters["connections_max"] = json!(100 + pick % 1000),
        }
    }
}

fn save(loopback: &Loopback, description: &Value) -> PathBuf {
    let path = loopback.stage.state().join("cluster.yaml");
    std::fs::write(&path, serde_yaml::to_string(description).expect("YAML")).expect("written");
    path
}

fn empty_machine() -> Loopback {
    let loopback = Loopback::bare(0);
    preinstall(Path::new(&loopback.data()));
    loopback
}

/// Runs a command with `-o json`, and returns whether it says that it changed anything.
#[track_caller]
fn changes(loopback: &Loopback, line: &str) -> bool {
    let output = loopback.run(&format!("{line} -o json"));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}\n{text}");
    let result: Value = serde_json::from_str(text.lines().last().expect("a line")).expect("JSON");
    result["changed"].as_bool().expect("a flag")
}

/// Asserts that the running cluster matches the description.
#[track_caller]
fn assert_matches(loopback: &Loopback, wish: &Wish) {
    let status = loopback.run("status --long -o json").stdout;
    let status: Vec<Value> = serde_json::from_slice(&status).expect("JSON");
    assert!(status.iter().all(|entry| entry["status"] == "running"), "{status:#?}");
    let servers = status[0]["server"].as_array().expect("servers");
    let ports: BTreeSet<u64> = servers.iter().filter_map(|server| server["port"].as_u64()).collect();
    assert_eq!(ports, wish.servers.iter().map(|port| u64::from(*port)).collect());
    assert_eq!(status.len() - 1, wish.slaves.len());
    for node in servers.iter().chain(&status[1..]) {
        for (name, value) in wish.parameters.as_object().expect("parameters") {
            assert_eq!(node["long"]["config_in_use"]["parameters"][name], *value, "{name}");
        }
    }
    for port in wish.slaves.iter().flatten() {
        assert!(exchange(*port, "get none\r\nquit\r\n").starts_with("END"), "{port}");
    }
    let ring =
        &loopback.ask(servers[0]["No."].as_u64().expect("a number") as usize, r#"{"do":"ring"}"#)["ring"];
    let voters = |tablet: &Value| tablet["voters"].as_array().map(Vec::len);
    let tablets = ring["tablets"].as_array().expect("tablets");
    assert!(
        tablets.iter().all(|tablet| voters(tablet) == Some(wish.replicas.min(wish.servers.len()))),
        "{ring}"
    );
    loopback.ok("status --drift --exit-code");
}

/// `SEED` and `DESCRIPTIONS` select another or a longer series.
#[test]
#[ignore = "needs much processor time"]
fn a_cluster_under_load_matches_each_of_a_series_of_random_descriptions() {
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let mut state = number("SEED", 1);
    let mut random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state >> 33
    };
    let (loopback, port) = (empty_machine(), free_port());
    let mut wish = Wish::of(3, port);
    wish.parameters["value_max_bytes"] = json!(1 << 20);
    let apply = format!("apply {} --yes", save(&loopback, &wish.text(&loopback)).display());
    assert!(changes(&loopback, &apply));
    let writer = Writer::start(port);
    for round in 0..number("DESCRIPTIONS", 4) {
        // Each round makes one kind of change in turn, and adds other kinds at random.
        let kinds: Vec<u64> = (0..5).filter(|kind| *kind == round % 5 || random() % 2 == 0).collect();
        kinds.iter().for_each(|kind| wish.change(*kind, random() as usize));
        println!("description {round}: changes {kinds:?}");
        save(&loopback, &wish.text(&loopback));
        if round % 2 == 1 {
            // The shell is killed, and the same command continues.
            kill_after_one_more_step(&loopback, &apply).expect("a step");
        }
        loopback.ok(&apply);
        assert_matches(&loopback, &wish);
        assert!(!changes(&loopback, &apply), "a second run changes nothing");
    }

    // The number of replicas goes down by a command. It then goes up by a description that adds a server.
    wish.replicas = 1;
    loopback.ok("modify cluster -n c0 --replicas 1");
    assert!(loopback.ok("status").contains("keeps 3 replicas, but this inventory asks for 1"));
    let refusal = loopback.exits("apply config -c c0 --yes", 5);
    let word = refusal
        .split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '@')
        .find(|it| it.starts_with("c0@g"));
    loopback.ok(&format!("apply config -c c0 --yes --confirm {}", word.expect(&refusal)));
    assert_matches(&loopback, &wish);
    wish.servers.push(free_port());
    wish.replicas = 4;
    save(&loopback, &wish.text(&loopback));
    loopback.ok(&apply);
    assert_matches(&loopback, &wish);
    assert!(!changes(&loopback, &apply), "a second run changes nothing");

    // A larger value needs a restart of every node.
    wish.parameters["value_max_bytes"] = json!(4 << 20);
    save(&loopback, &wish.text(&loopback));
    let large = format!("set large 0 0 {}\r\n{}\r\nquit\r\n", 3 << 20, "x".repeat(3 << 20));
    assert!(exchange(port, &large).starts_with("SERVER_ERROR"));
    loopback.ok(&apply);
    assert_eq!(exchange(port, &large), "STORED\r\n");
    assert_matches(&loopback, &wish);
    writer.end_and_verify();
    loopback.ok("check cluster -n c0 --data");
}

#[test]
#[ignore = "needs Ansible"]
fn a_ci_job_and_the_playbook_apply_a_description_and_report_only_real_changes() {
    let loopback = empty_machine();
    let mut wish = Wish::of(1, free_port());
    let file = save(&loopback, &wish.text(&loopback));
    let apply = format!("apply {}", file.display());
    loopback.exits(&format!("{apply} --dry-run --exit-code"), 10);
    loopback.exits(&apply, 5);
    assert!(loopback.ok("list cluster").is_empty(), "nothing is saved before the confirmation");
    kill_after_one_more_step(&loopback, &format!("{apply} --yes")).expect("a step");
    loopback.ok(&format!("{apply} --yes"));
    assert_matches(&loopback, &wish);

    // A job in a fresh checkout has no inventory.
    let job = loopback.stage.state().join("job");
    std::fs::create_dir(&job).expect("made");
    std::fs::write(job.join(".supervised"), "").expect("written");
    let job = format!("--inventory {}", job.display());
    assert!(!changes(&loopback, &format!("{job} {apply} --yes")));
    wish.parameters["connections_max"] = json!(123);
    save(&loopback, &wish.text(&loopback));
    assert!(changes(&loopback, &format!("{job} {apply} --yes")));
    let output = loopback.ok(&format!("{apply} --dry-run"));
    assert!(
        output.contains("before this command: ") && output.contains("set connections_max=123"),
        "{output}"
    );
    assert!(!changes(&loopback, &format!("{apply} --yes")), "the first inventory adopts the job's change");
    assert_matches(&loopback, &wish);
    let printed = loopback.run("show cluster c0 --spec").stdout;
    std::fs::write(&file, [b"\xef\xbb\xbf", &printed[..]].concat()).expect("written");
    assert!(!changes(&loopback, &format!("{apply} --yes")));

    // A new password is printed once. A new namespace needs the authority, which the job does not have.
    let mut description = wish.text(&loopback);
    let pair = json!({ "protocol": "redis", "listen": free_port(), "namespace": "app", "password": true });
    description["slaves"][0]["pairs"].as_array_mut().expect("pairs").push(pair);
    save(&loopback, &description);
    assert!(loopback.exits(&format!("{job} {apply} --yes"), 4).contains("DKC-E0450"));
    assert!(loopback.run(&format!("{apply} --dry-run -o table")).status.success());
    let passwords: Value =
        serde_json::from_slice(&loopback.run(&format!("{apply} --yes -o json")).stdout).expect("JSON");
    assert!(passwords[0]["password"].as_str().is_some_and(|text| text.len() >= 32), "{passwords}");
    assert!(loopback.run(&format!("{apply} --yes")).stdout.is_empty(), "the pair keeps its password");

    description["parameters"]["connections_max"] = json!(124);
    save(&loopback, &description);
    let changed: Vec<bool> =
        [true, false, false].map(|check| playbook_changes(&loopback, &file, check)).into();
    assert_eq!(changed, [true, true, false], "check mode, the change, and a second run");

    for (line, want) in [
        ("register host 10.0.0.9", true),
        ("register host 10.0.0.9", false),
        ("unregister host 10.0.0.9 --dry-run", false),
        ("start cluster --yes", false),
        ("lock break", false),
        ("data set k v --namespace default", true),
    ] {
        assert_eq!(changes(&loopback, line), want, "{line}");
    }
}

fn playbook_changes(loopback: &Loopback, file: &Path, is_check: bool) -> bool {
    let programs = Path::new(env!("CARGO_BIN_EXE_dkc")).parent().expect("a directory");
    let output = Command::new("ansible-playbook")
        .args(["packaging/ansible/cluster.yml", "-e", &format!("description={}", file.display())])
        .args(is_check.then_some("--check"))
        .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
        .env("DKC_INVENTORY", loopback.stage.inventory())
        .env("ANSIBLE_HOME", loopback.stage.state().join("ansible"))
        .env("LC_ALL", "C.UTF-8")
        .output()
        .expect("ansible-playbook runs; tests/install installs it");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text.contains("changed=1")
}

#[test]
fn a_server_without_its_directory_does_not_match_its_description() {
    let (loopback, _) = Loopback::bootstrapped();
    let file = loopback.stage.state().join("cluster.yaml");
    std::fs::write(&file, loopback.run("show cluster c0 --spec").stdout).expect("written");
    let apply = format!("apply {} --dry-run --exit-code", file.display());
    loopback.ok(&apply);
    loopback.ok("stop cluster -n c0 --no 1 --yes");
    std::fs::remove_dir_all(loopback.dir("c0-1")).expect("removed");
    for line in [apply.as_str(), "apply config -c c0 --yes", "deploy --yes", "start cluster -n c0 --yes"] {
        loopback.dkc(line).exits(4).says("rescue -n c0 --no 1").never_says("nothing to do");
    }
}
