//! Plans that take a namespace past its quota: upgrades, restores and lower quotas.

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Protocol, Setting};
use dkc_cluster::control::{NodeStatus, QuotaStatus, RoleStatus, RunningProgram, ServerStatus};
use dkc_cluster::versions::{DiskFormats, ProgramVersions, VersionRange};
use dkc_inventory::edit::{self, Change, ModifyCluster};
use dkc_inventory::observed::{HostView, NodeView};
use dkc_inventory::planning::forecast::Growth;
use dkc_inventory::planning::{
    self, ApplyRequest, LaunchRequest, LiveRestoration, LiveRestoreRequest, Plan, PlanRefusals, Program,
    RestartRequest, RestoreRequest, UpgradeRequest, UpgradeTarget,
};
use dkc_inventory::render;
use dkc_kv::quota::{Policy, Quota};

use crate::backup::records;
use crate::change_members::Stage;
use crate::lab::{self, PROGRAM, operation, refused};
use crate::plans::mark_configs_in_use;

const MIB: u64 = 1 << 20;
const UNTOUCHED: &str = "other keys stay as they are";

fn views(stage: &mut Stage) -> impl Iterator<Item = &mut NodeView> {
    let hosts = stage.observed.hosts.values_mut().filter_map(|host| match host {
        HostView::Facts(facts) => Some(facts),
        _ => None,
    });
    hosts.flat_map(|facts| facts.nodes.values_mut())
}

fn statuses(stage: &mut Stage) -> impl Iterator<Item = &mut NodeStatus> {
    views(stage).filter_map(|view| view.status.as_deref_mut())
}

fn servers(stage: &mut Stage) -> impl Iterator<Item = &mut ServerStatus> {
    statuses(stage).filter_map(|status| match &mut status.role {
        RoleStatus::Server(server_status) => Some(server_status),
        RoleStatus::Slave(_) => None,
    })
}

/// Returns a running cluster of about 11 MiB without quotas.
fn running() -> Stage {
    let mut stage = Stage::three();
    let slave = stage.inventory.node_names().pop().unwrap();
    let host = stage.inventory.host_of(&slave).unwrap();
    let view = lab::facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(&slave).unwrap();
    view.status = Some(Box::new(lab::slave_status(&stage.inventory, &slave)));
    mark_configs_in_use(&stage.inventory, &mut stage.observed);
    stage
}

/// Returns a running cluster that reports a quota of 10 MiB for the namespace.
fn filled(namespace: &str, policy: Policy, bytes: u64) -> Stage {
    let mut stage = running();
    let (namespace, quota) = (namespace.parse().unwrap(), Quota::new(10 * MIB, policy));
    servers(&mut stage).next().unwrap().quotas = vec![QuotaStatus { namespace, quota, bytes, evicted: 0 }];
    stage
}

fn configure(stage: &mut Stage, quotas: &str) {
    let change = ModifyCluster {
        name: "c0".parse().unwrap(),
        replicas: None,
        tablets: None,
        config: Change::Keep,
        set: [("quotas".to_owned(), Setting::Text(quotas.into()))].into(),
        unset: Vec::new(),
    };
    stage.inventory = edit::modify_cluster(&stage.inventory, &change).unwrap().inventory;
}

/// Returns the impact lines, and whether the plan needs the confirmation word.
fn outcome(plan: Result<Plan, PlanRefusals>) -> (String, bool) {
    let plan = plan.unwrap();
    (plan.impact.join("\n"), plan.confirm.is_some())
}

/// Plans an upgrade from a program with this newest state format, for applications of this protocol.
fn upgrade(mut stage: Stage, format: u32, protocol: Protocol) -> (String, bool) {
    let versions = ProgramVersions { state: VersionRange::new(1, format), ..ProgramVersions::own("0.1.0") };
    for status in statuses(&mut stage) {
        let disk =
            matches!(status.role, RoleStatus::Server(_)).then_some(DiskFormats { state: 2, log: 1, meta: 1 });
        status.program =
            Some(RunningProgram { digest: Some(PROGRAM.into()), versions: versions.clone(), disk });
    }
    stage.inventory.slaves.values_mut().for_each(|slave| slave.pairs[0].protocol = protocol);
    let program = Program {
        digest: "fedcba9876543210".into(),
        bytes: 30_000_000,
        architecture: "x86_64".into(),
        file: Some("/tmp/dkc".into()),
        ..Program::default()
    };
    let request = UpgradeRequest {
        operation: operation("upgrade -n c0"),
        cluster: "c0".parse().unwrap(),
        to: UpgradeTarget::Program { program, versions: ProgramVersions::own("0.2.0") },
        without_slaves: true,
        allow_silent: false,
    };
    outcome(lab::upgrade(&stage.inventory, &stage.observed, &request))
}

