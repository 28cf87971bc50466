//! Turns the problems that a backup node sees into messages for a webhook.

mod alerts;
mod http;
mod receiver;

pub(super) use self::alerts::Alerts;
pub(super) use self::http::{RequestError, request};
pub(super) use self::receiver::{Receiver, failure_signal};
