//! Blocking pops and reads of streams. The slave polls until there is an element, and then pops it with one
//! log entry. Waiting clients are not served in order of arrival.

use std::time::Duration;

use dkc_core::kv::codec::unpack;
use dkc_core::kv::operation::stream::StreamId;
use dkc_core::kv::operation::{Act, KeyAct, StreamAct};
use dkc_core::kv::{Operation, Operations, Reply, Value};
use dkc_core::resp::Blocking;
use tokio::time::Instant;

use super::{Resp, as_command};
use crate::router::RouteError;
use crate::slave::output::Output;

/// Pause before the second poll; it doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(32);

impl Resp {
    pub(super) async fn block(&mut self, mut blocking: Blocking, output: &mut Output) {
        if !self.is_in_one_slot(blocking.operation.keys()) {
            return dkc_core::resp::write_error(output.buffer(), self.cross_slot());
        }
        let until = blocking.timeout_ms.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));
        let mut pause = PAUSE_MIN;
        if let Err(error) = self.fix_ends(&mut blocking.operation).await {
            return self.fail(&error, output);
        }
        let pop = as_command(Operations::one(self.namespace.clone(), blocking.operation.clone()));
        if let Some(upstream) = &self.service.upstream
            && let Some(error) = upstream.prepare(&[&pop]).await.into_iter().find_map(Result::err)
        {
            return self.fail(&error, output);
        }
        let service = self.service.clone();
        let _blocked = service.traffic.blocking();
        loop {
            if self.may_have_element(&blocking.operation).await {
                let outcome = self.write_through(pop.clone()).await;
                let is_nothing =
                    matches!(outcome, Ok(Reply::Value(Value::Nil | Value::NilArray | Value::Integer(0))));
                if !is_nothing {
                    return self.tell_outcome(outcome, output);
                }
            }
            let now = Instant::now();
            if until.is_some_and(|until| until <= now) {
                return self.write(&blocking.nothing, output);
            }
            tokio::time::sleep_until(until.map_or(now + pause, |until| until.min(now + pause))).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// `$` is the end of a stream when the wait begins.
    async fn fix_ends(&self, operation: &mut Operation) -> Result<(), RouteError> {
        let Act::Stream(StreamAct::Read { others, after, .. }) = &mut operation.act else { return Ok(()) };
        if !after.contains(&None) {
            return Ok(());
        }
        let look = Operation {
            key: operation.key.clone(),
            act: Act::Stream(StreamAct::LastIds { others: others.clone() }),
        };
        // A key of another type is for the read to tell.
        if let Reply::Value(Value::Text(ends)) =
            self.service.router.execute(as_command(Operations::one(self.namespace.clone(), look))).await?
        {
            let ends: Vec<StreamId> =
                unpack(&ends, "ends of streams").map_err(|bad| RouteError::Refused(bad.to_string()))?;
            after.iter_mut().zip(ends).for_each(|(after, end)| *after = after.or(Some(end)));
        }
        Ok(())
    }

    /// A read, which costs no log entry. Its answer is never told: an element may come right after it. What it cannot say the
    /// pop says.
    async fn may_have_element(&self, operation: &Operation) -> bool {
        let mut others: Vec<_> = operation.keys().skip(1).cloned().collect();
        // The destination of a move is not a source.
        if matches!(operation.act, Act::List(dkc_core::kv::operation::ListAct::Move { .. })) {
            others.clear();
        }
        let act = match &operation.act {
            Act::Stream(StreamAct::ReadGroup { after, reader, .. }) if after.iter().all(Option::is_none) => {
                Act::Stream(StreamAct::HasUndelivered { others, group: reader.0.clone() })
            }
            Act::Stream(_) => return true,
            _ => Act::Key(KeyAct::Exists { others }),
        };
        let look = Operation { key: operation.key.clone(), act };
        let look = as_command(Operations::one(self.namespace.clone(), look));
        !matches!(self.service.router.execute(look).await, Ok(Reply::Value(Value::Integer(0))))
    }
}
