//! Executes key-value requests from the control socket. They go through a router, like the requests of a
//! slave.

use bytes::{Bytes, BytesMut};
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::control::{Blob, Cause, ControlReply, DataRequest, VERSION_WORD};
use dkc_kv::codec::{decode_command, encode_reply};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, KEY_MAX_BYTES, Key, Operation, Operations, Read, Reply, Value};
use dkc_platform::random;
use dkc_router::RouteError;
use futures::future::join_all;

use super::ServerControl;

/// The maximum number of keys in a reply. The caller continues with the cursor.
const KEYS_MAX: u32 = 10_000;
/// The maximum number of tablet scans for one reply. It bounds the work when few keys have the requested
/// prefix. At the limit, the reply has the keys found so far, possibly none, and a cursor to continue from.
pub(super) const SCANS_MAX: u32 = 64;

/// The maximum number of commands in an `Execute` or `Run` request. A request with more is refused.
const COMMANDS_MAX: usize = 1000;
/// The limit on the total size of the replies to one `Execute` request. The reply that reaches it and all
/// later ones are replaced by errors, although their commands were executed.
const REPLIES_MAX_BYTES: usize = 48 * 1024 * 1024;

/// The reason why a data request failed.
pub(super) enum DataRequestError {
    Bad(String),
    Route(RouteError),
}
impl From<RouteError> for DataRequestError {
    fn from(error: RouteError) -> DataRequestError {
        DataRequestError::Route(error)
    }
}

/// Refuses an operator's write to the layout record, which the tablets' states must agree with.
pub(super) fn check_writable(namespace: &Namespace) -> Result<(), DataRequestError> {
    if namespace.as_str() != dkc_kv::layout::RECORDS {
        return Ok(());
    }
    Err(DataRequestError::Bad(format!("the namespace {namespace} is reserved")))
}

fn check_command(command: &Command) -> Result<(), DataRequestError> {
    if let Command::Write(write) = command { check_writable(write.namespace()) } else { Ok(()) }
}

impl ServerControl {
    pub(crate) async fn data(&self, request: DataRequest) -> ControlReply {
        self.try_data(request).await.map_or_else(error_reply, ControlReply::Data)
    }

    /// Answers [`dkc_cluster::control::ControlRequest::Execute`].
    pub(crate) async fn execute(&self, commands: &[Blob]) -> ControlReply {
        if commands.len() > COMMANDS_MAX {
            return ControlReply::refusal(format!("at most {COMMANDS_MAX} commands"));
        }
        let outcomes = join_all(commands.iter().map(|command| self.execute_encoded(command))).await;
        let (mut replies, mut bytes_left) = (Vec::with_capacity(outcomes.len()), REPLIES_MAX_BYTES);
        for outcome in outcomes {
            replies.push(match outcome {
                Ok(reply) => {
                    let mut encoded = BytesMut::new();
                    encode_reply(&reply, &mut encoded);
                    bytes_left = bytes_left.saturating_sub(encoded.len());
                    if bytes_left > 0 {
                        Ok(Blob::compact(&encoded))
                    } else {
                        Err("the replies are too large".into())
                    }
                }
                Err(DataRequestError::Bad(reason) | DataRequestError::Route(RouteError::Refused(reason))) => {
                    Err(reason)
                }
                Err(DataRequestError::Route(error)) => return ControlReply::unknown(error.to_string()),
            });
        }
        ControlReply::Executed(replies)
    }

    async fn execute_encoded(&self, command: &Blob) -> Result<Reply, DataRequestError> {
        let command = decode_command(&command.to_bytes()?.into());
        let command = command.map_err(|bad| DataRequestError::Bad(bad.to_string()))?;
        let value_max_bytes = self.server.local().config().parameters.value_max_bytes as usize;
        command.check_limits(value_max_bytes).map_err(|over| DataRequestError::Bad(over.to_string()))?;
        check_command(&command)?;
        if command.key().is_some() {
            return Ok(self.router.execute(command).await?);
        }
        let outcomes = self.router.execute_everywhere(command).await?;
        Ok(outcomes.into_iter().try_fold(Reply::Done, |_, outcome| outcome)?)
    }

    async fn try_data(&self, request: DataRequest) -> Result<Reply, DataRequestError> {
        match request {
            DataRequest::Command(command) => {
                check_command(&command)?;
                check_key_bytes(command.key().map_or(&[], |key| &key.bytes))?;
                Ok(self.router.execute(command).await?)
            }
            DataRequest::Keys { namespace, prefix, cursor, limit } => {
                self.keys(namespace, &prefix, cursor.as_deref(), limit.clamp(1, KEYS_MAX)).await
            }
            DataRequest::Count { namespace } => {
                let (records, bytes) = self.router.count_on_all_tablets(Read::Count { namespace }).await?;
                Ok(Reply::Count { records, bytes })
            }
            DataRequest::Run { namespace, commands, watched } => {
                let is_transaction = watched.is_some();
                let command = as_command(namespace, &commands, watched)?;
                check_command(&command)?;
                let mut reply = self.router.execute(command).await?;
                match &mut reply {
                    Reply::Value(Value::Array(answers)) if is_transaction => {
                        derive_replies(&commands, answers)
                    }
                    Reply::Value(answer) => derive_replies(&commands, std::slice::from_mut(answer)),
                    _ => {}
                }
                Ok(reply)
            }
        }
    }

