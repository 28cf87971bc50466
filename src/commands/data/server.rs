//! Sends data requests to one server of a cluster, through its control socket.
//!
//! *Invariant:* a request that was sent but not answered is reported as an unknown outcome, never as a
//! failure.

use std::time::Duration;

use bytes::Bytes;
use dkc_archive::twins::Moves;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::config::{DATABASES, Protocol};
use dkc_cluster::control::{Cause, ControlReply, ControlRequest, DataRequest, VERSION_WORD, layout_record};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest};
use dkc_cluster::layout::{LayoutRecord, LayoutRequest};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_kv::{Command, Fault, Key, Read, Record, Reply, Value};
use dkc_platform::concurrent::join_all;

use super::quoted;
use crate::errors::{Advice, CommandError, codes};
use crate::execution::databases::has_databases;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{ControlClient, HostError};
use crate::hosts::observe;
pub(super) use crate::ui::word;

/// Time to wait for a reply. It exceeds the server's request deadline, so that the server's own timeout error
/// arrives first.
const DATA_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to a running server. That server routes each request to the key's leader.
pub(crate) struct Server {
    client: ControlClient,
    pub cluster: ClusterName,
    pub namespace: Namespace,
    pub value_max_bytes: usize,
    /// Set by a command that looked for keys and found none. After the command, the shell then prints a note
    /// that names the searched namespace, because the keys may be in another one.
    pub has_missed: bool,
}

/// The size of a namespace.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub keys: u64,
    pub bytes: u64,
}

impl Server {
    /// Connects to the first server of the cluster that answers.
    pub(crate) async fn find(
        session: &Session,
        cluster: ClusterName,
        namespace: Namespace,
    ) -> Result<Server, CommandError> {
        let inventory = session.inventory()?;
        let nodes = operation::cluster_servers("data", &inventory, &cluster)?;
        let (mut failures, mut is_stopped) = (Vec::new(), true);
        for node in &nodes {
            let Some(address) = inventory.host_of(node) else { continue };
            match open(session, &inventory, node).await {
                Ok(client) => {
                    operation::pin_learned(session)?;
                    let parameters = dkc_inventory::render::node_config(&inventory, node)
                        .map(|config| config.parameters)
                        .unwrap_or_default();
                    return Ok(Server {
                        client,
                        cluster,
                        namespace,
                        value_max_bytes: parameters.value_max_bytes as usize,
                        has_missed: false,
                    });
                }
                Err(error) => {
                    is_stopped &= matches!(error, HostError::NoDaemon { .. });
                    failures.push(format!("{node} on {address}: {error}"));
                }
            }
        }
        Err(no_server(&cluster, failures, is_stopped))
    }

    /// Adds this cluster and namespace to the `data` commands in an error's advice, so that they work as
    /// printed.
    pub(crate) fn with_scope(&self, mut error: CommandError) -> CommandError {
        let mut scope = format!("data -n {} ", self.cluster);
        if self.namespace != Namespace::default() {
            scope += &format!("--namespace {} ", word(self.namespace.as_str()));
        }
        let mut lines = std::mem::take(&mut error.next).into_lines();
        if let Some(first) = lines.first_mut()
            && let Some(command) = first.text.strip_prefix("data ")
            && !command.contains(&format!(" -n {} ", self.cluster))
        {
            *first = format!("{scope}{command}").into();
        }
        error.next(Advice::from_iter(lines))
    }

    pub(crate) fn key(&self, key: &str) -> Key {
        Key { namespace: self.namespace.clone(), bytes: key.to_owned().into() }
    }

    pub(crate) async fn request(&mut self, request: DataRequest) -> Result<Reply, CommandError> {
        match self.request_control(&ControlRequest::Data(request), DATA_TIMEOUT).await? {
            ControlReply::Data(reply) => Ok(reply),
            other => Err(CommandError::bug(format!("unexpected reply to a data request: {other:?}"))),
        }
    }

    /// Returns the cluster's twins.
    pub(crate) async fn layout_record(&mut self) -> Result<LayoutRecord, CommandError> {
        let reply = self.client.ask(&ControlRequest::Layout(LayoutRequest::Status), DATA_TIMEOUT).await;
        let record = reply.map_err(|error| error.to_string()).and_then(|it| layout_record(it.into_layout()));
        record.map_err(|reason| unknown_outcome(&self.cluster, reason).now_unchanged())
    }

