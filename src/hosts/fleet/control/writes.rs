//! Decides which control requests can change a cluster, and which replies prove that they have not.

use bytes::Bytes;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, DataRequest, ReplicaRequest};
use dkc_cluster::feed::{FeedRequest, Order};
use dkc_cluster::layout::LayoutRequest;
use dkc_kv::codec::decode_command;
use dkc_kv::{Command, Reply, Value};

/// The Redis commands of the shell that reply 0 only if they have changed nothing.
const COUNTING_COMMANDS: [&[u8]; 5] = [b"DEL", b"HDEL", b"SADD", b"SREM", b"RENAMENX"];

/// Returns whether the request can change data, the ring or a node.
///
/// Do not add a wildcard arm. After a new request, an error could wrongly say that nothing changed.
pub(crate) fn is_write(request: &ControlRequest) -> bool {
    use ControlRequest::*;
    match request {
        Data(DataRequest::Command(command)) => matches!(command, Command::Write(_)),
        Data(DataRequest::Run { commands, .. }) => commands.iter().any(|args| is_redis_write(args)),
        Execute { commands } => !commands.iter().all(is_encoded_read),
        Replica { request, .. } => match request {
            ReplicaRequest::SkipEntry { .. } | ReplicaRequest::Rebuild { .. } => true,
            ReplicaRequest::ReadEntry { .. } | ReplicaRequest::Compare => false,
        },
        Feed { request } => match FeedRequest::of_control_with_history(request) {
            Some((FeedRequest::Order(_, order), _)) => order != Order::Heartbeat,
            Some((FeedRequest::Forget(_), _)) | None => true,
            Some(_) => false,
        },
        // The shell knows the command that it sends, and notes a write itself.
        Console { .. } => false,
        Found
        | PrepareStop
        | Restart
        | BackupStartOver
        | Reload
        | ReloadCertificates
        | Import { .. }
        | ImportGuarded { .. }
        | BeginOperation { .. }
        | EndOperation { .. }
        | RevokeSlave { .. }
        | IssueToken { .. }
        | RevokeToken { .. }
        | Change { .. }
        | BackupDone { .. } => true,
        Layout(request) => {
            matches!(request, LayoutRequest::Start(..) | LayoutRequest::Abort(_) | LayoutRequest::Adopt(_))
        }
        // A `ring` subcommand that changes the ring is a plan.
        Word { .. } => false,
        Data(DataRequest::Keys { .. } | DataRequest::Count { .. })
        | Status { .. }
        | Ring
        | Export { .. }
        | ExportKeys { .. }
        | Usage(_)
        | Cut { .. }
        | CutPage { .. }
        | CutPageOf { .. }
        | EndCut { .. }
        | Salvage
        | SalvagePage { .. }
        | EndSalvage
        | Metrics
        | History { .. }
        | Meta
        | HoldOperation { .. }
        | Tokens { .. }
        | Namespaces
        | Program
        | RollCall { .. }
        | Workers
        | Figures
        | FirstStart
        | Crossings
        | OversizedCalls
        | RestartProgress
        | BackupReport
        | SalvageCommits(_)
        | SalvageResolve(_)
        | SalvageLinks(_)
        | Activity => false,
    }
}

/// A server runs no command that does not parse.
fn is_encoded_read(command: &Blob) -> bool {
    command.to_bytes().is_ok_and(|bytes| matches!(decode_command(&bytes.into()), Ok(Command::Read(_))))
}

fn is_redis_write(args: &[Bytes]) -> bool {
    !args.is_empty() && dkc_resp::request(args, 0).is_ok_and(|request| request.is_write())
}

/// Returns whether the reply proves that a write has changed nothing.
pub(crate) fn had_no_effect(request: &ControlRequest, reply: &ControlReply) -> bool {
    match (request, reply) {
        // These requests consist of many writes, and an error may follow some that succeeded.
        (
            ControlRequest::Import { .. }
            | ControlRequest::ImportGuarded { .. }
            | ControlRequest::Execute { .. },
            _,
        ) => false,
        (_, ControlReply::Error { is_outcome_unknown, .. }) => !is_outcome_unknown,
        (
            ControlRequest::Data(DataRequest::Run { commands, watched, .. }),
            ControlReply::Data(Reply::Value(value)),
        ) => match (commands.as_slice(), watched, value) {
            (all, Some(_), Value::Array(answers)) => {
                all.iter().zip(answers).all(|(args, answer)| is_unchanged(args, answer))
            }
            ([args], None, answer) => is_unchanged(args, answer),
            (_, _, answer) => matches!(answer, Value::NilArray | Value::Fault(_)),
        },
        (_, ControlReply::Data(reply)) => matches!(
            reply,
            Reply::NotFound
                | Reply::NotStored
                | Reply::Exists
                | Reply::NotANumber
                | Reply::OutOfRange
                | Reply::TooLarge
                | Reply::WrongType
        ),
        _ => false,
    }
}

fn is_unchanged(args: &[Bytes], answer: &Value) -> bool {
    match answer {
        Value::Nil | Value::NilArray | Value::Fault(_) | Value::Error(_) => true,
        Value::Integer(0) if args.first().is_some_and(|name| COUNTING_COMMANDS.contains(&&name[..])) => true,
        _ => !is_redis_write(args),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use dkc_kv::codec::encode_command;
    use dkc_kv::operation::{Act, KeyAct};
    use dkc_kv::{Operation, Operations, Read};

    use super::*;

    #[test]
    fn a_request_counts_as_a_change_unless_it_reads_or_its_reply_proves_otherwise() {
        let run = |line: &'static str| {
            let commands = vec![line.split(' ').map(Bytes::from).collect()];
            ControlRequest::Data(DataRequest::Run {
                namespace: "n".parse().unwrap(),
                commands,
                watched: None,
            })
        };
        let number = |number| ControlReply::Data(Reply::Value(Value::Integer(number)));
        let counts = |request, reply| is_write(&request) && !had_no_effect(&request, &reply);
        assert!(!counts(run("LLEN q"), number(3)));
        assert!(!counts(run("HDEL h f"), number(0)));
        assert!(counts(run("HDEL h f"), number(1)));
        assert!(counts(run("HSET h f v"), number(0)), "0 means that the field was replaced");
        assert!(!counts(run("HSET h f v"), ControlReply::refusal("fenced")));
        assert!(counts(run("HSET h f v"), ControlReply::unknown("no reply")));
        let operation = Operation { key: "k".into(), act: Act::Key(KeyAct::Type) };
        let (read, mut encoded) = (Operations::one("n".parse().unwrap(), operation), BytesMut::new());
        encode_command(&Command::Read(Read::Operations(Box::new(read))), &mut encoded);
        let (read, unknown) = (Blob::compact(&encoded), Blob::compact(b"?"));
        assert!(!is_write(&ControlRequest::Execute { commands: vec![read.clone()] }));
        assert!(counts(
            ControlRequest::Execute { commands: vec![read, unknown] },
            ControlReply::refusal("full")
        ));
        assert!(counts(FeedRequest::Order(1, Order::Cancel).to_control(), ControlReply::Ok));
        assert!(!counts(FeedRequest::Role.to_control(), ControlReply::Ok));
    }
}