    /// Lists keys tablet by tablet. The cursor names the tablet and the last key seen in it.
    async fn keys(
        &self,
        namespace: Namespace,
        prefix: &[u8],
        cursor: Option<&[u8]>,
        limit: u32,
    ) -> Result<Reply, DataRequestError> {
        let mut at = cursor.map_or(Ok(Cursor::default()), Cursor::parse)?;
        let mut found = Vec::new();
        for _ in 0..SCANS_MAX {
            let Some(scanned) = self.scan(at, (&namespace, prefix), limit - found.len() as u32).await? else {
                return Ok(Reply::Keys { keys: found, next: None });
            };
            found.extend(scanned.keys.into_iter().filter(|key| key.starts_with(prefix)));
            at = scanned.next;
            if found.len() as u32 >= limit {
                break;
            }
        }
        let is_end = self.tablet_from(at.tablet).await?.is_none();
        Ok(Reply::Keys { keys: found, next: (!is_end).then(|| at.text().into()) })
    }

    /// Returns the tablet with this id or the next one. A listing asks at each step, because a split during
    /// the last step gives keys to a new tablet, which has the highest id.
    async fn tablet_from(&self, first: TabletId) -> Result<Option<TabletId>, DataRequestError> {
        self.router.tablets().await?;
        let ring = self.router.placement().map(|placement| placement.ring());
        Ok(ring
            .iter()
            .flat_map(|ring| &ring.tablets)
            .map(|place| place.tablet)
            .filter(|id| *id >= first)
            .min())
    }

    /// Returns the next keys after the cursor, all from one tablet. Returns `None` after the last tablet.
    pub(super) async fn scan(
        &self,
        at: Cursor,
        namespace_and_prefix: (&Namespace, &[u8]),
        limit: u32,
    ) -> Result<Option<ScannedKeys>, DataRequestError> {
        let Some(tablet) = self.tablet_from(at.tablet).await? else {
            return Ok(None);
        };
        let after = if tablet == at.tablet { at.after.into() } else { Bytes::new() };
        let (keys, next) = self.router.scan(tablet, namespace_and_prefix, after, limit).await?;
        let next = match next {
            Some(after) => Cursor { tablet, after: after.to_vec() },
            None => Cursor { tablet: TabletId(tablet.0 + 1), after: Vec::new() },
        };
        Ok(Some(ScannedKeys { tablet, keys, next }))
    }
}

/// Keys of one tablet, and where to continue.
pub(super) struct ScannedKeys {
    pub tablet: TabletId,
    pub keys: Vec<Bytes>,
    pub next: Cursor,
}

pub(super) fn error_reply(error: DataRequestError) -> ControlReply {
    match error {
        DataRequestError::Bad(reason) => ControlReply::refusal(reason),
        DataRequestError::Route(error) => ControlReply::Error {
            is_outcome_unknown: error.is_outcome_unknown(),
            is_unreachable: matches!(error, RouteError::Unreachable { .. }),
            cause: Some(error.refusal().map_or(Cause::Other, Cause::from)),
            message: error.to_string(),
        },
    }
}

/// Combines Redis commands into one atomic read or write. Rejects commands that concern the connection or the
/// whole key space, and commands that block. `watched` lists keys with their expected versions, as for
/// `WATCH`. With more than one command, `watched` must be `Some`, even if its list is empty.
fn as_command(
    namespace: Namespace,
    commands: &[Vec<Bytes>],
    watched: Option<Vec<(Bytes, u64)>>,
) -> Result<Command, DataRequestError> {
    if commands.is_empty() || commands.len() > COMMANDS_MAX || commands.len() > 1 && watched.is_none() {
        return Err(DataRequestError::Bad(format!(
            "1 to {COMMANDS_MAX} commands, several only with `watched`"
        )));
    }
    let mut all = Vec::with_capacity(commands.len());
    for args in commands {
        if let [name, key] = &args[..]
            && name == VERSION_WORD
        {
            all.push(Operation { key: key.clone(), act: Act::Key(KeyAct::Version) });
            continue;
        }
        match dkc_resp::request(args, random::unique_u64()) {
            Ok(dkc_resp::Request::Operation(operation)) => all.push(operation),
            Ok(dkc_resp::Request::Derived { operation, .. }) => all.push(*operation),
            Ok(_) => {
                return Err(DataRequestError::Bad(format!("{} is not a command on keys", excerpt(&args[0]))));
            }
            Err(reason) => return Err(DataRequestError::Bad(reason.into_owned())),
        }
    }
    let watched_keys = watched.iter().flatten().map(|(key, _)| key);
    for key in all.iter().flat_map(Operation::keys).chain(watched_keys) {
        check_key_bytes(key)?;
    }
    let key = Key { namespace, bytes: all[0].key.clone() };
    Ok(Operations { key, watched, all }.into_command())
}