    /// Returns the namespace, or its twin if that has the data. Snapshots and the feed do not forward.
    pub(crate) async fn serving_namespace(&mut self) -> Result<Namespace, CommandError> {
        Ok(Moves::of(&self.layout_record().await?).serving(&self.namespace))
    }

    /// Changes to the twin that has the data. If the cluster cannot tell, the next request reports why.
    pub(crate) async fn follow_twin(&mut self, session: &Session) -> Result<(), CommandError> {
        match self.serving_namespace().await {
            Ok(serving) => self.namespace = serving,
            Err(_) => *self = Server::find(session, self.cluster.clone(), self.namespace.clone()).await?,
        }
        Ok(())
    }

    /// Returns the current number of keys in the namespace.
    pub(crate) async fn count(&mut self) -> Result<u64, CommandError> {
        match self.request(DataRequest::Count { namespace: self.namespace.clone() }).await? {
            Reply::Count { records, .. } => Ok(records),
            other => Err(CommandError::bug(format!("unexpected reply to a count: {other:?}"))),
        }
    }

    /// Returns the namespace's Redis databases, beginning with itself. It has no others if only memcached
    /// pairs serve it, or if its name is too long for their suffix.
    pub(crate) fn databases(&self, inventory: &Inventory) -> Vec<Namespace> {
        let pairs = || inventory.pairs_of(&self.cluster).filter(|pair| pair.namespace == self.namespace);
        let is_memcached =
            pairs().next().is_some() && pairs().all(|pair| pair.protocol == Protocol::Memcache);
        self.namespace.databases().take(if is_memcached { 1 } else { DATABASES as usize }).collect()
    }

    /// Returns the cluster's role and its registered standby or primary, if it has one.
    pub(crate) async fn pairing(&mut self, inventory: &Inventory) -> Option<(ClusterRole, ClusterName)> {
        if inventory.clusters.len() < 2 {
            return None;
        }
        let reply = self.request_unchecked(&FeedRequest::Role.to_control(), DATA_TIMEOUT).await.ok()?;
        let FeedReply::Role(view) = FeedReply::of_control(reply) else { return None };
        let (partner, _) = inventory.clusters.iter().find(|(_, other)| Some(other.id) == view.partner)?;
        Some((view.role, partner.clone()))
    }

    /// Fails if a promotion has fenced the cluster. The shell does not follow to the new primary by itself,
    /// because a command that was meant for the old data would change the live data.
    pub(crate) async fn check_not_fenced(&mut self, inventory: &Inventory) -> Result<(), CommandError> {
        let Some((ClusterRole::Fenced, primary)) = self.pairing(inventory).await else { return Ok(()) };
        let old = &self.cluster;
        Err(refused(format!("{old} is fenced, and its keys are now in {primary}"))
            .next(format!(
                "data -n {primary} --namespace {} count     (reaches the keys)",
                word(self.namespace.as_str())
            ))
            .also(format!("replace {old} {primary}     (gives {primary} the applications of {old})")))
    }

    /// Returns whether the namespace's Redis databases certainly belong to its application.
    pub(crate) async fn owns_databases(&self, session: &Session) -> Result<bool, CommandError> {
        Ok(has_databases(session, &self.cluster, &self.namespace, None).await? == Some(true))
    }

    /// Returns the number, the namespace and the size of each Redis database that has keys.
    pub(crate) async fn filled_databases(
        &mut self,
        inventory: &Inventory,
    ) -> Result<Vec<(u32, Namespace, Size)>, CommandError> {
        let mut filled = Vec::new();
        for (number, namespace) in (0..).zip(self.databases(inventory)) {
            match self.request(DataRequest::Count { namespace: namespace.clone() }).await? {
                Reply::Count { records: 0, .. } => {}
                Reply::Count { records, bytes } => {
                    filled.push((number, namespace, Size { keys: records, bytes }))
                }
                other => return Err(CommandError::bug(format!("unexpected reply to a count: {other:?}"))),
            }
        }
        Ok(filled)
    }

