//! Tests the plans and the notices for a namespace that changes its layout.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::control::crossings::{Crossing, CrossingEffect, PairCrossings};
use dkc_cluster::layout::{LayoutChange, LayoutRecord, Link, Phase};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::layout::{MoveSurvey, NamespaceMove, move_of};
use dkc_inventory::planning::{Plan, PlanRefusals};
use dkc_inventory::troubles::{Details, Problem, problems_of};
use dkc_inventory::twins::MovedNamespace;

use crate::change_members::Stage;
use crate::lab;

fn c0() -> ClusterName {
    "c0".parse().unwrap()
}

pub fn spreading() -> MovedNamespace {
    MovedNamespace { from: "{app}".parse().unwrap(), to: "app".parse().unwrap() }
}

fn pairs(inventory: &mut Inventory) -> &mut Vec<Pair> {
    &mut inventory.slaves.get_mut(&SlaveId(0)).unwrap().pairs
}

fn set(inventory: &mut Inventory, name: &str, value: &str) {
    inventory.clusters.get_mut(&c0()).unwrap().parameters.insert(name.into(), value.parse().unwrap());
}

/// Plans to spread `{app}`, whose slave has counted one command with this effect.
pub fn start(
    effect: CrossingEffect,
    change: impl FnOnce(&mut Stage, &mut MoveSurvey),
) -> Result<Plan, PlanRefusals> {
    start_move(spreading(), effect, change)
}

fn start_move(
    moved: MovedNamespace,
    effect: CrossingEffect,
    change: impl FnOnce(&mut Stage, &mut MoveSurvey),
) -> Result<Plan, PlanRefusals> {
    let mut stage = Stage::three();
    pairs(&mut stage.inventory).push(Pair::new("127.0.0.1:6380", Protocol::Redis, moved.from.clone()));
    let slave = stage.inventory.slave_node(SlaveId(0)).unwrap();
    let host = stage.inventory.host_of(&slave).unwrap();
    lab::facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(&slave).unwrap().run =
        Default::default();
    let crossings = vec![Crossing { command: "exec".into(), effect, count: 3, example_key: "k".into() }];
    let counts = PairCrossings { namespace: moved.from.clone(), observed_s: 7200, commands: 90, crossings };
    let mut survey = MoveSurvey { crossings: [(SlaveId(0), vec![counts])].into(), ..MoveSurvey::default() };
    change(&mut stage, &mut survey);
    let case = NamespaceMove {
        inventory: &stage.inventory,
        observed: &stage.observed,
        record: &LayoutRecord::default(),
        cluster: &c0(),
        moved: &moved,
        operation: lab::operation("modify namespace app --spread"),
        authorities: lab::authorities(),
    };
    case.plan_start(&survey, &[]).map(|(plan, _)| plan)
}

#[test]
fn the_plan_shows_the_counts_and_refuses_failing_commands_without_the_flag() {
    let plan = start(CrossingEffect::Slower, |_, _| {}).unwrap();
    assert_eq!((plan.steps.len(), move_of(&plan)), (2, Some((c0(), spreading()))));
    for line in ["90 Redis commands in the last 2 h", "EXEC would become slower", "3 calls, such as on k"] {
        assert!(plan.text().contains(line), "{}", plan.text());
    }
    assert_eq!(start(CrossingEffect::TooManyKeys, |_, _| {}).unwrap_err().reasons[0].code(), "DKC-E0459");
    let forced = start(CrossingEffect::TooManyKeys, |_, survey| survey.allow_failing = true).unwrap();
    assert!(forced.text().contains("EXEC would fail"));
    let stopped = start(CrossingEffect::Slower, |_, survey| survey.crossings.clear()).unwrap();
    assert!(stopped.text().contains("cannot ask slave 0 (not running)"));
}

#[test]
fn the_new_name_must_differ_from_other_namespaces_in_more_than_its_braces() {
    let moved = MovedNamespace { to: "other".parse().unwrap(), ..spreading() };
    assert!(start_move(moved.clone(), CrossingEffect::Slower, |_, _| {}).is_ok());
    let refused = start_move(moved, CrossingEffect::Slower, |stage, _| {
        pairs(&mut stage.inventory)[0].namespace = "{other}".parse().unwrap();
    });
    assert!(refused.unwrap_err().to_string().contains("would confuse it with {other}"));
}

