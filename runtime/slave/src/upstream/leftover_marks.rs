//! Recognises the marks that remain after a pair's upstream was removed, so that listings omit them.
//!
//! A slave cannot delete them, because another slave may still have the upstream. An application may also use
//! such a name itself, so a key counts as a mark only if it also has a mark's value and lifetime.

use std::collections::HashSet;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::upstream_marks;
use dkc_kv::operation::{Act, StringAct};
use dkc_kv::{Command, Key, Operation, Operations, Read, Reply, Value};
use dkc_router::{RouteError, Router};

use super::Upstream;

/// Returns the keys without the marks. It asks the cluster only about keys that have a mark's name.
pub(crate) async fn without_leftover_marks(
    router: &Router,
    namespace: &Namespace,
    mut keys: Vec<Bytes>,
) -> Result<Vec<Bytes>, RouteError> {
    let named = Vec::from_iter(keys.iter().filter(|key| Upstream::is_own(key)).cloned());
    if named.is_empty() {
        return Ok(keys);
    }
    // The length comes first, so that no large value is read.
    let length = |key| {
        let operation = Operation { key, act: Act::String(StringAct::Length) };
        Operations::one(namespace.clone(), operation).into_command()
    };
    let empty = select(router, named, length, |reply| *reply == Reply::Value(Value::Integer(0))).await?;
    let record = |bytes| Command::Read(Read::Get { key: Key { namespace: namespace.clone(), bytes } });
    let marks: HashSet<Bytes> = select(router, empty, record, is_mark_or_gone).await?.into_iter().collect();
    keys.retain(|key| !marks.contains(key));
    Ok(keys)
}

/// Runs a command for each key, and returns the keys whose reply passes the test.
async fn select(
    router: &Router,
    keys: Vec<Bytes>,
    command: impl Fn(Bytes) -> Command,
    test: impl Fn(&Reply) -> bool,
) -> Result<Vec<Bytes>, RouteError> {
    let calls = keys.iter().map(|key| command(key.clone()).into()).collect();
    let mut selected = Vec::new();
    for (key, outcome) in keys.into_iter().zip(router.execute_all(calls).await) {
        selected.extend(test(&outcome?).then_some(key));
    }
    Ok(selected)
}

fn is_mark_or_gone(reply: &Reply) -> bool {
    let Reply::Record(record) = reply else { return *reply == Reply::NotFound };
    upstream_marks::has_value_and_lifetime(
        record.value.len() as u64,
        record.modified_at_ms,
        record.expires_at_ms,
    )
}
