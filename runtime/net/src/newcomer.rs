//! Implements the server side of enrolment, in which a peer without a certificate presents a token and asks
//! for a certificate.
//!
//! The whole exchange runs in the peer's handshake slot and within the handshake timeout. The small frame
//! size limit from before the Hello applies.
//!
//! ```text
//! server -> peer   AnchorsAre    the CA certificates in PEM
//! peer -> server   Enrol         sent only if the peer trusts those CAs
//! server -> peer   EnrolAnswer   the server then closes the connection
//! ```
//!
//! *Invariant:* any other frame from the peer ends the connection. At most one [`EnrolRequest`] reaches the
//! caller.

use dkc_base::ids::GroupId;
use dkc_cluster::wire::{EnrolAnswer, EnrolRequest, Kind};
use futures::future::BoxFuture;

use crate::connection::{FrameReader, Sender};
use crate::tls::{Tls, TlsError};

/// Runs the enrolment exchange with one peer and closes the connection.
pub(super) async fn serve<'a>(
    tls: &Tls,
    frames: &mut FrameReader,
    sender: &Sender,
    answer: impl FnOnce(EnrolRequest) -> BoxFuture<'a, EnrolAnswer>,
) -> Result<(), TlsError> {
    let failed = |error: &dyn std::fmt::Display| TlsError::Handshake(format!("newcomer: {error}"));
    sender.send(Kind::AnchorsAre, 0, GroupId::META, &tls.anchors()).map_err(|error| failed(&error))?;
    let frame = frames.next_frame().await.map_err(|error| failed(&error))?;
    let answer = match (frame.kind, EnrolRequest::decode(&frame.body)) {
        (Kind::Enrol, Ok(request)) => answer(request).await,
        (Kind::Enrol, Err(_)) => EnrolAnswer::Refused("not a request to enrol".into()),
        (kind, _) => {
            EnrolAnswer::Refused(format!("a peer without a certificate may enrol only, not send {kind:?}"))
        }
    };
    let sent = sender.send(Kind::EnrolAnswer, frame.id, frame.group, &answer.encode());
    sender.close("enrolment has ended");
    sent.map_err(|error| failed(&error))
}