#[test]
fn an_unsafe_move_is_refused_with_its_reason() {
    let check = |reason: &str, change: fn(&mut Stage, &mut MoveSurvey)| {
        let refusal = start(CrossingEffect::Slower, change).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{reason}: {refusal}");
    };
    check("it has keys", |_, survey| survey.is_target_filled = true);
    check("11211 uses it", |stage, _| pairs(&mut stage.inventory)[0].namespace = "app-3".parse().unwrap());
    check("a quota of its own", |stage, _| set(&mut stage.inventory, "quotas", "app:1GiB:lru"));
    check("not applied", |stage, _| set(&mut stage.inventory, "log_level", "debug"));
    check("MiB free", |_, survey| survey.bytes = 1 << 50);
    check("MiB free", |_, survey| survey.keys = 1 << 45);
    check("the standby is away", |_, survey| survey.refusal = Some("the standby is away".into()));
    check("cannot ask slave 0 (no answer)", |stage, survey| {
        survey.crossings.clear();
        lab::silence(
            &mut stage.observed,
            stage.inventory.slaves[&SlaveId(0)].host.as_ref().unwrap().as_str(),
        );
    });
}

#[test]
fn only_the_serving_name_keeps_its_quota_and_pair_after_a_switch_or_an_abort() {
    let (mut stage, moved) = (Stage::three(), spreading());
    pairs(&mut stage.inventory)[0].namespace = moved.from.clone();
    let switched = Link { serving: moved.to.clone(), other: moved.from.clone() };
    let cases = [(vec![switched], "app", 1), (Vec::new(), "{app}", 1), (Vec::new(), "{app}", 8)];
    for (links, name, new_gib) in cases {
        set(&mut stage.inventory, "quotas", &format!("app:{new_gib}GiB:lru,{{app}}:1GiB:lru"));
        let case = NamespaceMove {
            inventory: &stage.inventory,
            observed: &stage.observed,
            record: &LayoutRecord { links, ..LayoutRecord::default() },
            cluster: &c0(),
            moved: &moved,
            operation: lab::operation("resume"),
            authorities: lab::authorities(),
        };
        let mut after = case.plan_rename().unwrap().1.inventory;
        assert_eq!(after.clusters[&c0()].parameters["quotas"].to_string(), format!("{name}:1GiB:lru"));
        assert_eq!(pairs(&mut after)[0].namespace.as_str(), name);
    }
}

/// Returns the problems that `status` reports only if the servers have this record of namespace layouts.
fn layout_notices(inventory: &Inventory, record: &LayoutRecord) -> Vec<Problem> {
    let observed = Stage::three().observed;
    let details = Details { layouts: [(c0(), record.clone())].into(), ..Details::default() };
    let others = lab::problems_of(inventory, &observed, &c0());
    problems_of(inventory, &observed, &details, &c0()).into_iter().filter(|it| !others.contains(it)).collect()
}

#[test]
fn status_names_a_stuck_move_and_an_inventory_that_has_missed_a_switch() {
    let (mut inventory, MovedNamespace { from, to }) = (lab::three_servers(), spreading());
    let links = vec![Link { serving: to.clone(), other: from.clone() }];
    let change = LayoutChange {
        from,
        to,
        phase: Phase::Copying,
        is_first: true,
        copied_keys: 5,
        copied_bytes: 500,
        total_keys: 9,
        obstacle: Some("a disk is full".into()),
        pause_ms: None,
    };
    let stuck = LayoutRecord { change: Some(change), ..LayoutRecord::default() };
    let notice = layout_notices(&inventory, &stuck).remove(0);
    assert_eq!(notice.what, "is moving {app} to app: copying, 5 of about 9 keys; a disk is full");
    assert!(notice.advice.unwrap().ends_with("modify namespace '{app}' -n c0 --abort"));

    let done = LayoutRecord { links, ..LayoutRecord::default() };
    assert_eq!(layout_notices(&inventory, &done)[0].advice, Some(spreading().command(&c0())));
    inventory.record_move(&c0(), &spreading());
    assert!(layout_notices(&inventory, &done).is_empty());
    let notice = layout_notices(&inventory, &LayoutRecord::default()).remove(0);
    assert_eq!(notice.what, "does not forward {app} to app, so the two names have separate keys");
}

#[test]
fn a_move_in_the_journal_of_0_5_0_is_read() {
    let plan = start(CrossingEffect::Slower, |_, _| {}).unwrap();
    let step = plan.steps.last().unwrap();
    let mut stored = serde_json::to_value(step).unwrap();
    let wait = serde_json::json!({ "WaitMove": { "from": "{app}", "to": "app" } });
    let take_over =
        serde_json::json!({ "TakeOver": { "id": uuid::Uuid::nil(), "holder": wait.to_string() } });
    assert_eq!(std::mem::replace(&mut stored["action"]["Ring"]["action"], take_over), wait);
    assert_eq!(&serde_json::from_value::<dkc_inventory::planning::Step>(stored).unwrap(), step);
}
