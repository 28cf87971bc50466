//! Converts control messages to and from JSON.
//!
//! Use these functions instead of `serde_json`. They are not generic, so the large code that serde derives
//! for the messages is compiled once, here and with optimisation, and not in every crate that sends or
//! receives them.

use dkc_base::ids::Namespace;
use serde::Deserialize;

use super::exported::plain::PlainRecord;
use super::{ControlReply, ControlRequest, RollCallAnswer, call_form};

/// Parses an import of plain strings in one pass. For a tagged enum, serde would buffer all records first.
fn parse_plain_import(line: &str) -> Option<ControlRequest> {
    #[derive(Deserialize)]
    struct Import<'j> {
        namespace: Namespace,
        #[serde(borrow)]
        records: Vec<PlainRecord<'j>>,
        keeps_existing: bool,
    }
    line.strip_prefix(r#"{"do":"import","#)?;
    let Import { namespace, records, keeps_existing } = serde_json::from_str(line).ok()?;
    let records = records.into_iter().map(PlainRecord::into_record).collect::<Option<_>>()?;
    Some(ControlRequest::Import { namespace, records, keeps_existing })
}

impl ControlRequest {
    /// Parses one line of the control socket.
    #[inline(never)]
    pub fn from_json(line: &str) -> serde_json::Result<ControlRequest> {
        let other_form = parse_plain_import(line).map(Ok).or_else(|| call_form::decode_request(line));
        other_form.unwrap_or_else(|| serde_json::from_str(line))
    }

    /// Returns the request as one line, without a line break.
    #[inline(never)]
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self).or_else(|skipped| call_form::encode_request(self).ok_or(skipped))
    }
}

impl ControlReply {
    /// Parses one line of the control socket.
    #[inline(never)]
    pub fn from_json(line: &str) -> serde_json::Result<ControlReply> {
        call_form::decode_reply(line).unwrap_or_else(|| serde_json::from_str(line))
    }

    /// Returns the reply as one line, without a line break.
    #[inline(never)]
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self).or_else(|skipped| call_form::encode_reply(self).ok_or(skipped))
    }
}

impl RollCallAnswer {
    /// Parses a server's reply to a roll call, which is `null` if the server gives no status.
    #[inline(never)]
    pub fn from_json(text: &str) -> serde_json::Result<Option<RollCallAnswer>> {
        serde_json::from_str(text)
    }
}
