//! Implements blocking pops and blocking stream reads. A client that finds nothing joins a wait queue on the
//! leader (`runtime/services/src/wait_queues.rs`). When the leader wakes it, the slave sends the pop. Of
//! many clients with the same keys, only the earliest stay in that queue (see `waiters.rs`). Keys in several
//! slots can have several leaders (see `leader_queues.rs`).
//!
//! *Invariant:* a stopping pair or a disconnect cancels only a read or a wait, never a pop.

use std::time::Duration;

use dkc_kv::channels::{Wait, WaitReply};
use dkc_kv::operation::stream::StreamId;
use dkc_kv::operation::{Act, CompoundAct, KeyAct, ListAct, StreamAct};
use dkc_kv::{Key, Operation, Operations, Reply, Value};
use dkc_platform::clock;
use dkc_resp::{BlockingCommand, write_error};
use dkc_router::RouteError;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Resp;
use super::answer::unpack_reply;
use super::leader_queues::LeaderQueues;
use super::look_ahead::{Pops, is_empty_reply};
use super::waiters::Waiter;
use crate::output::Output;
use crate::timeouts::WaitState;

/// How often a blocked command checks for an element if the leader refuses to put it in a wait queue.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the rights of an ACL user are checked while its client waits without polling the leader.
const RIGHTS_INTERVAL: Duration = Duration::from_secs(1);
/// A blocking `XREADGROUP` that would find nothing still gets a log entry if its consumer is new, or was not
/// seen for this long. That keeps the consumer's idle time low without an entry for each call.
const CONSUMER_REFRESH_MS: u64 = 10_000;

// A new blocking command may reuse an action, so exhaustive matches on actions would not notice it.
const _: () = {
    let mut rest = dkc_resp::COMMANDS;
    while let [row, later @ ..] = rest {
        match row.name.as_bytes() {
            b"blmove" | b"blmpop" | b"blpop" | b"brpop" | b"brpoplpush" | b"bzmpop" | b"bzpopmax"
            | b"bzpopmin" | b"xread" | b"xreadgroup" => {}
            _ => assert!(!row.may_block(), "adapt `readiness_checks` and `may_have_element`, then this list"),
        }
        rest = later;
    }
};

/// The deadline and the stream positions of a blocked command. After a restart in place, the new program
/// parses the command again and continues the wait from these values.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct WaitProgress {
    /// The time of day at which the wait ends.
    until_ms: Option<u64>,
    /// The ids after which an `XREAD` waits, with `$` and `+` resolved.
    after: Option<Vec<Option<StreamId>>>,
}

impl WaitProgress {
    fn of(operation: &Operation, until: Option<Instant>) -> WaitProgress {
        let left_ms = until.map(|until| until.saturating_duration_since(Instant::now()).as_millis() as u64);
        let after = match &operation.act {
            Act::Stream(StreamAct::Read { after, .. }) => Some(after.clone()),
            _ => None,
        };
        WaitProgress { until_ms: left_ms.map(|left_ms| clock::now_ms().saturating_add(left_ms)), after }
    }

    pub(crate) fn apply_to(&self, blocking: &mut BlockingCommand) {
        blocking.timeout_ms = self.until_ms.map(|until_ms| until_ms.saturating_sub(clock::now_ms()));
        wait_for_new_entries(&mut blocking.operation);
        if let Act::Stream(StreamAct::Read { after, .. }) = &mut blocking.operation.act
            && let Some(resolved) = &self.after
        {
            after.clone_from(resolved);
        }
    }
}

