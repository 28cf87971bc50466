//! Runs `autoscale` against days of simulated load. A model cluster carries out each decision, and the tests
//! check the rules that must always hold.

use dkc_base::ids::MemberNo;

use super::*;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The time between two samples.
const STEP_MS: u64 = 30_000;
/// The duration of a merge.
const MERGE_MS: u64 = 4 * MINUTE_MS;

/// A simulated cluster.
struct Model {
    rules: Rules,
    scaler: Scaler,
    now_ms: u64,
    servers: Vec<(MemberNo, Option<u64>)>,
    next: u32,
    spares: usize,
    merging_until_ms: u64,
    /// The time and decision of every change.
    changes: Vec<(u64, Decision)>,
}

impl Model {
    fn of(rules: Rules, servers: u32, spares: usize) -> Model {
        rules.check().unwrap();
        Model {
            rules,
            scaler: Scaler::default(),
            now_ms: 0,
            servers: (0..servers).map(|number| (MemberNo(number), None)).collect(),
            next: servers,
            spares,
            merging_until_ms: 0,
            changes: Vec::new(),
        }
    }

    /// Advances by one sample. `operations` is the cluster's total rate per second. `data_percent` is the
    /// total data size as a percentage of one server's disk.
    fn step(&mut self, operations: u64, data_percent: u64) -> Decision {
        self.now_ms += STEP_MS;
        let up = self.servers.iter().filter(|(_, dead)| dead.is_none()).count().max(1) as u64;
        let server = |(number, dead): &(MemberNo, Option<u64>)| ServerUsage {
            number: *number,
            is_up: dead.is_none(),
            silent_ms: dead.map(|since| self.now_ms - since),
            memory_percent: dead.is_none().then_some(50),
            disk_percent: dead.is_none().then_some(data_percent / up),
            operations_per_s: dead.is_none().then_some(operations / up),
        };
        let busy = (self.now_ms < self.merging_until_ms).then(|| "data moves".to_owned());
        let sample =
            UsageSample { at_ms: self.now_ms, servers: self.servers.iter().map(server).collect(), busy };
        let decision = self.scaler.decide(&self.rules, &sample, self.spares);
        self.carry_out(&decision);
        decision
    }

    fn carry_out(&mut self, decision: &Decision) {
        match decision {
            Decision::Wait(_) => return,
            Decision::Grow { .. } => self.add_server(),
            Decision::Shrink { number, .. } => {
                self.servers.retain(|(other, _)| other != number);
                self.spares += 1;
            }
            Decision::Replace { number, .. } => {
                self.servers.retain(|(other, _)| other != number);
                self.add_server();
            }
        }
        assert!(self.now_ms >= self.merging_until_ms, "a change while data moves: {decision:?}");
        self.merging_until_ms = self.now_ms + MERGE_MS;
        self.changes.push((self.now_ms, decision.clone()));
    }

    fn add_server(&mut self) {
        assert!(self.spares > 0, "no spare is left");
        self.spares -= 1;
        self.servers.push((MemberNo(self.next), None));
        self.next += 1;
    }

    fn count(&self) -> usize {
        self.servers.len()
    }

    fn changes_of(&self, is: fn(&Decision) -> bool) -> usize {
        self.changes.iter().filter(|(_, decision)| is(decision)).count()
    }
}

fn grows(decision: &Decision) -> bool {
    matches!(decision, Decision::Grow { .. })
}

fn shrinks(decision: &Decision) -> bool {
    matches!(decision, Decision::Shrink { .. })
}

fn by_load(min: usize, max: usize) -> Rules {
    Rules { operations_per_s: Some(10_000), ..Rules::between(min, max) }
}

/// Returns a load that rises linearly from 10,000 at midnight to 80,000 at noon, and falls again.
fn of_the_day(now_ms: u64) -> u64 {
    let hour_ms = now_ms % DAY_MS;
    let from_noon = hour_ms.abs_diff(DAY_MS / 2);
    80_000 - 70_000 * from_noon / (DAY_MS / 2)
}

/// Returns a pseudo-random number. The sequence is the same on every run.
fn noise(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *state >> 33
}

#[test]
fn autoscaling_follows_a_week_of_load_within_its_bounds_and_never_flaps() {
    let mut model = Model::of(by_load(3, 9), 3, 6);
    let (mut seed, mut overloaded_ms) = (7, 0);
    while model.now_ms < 7 * DAY_MS {
        // Add up to 20 % of noise to each sample, and a spike to one sample in a hundred.
        let load = of_the_day(model.now_ms) * (80 + noise(&mut seed) % 41) / 100;
        let load = if noise(&mut seed).is_multiple_of(100) { load * 3 } else { load };
        model.step(load, 30);
        assert!((3..=9).contains(&model.count()), "{} servers", model.count());
        if of_the_day(model.now_ms) / model.count() as u64 > 12_000 {
            overloaded_ms += STEP_MS;
        }
    }
    let (up, down) = (model.changes_of(grows), model.changes_of(shrinks));
    assert!((21..=49).contains(&up) && (14..=49).contains(&down), "{up} times up and {down} down in a week");
    assert!(overloaded_ms < 7 * HOUR_MS, "overloaded for {} min of a week", overloaded_ms / MINUTE_MS);
    for pair in model.changes.windows(2) {
        assert!(pair[1].0 - pair[0].0 >= model.rules.cooldown_ms, "two changes too close: {pair:?}");
    }
    // The cluster grows and shrinks once a day, and never reverses direction within an hour.
    for pair in model.changes.windows(2) {
        let reverses = grows(&pair[0].1) != grows(&pair[1].1);
        assert!(!reverses || pair[1].0 - pair[0].0 > HOUR_MS, "it flaps: {pair:?}");
    }
}

