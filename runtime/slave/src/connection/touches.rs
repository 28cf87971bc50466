//! Reserves memory for the reply of a get-and-touch before the command runs. The reply cannot be read again
//! afterwards, because the touch may have expired the record or another client may have replaced it.
//!
//! The slave first reads the length of each value. The commands run with their batch as long as their values
//! total at most `REPLY_BOUNDED_MAX_BYTES` and memory is free. The others are *postponed*: they get the
//! outcome `NoRoom` without having run, and `large_replies.rs` runs them once it has reserved memory.

use dkc_cluster::wire::REPLY_BOUNDED_MAX_BYTES;
use dkc_kv::operation::{Act, StringAct};
use dkc_kv::{Command, Key, Operation, Operations, Read, Reply, Value, Write};
use dkc_router::{Call, RouteError};

use super::Connection;
use crate::protocol::{Outcome, Protocol};

/// Returns whether the call is a get-and-touch for whose reply no memory is reserved yet, so that the length
/// of its value must be read first.
pub(super) fn needs_size(call: &Call) -> bool {
    key_of(call).is_some()
}

fn key_of(call: &Call) -> Option<&Key> {
    match &call.command {
        Command::Write(Write::GetAndTouch { key, .. }) if call.reply_is_bounded => Some(key),
        _ => None,
    }
}

fn length_call(key: &Key) -> Call {
    let operation = Operation { key: key.bytes.clone(), act: Act::String(StringAct::Length) };
    Command::Read(Read::Operations(Box::new(Operations::one(key.namespace.clone(), operation)))).into()
}

/// Executes the calls. A get-and-touch with a large value is not executed, and gets the outcome `NoRoom`.
pub(super) async fn execute_calls<P: Protocol>(
    connection: &Connection<'_, P>,
    calls: Vec<Call>,
) -> Vec<Outcome> {
    let reads = calls.iter().filter_map(key_of).map(length_call).collect();
    let mut lengths = connection.service.router.execute_all(reads).await.into_iter();
    let mut left_bytes = REPLY_BOUNDED_MAX_BYTES;
    let mut reserve = |length: Outcome| {
        // A key of another type has no length, and its reply is a short error.
        let Reply::Value(Value::Integer(bytes)) = length? else { return Ok(()) };
        let bytes = usize::try_from(bytes).unwrap_or(0);
        if bytes > left_bytes || !connection.share.try_take(bytes) {
            return Err(RouteError::NoRoom { bytes });
        }
        left_bytes -= bytes;
        Ok(())
    };
    let (mut running, mut errors) = (Vec::new(), Vec::new());
    for mut call in calls {
        let mut error = None;
        if needs_size(&call) {
            error = reserve(lengths.next().expect("one for each get-and-touch")).err();
            // Ask for the whole value even if it has grown since its length was read, because the command
            // cannot be repeated.
            call.reply_is_bounded = false;
        }
        running.extend(error.is_none().then_some(call));
        errors.push(error);
    }
    let outcomes = if running.is_empty() { Vec::new() } else { connection.route(running).await };
    let mut outcomes = outcomes.into_iter();
    let outcome = |error: Option<RouteError>| match error {
        Some(error) => Err(error),
        None => outcomes.next().expect("one for each call that ran"),
    };
    errors.into_iter().map(outcome).collect()
}
