//! Descriptions of clusters: how they are read and printed, and the plans that `apply FILE` makes of them.

use dkc_base::ids::SlaveId;
use dkc_cluster::config::PasswordHash;
use dkc_cluster::meta::OperationId;
use dkc_inventory::edit;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::HostView;
use dkc_inventory::planning::{
    self, ConvergeRequest, Danger, Evidence, HostAction, Lock, Plan, PlanRefusals,
};
use dkc_inventory::render;
use dkc_inventory::spec::{self, ClusterSpec, SpecEdit};
use dkc_inventory::twins::MovedNamespace;
use proptest::prelude::*;
use uuid::Uuid;

use crate::change_members::Stage;
use crate::lab::{self, operation};

const EXAMPLE: &str = include_str!("../../example/cluster.yaml");

/// The value of each variable is its name, and `UNSET` is not set.
pub fn parse(text: &str) -> ClusterSpec {
    let parsed = spec::parse(text, "cluster.yaml", &mut |_| None);
    let mut parsed = parsed.unwrap_or_else(|problem| panic!("{problem:?}\n{text}"));
    for app in parsed.apps.values_mut() {
        if let Some(spec::PasswordSpec::Variable(name)) = &app.password {
            app.digest = (name != "UNSET").then(|| PasswordHash::of(name.as_bytes()));
        }
    }
    parsed
}

pub fn matched(inventory: &Inventory, text: &str) -> SpecEdit {
    let mut next = 1000 + 100 * u128::from(inventory.generation.number());
    let mut fresh = || {
        next += 1;
        Uuid::from_u128(next)
    };
    spec::match_spec(inventory, &parse(text), &mut fresh, &mut |_, listen| {
        PasswordHash::of(listen.as_bytes())
    })
    .unwrap_or_else(|error| panic!("{error}\n{text}"))
}

pub fn described(inventory: &Inventory) -> String {
    spec::describe(inventory, &"c0".parse().unwrap()).unwrap().file_text()
}

#[test]
fn the_example_is_fully_registered_and_applying_its_description_changes_nothing() {
    let inventory = matched(&Inventory::empty(), EXAMPLE).outcome.inventory;
    assert_eq!((inventory.hosts.len(), inventory.slaves.len()), (5, 2));
    assert!(!matched(&inventory, EXAMPLE).outcome.is_changed);
    let text = described(&inventory).replace("DKC_APP_", "");
    assert!(text.contains("memory_bytes: 4GiB") && text.contains("password: true"), "{text}");
    assert!(!text.contains("sha256") && !text.contains("uuid"), "{text}");
    assert!(!matched(&inventory, &text).outcome.is_changed, "{text}");
    assert_eq!(described(&matched(&Inventory::empty(), &text).outcome.inventory), described(&inventory));
}

#[test]
fn neither_an_old_description_nor_an_undo_brings_back_the_old_name_of_a_namespace() {
    let text = "cluster: c0\nservers: [a]\nquotas: {'{app}-1': {size: 1GiB, policy: lru}}\n\
                slaves: [{host: b, pairs: [{protocol: redis, namespace: '{app}'}, {namespace: '{app}-1'}]}]";
    let c0 = parse(text).cluster;
    let before = edit::record_founded(&matched(&Inventory::empty(), text).outcome.inventory, &c0).inventory;
    let moved = MovedNamespace { from: "{app}".parse().unwrap(), to: "big".parse().unwrap() };
    let mut after = before.clone();
    after.record_move(&c0, &moved);
    let pairs = Vec::from_iter(after.pairs_of(&c0).map(|pair| (pair.namespace.as_str(), pair.atomic)));
    assert_eq!(pairs, [("big", true), ("big-1", false)]);
    assert!(!described(&after).contains("{app}"), "{}", described(&after));
    assert!(
        !matched(&after, text).outcome.is_changed && !matched(&after, &described(&after)).outcome.is_changed
    );
    assert_eq!(edit::keep_recorded(before.clone(), &after), after);

    let raised = matched(&after, &text.replace("1GiB", "2GiB")).outcome.inventory;
    assert_eq!(raised.clusters[&c0].parameters["quotas"].to_string(), "big-1:2GiB:lru");
    assert_eq!(raised.moved_namespaces(&c0), std::slice::from_ref(&moved));
    after.record_move(&c0, &moved.reversed());
    assert_eq!(described(&after), described(&before));
}

