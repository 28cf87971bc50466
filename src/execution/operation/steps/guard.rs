//! Lets a step stop or delete a server only if that is safe now. The decisions come from [`Recheck`]. This
//! file observes the hosts, asks for the cluster's leave and waits.
//!
//! *Invariant:* a turn begins only after a recent check, whose observation began after the leave was granted.
//!
//! *Invariant:* a turn that has begun is not refused, because its stopped servers would then stay down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::forecast::{Leave, Recheck, Turn};
use dkc_inventory::planning::{Plan, PlanRefusals, Step};
use dkc_inventory::ring_facts::RingFacts;
use dkc_platform::retry::Retry;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Execution;
use super::catch_up_wait::CatchUpWait;
use super::host::{StepError, pause};
use super::leave::LeaveAnswer;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope, observe_awaiting};

/// How long an observation counts as the present state.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the check after the question waits for a server to return before it refuses.
const START_WAIT_MAX: Duration = Duration::from_secs(2);
/// The same limit before a turn. It is longer, because the plan may have just restarted a server.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long to wait for another shell's leave. A dead shell loses it after half of this time.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(60);
/// After this many unanswered requests, the meta group counts as broken. It then grants no leave to any
/// operator, and the notices alone keep plans apart, so that a restart can repair it.
const UNANSWERED_MAX: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The safety checks of one run of a plan.
pub(crate) struct Guard<'a> {
    recheck: Recheck<'a>,
    scope: Scope,
    /// The hosts of the steps. One with a hung server answers late, and must still be able to stop it.
    awaited: BTreeSet<HostAddress>,
    /// It stays locked during a check, so the hosts of a turn share that check.
    state: tokio::sync::Mutex<GuardState>,
    /// The leaves that the plan holds or may hold.
    leaves: Mutex<BTreeMap<ClusterName, Leave>>,
}

#[derive(Default)]
struct GuardState {
    observed: ObservedState,
    observed_at: Option<Instant>,
    /// The hosts that have not answered since the start. Each would delay every check by a timeout, and the
    /// other servers report on their servers. So they are asked again only after a refusal.
    silent: BTreeSet<HostAddress>,
    /// The turn that has last passed its check.
    cleared: Option<Turn>,
    /// The steps of a turn that has begun, as far as they still have to stop or delete a server.
    unfinished: BTreeSet<u32>,
    has_refused: bool,
}

impl GuardState {
    fn note(&mut self, observed: ObservedState) {
        self.silent.retain(|host| observed.facts(host).is_none());
        (self.observed, self.observed_at) = (observed, Some(Instant::now()));
    }

    fn is_current(&self) -> bool {
        self.observed_at.is_some_and(|at| at.elapsed() < OBSERVATION_AGE_MAX)
    }
}

impl<'a> Guard<'a> {
    pub(super) fn new(recheck: Recheck<'a>, scope: Scope) -> Guard<'a> {
        Guard {
            recheck,
            scope,
            awaited: BTreeSet::new(),
            state: Default::default(),
            leaves: Mutex::default(),
        }
    }

    /// Checks the steps that are not in `done`. Call it after the operator has confirmed them.
    pub(crate) async fn check_start(
        session: &Session,
        inventory: &Inventory,
        plan: &'a Plan,
        done: &BTreeSet<u32>,
    ) -> Result<Guard<'a>, PlanRefusals> {
        let recheck = Recheck::new(plan, done);
        let scope = Scope {
            is_supervised: session.is_playground || session.store.is_supervised(),
            may_call_roll: true,
            down_limit: Some(session.settings.timeout.unwrap_or(DOWN_TIMEOUT)),
            ..Scope::of(recheck.hosts(inventory), session.timeout())
        };
        let mut guard = Guard::new(recheck, scope);
        if guard.scope.hosts.is_empty() {
            return Ok(guard);
        }
        guard.awaited = plan.steps.iter().map(|step| step.host.clone()).gather();
        let mut retry = Retry::within(START_WAIT_MAX, POLL_INTERVAL);
        let observed = loop {
            let observed =
                Box::pin(observe_awaiting(&session.fleet, inventory, &guard.scope, &guard.awaited)).await;
            match guard.recheck.check_start(inventory, &observed, done) {
                Err(_) if retry.pause().await => {}
                checked => break checked.map(|()| observed)?,
            }
        };
        // `note` removes the hosts that have answered.
        guard.state.get_mut().silent = &guard.scope.hosts - &guard.awaited;
        guard.state.get_mut().note(observed);
        Ok(guard)
    }

    /// Returns the leaves that need heartbeats.
    pub(super) fn leaves(&self) -> Vec<Leave> {
        self.leaves.lock().values().cloned().collect()
    }
}

