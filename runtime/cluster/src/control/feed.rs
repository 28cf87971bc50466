//! Carries the requests and replies of the change feed through a control socket.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dkc_kv::codec::{pack, unpack};

use super::{Blob, ControlReply, ControlRequest};
use crate::feed::{FeedReply, FeedRequest};

impl FeedRequest {
    /// Wraps the request for a control socket.
    pub fn to_control(&self) -> ControlRequest {
        ControlRequest::Feed { request: Blob::compact(&pack(self)) }
    }
}

impl FeedReply {
    /// Wraps the reply for a control socket. A page of changes is large and never text, so it is not
    /// examined for a shorter encoding.
    pub fn to_control(&self) -> ControlReply {
        ControlReply::Feed(Blob::Base64(STANDARD.encode(pack(self))))
    }

    /// Unwraps a reply from a control socket.
    pub fn of_control(reply: ControlReply) -> FeedReply {
        let unpacked = match reply {
            ControlReply::Feed(packed) => {
                packed.to_bytes().ok().and_then(|bytes| unpack(&bytes, "reply").ok())
            }
            ControlReply::Error { message, .. } if message.contains("unknown variant") => {
                Some(FeedReply::Refused("a server runs a release without the change feed; upgrade it".into()))
            }
            ControlReply::Error { message, .. } => Some(FeedReply::Unavailable(message)),
            _ => None,
        };
        unpacked.unwrap_or_else(|| FeedReply::Refused("the server's reply is unreadable".into()))
    }
}
