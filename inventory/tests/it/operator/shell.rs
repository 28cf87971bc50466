//! Turns a command line into a plan, as the shell's commands do, and carries it out on the model.

use std::collections::BTreeSet;

use dkc_base::ids::{MemberNo, NodeAddress};
use dkc_cluster::meta::OperationId;
use dkc_cluster::salvage::{LogPosition, SalvagedReplica, SalvagedServer, SalvagedTablet, SlotRange};
use dkc_inventory::edit::{self, RecoverCluster};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, *};

use super::world::{MIB, PROGRAM_BYTES, World, name, versions};
use super::{Violation, claims};
use crate::lab::{authorities, operation, servers, upgrade};

/// A command line, the release of the shell at which it is typed, and the step after which that shell dies.
#[derive(Clone, Copy)]
pub struct Command<'a> {
    pub line: &'a str,
    pub release: &'a str,
    pub dies_after: Option<usize>,
}

pub enum Outcome {
    Done,
    /// The command changed nothing, and printed these lines of advice.
    Refused(Vec<String>),
    /// A step failed, or the shell died.
    Stopped,
}

impl Command<'_> {
    pub fn verb(&self) -> &str {
        self.line.split(' ').next().unwrap()
    }

    pub fn has(&self, word: &str) -> bool {
        self.line.split(' ').any(|other| other == word)
    }

    fn values<T: std::str::FromStr>(&self, flag: &str) -> Vec<T> {
        let args: Vec<&str> = self.line.split(' ').collect();
        args.windows(2).filter(|pair| pair[0] == flag).filter_map(|pair| pair[1].parse().ok()).collect()
    }

    fn addresses(&self) -> Vec<NodeAddress> {
        self.line.split(' ').filter(|word| word.contains(':')).map(|word| word.parse().unwrap()).collect()
    }

    fn numbers(&self) -> Vec<MemberNo> {
        self.values("--no")
    }

    fn target(&self) -> Target {
        servers(&self.values("--no"))
    }
}

fn program(digest: &str) -> Program {
    Program {
        digest: digest.into(),
        bytes: PROGRAM_BYTES,
        architecture: "x86_64".into(),
        ..Program::default()
    }
}

/// Plans `backup create`, or `restore --into-live` of as many new keys of 1 MiB as `--keys` says.
fn plan_copy(
    inventory: &Inventory,
    observed: &ObservedState,
    command: Command<'_>,
) -> Result<Plan, PlanRefusals> {
    let (operation, cluster, encrypt_to) = (operation(command.line), name(), Vec::new());
    let (name, directory) = ("copy".to_owned(), "/backups/copy".to_owned());
    let Some(keys) = command.values::<u64>("--keys").pop() else {
        let (description, parent, blocks_key) = (String::new(), None, None);
        let request = BackupRequest {
            operation,
            cluster,
            name,
            description,
            directory,
            encrypt_to,
            parent,
            blocks_key,
        };
        return planning::backup(inventory, observed, &request);
    };
    let mut growth = forecast::Growth::default();
    (0..keys).for_each(|key| growth.add(&Default::default(), &key.to_be_bytes(), MIB, 0));
    let from = Restoration { records: keys, ..crate::backup::records("digest") };
    let request = LiveRestoreRequest::new(
        operation,
        cluster,
        LiveRestoration { from, keys: Vec::new(), as_namespace: None, planned_at_ms: 1 },
        Default::default(),
        (name, directory),
        encrypt_to,
        Vec::new(),
    );
    planning::restore_live(inventory, observed, &request, growth)
}

/// A plan, and the inventory that its steps use.
type Planned = Result<(Inventory, Plan), PlanRefusals>;

impl World {
    /// Runs a command, and checks that its plan announced everything that got worse.
    pub fn run(&mut self, command: Command<'_>) -> Result<Outcome, Violation> {
        self.history.push(format!("{}   [{}]", command.line, versions(command.release).release));
        let mut outcome = self.run_plan(command)?;
        // `recover` first stops the survivors with a plan of its own.
        if command.verb() == "recover" && matches!(outcome, Outcome::Done) && self.running.is_empty() {
            outcome = self.run_plan(command)?;
        }
        Ok(outcome)
    }