/// Applies [`dkc_resp::Derivation::reply`] to the answers of the commands that need it.
fn derive_replies(commands: &[Vec<Bytes>], answers: &mut [Value]) {
    // Only reads are derived, and a write such as `RESTORE` is expensive to parse again.
    let is_read = |args: &[Bytes]| args.first().and_then(dkc_resp::named).is_some_and(|row| !row.is_write);
    for (args, answer) in commands.iter().zip(answers) {
        if is_read(args)
            && let Ok(dkc_resp::Request::Derived { derivation, .. }) = dkc_resp::request(args, 0)
        {
            *answer = derivation.reply(std::mem::replace(answer, Value::Nil));
        }
    }
}

/// Checks the length of a key. The empty key is valid, as in Redis.
fn check_key_bytes(key: &[u8]) -> Result<(), DataRequestError> {
    let bytes = key.len();
    match bytes {
        0..=KEY_MAX_BYTES => Ok(()),
        _ => Err(DataRequestError::Bad(format!(
            "a key has at most {KEY_MAX_BYTES} bytes, this one has {bytes}"
        ))),
    }
}

/// The position of a key scan. Its text form is `TABLET:HEX`, which callers treat as opaque.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    pub tablet: TabletId,
    pub after: Vec<u8>,
}

impl Cursor {
    pub(crate) fn text(&self) -> String {
        format!("{}:{}", self.tablet, hex::encode(&self.after))
    }

    pub(crate) fn parse(cursor: &[u8]) -> Result<Cursor, DataRequestError> {
        let text = String::from_utf8_lossy(cursor);
        let parse = || {
            let (tablet, after) = text.split_once(':')?;
            Some(Cursor { tablet: tablet.parse().ok()?, after: hex::decode(after).ok()? })
        };
        parse().ok_or_else(|| DataRequestError::Bad(format!("invalid cursor '{}'", excerpt(cursor))))
    }
}

pub(super) fn invalid_cursor(cursor: &str) -> DataRequestError {
    DataRequestError::Bad(format!("'{}' is not a valid cursor", excerpt(cursor.as_bytes())))
}

/// Shortens a key or other input for use in an error message.
pub(super) fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_on_keys_are_accepted_and_several_only_as_a_transaction() {
        let check = |lines: &[&str], watched: Option<Vec<(Bytes, u64)>>, want: &str| {
            let split = |line: &&str| line.split(' ').map(|word| word.to_owned().into()).collect();
            let commands: Vec<Vec<Bytes>> = lines.iter().map(split).collect();
            let actual = match as_command(Namespace::default(), &commands, watched) {
                Ok(Command::Read(_)) => "read".to_owned(),
                Ok(Command::Write(_)) => "write".to_owned(),
                Err(DataRequestError::Bad(reason)) => reason,
                Err(DataRequestError::Route(error)) => error.to_string(),
            };
            assert!(actual.contains(want), "{lines:?}: {actual}");
        };
        check(&["LLEN q"], None, "read");
        check(&["HSCAN h 0"], None, "read");
        check(&["LLEN q", "LPOP q"], Some(vec![]), "write");
        check(&["LLEN q", "LPOP q"], None, "several only with");
        check(&[], Some(vec![]), "1 to 1000 commands");
        check(&["FLUSHALL"], None, "FLUSHALL is not a command on keys");
        check(&["BLPOP q 0"], None, "BLPOP is not a command on keys");
        check(&["LPOP"], None, "wrong number of arguments");
        let too_long = "k".repeat(KEY_MAX_BYTES + 1);
        check(&["GET "], None, "read");
        check(&[&format!("GET {too_long}")], None, "a key has at most");
        check(&["GET k"], Some(vec![(too_long.into(), 0)]), "a key has at most");
    }

    #[test]
    fn a_cursor_round_trips_and_malformed_ones_are_refused() {
        for cursor in [Cursor::default(), Cursor { tablet: TabletId(7), after: vec![0, 255, 16] }] {
            assert_eq!(Cursor::parse(cursor.text().as_bytes()).ok(), Some(cursor));
        }
        for text in ["", "7", "x:00", "7:0", "7:zz", "7:é"] {
            assert!(Cursor::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
