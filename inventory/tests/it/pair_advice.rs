//! Follows the advice for a primary and its standby from each of their states. The reports and the plans are
//! the real ones, and a small model plays the servers.

use dkc_base::ids::{ClusterName, NodeUuid, SlaveId};
use dkc_cluster::config::Setting;
use dkc_cluster::control::{RoleStatus, ServerLink, TokensView};
use dkc_cluster::feed::ClusterRole::{self, Fenced, Primary, Standby};
use dkc_cluster::feed::{PartnerLink, StandbyStatus, link_token_id};
use dkc_cluster::meta::{
    EnrolledSlave, InitialMember, MetaCommand, MetaState, MetaView, TOKEN_USES_UNLIMITED, TokenView,
};
use dkc_cluster::promotion::OrderStage::{CatchingUp, ChangingRole, Paused, TakingOver};
use dkc_cluster::promotion::{OpenOrder, OrderStage};
use dkc_cluster::token::TokenId;
use dkc_cluster::versions::{ProgramVersions, VersionRange};
use dkc_inventory::edit;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{ObservedState, RunState};
use dkc_inventory::planning::{
    self, ClusterAction, Plan, PlanRefusals, StandbyRequest, UpgradeRequest, UpgradeTarget,
};
use dkc_inventory::status::State;
use dkc_inventory::troubles::{Details, Kind, problems_of};
use uuid::Uuid;

use crate::lab;

/// The longest recovery takes two starts, a wait, a repaired link, a promotion and a new link. This limit
/// adds some reserve.
const STEPS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Power {
    Up,
    Stopped,
    /// The cluster never returns.
    Lost,
}

/// The role that a cluster has stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Note {
    role: ClusterRole,
    generation: u64,
    must_fence: bool,
    has_copy: bool,
    order: Option<OrderStage>,
}

fn note(role: ClusterRole, generation: u64) -> Note {
    Note { role, generation, must_fence: false, has_copy: true, order: None }
}

/// The clusters `c0` and `c1`. A cluster without a note has no partner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pair {
    notes: [Option<Note>; 2],
    power: [Power; 2],
    is_partitioned: bool,
}

fn name(side: usize) -> ClusterName {
    format!("c{side}").parse().unwrap()
}

fn inventory() -> Inventory {
    let (mut inventory, mut uuids) = (Inventory::empty(), lab::counter());
    for side in 0..2 {
        let request = lab::cluster_request(&format!("c{side}"), &format!("h{side}:8020"));
        inventory = edit::register_cluster(&inventory, &request, &mut uuids).unwrap().inventory;
        inventory = edit::record_founded(&inventory, &name(side)).inventory;
    }
    edit::register_slave(&inventory, &lab::slave_request("c0", Some("h0")), &mut uuids).unwrap().inventory
}

impl Pair {
    fn is_linked(&self) -> bool {
        self.power == [Power::Up; 2] && !self.is_partitioned && self.notes.iter().all(Option::is_some)
    }

    /// Returns whether the remaining clusters either form a primary with a following standby, or accept
    /// writes independently.
    fn is_healthy(&self) -> bool {
        let mut left = (0..2).filter(|side| self.power[*side] != Power::Lost);
        let roles =
            self.notes.map(|it| it.filter(|it| it.order.is_none() && !it.must_fence).map(|it| it.role));
        let follows = matches!(roles, [Some(Primary), Some(Standby)] | [Some(Standby), Some(Primary)]);
        follows && self.is_linked()
            || left.all(|side| self.power[side] == Power::Up && self.notes[side].is_none())
    }

    fn observed(&self, inventory: &Inventory) -> ObservedState {
        let mut observed = lab::bare_hosts(inventory);
        for side in 0..2 {
            let (cluster, node) = (name(side), inventory.servers_of(&name(side)).remove(0));
            let view =
                lab::facts_mut(&mut observed, &format!("h{side}")).nodes.entry(node.clone()).or_default();
            (view.exists, view.run) = (true, RunState::Stopped);
            if self.power[side] != Power::Up {
                continue;
            }
            let nodes = inventory.server_entries(&cluster).iter().map(InitialMember::from).collect();
            let mut meta = MetaState::default();
            let id = inventory.clusters[&cluster].id;
            meta.apply(&MetaCommand::Found { cluster: id, nodes, tablets: 1, replicas: 1 });
            let mut status = lab::server_status(inventory, &node, &[0], 1);
            let RoleStatus::Server(server) = &mut status.role else { unreachable!() };
            server.feed.standby = self.notes[side].map(|note| self.status(inventory, side, note));
            view.run = RunState::Running { pid: 100 };
            (view.status, view.meta) = (Some(Box::new(status)), MetaView::of(&meta).map(Box::new));
        }
        observed
    }

