//! Writes frames to a connection's output buffer, and splits its input buffer into frames.
//!
//! *Invariant:* a frame's length is checked against the connection's size limit before any memory is
//! allocated for the frame.
//!
//! *Invariant:* a decoded body is a slice of the input buffer, never a copy.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dkc_base::ids::GroupId;

use super::{Frame, HEADER_BYTES, Kind, WIRE_VERSION};

/// The size of the length field. The length does not include the field itself.
const LENGTH_BYTES: usize = 4;
/// The smallest valid length, which covers version, kind, id and group.
const FRAME_LENGTH_MIN: usize = HEADER_BYTES - LENGTH_BYTES;
/// Memory for a large frame is reserved in steps of this size, so that a peer cannot cause a large allocation
/// without sending the data.
const RESERVE_STEP_BYTES: usize = 1024 * 1024;

/// An error in decoding a frame. The connection must be closed afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The frame exceeds the size limit. No memory was allocated for it.
    #[error("a frame of {length} bytes; at most {max} are allowed here")]
    TooLong {
        /// The frame's size in bytes, including the length field.
        length: usize,
        /// The connection's current size limit, which is small until the `Hello` has been accepted.
        max: usize,
    },
    /// The length does not even cover the header.
    #[error("a frame of {length} bytes is shorter than a frame's header")]
    TooShort {
        /// The value of the length field.
        length: usize,
    },
    /// The frame's version differs from the connection's version.
    #[error("a frame of wire version {found} on a connection of version {expected}")]
    Version {
        /// The version in the frame's header.
        found: u8,
        /// The version that the two nodes negotiated.
        expected: u8,
    },
    /// The frame's kind is unknown to this release, or the peer is not a dkc node.
    #[error("frame kind {found} is unknown")]
    Kind {
        /// The byte in the header.
        found: u8,
    },
}

impl Kind {
    /// All frame kinds.
    pub const ALL: [Kind; 38] = [
        Kind::Hello,
        Kind::HelloAccepted,
        Kind::Refused,
        Kind::Request,
        Kind::Answer,
        Kind::RingWatch,
        Kind::RingIs,
        Kind::Certify,
        Kind::CertifyAnswer,
        Kind::AnchorsAre,
        Kind::Enrol,
        Kind::EnrolAnswer,
        Kind::Relay,
        Kind::RaftAppend,
        Kind::RaftVote,
        Kind::RaftTransfer,
        Kind::RaftSnapshot,
        Kind::MetaPropose,
        Kind::PeerAnswer,
        Kind::PeerControl,
        Kind::ReadAny,
        Kind::ReadIndex,
        Kind::Reads,
        Kind::Ping,
        Kind::Pong,
        Kind::Invalidate,
        Kind::RingDiffers,
        Kind::ProgressQuery,
        Kind::ProgressIs,
        Kind::Run,
        Kind::Feed,
        Kind::TermQuery,
        Kind::Survey,
        Kind::SurveyQuestion,
        Kind::SurveyAnswer,
        Kind::Witnessed,
        Kind::AfterWrite,
        Kind::Chained,
    ];

    /// Returns the kind with this number, or `None` if this release does not know it.
    pub(crate) fn from_number(number: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Returns the header for a body of `body_bytes` bytes, for writers that send header and body as two slices.
pub fn header(version: u8, kind: Kind, id: u64, group: GroupId, body_bytes: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(FRAME_LENGTH_MIN + body_bytes).expect("a body is bounded far below 4 GiB");
    let mut header = [0; HEADER_BYTES];
    let mut out = &mut header[..];
    out.put_u32(length);
    out.put_u8(version);
    out.put_u8(kind as u8);
    out.put_u64(id);
    out.put_u16(group.0);
    header
}

/// Appends a frame to `out`. The closure `body` writes the body directly into `out`, which avoids a copy.
pub fn encode_with(
    version: u8,
    kind: Kind,
    id: u64,
    group: GroupId,
    out: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut),
) {
    let start = out.len();
    out.put_slice(&header(version, kind, id, group, 0));
    body(out);
    let length = out.len() - start - LENGTH_BYTES;
    let length = u32::try_from(length).expect("a body is bounded far below 4 GiB");
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

impl Frame {
    /// Creates a frame without copying its body.
    pub fn new(kind: Kind, id: u64, group: GroupId, body: Bytes) -> Frame {
        Frame { kind, id, group, body }
    }

    /// Returns the number of bytes that [`Frame::encode`] appends.
    pub fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    /// Appends the header and the body to `out`, using the newest wire version.
    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(self.encoded_bytes());
        out.put_slice(&header(WIRE_VERSION, self.kind, self.id, self.group, self.body.len()));
        out.put_slice(&self.body);
    }
}

/// Splits a connection's input into frames.
#[derive(Debug)]
pub struct FrameDecoder {
    version: u8,
    frame_max_bytes: usize,
}

impl FrameDecoder {
    /// Creates a decoder for a connection of this wire version. Start with a small `frame_max_bytes`, and
    /// raise it with [`FrameDecoder::set_max`] once the `Hello` has been accepted.
    pub fn new(version: u8, frame_max_bytes: usize) -> FrameDecoder {
        FrameDecoder { version, frame_max_bytes }
    }

    /// Changes the size limit for frames.
    pub fn set_max(&mut self, frame_max_bytes: usize) {
        self.frame_max_bytes = frame_max_bytes;
    }

    /// Removes the next complete frame from `input`. Returns `None` if more bytes are needed, and reserves
    /// room for them once the frame's length is known.
    pub fn decode(&self, input: &mut BytesMut) -> Result<Option<Frame>, BadFrame> {
        let Some(length) = input.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        let max = self.frame_max_bytes.saturating_sub(LENGTH_BYTES);
        if length > max {
            return Err(BadFrame::TooLong {
                length: length.saturating_add(LENGTH_BYTES),
                max: self.frame_max_bytes,
            });
        }
        if length < FRAME_LENGTH_MIN {
            return Err(BadFrame::TooShort { length });
        }
        check_first_bytes(input, self.version)?;
        let missing = (LENGTH_BYTES + length).saturating_sub(input.len());
        if missing > 0 {
            input.reserve(missing.min(RESERVE_STEP_BYTES));
            return Ok(None);
        }
        input.advance(LENGTH_BYTES);
        let mut rest = input.split_to(length).freeze();
        rest.advance(1);
        let kind = rest.get_u8();
        let kind = Kind::from_number(kind).ok_or(BadFrame::Kind { found: kind })?;
        let (id, group) = (rest.get_u64(), GroupId(rest.get_u16()));
        Ok(Some(Frame { kind, id, group, body: rest }))
    }
}

/// Checks version and kind as soon as they arrive, so that a client of another protocol is refused at once.
fn check_first_bytes(input: &BytesMut, expected: u8) -> Result<(), BadFrame> {
    match input.get(LENGTH_BYTES) {
        Some(&found) if found != expected => return Err(BadFrame::Version { found, expected }),
        _ => {}
    }
    match input.get(LENGTH_BYTES + 1) {
        Some(&kind) if Kind::from_number(kind).is_none() => Err(BadFrame::Kind { found: kind }),
        _ => Ok(()),
    }
}