#[test]
fn alternative_spellings_are_equivalent() {
    let plain = "cluster: c0\nservers: [a:8020]\nparameters: {quotas: 'x:1GiB:lru'}\nslaves:\n- host: b\n  \
                 pairs: [{protocol: redis, listen: '127.0.0.1:6380', namespace: '{app}'}, {}]\n";
    let inventory =
        edit::record_founded(&matched(&Inventory::empty(), plain).outcome.inventory, &parse(plain).cluster);
    for text in [
        "name: c0\nhosts:\n  a:\nservers: [A]\nparameters:\nquotas: {x: {size: 1024 MiB, policy: allkeys-lru}}\n\
         slaves: [{hosts: [b], pairs: [{}, {protocol: redis, listen: 6380, namespace: {app}}]}]",
        r#"{"cluster": "c0", "servers": ["a"], "quotas": {"x": {"size": 1073741824, "policy": "LRU"}}, "slaves":
           [{"host": "b", "pairs": [{"protocol": "redis", "listen": "6380", "namespace": "app", "one_slot": true}, {}]}]}"#,
    ] {
        let edit = matched(&inventory.inventory, text);
        assert!(!edit.outcome.is_changed && edit.retired.is_empty(), "{text}");
    }
}

#[test]
fn spellings_of_ansible_and_compose_files_are_read() {
    let plain = r#"{cluster: c0, replicas: 3, servers: [a, b],
        hosts: {a: {zone: "1.10", port: 2222, accept_new: true}, b: {zone: "1", port: 2222, accept_new: false}},
        parameters: {automerge: "off", connections_max: 100, leader_zone: "1", log_format: json},
        quotas: {"{jobs}": {size: 1GiB, policy: lru}},
        slaves: [{host: c, pairs: [{protocol: redis, namespace: jobs, one_slot: true}]}]}"#;
    let written = "\
x-common: &common {port: '2222', accept_new: yes}
cluster: c0
replicas: \"3\"
servers: [a, b]
hosts:
  a: {<<: *common, zone: 1.10}
  b: {<<: *common, zone: 1, accept_new: No}
parameters: {automerge: no, connections_max: '100', leader_zone: 1, log_format: JSON}
quotas:
  {jobs}: {size: 1GiB, policy: lru}
slaves: [{host: c, pairs: [{protocol: Redis, namespace: jobs, one_slot: on}]}]
---
";
    assert_eq!(parse(written), parse(plain));
}

#[test]
fn a_quota_that_omits_the_braces_of_a_one_slot_namespace_is_refused() {
    let text = "cluster: c0\nservers: [a]\nquotas:\n  jobs: {size: 1GiB, policy: lru}\n\
                slaves: [{host: b, pairs: [{protocol: redis, namespace: jobs, one_slot: true}]}]";
    let problem = spec::parse(text, "f", &mut |_| None).unwrap_err();
    assert!(problem.what.starts_with("f:4:") && problem.cause[0].contains("the quota {jobs}"), "{problem:?}");
    parse(&text.replace("  jobs:", "  {jobs}:"));
    parse(&text.replace("pairs: [", "pairs: [{namespace: jobs}, "));
}

#[test]
fn modify_and_status_warn_of_a_quota_that_omits_the_braces_of_a_one_slot_namespace() {
    let (mut stage, c0) = (Stage::three(), "c0".parse().unwrap());
    stage.inventory.slaves.get_mut(&SlaveId(0)).unwrap().pairs[0].namespace = "{jobs}".parse().unwrap();
    let set = |quotas: &str| {
        let set = [("quotas".to_owned(), quotas.parse().unwrap())].into();
        let request = edit::ModifyCluster {
            name: "c0".parse().unwrap(),
            replicas: None,
            tablets: None,
            config: edit::Change::Keep,
            set,
            unset: Vec::new(),
        };
        let edited = edit::modify_cluster(&stage.inventory, &request).unwrap();
        let problems = lab::problems_of(&edited.inventory, &stage.observed, &c0);
        let problem = problems.into_iter().find(|problem| problem.what.contains("quota"));
        (edited, problem.and_then(|problem| problem.advice))
    };
    let (edited, advice) = set("a:2GiB:lru,jobs:1GiB:refuse");
    assert!(edited.messages().concat().contains("jobs does not limit {jobs}"), "{:?}", edited.lines);
    assert_eq!(advice.unwrap(), "modify config -c c0 quotas='a:2GiB:lru,{jobs}:1GiB:refuse'");
    assert!(!matched(&edited.inventory, &described(&edited.inventory)).outcome.is_changed);
    let (edited, advice) = set("a:2GiB:lru,{jobs}:1GiB:refuse");
    assert_eq!((advice, edited.messages().concat().contains("does not limit")), (None, false));
}