    fn status(&self, inventory: &Inventory, side: usize, note: Note) -> StandbyStatus {
        let (partner, is_standby) = (name(1 - side), note.role == Standby);
        let has_problem = !self.is_linked() && (is_standby || note.must_fence);
        StandbyStatus {
            role: note.role,
            generation: note.generation,
            partner_id: inventory.clusters[&partner].id,
            partner,
            moment_ms: (is_standby && note.has_copy).then_some(1),
            lag_ms: (is_standby && note.has_copy).then_some(if has_problem { 3_600_000 } else { 1 }),
            copied_percent: (is_standby && !note.has_copy).then_some(0),
            must_fence: note.must_fence,
            was_forced: false,
            trouble: has_problem.then(|| "no answer".into()),
            order: note.order.map(|stage| OpenOrder { stage, ends_in_ms: None }),
        }
    }

    /// Does what the servers do without an operator.
    fn settle(&mut self) {
        let is_linked = self.is_linked();
        for side in [0, 1, 0] {
            let (Some(mut own), mut other) = (self.notes[side], self.notes[1 - side]) else { continue };
            if self.power[side] != Power::Up {
                continue;
            }
            let partner = other.as_mut().filter(|_| is_linked);
            match (own.order, partner) {
                (Some(Paused), _) => (own.role, own.order) = (Primary, None),
                (Some(TakingOver), None) => {}
                (Some(TakingOver), Some(partner)) if partner.role == Fenced => {
                    (own, partner.order) = (note(Primary, own.generation), None);
                }
                (Some(_), _) => own.order = None,
                (None, Some(partner)) if own.must_fence => {
                    if partner.role == Primary && partner.generation < own.generation {
                        *partner = note(Fenced, own.generation);
                    }
                    own.must_fence = partner.role == Primary;
                }
                (None, _) => {}
            }
            own.has_copy |= is_linked;
            (self.notes[side], self.notes[1 - side]) = (Some(own), other);
        }
    }

