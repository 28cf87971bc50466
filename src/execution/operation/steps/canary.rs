//! Executes the canary check of a rolling change. It writes a key into every tablet through the server that
//! has just changed, reads the key back and deletes it.
//!
//! The keys have their own namespace and expire, so a shell that is killed leaves nothing behind.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Cause, ControlReply, ControlRequest, DataRequest};
use dkc_cluster::ring::{RingMap, slot_of};
use dkc_inventory::planning::Endpoint;
use dkc_kv::{Command, Expiry, Key, Read, Reply, StoreMode, Write};
use dkc_platform::retry::Retry;

use super::host::{StepError, pause};
use super::servers::Servers;

/// The namespace that is reserved for canary keys.
const NAMESPACE: &str = "dkc-canary";
/// How long the canary is retried, so that leaders can settle after a node has changed. A healthy cluster
/// needs only one attempt.
const CANARY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for one reply. It exceeds the default `request_deadline_ms`, so that the server's own error
/// arrives first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(300);
const EXPIRY_MS: u64 = 60_000;
/// The most tablets to test. In a larger ring, evenly spaced tablets are tested.
const KEYS_MAX: usize = 64;
/// The most key names to hash while searching for one key per tablet. Far fewer are normally needed.
const CANDIDATES_MAX: usize = 65_536;

/// A function that checks a reply, given the value that was written.
type ReplyCheck = fn(&Reply, &str) -> bool;

impl Servers<'_> {
    /// Retries the canary until it succeeds or [`CANARY_TIMEOUT`] has passed. It uses only the first
    /// endpoint, because that is the changed server, which has to prove that it works.
    pub(crate) async fn canary(&self) -> Result<(), StepError> {
        let Some(endpoint) = self.endpoints.first() else { return Ok(()) };
        let mut retry = Retry::within(CANARY_TIMEOUT, PAUSE);
        loop {
            let Err(reason) = self.attempt(endpoint).await else { return Ok(()) };
            if retry.is_late() {
                return Err(StepError::Refused(format!(
                    "no canary write came back within {} s: {reason}",
                    CANARY_TIMEOUT.as_secs()
                )));
            }
            (self.on_progress)(&format!("retrying the canary: {reason}"));
            pause(&mut retry, self.interrupt, 2).await?;
        }
    }

    async fn attempt(&self, endpoint: &Endpoint) -> Result<(), String> {
        let to_text = |error: crate::hosts::fleet::HostError| error.to_string();
        let mut client = self.client(endpoint).await.map_err(to_text)?;
        let ring = match client.ask(&ControlRequest::Ring, ANSWER_TIMEOUT).await.map_err(to_text)? {
            ControlReply::Ring(Some(ring)) => ring,
            _ => return Err("the server knows no ring map yet".into()),
        };
        let namespace: Namespace = NAMESPACE.parse().expect("a constant that is a namespace");
        for key in keys(&ring, &namespace, self.operation) {
            let value = format!("{} {}", self.operation, String::from_utf8_lossy(&key.bytes));
            let (mode, expiry) = (StoreMode::Set, Expiry::After(EXPIRY_MS));
            let store =
                Write::Store { key: key.clone(), mode, flags: 0, expiry, value: value.clone().into() };
            let commands: [(Command, ReplyCheck); 3] = [
                (Command::Write(store), |reply, _| matches!(reply, Reply::Stored { .. })),
                (
                    Command::Read(Read::Get { key: key.clone() }),
                    |reply, wrote| matches!(reply, Reply::Record(record) if record.value == wrote.as_bytes()),
                ),
                (Command::Write(Write::Delete { key, version: None }), |reply, _| {
                    matches!(reply, Reply::Deleted | Reply::NotFound)
                }),
            ];
            for (command, is_ok) in commands {
                let request = ControlRequest::Data(DataRequest::Command(command));
                match client.ask(&request, ANSWER_TIMEOUT).await.map_err(to_text)? {
                    ControlReply::Data(reply) if is_ok(&reply, &value) => {}
                    ControlReply::Data(Reply::Record(_)) => {
                        return Err("a key was answered with another value".into());
                    }
                    ControlReply::Data(reply) => return Err(format!("a key was answered with {reply:?}")),
                    // This refusal comes from the tablet's leader, so the server has reached it.
                    reply if reply.cause() == Some(Cause::NotPrimary) => break,
                    ControlReply::Error { message, .. } => return Err(message),
                    other => return Err(format!("unexpected reply to a data request: {other:?}")),
                }
            }
        }
        Ok(())
    }
}