#[test]
fn a_description_keeps_fitted_values_until_it_names_them() {
    let apply = |inventory: &Inventory, parameters: &str| {
        matched(inventory, &format!("cluster: c0\nservers: [a]\nparameters: {{{parameters}}}\n"))
            .outcome
            .inventory
    };
    let memory_mib = |inventory: &Inventory| {
        inventory.parameters_of(inventory.clusters.values().next().unwrap()).unwrap().memory_bytes >> 20
    };
    let fitted = apply(&lab::fitted(&apply(&Inventory::empty(), ""), 16), "log_level: debug");
    assert_eq!(memory_mib(&fitted), 4096);
    assert!(!described(&fitted).contains("memory_bytes"));
    for size in ["4GiB", "513MiB"] {
        let parameters = format!("log_level: debug, memory_bytes: {size}");
        let chosen = apply(&fitted, &parameters);
        assert_eq!(apply(&chosen, &parameters), chosen);
        assert!(described(&chosen).contains(size) && !described(&chosen).contains("connections_max"));
        assert_eq!(memory_mib(&apply(&chosen, "")), 256);
    }
}

#[test]
fn tabs_in_json_are_not_blamed_for_a_typo() {
    for (last, cause) in
        [("\"server\": [\"a\"]", "unknown field `server`"), ("\"servers\" [\"a\"]", "expected")]
    {
        let problem = spec::parse(&format!("{{\n\t\"cluster\": \"c0\",\n\t{last}\n}}\n"), "f", &mut |_| None)
            .unwrap_err();
        assert!(problem.what.starts_with("f:3:") && problem.cause[0].contains(cause), "{problem:?}");
    }
}

#[test]
fn an_error_after_parsing_is_traced_to_its_line() {
    for (rest, line) in [
        ("tablets: 2\nreplicas: 9\nslaves: [{host: b, pairs: [{}]}]", 4),
        ("hosts:\n  a: {zone: x}\n  b: {user: 'no*such'}\n  c: {zone: y}", 5),
        ("slaves:\n- host: b\n  pairs:\n  - listen: 7001\n  - listen: '0.0.0.0:7002'\n  - listen: 7003", 7),
        ("slaves:\n- host: b\n  pairs:\n  - listen: 7001\n  - listen: 7002\n  - listen: 7001", 8),
    ] {
        let (text, empty) = (format!("cluster: c0\nservers: [a]\n{rest}\n"), Inventory::empty());
        let spec = parse(&text);
        let error = spec::match_spec(&empty, &spec, &mut lab::counter(), &mut |_, _| PasswordHash::of(b""))
            .unwrap_err();
        assert_eq!(spec::locate(&text, &spec, &empty, &error).map(|place| place.0), Some(line), "{error}");
    }
}

