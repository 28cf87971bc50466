//! Converts control messages to and from JSON.
//!
//! Use these functions instead of `serde_json`. They are not generic, so the large code that serde derives
//! for the messages is compiled once, here and with optimisation, and not in every crate that sends or
//! receives them.

use super::{ControlReply, ControlRequest};

impl ControlRequest {
    /// Parses one line of the control socket.
    #[inline(never)]
    pub fn from_json(line: &str) -> serde_json::Result<ControlRequest> {
        serde_json::from_str(line)
    }

    /// Returns the request as one line, without a line break.
    #[inline(never)]
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}

impl ControlReply {
    /// Parses one line of the control socket.
    #[inline(never)]
    pub fn from_json(line: &str) -> serde_json::Result<ControlReply> {
        serde_json::from_str(line)
    }

    /// Returns the reply as one line, without a line break.
    #[inline(never)]
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}