    /// Returns the first command of the advice that the operator can carry out.
    fn choice<'a>(&self, advice: &'a str) -> &'a str {
        let mut commands = advice.split("; ").map(|part| part.rsplit(": ").next().unwrap());
        let is_lost = |side: usize, command: &str| {
            self.power[side] == Power::Lost && command == format!("start cluster -n c{side}")
        };
        commands.find(|command| !is_lost(0, command) && !is_lost(1, command)).expect(advice)
    }

    fn plan(&self, inventory: &Inventory, command: &str) -> Result<Plan, PlanRefusals> {
        let (observed, operation) = (self.observed(inventory), lab::operation(command));
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["standby", "promote", "-n", cluster, ref flags @ ..] => {
                let is_forced = flags == ["--force"];
                planning::promote_standby(
                    inventory,
                    &observed,
                    &operation,
                    &cluster.parse().unwrap(),
                    is_forced,
                )
            }
            ["standby", "remove", "-n", cluster] => {
                planning::remove_standby(inventory, &observed, &operation, &cluster.parse().unwrap())
            }
            ["standby", "create", "-n", primary, "--as", standby] => {
                let (primary, standby) = (primary.parse().unwrap(), standby.parse().unwrap());
                let (holder, backup) = (String::new(), ClusterAction::Canary);
                let request = StandbyRequest::new(operation, primary, standby, holder, backup);
                planning::create_standby(inventory, &observed, &request, &Default::default())
            }
            _ => panic!("the advice is no command: {command}"),
        }
    }

    fn run(&mut self, inventory: &Inventory, command: &str) {
        let side = usize::from(command.contains("-n c1"));
        match command.split(' ').next().unwrap() {
            "wait" => {}
            "allow" => self.is_partitioned = false,
            "start" => self.power[side] = Power::Up,
            "destroy" => (self.power[side], self.notes[side]) = (Power::Lost, None),
            "recover" => (self.power[side], self.notes[side]) = (Power::Up, None),
            _ => {
                let plan =
                    self.plan(inventory, command).unwrap_or_else(|reason| panic!("{self:?}: {reason:?}"));
                plan.steps.iter().for_each(|step| self.step(side, step.action.on_cluster().unwrap()));
            }
        }
        self.settle();
    }

    fn step(&mut self, side: usize, action: &ClusterAction) {
        let generation = self.notes[side].map_or(0, |it| it.generation);
        match action {
            ClusterAction::Promote { is_forced } => {
                self.notes[side] = Some(Note { must_fence: *is_forced, ..note(Primary, generation + 1) });
                if !is_forced {
                    assert!(self.is_linked(), "{self:?}");
                    self.notes[1 - side] = Some(note(Fenced, generation + 1));
                }
            }
            ClusterAction::BecomeStandby { .. } => self.notes[1 - side] = Some(note(Standby, generation)),
            ClusterAction::Unpair { cluster } => self.notes[usize::from(*cluster == name(1))] = None,
            _ => {}
        }
    }

    /// Returns the advice of `standby status`, after checking that `status` and the refusals agree with it.
    fn advice(&self, inventory: &Inventory) -> String {
        let observed = self.observed(inventory);
        let [first, second] = [0, 1].map(|side| observed.pair_advice(inventory, &name(side)));
        assert_eq!(first, second, "{self:?}");
        let Some(advice) = first else {
            // Only `status` can say something about a cluster that no partner names.
            let stopped = self.power.iter().position(|power| *power == Power::Stopped);
            return stopped.map_or("wait".into(), |side| format!("start cluster -n c{side}"));
        };
        for side in 0..2 {
            let problems = lab::problems_of(inventory, &observed, &name(side));
            for advice_line in problems.iter().filter_map(|problem| problem.advice.as_ref()) {
                let is_about_pair = advice_line.contains("standby") || advice_line.starts_with("stop");
                assert!(!is_about_pair || *advice_line == advice, "{self:?}: {advice_line}, but {advice}");
            }
            let other = 1 - side;
            for command in
                [format!("standby promote -n c{side}"), format!("standby create -n c{side} --as c{other}")]
            {
                let Err(refused) = self.plan(inventory, &command) else { continue };
                let advice_line = refused.problem("standby").advice;
                assert!(advice_line.contains(&advice), "{self:?}: {command}: {advice_line:?} lacks {advice}");
            }
        }
        advice
    }

    /// Follows the advice until the pair is healthy, and returns the commands.
    fn follow_advice(mut self, inventory: &Inventory) -> Vec<String> {
        let (start, mut commands) = (self, Vec::new());
        while !self.is_healthy() {
            let command = self.choice(&self.advice(inventory)).to_owned();
            self.run(inventory, &command);
            commands.push(command);
            assert!(commands.len() <= STEPS_MAX, "{start:?} ends at {self:?} after {commands:?}");
        }
        commands
    }
}

/// Returns every combination of a role and an unfinished order.
fn notes(generation: u64) -> [Option<Note>; 10] {
    let [primary, standby, fenced] = [Primary, Standby, Fenced].map(|role| note(role, generation));
    let with_order = |note: Note, stage| Some(Note { order: Some(stage), ..note });
    [
        None,
        Some(primary),
        Some(Note { must_fence: true, ..primary }),
        with_order(primary, ChangingRole),
        Some(standby),
        Some(Note { has_copy: false, ..standby }),
        with_order(standby, CatchingUp),
        with_order(standby, TakingOver),
        Some(fenced),
        with_order(fenced, Paused),
    ]
}

#[test]
fn the_advice_leads_from_every_state_of_a_pair_to_a_healthy_one() {
    use Power::{Lost, Stopped, Up};
    let inventory = inventory();
    let powers = [[Up, Up], [Up, Stopped], [Stopped, Up], [Up, Lost], [Lost, Up]];
    for first in notes(1) {
        for second in notes(1).into_iter().chain(notes(2)) {
            for (power, is_partitioned) in
                powers.map(|power| (power, false)).into_iter().chain([([Up, Up], true)])
            {
                Pair { notes: [first, second], power, is_partitioned }.follow_advice(&inventory);
            }
        }
    }
}

#[test]
fn a_primary_that_a_lost_standby_has_fenced_is_promoted_by_force() {
    let notes = [Some(note(Fenced, 1)), Some(Note { order: Some(TakingOver), ..note(Standby, 1) })];
    let pair = Pair { notes, power: [Power::Up, Power::Lost], is_partitioned: false };
    assert_eq!(pair.follow_advice(&inventory()), ["standby promote -n c0 --force", "standby remove -n c0"]);
}