impl Execution<'_> {
    /// Waits until the step may run, or refuses it. `done` returns the completed steps.
    pub(super) async fn admit(
        &self,
        step: &Step,
        done: impl FnOnce() -> BTreeSet<u32>,
        on_progress: &(dyn Fn(&str) + Send + Sync),
    ) -> Result<(), StepError> {
        let Some(turn) = self.guard.recheck.turn_of(step) else { return Ok(()) };
        let mut state = self.guard.state.lock().await;
        if state.has_refused {
            // Another host of the turn reports the refusal.
            return Err(StepError::Interrupted);
        }
        if !state.unfinished.is_empty() {
            return Ok(());
        }
        if state.cleared.as_ref() != Some(turn) || !state.is_current() {
            let cleared = Box::pin(self.clear(turn, &mut state, &done(), on_progress)).await;
            state.has_refused = cleared.is_err();
            cleared?;
            state.cleared = Some(turn.clone());
        }
        if turn.actions.contains(&step.number) {
            (state.unfinished, state.observed_at) = (turn.actions.clone(), None);
        }
        Ok(())
    }

    /// Returns once the turn has its leaves and has passed a check.
    async fn clear(
        &self,
        turn: &Turn,
        state: &mut GuardState,
        done: &BTreeSet<u32>,
        on_progress: &(dyn Fn(&str) + Send + Sync),
    ) -> Result<(), StepError> {
        let (mut leave_wait, mut turn_wait) = (Retry::within(LEAVE_WAIT_MAX, POLL_INTERVAL), None);
        let (mut settled, mut unanswered) = (BTreeSet::new(), 0);
        let mut is_current = state.is_current();
        let mut copies = CatchUpWait::new();
        while !self.interrupt.is_requested() {
            let leaves = self.guard.recheck.check_turn(turn, self.inventory, &state.observed, done);
            // All shells ask in the same order, so two plans never wait for each other.
            match leaves.map(|leaves| leaves.into_iter().find(|leave| !settled.contains(&leave.cluster))) {
                // An old observation is good enough to find the servers to ask.
                Ok(Some(leave)) => {
                    self.guard.leaves.lock().insert(leave.cluster.clone(), leave.clone());
                    match self.servers(&leave.endpoints).ask_leave(&leave).await {
                        LeaveAnswer::Noticed | LeaveAnswer::Unknown if unanswered + 1 < UNANSWERED_MAX => {
                            unanswered += 1
                        }
                        LeaveAnswer::Granted | LeaveAnswer::Noticed => {
                            settled.insert(leave.cluster);
                            unanswered = 0;
                        }
                        LeaveAnswer::Unknown => return Err(StepError::Unsafe(leave.unanswered().into())),
                        LeaveAnswer::Denied(reply) if leave_wait.is_late() => {
                            return Err(StepError::Unsafe(leave.denied(&reply).into()));
                        }
                        LeaveAnswer::Denied(_) => {
                            on_progress(&format!(
                                "waiting: another operator is stopping a server of {}",
                                leave.cluster
                            ));
                            pause(&mut leave_wait, self.interrupt, 1).await?;
                        }
                    }
                }
                _ if !is_current => {}
                Ok(None) => return Ok(()),
                Err(refusals) => {
                    // A server that this plan has restarted may need a copy.
                    if copies.progress(&self.rings_of(turn, &state.observed)).is_some() {
                        turn_wait = None;
                    }
                    let wait = turn_wait.get_or_insert_with(|| Retry::within(TURN_WAIT_MAX, POLL_INTERVAL));
                    if wait.is_late() {
                        return Err(StepError::Unsafe(refusals));
                    }
                    on_progress(&format!("waiting: {refusals}"));
                    pause(wait, self.interrupt, 1).await?;
                }
            }
            let all = &self.guard.scope;
            let hosts = if turn_wait.is_some() { all.hosts.clone() } else { &all.hosts - &state.silent };
            let scope = Scope { hosts, on_view: None, ..*all };
            state.note(observe_awaiting(self.fleet, self.inventory, &scope, &self.guard.awaited).await);
            is_current = true;
        }
        Err(StepError::Interrupted)
    }

    fn rings_of<'o>(&self, turn: &Turn, observed: &'o ObservedState) -> Vec<RingFacts<'o>> {
        let steps = self.plan.steps.iter().filter(|step| turn.actions.contains(&step.number));
        let clusters: BTreeSet<&ClusterName> =
            steps.filter_map(|step| Some(step.node.as_ref()?.cluster())).gather();
        clusters.into_iter().filter_map(|name| RingFacts::of(self.inventory, observed, name)).collect()
    }

    /// Ends the leaves after the last stop of a turn. Call it before the journal records the step, so that
    /// `resume` repeats it if the shell is killed.
    pub(super) async fn note_completed(&self, step: &Step) {
        if self.guard.recheck.turn_of(step).is_some_and(|turn| turn.actions.contains(&step.number)) {
            let mut state = self.guard.state.lock().await;
            if state.unfinished.remove(&step.number) && state.unfinished.is_empty() {
                self.end_leaves().await;
            }
        }
    }

    /// A leave that does not end now is retried when the plan ends. After that, it counts as abandoned.
    pub(super) async fn end_leaves(&self) {
        for leave in self.guard.leaves() {
            if self.servers(&leave.endpoints).end_leave(&leave).await {
                self.guard.leaves.lock().remove(&leave.cluster);
            }
        }
    }
}