/// Returns the growth by `keys` keys of `bytes` each, which replace values of `replaced_bytes`.
fn growth(namespace: &str, keys: u64, bytes: u64, replaced_bytes: u64) -> Growth {
    let (namespace, mut growth): (Namespace, _) = (namespace.parse().unwrap(), Growth::default());
    (0..keys).for_each(|key| growth.add(&namespace, key.to_string().as_bytes(), bytes, replaced_bytes));
    growth
}

fn restore_live(stage: &Stage, growth: Growth) -> Result<Plan, PlanRefusals> {
    let request = LiveRestoreRequest::new(
        operation("restore -n c0 --into-live --backup one"),
        "c0".parse().unwrap(),
        LiveRestoration { from: records("d"), keys: Vec::new(), as_namespace: None, planned_at_ms: 1 },
        Default::default(),
        ("undo".into(), "/b/undo".into()),
        Vec::new(),
        Vec::new(),
    );
    planning::restore_live(&stage.inventory, &stage.observed, &request, growth)
}

fn restore(mut stage: Stage, growth: Growth) -> Result<Plan, PlanRefusals> {
    servers(&mut stage)
        .flat_map(|server_status| &mut server_status.tablets)
        .for_each(|tablet| tablet.records = 0);
    let request = RestoreRequest::new(
        operation("restore -n c0 --backup one"),
        "c0".parse().unwrap(),
        records("d"),
        Vec::new(),
    );
    planning::restore(&stage.inventory, &stage.observed, &request, growth)
}

fn apply_config(stage: &Stage) -> (String, bool) {
    let request = ApplyRequest {
        operation: operation("apply config -c c0"),
        clusters: vec!["c0".parse().unwrap()],
        authorities: lab::authorities(),
        allow_silent: false,
        allow_no_quorum: false,
    };
    outcome(planning::apply(&stage.inventory, &stage.observed, &request, &lab::lock()))
}

fn restart(stage: &Stage) -> (String, bool) {
    let request = RestartRequest {
        operation: operation("restart cluster -n c0 --rolling"),
        target: lab::servers(&[]),
        rolling: true,
        at_once: 1,
        allow_no_quorum: false,
    };
    outcome(planning::restart(&stage.inventory, &stage.observed, &request))
}

#[test]
fn an_upgrade_to_trees_needs_confirmation_if_sorted_sets_could_outgrow_a_quota() {
    for (policy, effect) in [(Policy::Lru, "keys may be evicted"), (Policy::Refuse, "may be refused")] {
        let (impact, needs_word) = upgrade(filled("app", policy, 7 * MIB), 6, Protocol::Redis);
        assert!(needs_word && impact.contains(effect), "{impact}");
        assert!(impact.contains("then has up to 15 MiB if it holds sorted sets"), "{impact}");
        assert!(impact.contains(&format!("modify config -c c0 quotas='app:17MiB:{policy}'")), "{impact}");
    }
}

#[test]
fn an_upgrade_needs_no_confirmation_if_quotas_have_room_or_no_sorted_set_is_converted() {
    for (bytes, format) in [(4 * MIB, 6), (10 * MIB, 7)] {
        let (impact, needs_word) = upgrade(filled("app", Policy::Lru, bytes), format, Protocol::Redis);
        assert!(!needs_word && !impact.contains("quota"), "{impact}");
    }
    let (impact, needs_word) = upgrade(filled("app", Policy::Lru, 10 * MIB), 6, Protocol::Memcache);
    assert!(!needs_word && impact.contains("if it holds sorted sets"), "{impact}");
}