#[test]
fn after_a_forced_promotion_the_old_primary_is_started_and_its_slave_is_not_degraded() {
    let inventory = inventory();
    let notes = [Some(note(Primary, 0)), Some(Note { must_fence: true, ..note(Primary, 1) })];
    let pair = Pair { notes, power: [Power::Stopped, Power::Up], is_partitioned: false };
    assert_eq!(pair.follow_advice(&inventory), ["start cluster -n c0", "standby create -n c1 --as c0"]);

    let (mut observed, node) = (pair.observed(&inventory), inventory.slave_node(SlaveId(0)).unwrap());
    let mut state = |is_reached| {
        let mut status = lab::slave_status(&inventory, &node);
        let RoleStatus::Slave(slave) = &mut status.role else { unreachable!() };
        let server = &inventory.clusters[&name(0)].servers[0];
        let (number, address) = (server.number, server.address.clone());
        slave.servers = vec![ServerLink {
            number,
            address,
            is_connected: false,
            error: None,
            relayed: 0,
            is_relayed: false,
        }];
        slave.listeners = vec!["127.0.0.1:11211 (memcache)".into()];
        slave.partner =
            Some(PartnerLink { cluster: inventory.clusters[&name(1)].id, is_reached, is_used: true });
        let view = lab::facts_mut(&mut observed, "h0").nodes.entry(node.clone()).or_default();
        (view.exists, view.run, view.status) = (true, RunState::Running { pid: 100 }, Some(Box::new(status)));
        view.certificate_days = Some(365);
        lab::slave_report(&inventory, &observed, SlaveId(0))
    };
    let report = state(true);
    assert_eq!(report.status, State::Running, "{report:?}");
    assert_eq!(state(false).status, State::Degraded);
}

/// Returns the numbers of the tokens that `standby remove` revokes. `c0` has issued the tokens 1 and 2 to its
/// partner, and 3 to another cluster. `c1` has 11 to 13. A slave is connected with the token `in_use`.
fn revoked_links(notes: [Note; 2], in_use: u8) -> Vec<u8> {
    let inventory = inventory();
    let pair = Pair { notes: notes.map(Some), power: [Power::Up; 2], is_partitioned: false };
    let mut observed = pair.observed(&inventory);
    let id = |number: u8| link_token_id(Uuid::from_u128(number.into()));
    for (side, first) in [(0_usize, 1_u8), (1, 11)] {
        let token = |number: u8, partner: usize| TokenView {
            id: id(number),
            namespaces: Vec::new(),
            uses: 1,
            uses_left: 1,
            issued_at_ms: number.into(),
            expires_at_ms: u64::MAX,
            end: None,
            label: format!("link from c{partner}"),
            by: String::new(),
        };
        let slave = EnrolledSlave { id: SlaveId(0), token: id(in_use), namespaces: Vec::new(), at_ms: 0 };
        let node = inventory.servers_of(&name(side)).remove(0);
        let view = lab::facts_mut(&mut observed, &format!("h{side}")).nodes.entry(node).or_default();
        view.tokens = Some(Box::new(TokensView {
            tokens: vec![token(first, 1 - side), token(first + 1, 1 - side), token(first + 2, 2)],
            enrolled: [(NodeUuid(Uuid::nil()), slave)].into(),
            connected: Default::default(),
            certificates_until_s: Default::default(),
        }));
    }
    let plan =
        planning::remove_standby(&inventory, &observed, &lab::operation("standby remove"), &name(1)).unwrap();
    let revoked = plan.steps.iter().filter_map(|step| match step.action.on_cluster() {
        Some(ClusterAction::RevokeToken { id, .. }) => Some(id.0.as_bytes()[15]),
        _ => None,
    });
    revoked.collect()
}

#[test]
fn a_separation_revokes_the_link_tokens_that_no_application_needs() {
    let never_promoted = [note(Primary, 0), note(Standby, 0)];
    assert_eq!(revoked_links(never_promoted, 2), [11, 12, 1, 2]);
    assert_eq!(revoked_links(never_promoted, 1), [11, 12, 2]);
    assert_eq!(revoked_links([note(Fenced, 1), note(Primary, 1)], 2), [1, 2]);
    assert_eq!(revoked_links([note(Primary, 2), note(Standby, 2)], 2), [11, 12]);
}