    fn run_plan(&mut self, command: Command<'_>) -> Result<Outcome, Violation> {
        let observed = self.observe();
        let (inventory, plan) = match self.plan(&self.inventory.clone(), &observed, command) {
            Ok(planned) => planned,
            Err(refused) => {
                self.history.push(format!("    refused: {refused}"));
                self.outcomes.push(format!("{} refused", command.verb()));
                return Ok(Outcome::Refused(refused.problem("").advice));
            }
        };
        self.history.extend(plan.impact.iter().map(|line| format!("    impact: {line}")));
        let predicted = forecast::assess_after(&inventory, &observed, &plan, &name());
        self.inventory = inventory;
        let mut watch = claims::Watch::new(self, &plan, command);
        let failure = self.carry_out_steps(&plan, command, &mut watch)?;
        self.settle();
        if failure.is_none() {
            self.record(&plan);
        }
        watch.finish(self, failure.as_deref(), &predicted)?;
        self.history.extend(failure.iter().map(|reason| format!("    stopped: {reason}")));
        self.outcomes.push(format!(
            "{} {}",
            command.verb(),
            if failure.is_none() { "done" } else { "stopped" }
        ));
        Ok(if failure.is_none() { Outcome::Done } else { Outcome::Stopped })
    }

    /// Carries out the steps, and returns the reason if they stop early. Within a phase, the hosts advance in
    /// turns, so that their restarts overlap.
    fn carry_out_steps(
        &mut self,
        plan: &Plan,
        command: Command<'_>,
        watch: &mut claims::Watch<'_>,
    ) -> Result<Option<String>, Violation> {
        let mut done = BTreeSet::new();
        let mut recheck = forecast::Recheck::new(plan, &done);
        // Nothing interferes here, so the checks of the running plan must agree with the planner's.
        let needless = |refused| format!("recheck: a needless refusal: {refused}");
        if !recheck.hosts(&self.inventory).is_empty() {
            recheck.check_start(&self.inventory, &self.observe(), &done).map_err(needless)?;
        }
        for phase in plan.steps.chunk_by(|one, next| one.phase == next.phase) {
            let hosts: Vec<&[Step]> = phase.chunk_by(|one, next| one.host == next.host).collect();
            for step in
                (0..phase.len()).flat_map(|round| hosts.iter().filter_map(move |steps| steps.get(round)))
            {
                if command.dies_after == Some(done.len()) {
                    return Ok(Some("the shell died".into()));
                }
                let begins = |turn: &&forecast::Turn| {
                    turn.actions.contains(&step.number) && turn.actions.is_disjoint(&done)
                };
                if let Some(turn) = recheck.turn_of(step).filter(begins) {
                    recheck.check_turn(turn, &self.inventory, &self.observe(), &done).map_err(needless)?;
                }
                done.insert(step.number);
                if let Err(reason) = self.carry_out(step) {
                    return Ok(Some(format!("{}: {reason}", step.action.words())));
                }
                watch.step(self, step)?;
            }
        }
        Ok(None)
    }

    fn record(&mut self, plan: &Plan) {
        let left = plan.leaves.iter().filter_map(|node| node.to_string().rsplit('-').next()?.parse().ok());
        let mut inventory = edit::remove_members(&self.inventory, &name(), &Vec::from_iter(left)).inventory;
        inventory = edit::record_deployed(&inventory, &plan.recorded(RecordedFact::Deployed)).inventory;
        if plan.command.starts_with("destroy") {
            inventory = edit::forget_deployed(&inventory, &inventory.servers_of(&name())).inventory;
        } else if self.meta.ring().is_some_and(|ring| ring.cluster == inventory.clusters[&name()].id) {
            inventory = edit::record_founded(&inventory, &name()).inventory;
        }
        self.inventory = inventory;
    }

    fn lock(&mut self) -> Lock {
        Lock { id: OperationId::of_speaking_holder(self.uuid()), holder: "ann@admin1".into() }
    }