#[test]
fn a_disk_that_fills_over_days_is_noticed_and_a_short_peak_is_not() {
    let mut model = Model::of(by_load(3, 9), 3, 6);
    while model.now_ms < 5 * DAY_MS {
        // From 90 to 590 percent of one server's disk.
        model.step(0, 90 + 100 * model.now_ms / DAY_MS);
    }
    assert_eq!(model.changes_of(shrinks), 0);
    assert!((7..=9).contains(&model.count()), "{} servers", model.count());

    let mut model = Model::of(by_load(3, 9), 3, 6);
    for minute in 0..2 * 24 * 60 {
        // Four minutes of every hour.
        let load = if minute % 60 < 4 { 90_000 } else { 25_000 };
        model.step(load, 30);
        model.step(load, 30);
    }
    assert_eq!(model.changes, []);
}

#[test]
fn a_dead_server_is_replaced_even_during_the_cool_down_unless_a_second_one_is_dead() {
    let mut model = Model::of(by_load(3, 9), 3, 2);
    for _ in 0..20 {
        model.step(25_000, 30);
    }
    model.servers[1].1 = Some(model.now_ms);
    let died_ms = model.now_ms;
    while model.changes.is_empty() {
        model.step(25_000, 30);
    }
    let (when_ms, decision) = model.changes[0].clone();
    assert!(matches!(&decision, Decision::Replace { number: MemberNo(1), .. }), "{decision:?}");
    assert!(
        (model.rules.serviceout_after_ms..model.rules.serviceout_after_ms + 2 * STEP_MS)
            .contains(&(when_ms - died_ms))
    );
    assert_eq!((model.count(), model.spares), (3, 1));

    // The next server dies right after the merge. The cool-down must not delay its replacement.
    while model.now_ms < model.merging_until_ms {
        model.step(25_000, 30);
    }
    model.servers[0].1 = Some(model.now_ms);
    let died_ms = model.now_ms;
    while model.changes.len() < 2 {
        model.step(25_000, 30);
    }
    assert!(model.changes[1].0 - died_ms < model.rules.cooldown_ms);
    assert_eq!((model.count(), model.spares), (3, 0));

    // No spare host is left to replace a third server.
    model.servers[0].1 = Some(model.now_ms);
    for _ in 0..200 {
        let decision = model.step(25_000, 30);
        assert!(matches!(decision, Decision::Wait(_)));
    }
    let Decision::Wait(reason) = model.step(25_000, 30) else { panic!("a change") };
    assert!(reason.ends_with("there is no spare"), "{reason}");

    let mut model = Model::of(by_load(3, 9), 5, 4);
    (model.servers[0].1, model.servers[1].1) = (Some(0), Some(0));
    for _ in 0..1000 {
        model.step(90_000, 30);
    }
    assert_eq!(model.changes, [], "two at once are for an operator");
}

#[test]
fn a_server_that_comes_back_in_time_is_left_alone() {
    let mut model = Model::of(by_load(3, 9), 3, 2);
    for round in 0..10 {
        model.servers[round % 3].1 = Some(model.now_ms);
        // Nine of ten minutes.
        for _ in 0..18 {
            model.step(25_000, 30);
        }
        model.servers[round % 3].1 = None;
        model.step(25_000, 30);
    }
    assert_eq!(model.changes, []);
}

#[test]
fn the_server_count_stays_within_its_bounds_under_any_load() {
    let mut model = Model::of(by_load(3, 5), 3, 9);
    while model.now_ms < DAY_MS {
        model.step(1_000_000, 1_000);
    }
    assert_eq!(model.count(), 5);
    while model.now_ms < 2 * DAY_MS {
        model.step(0, 0);
    }
    assert_eq!(model.count(), 3);
    // A cluster below the minimum grows regardless of load.
    let mut model = Model::of(by_load(3, 5), 2, 9);
    model.step(0, 0);
    assert_eq!(model.count(), 3);
}

#[test]
fn missing_measurements_never_cause_a_shrink() {
    let mut scaler = Scaler::default();
    let server = |number| ServerUsage {
        number: MemberNo(number),
        is_up: true,
        silent_ms: None,
        memory_percent: None,
        disk_percent: None,
        operations_per_s: None,
    };
    for at_ms in (0..DAY_MS).step_by(STEP_MS as usize) {
        let sample = UsageSample { at_ms, servers: (0..5).map(server).collect(), busy: None };
        let decision = scaler.decide(&by_load(3, 9), &sample, 3);
        assert_eq!(decision, Decision::Wait("no change needed".into()));
    }
}

#[test]
fn rules_that_contradict_themselves_are_refused() {
    let check = |rules: Rules, want: &str| {
        let result = rules.check().map_err(|bad| bad.to_string());
        assert!(result.as_ref().is_err_and(|result| result.contains(want)), "{result:?}");
    };
    check(Rules::between(0, 3), "--min 0");
    check(Rules::between(4, 3), "--max 3");
    check(Rules { memory_percent: 0, ..Rules::between(3, 9) }, "--memory 0");
    check(Rules { disk_percent: 101, ..Rules::between(3, 9) }, "--disk 101");
    check(Rules { operations_per_s: Some(0), ..Rules::between(3, 9) }, "--operations 0");
    check(Rules { serviceout_after_ms: 59_999, ..Rules::between(3, 9) }, "at least 60 s");
    assert_eq!(Rules::between(3, 3).check(), Ok(()));
}
