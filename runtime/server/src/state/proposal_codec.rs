//! Encodes the meta group leader's reply to a command that another server forwarded to it.

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::meta::MetaReply;
use dkc_raft::ProposeError;

/// Encodes the reply to a forwarded meta command. The first byte selects the form:
///
/// - `0`: the command was applied. The leader's applied index (u64) and the meta group's reply follow.
/// - `1`: the receiver is not the leader. The leader's id (u64) follows, which is 0 if it is unknown.
/// - `2`: nothing follows, and the outcome is unknown.
pub(crate) fn encode_proposed(result: &Result<(MetaReply, u64), ProposeError>) -> Bytes {
    let mut out = Vec::new();
    match result {
        Ok((reply, applied)) => {
            out.push(0);
            out.extend_from_slice(&applied.to_be_bytes());
            out.extend_from_slice(&reply.encode());
        }
        Err(ProposeError::NotLeader(leader)) => {
            out.push(1);
            out.extend_from_slice(&leader.map_or(0, |node| node.0).to_be_bytes());
        }
        Err(ProposeError::Unknown) => out.push(2),
    }
    out.into()
}

/// Decodes the reply. An invalid reply counts as an unknown outcome.
pub(crate) fn decode_proposed(body: &[u8]) -> Result<(MetaReply, u64), ProposeError> {
    match body.split_first() {
        Some((0, rest)) => {
            let (applied, reply) = rest.split_first_chunk().ok_or(ProposeError::Unknown)?;
            let reply = MetaReply::decode(reply).map_err(|_| ProposeError::Unknown)?;
            Ok((reply, u64::from_be_bytes(*applied)))
        }
        Some((1, leader)) => {
            let leader = leader.try_into().map_or(0, u64::from_be_bytes);
            Err(ProposeError::NotLeader((leader != 0).then_some(NodeId(leader))))
        }
        _ => Err(ProposeError::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(result: Result<(MetaReply, u64), ProposeError>) {
        assert_eq!(decode_proposed(&encode_proposed(&result)), result);
    }

    #[test]
    fn answers_to_forwarded_commands_read_back_as_written() {
        check(Ok((MetaReply::Done, 0x0102_0304_0506_0708)));
        check(Err(ProposeError::NotLeader(Some(NodeId(3)))));
        check(Err(ProposeError::NotLeader(None)));
        check(Err(ProposeError::Unknown));
        for torn in [&b""[..], &[0, 0, 0], &[0; 9], &[3]] {
            assert_eq!(decode_proposed(torn), Err(ProposeError::Unknown));
        }
    }
}