#[test]
fn a_live_restore_warns_of_eviction_only_if_its_growth_exceeds_the_quota() {
    let stage = filled("{app}", Policy::Lru, 9 * MIB);
    let (impact, needs_word) = outcome(restore_live(&stage, growth("{app}", 3, MIB, 0)));
    assert!(needs_word && !impact.contains(UNTOUCHED), "{impact}");
    assert!(impact.contains("then has 12 MiB: keys of 2 MiB are evicted"), "{impact}");
    for fits in [growth("{app}", 1, MIB, 0), growth("{app}", 3, MIB, MIB), growth("other", 3, MIB, 0)] {
        let (impact, needs_word) = outcome(restore_live(&stage, fits));
        assert!(!needs_word && impact.contains(UNTOUCHED) && !impact.contains("quota"), "{impact}");
    }
}

#[test]
fn a_restore_into_one_database_counts_against_the_quota_that_it_shares() {
    let mut stage = filled("{app}", Policy::Lru, 9 * MIB);
    let evicts = |stage: &Stage| outcome(restore_live(stage, growth("{app}-3", 3, MIB, 0))).1;
    assert!(!evicts(&stage));
    servers(&mut stage).next().unwrap().quotas[0].quota.all_databases = true;
    assert!(evicts(&stage));
    let (namespace, quota) = ("{app}-3".parse().unwrap(), Quota::new(10 * MIB, Policy::Lru));
    servers(&mut stage).next().unwrap().quotas.push(QuotaStatus { namespace, quota, bytes: 0, evicted: 0 });
    assert!(!evicts(&stage));
}

#[test]
fn a_quota_that_begins_to_evict_other_databases_needs_the_confirmation_word() {
    let needs_word = |quotas: &str, pair: &str| {
        let mut stage = filled("app", Policy::Lru, MIB);
        stage
            .inventory
            .slaves
            .values_mut()
            .for_each(|slave| slave.pairs[0].namespace = pair.parse().unwrap());
        configure(&mut stage, quotas);
        let (impact, needs_word) = apply_config(&stage);
        assert_eq!(impact.contains("can then evict the keys of"), needs_word, "{impact}");
        needs_word
    };
    assert!(needs_word("app:1GiB:lru:all", "default") && needs_word("site:1GiB:ttl:all", "site-2"));
    for harmless in ["app:1GiB:refuse:all", "new:1GiB:lru:all", "site:1GiB:lru:all,site-2:1GiB:refuse"] {
        assert!(!needs_word(harmless, "site-2"), "{harmless}");
    }
}

#[test]
fn a_large_key_can_exceed_the_share_of_its_tablet_in_a_namespace_with_room() {
    let stage = filled("app", Policy::Lru, 2 * MIB);
    let (impact, needs_word) = outcome(restore_live(&stage, growth("app", 1, 2 * MIB, 0)));
    assert!(needs_word && impact.contains("4 MiB, which may exceed the share of some tablets"), "{impact}");
    assert!(!outcome(restore_live(&stage, growth("app", 2048, 1024, 0))).1);
}

#[test]
fn a_restore_that_would_stop_at_a_quota_is_refused_and_an_undo_is_not() {
    let too_much = || growth("{app}", 11, MIB, 0);
    let full = filled("{app}", Policy::Refuse, 11 * MIB);
    for plan in [restore_live(&full, too_much()), restore(filled("{app}", Policy::Refuse, 0), too_much())] {
        let message = refused(plan);
        assert!(message.starts_with("Refused: c0 has a quota of 10 MiB for {app}"), "{message}");
    }
    let (impact, needs_word) = outcome(restore_live(&full, growth("{app}", 1, 0, 1024)));
    assert!(!needs_word && !impact.contains("quota"), "{impact}");
}

#[test]
fn a_restore_into_an_empty_cache_warns_of_eviction_without_a_confirmation_word() {
    let (impact, needs_word) = outcome(restore(filled("{app}", Policy::Lru, 0), growth("{app}", 11, MIB, 0)));
    assert!(!needs_word && impact.contains("keys of 1 MiB are evicted"), "{impact}");
}

#[test]
fn a_restore_is_refused_if_even_its_compressed_size_exceeds_the_disks() {
    let mut large = growth("app", 60_000, MIB, 0);
    let message = refused(restore(running(), large.clone()));
    assert!(message.starts_with("Refused: ") && message.contains("10.77.0.11"), "{message}");
    large.compressed_bytes = Some(1000 * MIB);
    restore(running(), large).expect("the data is compressible");
}