    /// Reads the record of a string key. Fails if the key holds another type.
    pub(crate) async fn record(&mut self, key: &str) -> Result<Option<Record>, CommandError> {
        self.string_record(key).await?.ok_or_else(|| fault(key, Fault::WrongType))
    }

    /// Like [`Server::record`], but returns `None` if the key holds another type.
    pub(crate) async fn string_record(&mut self, key: &str) -> Result<Option<Option<Record>>, CommandError> {
        let get = Command::Read(Read::Get { key: self.key(key) });
        match self.request(DataRequest::Command(get)).await? {
            Reply::Record(record) => Ok(Some(Some(record))),
            Reply::NotFound => Ok(Some(None)),
            Reply::WrongType => Ok(None),
            other => Err(CommandError::bug(format!("unexpected reply to a get: {other:?}"))),
        }
    }

    /// Returns the version of a key of any type, or 0 if it does not exist. [`Server::run_transaction`] can
    /// watch this version.
    pub(crate) async fn version(&mut self, key: &str) -> Result<u64, CommandError> {
        Ok(super::reply_integer(key, self.run(super::resp_args(&[VERSION_WORD, key])).await?)? as u64)
    }

    /// Runs one RESP command. A fault in the reply becomes an error.
    pub(crate) async fn run(&mut self, args: Vec<Bytes>) -> Result<Value, CommandError> {
        let key = String::from_utf8_lossy(args.get(1).map_or(&[][..], |key| key)).into_owned();
        let namespace = self.namespace.clone();
        match self.request(DataRequest::Run { namespace, commands: vec![args], watched: None }).await? {
            Reply::Value(Value::Fault(fault_kind)) => Err(fault(&key, fault_kind)),
            Reply::Value(value) => Ok(value),
            other => Err(CommandError::bug(format!("unexpected reply to a command: {other:?}"))),
        }
    }

    /// Runs commands on keys of one slot as a transaction. Returns `None`, and runs nothing, if a watched key
    /// has another version.
    pub(crate) async fn run_transaction(
        &mut self,
        commands: Vec<Vec<Bytes>>,
        watched: Vec<(Bytes, u64)>,
    ) -> Result<Option<Vec<Value>>, CommandError> {
        let namespace = self.namespace.clone();
        match self.request(DataRequest::Run { namespace, commands, watched: Some(watched) }).await? {
            Reply::Value(Value::Array(answers)) => Ok(Some(answers)),
            Reply::Value(Value::NilArray) => Ok(None),
            Reply::Value(Value::Fault(fault_kind)) => Err(refused(fault_message(fault_kind))),
            Reply::TooLarge => Err(refused("a key is too long")),
            other => Err(CommandError::bug(format!("unexpected reply to a transaction: {other:?}"))),
        }
    }

