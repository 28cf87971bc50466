//! Talks to a slave's Redis pair through the slave's control socket. Each command gets a connection of its
//! own, unless an earlier command, such as `MULTI` or `AUTH`, has left state in one.

use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::control::{Blob, ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName};
use tokio::time::Instant;

use super::reply::{Parser, Reply};
use crate::commands::data::server;
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::execution::operation;
use crate::execution::session::{KeptConnection, RedisConsole, Session};
use crate::hosts::fleet::ControlClient;

/// How long the slave keeps a connection between two requests for one reply.
const POLL_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How long it keeps a connection with state, while the operator types the next command.
const STATE_KEEP_ALIVE: Duration = Duration::from_secs(600);
/// The timeout of one request, and of the reply to a command that does not block.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The replies that a command gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    One,
    /// One, which may take any time.
    Delayed,
    /// Any number, until Ctrl-C.
    Endless,
}

pub(crate) struct Connection {
    client: ControlClient,
    kept: KeptConnection,
}

impl Connection {
    /// Returns the connection with state, or opens one to the first slave that serves the namespace. Returns
    /// `None` if no such slave answers.
    pub(crate) async fn find(
        session: &mut Session,
        cluster: &ClusterName,
        namespace: &Namespace,
    ) -> Result<Option<Connection>, CommandError> {
        let inventory = session.inventory()?;
        let is_same = |kept: &KeptConnection| kept.slave.cluster() == cluster && kept.namespace == *namespace;
        if let Some(kept) = session.console.kept.clone() {
            if is_same(&kept) {
                let client = server::open(session, &inventory, &kept.slave).await;
                return client
                    .map(|client| Some(Connection { client, kept }))
                    .map_err(|error| drop_lost_connection(session, error));
            }
            if session.console.is_in_transaction {
                let message =
                    format!("a transaction is open in {} of {}", kept.namespace, kept.slave.cluster());
                return Err(CommandError::unchanged(&codes::USAGE, message).next("data discard"));
            }
            session.console = RedisConsole::default();
        }
        for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster == *cluster) {
            let routes =
                slave.pairs.iter().filter_map(|pair| Some((database_number(pair, namespace)?, pair)));
            let Some((number, pair)) = routes.min_by_key(|(number, _)| *number) else { continue };
            let slave = NodeName::Slave(cluster.clone(), *id);
            let Ok(client) = server::open(session, &inventory, &slave).await else { continue };
            operation::pin_learned(session)?;
            let id = uuid::Uuid::new_v4().as_u64_pair().1;
            let kept = KeptConnection { slave, namespace: namespace.clone(), id, has_login: false };
            let mut connection = Connection { client, kept };
            // This command also shows whether the slave can serve, before anything with an effect is sent.
            let select = format!("SELECT {number}\r\n");
            let reply = connection.exchange(Some(&pair.namespace), select.as_bytes(), POLL_KEEP_ALIVE).await;
            if reply.is_ok_and(|item| item == b"+OK\r\n") {
                return Ok(Some(connection));
            }
        }
        Ok(None)
    }

    /// Sends a command and returns its reply. `on_reply` gets the replies of an endless command.
    pub(crate) async fn request(
        mut self,
        session: &mut Session,
        args: &[Bytes],
        replies: Replies,
        on_reply: &dyn Fn(&Session, &Reply),
    ) -> Result<Reply, CommandError> {
        // If the command is abandoned, the connection must not be used again.
        let before = std::mem::take(&mut session.console);
        let name = dkc_resp::whole_name(args);
        let has_state = before.kept.is_some() || ["multi", "watch", "auth", "hello"].contains(&name);
        let keep = if has_state && replies == Replies::One { STATE_KEEP_ALIVE } else { POLL_KEEP_ALIVE };
        let interrupt = session.interrupt.clone();
        let reply = tokio::select! {
            biased;
            () = interrupt.pressed(1), if replies != Replies::One => None,
            reply = self.read(session, args, replies, keep, on_reply) => Some(reply),
        };
        let is_done = matches!(&reply, Some(Ok(reply)) if !matches!(reply, Reply::Error(_)));
        self.kept.has_login =
            name != "reset" && (self.kept.has_login || is_done && ["auth", "hello"].contains(&name));
        let ends_state =
            ["exec", "discard", "reset"].contains(&name) || name == "unwatch" && !before.is_in_transaction;
        match reply {
            Some(Ok(reply)) if keep == STATE_KEEP_ALIVE && (!ends_state || self.kept.has_login) => {
                let is_in_transaction =
                    !ends_state && (before.is_in_transaction || name == "multi" && is_done);
                session.console = RedisConsole { kept: Some(self.kept), is_in_transaction };
                Ok(reply)
            }
            Some(Ok(reply)) => {
                // The slave also closes the connection by itself.
                let _ = self.exchange(None, b"", Duration::ZERO).await;
                Ok(reply)
            }
            Some(Err(Failure::NotSent(cause))) => Err(drop_lost_connection(session, cause)),
            Some(Err(Failure::Unanswered(cause))) => Err(CommandError::new(&codes::OUTCOME_UNKNOWN, cause)
                .now("unknown: the command may have been applied")
                .next(format!("status -n {}", self.kept.slave.cluster()))),
            None => {
                // A blocked command must not take an element later. The old client still awaits a reply.
                if let Ok(client) = server::open(session, &session.inventory()?, &self.kept.slave).await {
                    let _ = Connection { client, ..self }.exchange(None, b"", Duration::ZERO).await;
                }
                Err(CommandError::silent(Exit::Interrupted))
            }
        }
    }

    async fn read(
        &mut self,
        session: &Session,
        args: &[Bytes],
        replies: Replies,
        keep: Duration,
        on_reply: &dyn Fn(&Session, &Reply),
    ) -> Result<Reply, Failure> {
        let command = dkc_resp::command(&Vec::from_iter(args.iter().map(|word| &word[..])));
        let (mut parser, mut until) = (Parser::default(), Instant::now() + REPLY_TIMEOUT);
        let mut output = self.exchange(None, &command, keep).await?;
        loop {
            parser.push(&output);
            while let Some(reply) = parser.next().map_err(Failure::Unanswered)? {
                if replies != Replies::Endless
                    || matches!(reply, Reply::Error(_))
                    || session.ui.is_output_closed()
                {
                    return Ok(reply);
                }
                on_reply(session, &reply);
            }
            if !output.is_empty() {
                until = Instant::now() + REPLY_TIMEOUT;
            } else if replies == Replies::One && Instant::now() > until {
                return Err(Failure::Unanswered(format!("no reply within {} s", REPLY_TIMEOUT.as_secs())));
            }
            output = self.exchange(None, b"", keep).await.map_err(
                |(Failure::NotSent(reason) | Failure::Unanswered(reason))| Failure::Unanswered(reason),
            )?;
        }
    }

    /// Sends input and returns the output so far. `pair` opens the connection to the pair of that namespace.
    async fn exchange(
        &mut self,
        pair: Option<&Namespace>,
        input: &[u8],
        keep: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let (id, may_open) = (self.kept.id, pair.is_some());
        let namespace = pair.unwrap_or(&self.kept.namespace).clone();
        let (input, keep_ms) = (Blob::compact(input), keep.as_millis() as u64);
        let request = ControlRequest::Console { namespace, id, may_open, input, keep_ms };
        match self.client.ask(&request, REPLY_TIMEOUT).await {
            Ok(ControlReply::Console(Some(output))) => {
                output.to_bytes().map_err(|bad| Failure::Unanswered(bad.to_string()))
            }
            Ok(ControlReply::Error { message, .. }) => Err(Failure::NotSent(message)),
            Ok(_) => Err(Failure::Unanswered("the slave has closed the connection".into())),
            Err(error) => Err(Failure::Unanswered(error.to_string())),
        }
    }
}