#[test]
fn a_launch_checks_its_backup_against_the_quotas_with_which_the_servers_start() {
    let mut stage = running();
    stage.inventory = lab::three_servers();
    configure(&mut stage, "{app}:10MiB:refuse");
    let mut request = LaunchRequest::new(
        operation("launch"),
        "c0".parse().unwrap(),
        stage.inventory.generation,
        lab::deploy_request().program,
        lab::authorities(),
    );
    request.restore = Some(records("d"));
    let hosts = lab::bare_hosts(&stage.inventory);
    let launch = |keys| {
        let growth = growth("{app}", keys, MIB, 0);
        planning::launch(&stage.inventory, &hosts, &request, growth, &Default::default())
    };
    let message = refused(launch(11));
    assert!(message.starts_with("Refused: c0 has a quota of 10 MiB for {app}"), "{message}");
    assert!(!outcome(launch(9)).0.contains("quota"));
}

#[test]
fn a_plan_warns_of_eviction_by_a_lower_or_new_quota_without_a_confirmation_word() {
    let mut stage = filled("app", Policy::Lru, 8 * MIB);
    configure(&mut stage, "app:5MiB:lru,new:2MiB:lru,roomy:5MiB:lru");
    let (impact, needs_word) = apply_config(&stage);
    assert!(
        !needs_word && impact.contains("app, which then has 8 MiB: keys of 3 MiB are evicted"),
        "{impact}"
    );
    let bounded = "new, which then has up to 3.4 MiB (no server reports its size): keys may be evicted";
    assert!(impact.contains(bounded) && !impact.contains("roomy, which"), "{impact}");
}

#[test]
fn a_restart_names_a_quota_that_an_earlier_plan_has_written() {
    let mut stage = running();
    configure(&mut stage, "app:2MiB:lru");
    for node in stage.inventory.servers_of(&"c0".parse().unwrap()) {
        let text = render::config_text(&render::node_config(&stage.inventory, &node).unwrap());
        let host = stage.inventory.host_of(&node).unwrap();
        lab::facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(&node).unwrap().config_text =
            Some(text);
    }
    let (impact, needs_word) = restart(&stage);
    assert!(!needs_word && impact.contains("c0 has a quota of 2 MiB for app"), "{impact}");
}

#[test]
fn an_exceeded_quota_is_named_by_status_and_not_by_unrelated_plans() {
    let problems = |stage: &Stage| {
        let all = lab::problems_of(&stage.inventory, &stage.observed, &"c0".parse().unwrap());
        all.into_iter().map(|it| it.what).filter(|text| text.contains("quota")).collect::<Vec<_>>()
    };
    let full = filled("app", Policy::Refuse, 11 * MIB);
    assert_eq!(problems(&full), ["refuses writes to namespace app, which has 11 MiB and a quota of 10 MiB"]);
    assert!(problems(&filled("app", Policy::Refuse, 5 * MIB)).is_empty());
    assert!(problems(&filled("app", Policy::Lru, 11 * MIB)).is_empty());
    assert!(!restart(&full).0.contains("quota"));
}

#[test]
fn a_new_list_of_quotas_names_those_that_it_removes() {
    let mut stage = running();
    configure(&mut stage, "cache:2GiB:lru,{shop}:1GiB:refuse");
    let note = |quotas: &str| {
        let set = [("quotas".to_owned(), Setting::Text(quotas.into()))].into();
        let change = ModifyCluster::parameters("c0".parse().unwrap(), set, Vec::new());
        edit::modify_cluster(&stage.inventory, &change)
            .unwrap()
            .lines
            .into_iter()
            .find(|it| it.contains("removes"))
    };
    assert_eq!(
        note("cache:3GiB:lru").unwrap(),
        "note: the new list removes the quota of {shop}; to keep it: \
         modify config -c c0 quotas='cache:3GiB:lru,{shop}:1GiB:refuse'"
    );
    assert_eq!([note("none"), note("cache:1GiB:ttl,{shop}:1GiB:refuse,new:1GiB:lru")], [None, None]);
}