impl Resp {
    pub(super) async fn block(
        &mut self,
        mut blocking: BlockingCommand,
        wait_state: &WaitState,
        output: &mut Output,
    ) {
        let until = blocking.timeout_ms.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));

        let with_last_entries = wait_for_new_entries(&mut blocking.operation);
        // Fetch the keys before `$` is resolved. Otherwise the entries of a fetched stream would count as
        // new.
        if let Some(upstream) = &self.service.upstream {
            let command = Operations::one(self.namespace.clone(), blocking.operation.clone()).into_command();
            if let Some(error) = upstream.prepare(&[&command]).await.into_iter().find_map(Result::err) {
                return self.fail(&error, output);
            }
        }
        if let Err(error) = self.resolve_last_ids(&mut blocking.operation).await {
            return self.fail(&error, output);
        }
        if let Some((_, progress)) = self.blocked.as_deref_mut() {
            *progress = WaitProgress::of(&blocking.operation, until);
        }
        if let Some(read) = with_last_entries {
            let outcome =
                self.write_through(Operations::one(self.namespace.clone(), read).into_command()).await;
            if !matches!(&outcome, Ok(Reply::Value(value)) if is_empty_reply(value)) {
                return self.write_command_outcome(outcome, output);
            }
        }
        let service = self.service.clone();
        let (checks, (unblock, mut unblocked)) = (readiness_checks(&blocking.operation), oneshot::channel());
        let (mut unblock, mut ticket, mut blocked) = (Some(unblock), None, None);
        let rights = |resp: &Resp| resp.user.as_ref().map(|(_, user)| user.rights());
        let allowed_by = rights(self);
        wait_state.set_idle(true);
        let mut is_turn = std::mem::take(&mut self.has_popped_at_once)
            || self.may_have_element(&blocking.operation, &checks).await;
        wait_state.set_idle(false);
        if is_turn {
            self.follow_move();
            match self.pop_together(&blocking.operation, output).await {
                Pops::Answered => {
                    self.has_popped_at_once = true;
                    return;
                }
                Pops::Empty => is_turn = false,
                Pops::NotTried => {}
            }
        }
        let mut waiter: Option<Waiter<'_>> = None;
        let mut queues = LeaderQueues::new(service.clone());
        loop {
            self.follow_move();
            if is_turn {
                let pop = Operations::one(self.namespace.clone(), blocking.operation.clone());
                let outcome = self.write_through(pop.into_command()).await;
                if !matches!(&outcome, Ok(Reply::Value(value)) if is_empty_reply(value)) {
                    self.has_popped_at_once = blocked.is_none() && outcome.is_ok();
                    return self.write_command_outcome(outcome, output);
                }
            }
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if left == Some(Duration::ZERO) {
                return self.write(&blocking.nothing, output);
            }
            blocked.get_or_insert_with(|| {
                self.client.shown.lock().unblock = unblock.take();
                service.traffic.count_blocked()
            });
            if waiter.is_none()
                && let Some(ticket) = ticket
            {
                waiter = service.common.waiters.enter(&self.namespace, &checks, (ticket, self.client.id));
            }
            let wait =
                Wait { ticket, looks: checks.clone(), left_ms: left.map(|left| left.as_millis() as u64 + 1) };
            wait_state.set_idle(true);
            let woken = tokio::select! {
                biased;
                is_error = &mut unblocked => Err(is_error == Ok(true)),
                turn = self.wait_in_queue(&mut queues, &blocking.operation, wait, waiter.as_ref()) => Ok(turn),
            };
            wait_state.set_idle(false);
            match woken {
                Ok(Ok(wait_reply)) => (ticket, is_turn) = wait_reply,
                Ok(Err(error)) => return self.fail(&error, output),
                Err(true) => {
                    return write_error(output.buffer(), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
                }
                Err(false) => return self.write(&blocking.nothing, output),
            }
            if !self.renew_user().await || rights(self) != allowed_by {
                return write_error(output.buffer(), "UNBLOCKED the rights of this user have changed");
            }
        }
    }

    /// Waits in the leader's wait queue for a limited time. Returns the ticket with which the client keeps
    /// its place in the queue in the next call, and whether to attempt the pop now. A `waiter` that is not
    /// at the front waits in the slave instead.
    async fn wait_in_queue(
        &self,
        queues: &mut LeaderQueues,
        pop: &Operation,
        wait: Wait,
        waiter: Option<&Waiter<'_>>,
    ) -> Result<(Option<u64>, bool), RouteError> {
        if let Some(waiter) = waiter
            && !waiter.is_at_front()
        {
            let left = wait.left_ms.map_or(Duration::MAX, Duration::from_millis);
            let limit = if self.user.is_some() { left.min(RIGHTS_INTERVAL) } else { left };
            let _ = tokio::time::timeout(limit, waiter.until_at_front()).await;
            return Ok((wait.ticket, false));
        }
        let ticket = wait.ticket;
        match queues.wait(&self.namespace, wait).await {
            Ok(Reply::Value(Value::Text(wait_reply))) => {
                let WaitReply { ticket, has_come } = unpack_reply(&wait_reply, "turn")?;
                Ok((Some(ticket), has_come))
            }
            Err(error) if error.moved().is_some() => Ok((ticket, false)),
            Ok(_) | Err(RouteError::Refused(_)) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok((None, self.may_have_element(pop, &readiness_checks(pop)).await))
            }
            Err(error) => Err(error),
        }
    }

    /// Replaces each `$` in `XREAD` with the stream's last id at the start of the wait.
    async fn resolve_last_ids(&self, operation: &mut Operation) -> Result<(), RouteError> {
        let Act::Stream(StreamAct::Read { others, after, .. }) = &mut operation.act else { return Ok(()) };
        if !after.contains(&None) {
            return Ok(());
        }
        let check = Operation {
            key: operation.key.clone(),
            act: Act::Stream(StreamAct::LastIds { others: others.clone() }),
        };
        // If a key has the wrong type, the read itself reports that later.
        if let Reply::Value(Value::Text(ends)) =
            self.service.router.execute(Operations::one(self.namespace.clone(), check).into_command()).await?
        {
            let ends: Vec<StreamId> = unpack_reply(&ends, "ends of streams")?;
            after.iter_mut().zip(ends).for_each(|(after, end)| *after = after.or(Some(end)));
        }
        Ok(())
    }

    /// Checks with a read, which costs no log entry, whether the pop could succeed. In doubt it returns true
    /// and lets the pop decide. The result only decides whether to try the pop now or to wait, because an
    /// element may arrive right after the read.
    async fn may_have_element(&self, pop: &Operation, checks: &[Operation]) -> bool {
        match &pop.act {
            // A pop across slots needs no log entry if it changes nothing.
            _ if !self.is_in_one_slot(pop.keys()) => return true,
            Act::Stream(StreamAct::ReadGroup { after, .. }) if after.iter().all(Option::is_none) => {}
            Act::Stream(_) => return true,
            _ => {}
        }
        let key = Key { namespace: self.namespace.clone(), bytes: pop.key.clone() };
        let mut all = checks.to_vec();
        if let Act::Stream(StreamAct::ReadGroup { reader, .. }) = &pop.act {
            let (group, consumer) = (**reader).clone();
            let since_ms = clock::of_servers::now_ms().saturating_sub(CONSUMER_REFRESH_MS);
            let act = Act::from(CompoundAct::IsConsumerUnseen { group, consumer, since_ms });
            all.extend(pop.keys().map(|key| Operation { key: key.clone(), act: act.clone() }));
        }
        let check = Operations { key, watched: Some(Vec::new()), all }.into_command();
        !matches!(self.service.router.execute(check).await, Ok(Reply::Value(Value::Array(all))) if all.iter().all(is_empty_reply))
    }
}

