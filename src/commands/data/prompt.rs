//! Implements the data prompt, which `data` opens when no operation is given. It works on the keys of one
//! cluster, and uses the shell's ordinary command loop.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::DataRequest;
use dkc_kv::Reply;

use super::KEYS_PAGE;
use super::server::Server;
use crate::errors::{CommandError, Exit};
use crate::execution::session::{DataPrompt, Session};

/// Opens a prompt that accepts the subcommands of `data`, and returns when the operator leaves it.
pub(crate) async fn open(
    session: &mut Session,
    cluster: ClusterName,
    namespace: Namespace,
) -> Result<(), CommandError> {
    if !session.is_interactive {
        return Err(
            CommandError::usage("which operation?").next("data keys\nhelp data     (lists all operations)")
        );
    }
    // Report an unreachable cluster now, rather than for every line typed.
    Server::find(session, cluster.clone(), namespace.clone()).await?;
    session.ui.say("`help` lists the operations, Tab completes keys, `quit` or Ctrl-D goes back.");
    let outer = session.data_prompt.replace(DataPrompt { cluster, namespace });
    let exit = (session.command_loop)(session).await;
    session.data_prompt = outer;
    if exit == Exit::Done { Ok(()) } else { Err(CommandError::silent(exit)) }
}

/// Returns up to `limit` keys with this prefix, for Tab completion at the prompt. On an error or after
/// `time`, returns the keys found so far.
pub(crate) async fn keys_with_prefix(
    session: &Session,
    prefix: &str,
    limit: usize,
    time: Duration,
) -> Vec<String> {
    let until = Instant::now() + time;
    let default_namespace = || {
        let cluster = session.cluster_name(None).ok()?;
        Some(DataPrompt {
            namespace: session.default_namespace(&session.inventory().ok()?, &cluster),
            cluster,
        })
    };
    let Some(DataPrompt { cluster, namespace }) = session.data_prompt.clone().or_else(default_namespace)
    else {
        return Vec::new();
    };
    let Ok(mut server) = Server::find(session, cluster, namespace).await else { return Vec::new() };
    let (mut found, mut cursor) = (Vec::new(), None);
    while found.len() < limit {
        let (namespace, prefix) = (server.namespace.clone(), Bytes::from(prefix.to_owned()));
        let request = DataRequest::Keys { namespace, prefix, cursor: cursor.take(), limit: KEYS_PAGE };
        let left = until.saturating_duration_since(Instant::now());
        let Ok(Ok(Reply::Keys { keys, next })) = tokio::time::timeout(left, server.request(request)).await
        else {
            break;
        };
        found.extend(keys.into_iter().filter_map(|key| String::from_utf8(key.to_vec()).ok()));
        match next {
            Some(next) => cursor = Some(next),
            None => break,
        }
    }
    found.truncate(limit);
    found
}