    /// Plans a command with any inventory, including that of another cluster on the same hosts.
    pub fn plan(&mut self, inventory: &Inventory, observed: &ObservedState, command: Command<'_>) -> Planned {
        let (operation, target, cluster) = (operation(command.line), command.target(), name());
        let (allow_no_quorum, allow_silent) =
            (command.has("--allow-no-quorum"), command.has("--allow-silent"));
        let plan = match command.verb() {
            "start" => {
                planning::start(inventory, observed, &StartRequest { operation, target }, &Default::default())
            }
            "stop" => planning::stop(
                inventory,
                observed,
                &StopRequest { operation, target, allow_silent, allow_no_quorum },
            ),
            "restart" => {
                let (rolling, at_once) =
                    (command.has("--rolling"), *command.values("--at-once").first().unwrap_or(&1));
                planning::restart(
                    inventory,
                    observed,
                    &RestartRequest { operation, target, rolling, at_once, allow_no_quorum },
                )
            }
            "maintenance" => {
                let action = if command.has("run") {
                    MaintenanceAction::Rolling { program: Vec::new(), reboots: false, limit_s: 1 }
                } else {
                    MaintenanceAction::Enter { allow_silent }
                };
                let hosts = BTreeSet::from_iter(command.values("--host"));
                planning::maintenance(inventory, observed, &MaintenanceRequest { operation, hosts, action })
            }
            "deploy" => {
                let (program, config_only) = (program(command.release), command.has("--config-only"));
                planning::deploy(
                    inventory,
                    observed,
                    &changed!(crate::lab::deploy_request(), operation, program, config_only),
                )
            }
            "upgrade" => {
                let to = match command.values::<String>("--to").pop() {
                    _ if command.has("--rollback") => UpgradeTarget::Before,
                    Some(digest) => UpgradeTarget::Kept { digest },
                    None => UpgradeTarget::Program {
                        program: program(command.release),
                        versions: versions(command.release),
                    },
                };
                upgrade(
                    inventory,
                    observed,
                    &UpgradeRequest { operation, cluster, to, without_slaves: false, allow_silent },
                )
            }
            "launch" => {
                let (base, program, authorities) =
                    (inventory.generation, program(command.release), authorities());
                let request = LaunchRequest::new(operation, cluster, base, program, authorities);
                planning::launch(inventory, observed, &request, Default::default(), &Default::default())
            }
            "check" => {
                let hosts = self.hosts.keys().cloned().collect();
                let fence = planning::fence_removed(inventory, observed, &operation, &hosts);
                Ok(if fence.is_empty() {
                    planning::remove_leftovers(inventory, observed, &operation, &hosts)
                } else {
                    fence
                })
            }
            "tls" => {
                let request =
                    RotateRequest { operation, cluster, authorities: authorities(), ca: command.has("--ca") };
                planning::rotate(inventory, observed, &request)
            }
            "backup" | "restore" => plan_copy(inventory, observed, command),
            "apply" if command.has("FILE") => return self.plan_description(inventory, observed, command),
            "apply" => {
                let (clusters, authorities) = (vec![cluster], authorities());
                let request =
                    ApplyRequest { operation, clusters, authorities, allow_silent, allow_no_quorum };
                planning::apply(inventory, observed, &request, &self.lock())
            }
            "destroy" => {
                let target = DestroyTarget::Cluster { name: cluster, with_slaves: false };
                planning::destroy(
                    inventory,
                    observed,
                    &DestroyRequest { operation, target, with_roots: false },
                    false,
                )
            }
            "ring" => {
                let args = [
                    ("servicein", RingSubcommand::ServiceIn),
                    ("serviceout", RingSubcommand::ServiceOut),
                    ("abortmerge", RingSubcommand::AbortMerge),
                    ("merge", RingSubcommand::Merge),
                ];
                let word = args.into_iter().find(|(word, _)| command.has(word)).unwrap().1;
                let (base, numbers, lock) = (inventory.generation, command.numbers(), self.lock());
                planning::ring(
                    inventory,
                    observed,
                    &RingRequest { operation, cluster, base, word, numbers, lock, take_over: false },
                )
            }
            "recover" => return self.plan_recovery(inventory, observed, command),
            _ => return self.plan_members(inventory, observed, command),
        };
        Ok((inventory.clone(), plan?))
    }

    /// Plans `apply` with a description that adds the command's addresses and omits its numbers.
    fn plan_description(
        &mut self,
        before: &Inventory,
        observed: &ObservedState,
        command: Command<'_>,
    ) -> Planned {
        let inventory =
            edit::add_members(before, &name(), &command.addresses(), &mut || self.uuid()).unwrap().inventory;
        let listed =
            inventory.clusters[&name()].servers.iter().filter(|it| !command.numbers().contains(&it.number));
        let request = ConvergeRequest {
            operation: operation(command.line),
            lock: self.lock(),
            cluster: name(),
            servers: listed.map(|server| server.address.clone()).collect(),
            retired: Vec::new(),
            base: before.generation,
            program: program(command.release),
            authorities: authorities(),
            allow_silent: command.has("--allow-silent"),
            allow_no_tolerance: command.has("--allow-no-tolerance"),
        };
        let plan = planning::converge(&inventory, observed, &request)?;
        Ok((inventory, plan))
    }