/// Replaces each `+` (the last entry) in `XREAD` with `$` (only new entries), because the client waits only
/// if those streams are empty. Returns the original operation if it has a `+`. The caller must try that once
/// before it waits, but after `resolve_last_ids` has resolved `$`, so that no entry is missed in between.
fn wait_for_new_entries(operation: &mut Operation) -> Option<Operation> {
    let Some(CompoundAct::ReadStreams { others, starts, count }) = operation.act.as_compound() else {
        return None;
    };
    let after = starts.iter().map(|start| start.waits_after()).collect();
    let act = StreamAct::Read { others: others.clone(), after, count: *count }.into();
    Some(Operation { key: operation.key.clone(), act: std::mem::replace(&mut operation.act, act) })
}

/// Returns one read for each source key of a pop, which tests whether that key has an element.
fn readiness_checks(pop: &Operation) -> Vec<Operation> {
    let act = |place: usize| match &pop.act {
        Act::Stream(StreamAct::ReadGroup { reader, .. }) => {
            Act::Stream(StreamAct::HasUndelivered { others: Vec::new(), group: reader.0.clone() })
        }
        Act::Stream(StreamAct::Read { after, .. }) => {
            Act::Stream(StreamAct::Read { others: Vec::new(), after: vec![after[place]], count: 1 })
        }
        _ => Act::Key(KeyAct::Exists { others: Vec::new() }),
    };
    let sources = if matches!(pop.act, Act::List(ListAct::Move { .. })) { 1 } else { usize::MAX };
    pop.keys()
        .take(sources)
        .enumerate()
        .map(|(place, key)| Operation { key: key.clone(), act: act(place) })
        .collect()
}