    /// Sends a request, and returns the reply even if it reports an error. Do not use the server after a
    /// failure.
    pub(crate) async fn request_unchecked(
        &mut self,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlReply, HostError> {
        self.client.ask(request, timeout).await
    }

    pub(crate) async fn request_control(
        &mut self,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlReply, CommandError> {
        self.request_while(request, timeout, || ()).await
    }

    /// Like [`Self::request_control`]. It may call `meanwhile` while the server works.
    pub(crate) async fn request_while(
        &mut self,
        request: &ControlRequest,
        timeout: Duration,
        meanwhile: impl FnOnce(),
    ) -> Result<ControlReply, CommandError> {
        let reply = self.client.ask_while(request, timeout, meanwhile).await.map_err(|error| {
            // The request was sent, so it may have been executed.
            let error = unknown_outcome(&self.cluster, error.to_string());
            let is_read = matches!(request, ControlRequest::Namespaces);
            if is_read { error.now_unchanged() } else { error }
        })?;
        check_reply(&self.cluster, reply)
    }
}

/// Returns how many keys the quotas of these namespaces have evicted, or `None` if a server does not answer.
/// Each server reports only the tablets that it leads.
pub(crate) async fn evicted_count(session: &Session, server: &Server, limited: &[Namespace]) -> Option<u64> {
    let (cluster, inventory) = (&server.cluster, &session.inventory().ok()?);
    let nodes = operation::cluster_servers("data", inventory, cluster).ok()?;
    let each = nodes.iter().map(|node| async move {
        let mut client = open(session, inventory, node).await.ok()?;
        let ControlReply::Status(status) = client.ask(&ControlRequest::STATUS, DATA_TIMEOUT).await.ok()?
        else {
            return None;
        };
        let report = &status.server()?.quotas;
        let parts =
            limited.iter().filter_map(|name| dkc_cluster::control::QuotaStatus::limiting(report, name));
        Some(parts.map(|part| part.evicted).sum::<u64>())
    });
    join_all(each).await.into_iter().sum()
}

/// Converts a server's error reply into an error.
pub(crate) fn check_reply(cluster: &ClusterName, reply: ControlReply) -> Result<ControlReply, CommandError> {
    let status = format!("status cluster -n {cluster}");
    match reply {
        ControlReply::Error { message, is_outcome_unknown: true, .. } => {
            Err(unknown_outcome(cluster, message))
        }
        ControlReply::Error { message, is_unreachable: true, .. } => Err(refused(message).next(status)),
        _ if reply.cause() == Some(Cause::UnknownRequest) => {
            let text = format!("the servers of {cluster} run an earlier release, which cannot do this");
            Err(CommandError::unchanged(&codes::PROGRAM_TOO_OLD, text).next(format!("upgrade -n {cluster}")))
        }
        ControlReply::Error { message, .. } => Err(refused(message)),
        reply => Ok(reply),
    }
}

fn unknown_outcome(cluster: &ClusterName, message: String) -> CommandError {
    CommandError::new(&codes::OUTCOME_UNKNOWN, message)
        .now("unknown: the change may have been applied")
        .next(format!("status cluster -n {cluster}"))
}

/// Builds the error for a cluster in which no server answers. `is_stopped` means that every host was reached
/// and none runs a daemon. Otherwise the error lists the cause for each server.
fn no_server(cluster: &ClusterName, failures: Vec<String>, is_stopped: bool) -> CommandError {
    if is_stopped {
        let message = format!("{cluster} is not running: no daemon answers on any of its hosts");
        let next = format!("start cluster -n {cluster}     (details: status cluster -n {cluster})");
        return CommandError::unchanged(&codes::NO_SERVER, message).next(next);
    }
    CommandError::unchanged(&codes::NO_SERVER, format!("no server of {cluster} answers"))
        .causes(failures)
        .next(format!("status cluster -n {cluster}"))
}

/// Connects to a server's daemon.
pub(crate) async fn open(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<ControlClient, HostError> {
    let (host, dir) = observe::home_of(&session.fleet, inventory, node).await?;
    let mut client = host.control(&dir).await?;
    // A forwarded socket opens even if no daemon listens behind it. Only a reply proves that one does.
    client.ask(&ControlRequest::STATUS, session.timeout()).await?;
    Ok(client)
}

/// Returns the Redis error message without its prefix, such as `ERR`.
fn fault_message(fault_kind: Fault) -> String {
    let text = fault_kind.to_string();
    text.split_once(' ').map_or(text.clone(), |(_, text)| text.to_owned())
}

/// Returns the error for a refused operation that has changed nothing.
pub(super) fn refused(message: impl Into<String>) -> CommandError {
    CommandError::unchanged(&codes::DATA_REFUSED, message)
}

/// Converts the fault of an operation on `key` into an error with advice.
pub(crate) fn fault(key: &str, fault_kind: Fault) -> CommandError {
    let shown = quoted(key.as_bytes());
    match fault_kind {
        Fault::WrongType => {
            refused(format!("{shown} holds another type of value")).next(format!("data attr {}", word(key)))
        }
        Fault::CrossSlot => refused(format!("{shown} and the other key are in different slots"))
            .next("give both names the same {tag}, such as {a}old and {a}new"),
        Fault::NoSuchKey => CommandError::unchanged(&codes::NO_KEY, format!("{shown} => value is not found")),
        other => refused(format!("{shown}: {}", fault_message(other))),
    }
}

/// Fails with the first fault among the answers to a transaction on `key`.
pub(crate) fn check_answers(key: &str, answers: &[Value]) -> Result<(), CommandError> {
    answers.iter().try_for_each(|value| match value {
        Value::Fault(reason) => Err(fault(key, *reason)),
        _ => Ok(()),
    })
}