/// Returns the number of the pair's Redis database that has the namespace.
fn database_number(pair: &Pair, namespace: &Namespace) -> Option<u32> {
    namespace.number_in(&pair.namespace).filter(|_| pair.protocol == Protocol::Redis)
}

/// Returns whether a slave of the cluster has a Redis pair that serves the namespace.
pub(crate) fn has_pair(inventory: &Inventory, cluster: &ClusterName, namespace: &Namespace) -> bool {
    inventory.pairs_of(cluster).any(|pair| database_number(pair, namespace).is_some())
}

enum Failure {
    NotSent(String),
    Unanswered(String),
}

/// Forgets the connection with state, and returns the error that says so.
fn drop_lost_connection(session: &mut Session, cause: impl ToString) -> CommandError {
    session.console = RedisConsole::default();
    CommandError::new(
        &codes::DATA_REFUSED,
        "the connection to the slave has ended, with any MULTI, WATCH or AUTH",
    )
    .cause(cause.to_string())
    .now("the command was not sent")
    .next("status slave")
}

/// Returns the error for a command that only a slave can run.
pub(crate) fn no_pair(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    args: &super::Args,
) -> CommandError {
    let (name, is_changing) = (args.name(), args.is_changing());
    let inventory = session.inventory().unwrap_or_default();
    let redis = || inventory.pairs_of(cluster).filter(|pair| pair.protocol == Protocol::Redis);
    let advice = match (redis().next(), inventory.proxies_of(cluster).first()) {
        _ if has_pair(&inventory, cluster, namespace) => {
            format!("status slave\nupgrade -n {cluster} --dry-run").into()
        }
        // In another namespace, a command that writes would change other data.
        (Some(pair), _) if !is_changing && !session.is_at_prompt => {
            let text = format!("add --namespace {}", server::word(pair.namespace.as_str()));
            remedy::set("--namespace", &pair.namespace, text)
        }
        (Some(pair), _) if !is_changing => {
            format!("use namespace {}", server::word(pair.namespace.as_str())).into()
        }
        (_, Some(id)) => format!(
            "register pair --id {id} --protocol redis --namespace {}{}     (then deploy)",
            server::word(namespace.as_str()),
            if namespace.tag().is_none() { " --spread" } else { "" }
        )
        .into(),
        (_, None) => "help register slave".into(),
    };
    let message = format!(
        "{} needs a running slave with a Redis pair for {namespace}",
        name.replace('|', " ").to_uppercase()
    );
    CommandError::unchanged(&codes::DATA_REFUSED, message).next(advice)
}
