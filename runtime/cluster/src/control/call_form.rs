//! Encodes the control messages that have a second JSON form, the *call*:
//!
//! ```text
//! {"call":"first_start"}
//! {"reply":{"first_start":1798761600000}}
//! ```
//!
//! The enums here mirror the variants that [`ControlRequest`] and [`ControlReply`] skip, and serde builds the
//! real types from them. An error is always sent in the ordinary form.
//!
//! *Invariant:* the lists are closed. A new message gets the ordinary form.

use dkc_base::ids::TabletId;
use serde::{Deserialize, Serialize};

use super::crossings::{OversizedCall, PairCrossings};
use super::{Cause, ControlReply, ControlRequest, Figures, RestartProgress};
use crate::backup_node::Report;
use crate::layout::{LayoutReply, LayoutRequest};

/// The error for an unknown request in the ordinary form begins like this.
const UNKNOWN_CALL: &str = "invalid request: unknown variant";

#[derive(Serialize, Deserialize)]
#[serde(remote = "ControlRequest", rename_all = "snake_case")]
#[non_exhaustive]
enum RequestForm {
    Figures,
    FirstStart,
    Layout(LayoutRequest),
    Crossings,
    OversizedCalls,
    Restart,
    RestartProgress,
    BackupReport,
    BackupStartOver,
    SalvageCommits(Vec<TabletId>),
    SalvageResolve(Vec<String>),
    SalvageLinks(TabletId),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ControlReply", rename_all = "snake_case")]
#[non_exhaustive]
enum ReplyForm {
    Figures(Box<Figures>),
    FirstStart(u64),
    Layout(Box<LayoutReply>),
    Crossings(Vec<PairCrossings>),
    OversizedCalls(Vec<OversizedCall>),
    Restart(RestartProgress),
    BackupReport(Option<Box<Report>>),
    Commits(Vec<String>),
    Unresolved(Vec<TabletId>),
    Links(Vec<dkc_kv::layout::Link>),
}

/// The errors with which a node of 0.5.0 answers a call.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ErrorForm {
    Unknown,
    Failed(String),
}

/// Returns the value of `{"FIELD":VALUE}`.
fn value_of<'a>(field: &str, line: &'a str) -> Option<&'a str> {
    line.trim().strip_prefix("{\"")?.strip_prefix(field)?.strip_prefix("\":")?.strip_suffix('}')
}

fn wrap(field: &str, value: serde_json::Value) -> String {
    format!("{{\"{field}\":{value}}}")
}

pub(super) fn encode_request(request: &ControlRequest) -> Option<String> {
    Some(wrap("call", RequestForm::serialize(request, serde_json::value::Serializer).ok()?))
}

pub(super) fn encode_reply(reply: &ControlReply) -> Option<String> {
    Some(wrap("reply", ReplyForm::serialize(reply, serde_json::value::Serializer).ok()?))
}

/// Returns `None` if the line has the ordinary form.
pub(super) fn decode_request(line: &str) -> Option<serde_json::Result<ControlRequest>> {
    Some(RequestForm::deserialize(&mut serde_json::Deserializer::from_str(value_of("call", line)?)))
}

/// Returns `None` if the line has the ordinary form.
pub(super) fn decode_reply(line: &str) -> Option<serde_json::Result<ControlReply>> {
    let value = value_of("reply", line)?;
    Some(match serde_json::from_str(value) {
        Ok(ErrorForm::Unknown) => Ok(ControlReply::refusal_for(Cause::UnknownRequest, UNKNOWN_CALL)),
        Ok(ErrorForm::Failed(message)) => Ok(ControlReply::refusal(message)),
        Err(_) => ReplyForm::deserialize(&mut serde_json::Deserializer::from_str(value)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::layout_record;

    #[test]
    fn calls_and_replies_are_single_lines_of_json() {
        let request = ControlRequest::SalvageCommits(vec![TabletId(3)]);
        for (request, line) in [
            (request, r#"{"call":{"salvage_commits":[3]}}"#),
            (ControlRequest::Figures, r#"{"call":"figures"}"#),
        ] {
            assert_eq!(request.to_json().unwrap(), line);
            assert_eq!(ControlRequest::from_json(&format!("{line}\n")).unwrap(), request);
        }
        let line = r#"{"reply":{"first_start":5}}"#;
        assert_eq!(ControlReply::FirstStart(5).to_json().unwrap(), line);
        assert_eq!(ControlReply::from_json(line).unwrap(), ControlReply::FirstStart(5));
        assert!(decode_request(r#"{"do":"ring"}"#).is_none());
        assert!(decode_reply(r#"{"error":{"message":"invalid request"}}"#).is_none());
    }

    #[test]
    fn a_failed_call_is_an_error() {
        let reply = ControlReply::from_json(r#"{"reply":{"failed":"no room"}}"#);
        assert_eq!(reply.unwrap(), ControlReply::refusal("no room"));
    }

    #[test]
    fn a_server_that_does_not_know_the_call_is_not_taken_to_have_no_twins() {
        let reply = ControlReply::from_json(r#"{"reply":"unknown"}"#).unwrap();
        assert_eq!(layout_record(reply.into_layout()), Err(dkc_kv::NOT_EVERYWHERE.into()));
    }

    #[test]
    fn a_later_release_may_add_calls_and_figures() {
        let error = ControlRequest::from_json(r#"{"call":{"later":1}}"#).unwrap_err();
        assert!(format!("invalid request: {error}").starts_with(UNKNOWN_CALL), "{error}");
        let reply = ControlReply::from_json(r#"{"reply":{"figures":{"slowed_tablets":2,"later":1}}}"#);
        assert_eq!(reply.unwrap().into_figures(), Some(Figures { slowed_tablets: 2, ..Figures::default() }));
    }
}
