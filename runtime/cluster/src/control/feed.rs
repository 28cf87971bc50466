//! Carries the requests and replies of the change feed through a control socket.
//!
//! A [`FeedHistoryId`] may follow the packed request or reply.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dkc_kv::codec::{pack, unpack};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Blob, ControlReply, ControlRequest};
use crate::feed::{FeedReply, FeedRequest};

/// Names the history to which a position in the change feed belongs. A cluster that was created again repeats
/// the positions of its predecessor, but does not know its ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedHistoryId(pub u64);

impl FeedHistoryId {
    /// Returns the id as 16 hexadecimal digits.
    pub fn to_word(self) -> String {
        hex::encode(self.0.to_be_bytes())
    }

    /// Parses the result of [`FeedHistoryId::to_word`].
    pub fn of_word(word: &str) -> Option<FeedHistoryId> {
        Some(FeedHistoryId(u64::from_be_bytes(hex::decode(word).ok()?.try_into().ok()?)))
    }
}

/// Unpacks a message and the id that may follow it.
fn unpack_with_history<T: DeserializeOwned>(packed: &Blob) -> Option<(T, Option<FeedHistoryId>)> {
    let bytes = packed.to_bytes().ok()?;
    let (message, rest) = postcard::take_from_bytes::<T>(&bytes).ok()?;
    Some((message, unpack(rest, "history").ok()))
}

impl FeedRequest {
    /// Wraps the request for a control socket.
    pub fn to_control(&self) -> ControlRequest {
        ControlRequest::Feed { request: Blob::compact(&pack(self)) }
    }

    /// Like [`FeedRequest::to_control`], but a cluster that lacks this history replies [`FeedReply::Gap`].
    pub fn to_control_with_history(&self, history: FeedHistoryId) -> ControlRequest {
        ControlRequest::Feed { request: Blob::compact(&pack(&(self, history))) }
    }

    /// Unwraps a request and the history that it requires. Returns `None` for a request of a later release.
    pub fn of_control_with_history(request: &Blob) -> Option<(FeedRequest, Option<FeedHistoryId>)> {
        unpack_with_history(request)
    }
}

impl FeedReply {
    /// Wraps the reply for a control socket. A page of changes is large and never text, so it is not
    /// examined for a shorter encoding.
    pub fn to_control(&self) -> ControlReply {
        ControlReply::Feed(Blob::Base64(STANDARD.encode(pack(self))))
    }

    /// Like [`FeedReply::to_control`], and names the history to which a marker belongs.
    pub fn to_control_with_history(&self, history: FeedHistoryId) -> ControlReply {
        ControlReply::Feed(Blob::Base64(STANDARD.encode(pack(&(self, history)))))
    }

    /// Unwraps a reply from a control socket.
    pub fn of_control(reply: ControlReply) -> FeedReply {
        FeedReply::of_control_with_history(reply).0
    }

    /// Unwraps a reply, and the history if the server has named one.
    pub fn of_control_with_history(reply: ControlReply) -> (FeedReply, Option<FeedHistoryId>) {
        let unreadable = || FeedReply::Refused("the server's reply is unreadable".into());
        let failure = match reply {
            ControlReply::Feed(packed) => match unpack_with_history(&packed) {
                Some(unpacked) => return unpacked,
                None => unreadable(),
            },
            _ if reply.cause() == Some(super::Cause::UnknownRequest) => {
                FeedReply::Refused("a server runs a release without the change feed; upgrade it".into())
            }
            ControlReply::Error { message, .. } => FeedReply::Unavailable(message),
            _ => unreadable(),
        };
        (failure, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_id_is_appended_to_a_feed_message_without_breaking_older_readers() {
        let (request, id) = (FeedRequest::Mark(None), FeedHistoryId(300));
        for (sent, history) in [(request.to_control(), None), (request.to_control_with_history(id), Some(id))]
        {
            let ControlRequest::Feed { request: packed } = sent else { panic!("{sent:?}") };
            assert_eq!(FeedRequest::of_control_with_history(&packed), Some((request.clone(), history)));
            let as_released = unpack::<FeedRequest>(&packed.to_bytes().unwrap(), "request");
            assert_eq!(as_released, Ok(request.clone()));
        }
        let reply = FeedReply::Gap;
        for (sent, history) in [(reply.to_control(), None), (reply.to_control_with_history(id), Some(id))] {
            assert_eq!(FeedReply::of_control_with_history(sent), (FeedReply::Gap, history));
        }
    }
}
