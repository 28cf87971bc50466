//! Runs a Redis command on the servers, if no slave has a Redis pair for the namespace.

use bytes::{Bytes, BytesMut};
use dkc_cluster::control::DataRequest;
use dkc_resp::{Request, Scan};

use super::reply::{Parser, Reply};
use crate::commands::data::keys;
use crate::commands::data::server::Server;
use crate::errors::CommandError;

/// The most keys in a reply, which the shell keeps in memory.
const KEYS_MAX: u32 = 1_000_000;

pub(crate) fn can_run(request: &Request) -> bool {
    let is_whole_scan = matches!(request, Request::Scan(Scan { cursor: 0, kind: None, .. }));
    request.operation().is_some() || is_whole_scan || matches!(request, Request::Count | Request::Keys { .. })
}

/// `request` is the parsed form of `words`.
pub(crate) async fn run(
    server: &mut Server,
    request: &Request,
    words: Vec<Bytes>,
) -> Result<Reply, CommandError> {
    let namespace = server.namespace.clone();
    let request = match request {
        Request::Keys { pattern } => return matching_keys(server, pattern).await,
        // `COUNT` is only a hint, so the first page may have all keys.
        Request::Scan(Scan { pattern, .. }) => {
            return Ok(match matching_keys(server, pattern.as_deref().unwrap_or(b"*")).await? {
                keys @ Reply::List(_) => Reply::List(vec![Reply::Text(b"0".to_vec()), keys]),
                error => error,
            });
        }
        Request::Count => DataRequest::Count { namespace },
        _ => DataRequest::Run { namespace, commands: vec![words], watched: None },
    };
    let value = match server.request(request).await? {
        dkc_kv::Reply::Value(value) => value,
        dkc_kv::Reply::Count { records, .. } => return Ok(Reply::Integer(records as i64)),
        dkc_kv::Reply::TooLarge => {
            return Ok(Reply::Error("TOOLARGE the value is longer than value_max_bytes".into()));
        }
        other => return Err(CommandError::bug(format!("unexpected reply to a command: {other:?}"))),
    };
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut encoded = BytesMut::new();
    dkc_resp::write_value(&mut encoded, &value, dkc_resp::Version::default(), now.as_millis() as u64);
    let mut parser = Parser::default();
    parser.push(&encoded);
    parser.next().ok().flatten().ok_or_else(|| CommandError::bug("a value has no valid encoding"))
}

async fn matching_keys(server: &mut Server, pattern: &[u8]) -> Result<Reply, CommandError> {
    let prefix: Bytes = pattern.iter().copied().take_while(|byte| !b"*?[\\".contains(byte)).collect();
    let found = keys::with_prefix(server, prefix, KEYS_MAX + 1).await?;
    if found.len() > KEYS_MAX as usize {
        return Ok(Reply::Error(format!("ERR a search of more than {KEYS_MAX} keys needs a Redis pair")));
    }
    let matching = found.iter().filter(|key| dkc_kv::glob::matches(pattern, key));
    Ok(Reply::List(matching.map(|key| Reply::Text(key.to_vec())).collect()))
}