    fn plan_members(
        &mut self,
        before: &Inventory,
        observed: &ObservedState,
        command: Command<'_>,
    ) -> Planned {
        let (mut added, mut leave) = (command.addresses(), command.numbers());
        if command.verb() == "attach" {
            command.target().nodes(before)?;
            added = leave
                .drain(..)
                .map(|number| before.server(&name(), number).unwrap().address.clone())
                .collect();
        } else if command.verb() == "rescue" {
            let (cluster, number, holder) = (name(), leave[0], self.lock().holder);
            let request = RescueRequest { cluster, number, port: None, allow_undamaged: false, holder };
            added.extend(planning::rescue(before, observed, &request)?.address);
        }
        let edited = (!added.is_empty())
            .then(|| edit::add_members(before, &name(), &added, &mut || self.uuid()).unwrap());
        let inventory = edited.map_or(before.clone(), |edited| edited.inventory);
        let joining =
            inventory.clusters[&name()].servers.iter().filter(|server| added.contains(&server.address));
        let request = MembersRequest {
            operation: operation(command.line),
            lock: self.lock(),
            cluster: name(),
            come: joining.map(|server| server.number).collect(),
            leave,
            is_detached: command.verb() == "detach",
            base: before.generation,
            program: program(command.release),
            authorities: authorities(),
            allow_no_tolerance: command.has("--allow-no-tolerance"),
        };
        let (plan, _) = planning::change_members(&inventory, observed, &request)?;
        Ok((inventory, plan))
    }

    fn plan_recovery(
        &mut self,
        before: &Inventory,
        observed: &ObservedState,
        command: Command<'_>,
    ) -> Planned {
        let (operation, lost) = (operation(command.line), BTreeSet::from_iter(command.values("--lost")));
        let left = planning::survivors(before, observed, &name(), &lost, command.has("--allow-serving"))?;
        if !left.running.is_empty() {
            return Ok((
                before.clone(),
                planning::stop_survivors(before, observed, &operation, &name(), &left),
            ));
        }
        let read =
            left.stopped.into_iter().filter_map(|(number, at)| Some((number, (at, self.salvaged(number)?))));
        let found = SalvageFindings { read: read.collect(), damaged: Default::default() };
        planning::check_found(&name(), &found)?;
        let old = before.clusters[&name()].clone();
        let read = old.servers.iter().filter(|server| found.read.contains_key(&server.number));
        let wanted =
            RecoverCluster { name: name(), servers: read.map(|server| server.address.clone()).collect() };
        let inventory = edit::recover_cluster(before, &wanted, &mut || self.uuid()).unwrap().inventory;
        let request = RecoverRequest {
            newer: None,
            operation,
            cluster: name(),
            base: before.generation,
            program: program(command.release),
            old,
            found,
            backup: "left".into(),
            directory: "/backups/left".into(),
            time_of: |ms| ms.to_string(),
        };
        let plan = planning::recover(&inventory, observed, &request)?;
        Ok((inventory, plan))
    }

    fn salvaged(&self, number: MemberNo) -> Option<SalvagedServer> {
        let member = self.members().iter().find(|member| member.number == number)?;
        let replica = |voters: &[_]| SalvagedReplica {
            end: LogPosition { term: 1, index: 1 },
            voters: vec![voters.iter().copied().collect()],
        };
        let held = self.tablets().iter().filter(|place| place.voters.contains(&member.node_id));
        let tablets = held.map(|place| SalvagedTablet {
            tablet: place.tablet,
            slots: SlotRange { first: place.first_slot, last: place.last_slot },
            replica: replica(&place.voters),
            clock_ms: 1,
            records: 1,
            split_from: None,
        });
        Some(SalvagedServer {
            cluster_id: self.meta.cluster()?,
            node_id: member.node_id,
            node_uuid: member.uuid,
            is_put_back: false,
            meta: Some(replica(&self.meta_voters)),
            tablets: tablets.collect(),
        })
    }
}