#[test]
fn an_upgrade_warns_if_the_standby_would_run_an_earlier_release_than_its_primary() {
    let notes = [Some(note(Primary, 1)), Some(note(Standby, 1))];
    let (inventory, pair) = (inventory(), Pair { notes, power: [Power::Up; 2], is_partitioned: false });
    let versions =
        |newest| ProgramVersions { wire: VersionRange::new(1, newest), ..ProgramVersions::own("") };
    // The program "new" has the later wire version, and each server has had the other program before.
    let warning = |installed: [&str; 2], side: usize, to: UpgradeTarget| {
        let mut observed = pair.observed(&inventory);
        for (side, program) in installed.into_iter().enumerate() {
            let facts = lab::facts_mut(&mut observed, &format!("h{side}"));
            facts.program_versions = [("old".into(), versions(20)), ("new".into(), versions(21))].into();
            let view = facts.nodes.get_mut(&inventory.servers_of(&name(side))[0]).unwrap();
            view.program = Some(program.into());
            view.program_before = Some(if program == "new" { "old" } else { "new" }.into());
        }
        let operation = lab::operation("upgrade");
        let request =
            UpgradeRequest { operation, cluster: name(side), to, without_slaves: false, allow_silent: false };
        planning::upgrade_order_warning(&inventory, &observed, &observed, &request)
    };
    let new = || UpgradeTarget::Kept { digest: "new".into() };
    assert!(warning(["old", "old"], 0, new()).unwrap().ends_with("upgrade c1 first"));
    assert!(warning(["new", "new"], 1, UpgradeTarget::Before).unwrap().ends_with("roll back c0 first"));
    assert_eq!(warning(["old", "old"], 1, new()), None);
    assert_eq!(warning(["old", "new"], 0, new()), None);
    assert_eq!(warning(["new", "new"], 0, UpgradeTarget::Before), None);
    assert_eq!(warning(["old", "new"], 1, UpgradeTarget::Before), None);
}

#[test]
fn apply_config_names_a_standby_that_cannot_store_the_largest_values() {
    let notes = [Some(note(Primary, 1)), Some(note(Standby, 1))];
    let pair = Pair { notes, power: [Power::Up; 2], is_partitioned: false };
    let differences = |limits: [u64; 2], side| {
        let mut inventory = inventory();
        for (cluster, limit) in inventory.clusters.values_mut().zip(limits) {
            cluster.parameters.insert("value_max_bytes".into(), Setting::Number(limit << 20));
        }
        planning::standby_limit_differences(&inventory, &pair.observed(&inventory), &name(side)).concat()
    };
    assert!(differences([2, 1], 0).contains("first: modify config -c c1 value_max_bytes=2MiB"));
    assert_eq!([differences([2, 2], 0), differences([1, 2], 0), differences([1, 2], 1)], [""; 3]);
}

#[test]
fn a_long_lived_token_is_reported_before_it_expires_unless_it_has_a_successor() {
    const DAY_MS: u64 = 86_400_000;
    let notes = [Some(note(Primary, 1)), Some(note(Standby, 1))];
    let (inventory, pair) = (inventory(), Pair { notes, power: [Power::Up; 2], is_partitioned: false });
    let reusable = |namespace: &str, days: u64| TokenView {
        id: TokenId(Uuid::from_u128(days.into())),
        namespaces: vec![namespace.parse().unwrap()],
        uses: TOKEN_USES_UNLIMITED,
        uses_left: TOKEN_USES_UNLIMITED,
        issued_at_ms: 0,
        expires_at_ms: days * DAY_MS,
        end: None,
        label: String::new(),
        by: String::new(),
    };
    let advice = |tokens: &[TokenView], day: u64| {
        let (mut observed, mut details) = (pair.observed(&inventory), Details::default());
        let view =
            lab::facts_mut(&mut observed, "h1").nodes.get_mut(&inventory.servers_of(&name(1))[0]).unwrap();
        view.tokens = Some(Box::new(TokensView {
            tokens: tokens.to_vec(),
            enrolled: Default::default(),
            connected: Default::default(),
            certificates_until_s: Default::default(),
        }));
        details.now_ms = day * DAY_MS;
        let problems = problems_of(&inventory, &observed, &details, &name(1)).into_iter();
        problems.filter(|it| it.kind == Kind::TokenExpires).filter_map(|it| it.advice).collect::<String>()
    };
    let is_reported = |tokens: &[TokenView], day| !advice(tokens, day).is_empty();
    let shop = reusable("shop", 400);
    assert_eq!(
        [369, 370, 401].map(|day| is_reported(std::slice::from_ref(&shop), day)),
        [false, true, false]
    );
    assert_eq!([5, 6].map(|day| is_reported(&[reusable("shop", 8)], day)), [false, true]);
    assert!(!is_reported(&[shop.clone(), reusable("shop", 800)], 399));
    assert!(is_reported(&[shop.clone(), reusable("blog", 800)], 399));
    assert!(!is_reported(&[TokenView { uses: 1, ..shop.clone() }], 399));
    let link = TokenView { id: link_token_id(Uuid::nil()), ..shop };
    assert_eq!(advice(&[link], 399), "standby create -n c0 --as c1");
}