/// Returns one key for each tablet, or for at most [`KEYS_MAX`] evenly spaced tablets.
fn keys(ring: &RingMap, namespace: &Namespace, operation: &str) -> Vec<Key> {
    let every = ring.tablets.len().div_ceil(KEYS_MAX).max(1);
    let mut wanted: Vec<_> = ring.tablets.iter().step_by(every).collect();
    let mut keys = Vec::new();
    for number in 0..CANDIDATES_MAX {
        if wanted.is_empty() {
            break;
        }
        let word = format!("{operation}-{number}");
        let slot = slot_of(namespace, word.as_bytes());
        let place = wanted.iter().position(|place| place.holds(slot));
        if let Some(place) = place {
            wanted.swap_remove(place);
            keys.push(Key { namespace: namespace.clone(), bytes: word.into() });
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dkc_base::ids::{ClusterId, NodeId, RingVersion};
    use dkc_cluster::config::paths;
    use dkc_cluster::ring::{TabletPlace, tablet_ranges};
    use dkc_inventory::model::{Host, Inventory};
    use dkc_kv::{Recache, Record};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;
    use crate::hosts::fleet::{Fleet, NoAsker};
    use crate::interrupt::Interrupt;

    /// Asserts the result of a canary against a mock server that replies to data requests with `answer`.
    async fn check(answer: fn(&Command) -> ControlReply, want: Result<(), &str>) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join(paths::CONTROL_SOCKET);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let daemon = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let (reader, mut writer) = stream.into_split();
            let mut lines = BufReader::new(reader).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let reply = match serde_json::from_str(&line).unwrap() {
                    ControlRequest::Ring => ControlReply::Ring(Some(ring_with(6))),
                    ControlRequest::Data(DataRequest::Command(command)) => answer(&command),
                    other => panic!("{other:?}"),
                };
                let text = serde_json::to_string(&reply).unwrap() + "\n";
                writer.write_all(text.as_bytes()).await.unwrap();
            }
        });
        let address: dkc_base::ids::HostAddress = "127.0.0.1".parse().unwrap();
        let local = Host { local: true, ..Host::with_defaults() };
        let inventory = Inventory { hosts: [(address.clone(), local)].into(), ..Inventory::empty() };
        let endpoint = Endpoint { host: address, dir: dir.path().display().to_string() };
        let servers = Servers {
            operation: "op-00000001",
            endpoints: std::slice::from_ref(&endpoint),
            inventory: &inventory,
            authority_dir: dir.path(),
            fleet: &Fleet::new(Arc::new(NoAsker)),
            interrupt: &Interrupt::default(),
            on_progress: &|_| {},
            on_warning: &|_| {},
        };
        let outcome = servers.attempt(&endpoint).await;
        assert_eq!(outcome.as_ref().map_err(String::as_str), want.as_ref().map_err(|words| *words));
        daemon.abort();
    }

    fn record(value: &[u8]) -> Record {
        Record {
            value: value.to_vec().into(),
            flags: 0,
            version: 1,
            expires_at_ms: None,
            modified_at_ms: 0,
            recache: Recache::default(),
        }
    }

    #[tokio::test]
    async fn the_canary_fails_on_a_lost_refused_or_wrong_value() {
        check(
            |command| match command {
                Command::Write(Write::Store { .. }) => ControlReply::Data(Reply::Stored { version: 1 }),
                Command::Write(_) => ControlReply::Data(Reply::Deleted),
                Command::Read(read) => {
                    let key = String::from_utf8_lossy(&read.key().unwrap().bytes).into_owned();
                    ControlReply::Data(Reply::Record(record(format!("op-00000001 {key}").as_bytes())))
                }
            },
            Ok(()),
        )
        .await;
        check(
            |command| match command {
                Command::Write(_) => ControlReply::Data(Reply::Stored { version: 1 }),
                Command::Read(_) => ControlReply::Data(Reply::NotFound),
            },
            Err("a key was answered with NotFound"),
        )
        .await;
        check(
            |command| match command {
                Command::Write(_) => ControlReply::Data(Reply::Stored { version: 1 }),
                Command::Read(_) => ControlReply::Data(Reply::Record(record(b"of another operation"))),
            },
            Err("a key was answered with another value"),
        )
        .await;
        let refusal = |_: &Command| ControlReply::unknown("no leader within 10 s");
        check(refusal, Err("no leader within 10 s")).await;
    }

    fn ring_with(tablets: u16) -> RingMap {
        let place = |(tablet, first_slot, last_slot)| TabletPlace {
            tablet,
            first_slot,
            last_slot,
            epoch: 1,
            voters: vec![NodeId(1)],
            learners: Vec::new(),
            preferred_leader: NodeId(1),
        };
        let cluster = ClusterId(uuid::Uuid::from_u128(1));
        let tablets = tablet_ranges(tablets).map(place).collect();
        RingMap { cluster, version: RingVersion(1), replicas: 1, nodes: Vec::new(), tablets }
    }

    #[test]
    fn every_tablet_has_a_canary_and_no_ring_has_too_many() {
        let namespace: Namespace = NAMESPACE.parse().unwrap();
        for (tablets, want) in [(1, 1), (6, 6), (64, 64), (128, 64), (1024, 64)] {
            let ring = ring_with(tablets);
            let keys = keys(&ring, &namespace, "op-00000001");
            let tablet_of = |key: &Key| {
                let slot = slot_of(&key.namespace, &key.bytes);
                ring.tablets.iter().position(|place| place.holds(slot)).unwrap()
            };
            let tablet_indexes: std::collections::BTreeSet<usize> = keys.iter().map(tablet_of).collect();
            assert_eq!((keys.len(), tablet_indexes.len()), (want, want), "{tablets} tablets");
        }
    }
}
