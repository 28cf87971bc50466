//! Names a key's companion keys, which hold its set of sub-keys and the history of its value.
//!
//! *Invariant:* a companion is in the same slot as its key, so that both can change in one log entry. No two
//! keys share a companion.

use bytes::Bytes;

use super::server::Server;
use super::{reply_integer, resp_args};
use crate::errors::{CommandError, codes};

/// Returns the name of the set that holds the names of the key's sub-keys.
pub(crate) fn sub_keys(key: &str) -> Result<Bytes, CommandError> {
    companion_key(key, "subkeys")
}

/// Returns the name of the list that holds the key's earlier values, latest first. Each takes two elements:
/// the time when it was written, then the value.
pub(crate) fn history(key: &str) -> Result<Bytes, CommandError> {
    companion_key(key, "history")
}

fn companion_key(key: &str, kind: &str) -> Result<Bytes, CommandError> {
    dkc_cluster::ring::companion(key.as_bytes(), kind).ok_or_else(|| {
        let message = format!("\"{key}\" can have no {kind}: it has a }} but no {{tag}}");
        CommandError::unchanged(&codes::BAD_VALUE, message)
    })
}

/// Removes a key and its companions in one log entry. Returns false if none of them existed.
pub(crate) async fn remove_key(server: &mut Server, key: &str) -> Result<bool, CommandError> {
    let line = [resp_args(&["DEL"]), with_companions(key)].concat();
    Ok(reply_integer(key, server.run(line).await?)? > 0)
}

/// Returns the names of the key and its companions.
pub(crate) fn with_companions(key: &str) -> Vec<Bytes> {
    let companions = [sub_keys(key), history(key)];
    std::iter::once(Bytes::from(key.to_owned())).chain(companions.into_iter().flatten()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use dkc_base::ids::Namespace;
    use dkc_cluster::ring::slot_of;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn companion_keys_share_the_slot_of_their_key() {
        let check = |key: &str, want: Option<&str>| {
            assert_eq!(sub_keys(key).ok().as_deref(), want.map(str::as_bytes), "{key}");
        };
        check("k", Some("{k}:subkeys"));
        check("a{b", Some("{a{b}:subkeys"));
        check("{t}k", Some("{t}k::subkeys"));
        check("{k}", Some("{k}::subkeys"));
        check("a}b", None);
        check("{}k", None);
    }

    proptest! {
        #[test]
        fn companion_keys_are_unique_and_colocated(keys in prop::collection::hash_set("[{}a:]{1,6}", 1..50)) {
            let namespace = Namespace::default();
            let mut all = HashSet::new();
            for key in &keys {
                let Ok(name) = sub_keys(key) else { continue };
                prop_assert_eq!(slot_of(&namespace, &name), slot_of(&namespace, key.as_bytes()), "{}", key);
                prop_assert!(all.insert(name), "{} shares one", key);
            }
        }
    }
}