#[test]
fn an_error_is_reported_with_its_line() {
    let too_many =
        format!("servers: [{}]", String::from_iter((0..1025).map(|number| format!("h{number}, "))));
    for (rest, line, cause) in [
        (too_many.as_str(), 2, "1024 servers at most"),
        ("servers: [a]\nserver: [b]", 3, "unknown field `server`"),
        ("servers: []", 2, "a cluster needs a server"),
        ("servers: [a, 'a:8020']", 2, "a:8020 is listed twice"),
        ("servers: [a]\nparameters:\n  log_level: info\n  memory_bytes: 2s", 5, "memory_bytes"),
        ("servers: [a]\nquotas:\n  x: {size: 1GiB, policy: drop}", 4, "lru, ttl or refuse"),
        ("servers: [a]\nquotas:\n  x: 1GiB", 4, "{size: 2GiB, policy: lru}"),
        ("servers: [a]\nslaves:\n- {host: b, pairs: []}", 4, "at least one pair"),
        ("# servers\nservers:\n- a\n- b\n- a", 6, "listed twice"),
        ("servers: [a]\nhosts:\n  a:\n    <<: {zone: b}\n    port: many", 6, "\"many\""),
        ("servers: [a]\nhosts:\n  a: {local: perhaps}", 4, "a boolean"),
        ("servers: [a]\n---\ncluster: c1", 3, "more than one document"),
        ("servers: [a]\ngeneration: 4", 3, "this is an inventory"),
        ("servers:\n\t- a", 3, "a tab"),
        (&format!("servers: {}", "[".repeat(200_000)), 2, "nested more than 64 deep"),
    ] {
        let problem = spec::parse(&format!("cluster: c0\n{rest}\n"), "f", &mut |_| None).unwrap_err();
        assert!(
            problem.what.starts_with(&format!("f:{line}:")) && problem.cause[0].contains(cause),
            "{problem:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(50), ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_description_is_refused_or_gives_a_valid_inventory(
        at in 0..EXAMPLE.len(), cut in 0..12usize, put in "[ -~\n]{0,6}",
    ) {
        let text = format!("{}{put}{}", &EXAMPLE[..at], &EXAMPLE[EXAMPLE.len().min(at + cut)..]);
        if let Ok(spec) = spec::parse(&text, "f", &mut |_| None)
            && let Ok(edit) = spec::match_spec(&Inventory::empty(), &spec, &mut lab::counter(), &mut |_, _| PasswordHash::of(b""))
        {
            prop_assert_eq!(dkc_inventory::yaml::fault_of(&edit.outcome.inventory), None);
        }
    }
}

fn converge(stage: &mut Stage, text: &str) -> Result<Plan, PlanRefusals> {
    let (spec, edit) = (parse(text), matched(&stage.inventory, text));
    for host in spec.node_hosts() {
        stage.observed.hosts.entry(host).or_insert_with(|| HostView::Facts(Box::new(lab::bare_host())));
    }
    let request = ConvergeRequest {
        operation: operation("apply cluster.yaml"),
        lock: Lock { id: OperationId(Uuid::from_u128(7)), holder: "ann@admin1".into() },
        cluster: spec.cluster,
        servers: spec.servers,
        retired: edit.retired,
        base: stage.inventory.generation,
        program: lab::deploy_request().program,
        authorities: lab::authorities(),
        allow_silent: false,
        allow_no_tolerance: false,
    };
    planning::converge(&edit.outcome.inventory, &stage.observed, &request)
}

#[test]
fn a_cluster_that_matches_has_an_empty_plan() {
    let mut stage = Stage::three();
    let text = described(&stage.inventory);
    let plan = converge(&mut stage, &text).unwrap();
    assert!(plan.is_empty() && plan.leaves.is_empty(), "{}", plan.text());
}

#[test]
fn an_empty_plan_reports_nodes_that_could_not_be_verified() {
    let mut stage = Stage::three();
    let text = described(&stage.inventory);
    let plan = converge(&mut stage, &text).unwrap();
    let verified = |stage: &Stage, is_strict| {
        let (mut plan, nodes) = (plan.clone(), stage.inventory.node_names());
        let state = (&stage.inventory, &stage.observed);
        plan.verify_if_empty(state, &nodes, Evidence::Installed, is_strict).map(|()| plan.text())
    };
    assert_eq!(verified(&stage, true).unwrap(), "apply cluster.yaml: nothing to do\n");
    lab::silence(&mut stage.observed, "10.77.0.13");
    assert!(verified(&stage, false).unwrap().contains("not verified: 10.77.0.13"));
    assert!(lab::refused(verified(&stage, true)).contains("10.77.0.13"));
    *lab::facts_mut(&mut stage.observed, "10.77.0.12") = lab::bare_host();
    assert!(lab::refused(verified(&stage, false)).contains("has none of dkc's files"));
}

#[test]
fn one_plan_reconfigures_moves_a_slave_and_replaces_a_server() {
    let mut stage = Stage::three();
    let text = "cluster: c0\nservers: [10.77.0.11, 10.77.0.12, 10.77.0.15]\nparameters: {log_level: warn}\n\
                slaves: [{host: 10.77.0.16, pairs: [{}]}]";
    let plan = converge(&mut stage, text).unwrap();
    let full_text = plan.text();
    let positions =
        ["log_level: warn", "start c0-slave1", "stop c0-slave0", "SERVICEIN No.3", "SERVICEOUT No.2"].map(
            |fragment| full_text.find(fragment).unwrap_or_else(|| panic!("no {fragment} in\n{full_text}")),
        );
    assert!(positions.is_sorted(), "{full_text}");
    assert_eq!(plan.leaves.iter().map(ToString::to_string).collect::<Vec<_>>(), ["c0-slave0", "c0-2"]);
    assert!(plan.steps.iter().map(|step| step.number).eq(1..=plan.steps.len() as u32));
    // The new slave's file is written twice, and the second write must expect the first.
    let writes = plan.steps.iter().filter_map(|step| match step.action.on_host()? {
        HostAction::WriteFile { path, text, replaces, .. } if path.contains("c0-slave1") => {
            Some((text, replaces))
        }
        _ => None,
    });
    let [(first, None), (second, Some(replaced))] = writes.collect::<Vec<_>>()[..] else {
        panic!("{full_text}")
    };
    assert_eq!(*replaced, render::digest(first));
    assert!(second.contains("10.77.0.15") && !second.contains("10.77.0.13"), "{second}");
}

#[test]
fn applying_a_description_follows_the_safety_rules_of_the_single_commands() {
    let mut stage = Stage::three();
    let text = described(&stage.inventory);
    let two =
        converge(&mut stage, &text.replace("10.77.0.13:8020", "#").replace("- \"#\"", "").replace("- #", ""))
            .unwrap();
    assert_eq!((two.danger, two.confirm.is_some()), (Danger::LosesData, true), "{}", two.text());
    let slave_host = stage.inventory.slaves[&SlaveId(0)].host.clone().unwrap();
    lab::silence(&mut stage.observed, slave_host.as_str());
    assert!(converge(&mut stage, &text).unwrap_err().instead[0].contains("--allow-silent"));
    // A slave whose host is gone can still be removed.
    let without = converge(&mut stage, text.split("slaves:").next().unwrap()).unwrap();
    assert_eq!((without.steps.len(), without.leaves.len()), (1, 1), "{}", without.text());
}

#[test]
fn a_slave_on_localhost_is_refused_for_a_cluster_elsewhere() {
    let spec = parse("cluster: c0\nservers: [a]\nslaves: [{host: localhost, pairs: [{}]}]");
    let edit =
        spec::match_spec(&Inventory::empty(), &spec, &mut lab::counter(), &mut |_, _| PasswordHash::of(b""));
    assert!(edit.unwrap_err().to_string().contains("another machine for each operator"));
}

const BACKUP: &str = "backup: {host: 10.77.0.16, to: /b, every: 6h, continuous: no}";

#[test]
fn a_backup_node_is_described_and_only_off_removes_it() {
    let before = Stage::three().inventory;
    let (text, name) = (described(&before), "c0".parse().unwrap());
    let with = matched(&before, &format!("{text}{BACKUP}")).outcome.inventory;
    let record = with.backup_node_of(&name).unwrap();
    assert_eq!((record.settings.every_s, record.settings.is_continuous), (21_600, false));
    let proxy = with.slave_node(SlaveId(0)).unwrap();
    assert_eq!(render::node_config(&with, &proxy), render::node_config(&before, &proxy));
    assert_eq!(edit::backup_hosts(&before, &name).first(), before.host_of(&proxy).as_ref());
    for same in [&text, &described(&with)] {
        let edit = matched(&with, same);
        assert!(!edit.outcome.is_changed && edit.retired.is_empty(), "{same}");
    }
    let changed = matched(&with, &format!("{text}parameters: {{log_level: warn}}"));
    assert_eq!(changed.outcome.inventory.backup_node_of(&name).as_ref(), Some(&record));
    let off = matched(&with, &format!("{text}backup: off"));
    assert_eq!((off.retired, off.outcome.inventory.recorded_backup_node(&name)), (vec![record.id], None));
}

#[test]
fn a_backup_node_leaves_a_lost_host() {
    let mut stage = Stage::three();
    let text = described(&stage.inventory) + BACKUP;
    stage.inventory = matched(&stage.inventory, &text).outcome.inventory;
    lab::silence(&mut stage.observed, "10.77.0.16");
    let moved = text.replace("10.77.0.16", "10.77.0.17");
    // The second round is the repetition of an interrupted move.
    for _ in 0..2 {
        let plan = converge(&mut stage, &moved).unwrap();
        let revoked = plan.steps.iter().position(|step| {
            matches!(
                step.action.on_cluster(),
                Some(planning::ClusterAction::RevokeSlave { id: SlaveId(1), .. })
            )
        });
        let installed = plan.steps.iter().position(|step| step.host == lab::host("10.77.0.17"));
        assert!(revoked.unwrap() < installed.unwrap(), "{}", plan.text());
        stage.inventory = matched(&stage.inventory, &moved).outcome.inventory;
    }
}
