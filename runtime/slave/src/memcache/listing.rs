//! Implements `lru_crawler metadump` and `stats cachedump`, which list the keys of all tablets in turn. Each
//! step writes one page, which the connection sends before the next step, so a long listing needs little
//! memory.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::operation::{Act, KeyAct, StringAct};
use dkc_kv::{Command, Key, Operation, Operations, Read, Reply, Value};
use dkc_memcache::{KEY_MAX_BYTES, ListedKey, Listing, write_end, write_listed};
use dkc_router::RouteError;

use super::Memcache;
use super::answer::answer_error;
use crate::output::Output;
use crate::protocol::{Outcome, Service};

/// The most keys in one page.
const PAGE_KEYS: u32 = 200;

/// The progress of a key listing.
#[derive(Debug)]
pub(crate) struct ListingProgress {
    listing: Listing,
    /// The scan position after which the listing continues. It begins with the slot.
    after: Bytes,
    /// The name to which `after` belongs. The listing starts over if the namespace changes its layout.
    namespace: Option<Namespace>,
    written_keys: u64,
}

impl ListingProgress {
    pub(crate) fn new(listing: Listing) -> ListingProgress {
        ListingProgress { listing, after: Bytes::new(), namespace: None, written_keys: 0 }
    }

    fn is_full(&self) -> bool {
        match self.listing {
            Listing::Cachedump { keys_max: keys_max @ 1.. } => self.written_keys >= keys_max,
            _ => false,
        }
    }
}

/// Writes the next page. Returns the listing if it has further pages.
pub(super) async fn advance(
    service: &Service<Memcache>,
    mut walk: ListingProgress,
    output: &mut Output,
) -> Option<ListingProgress> {
    match write_page(service, &mut walk, output).await {
        Ok(true) => return Some(walk),
        Err(error) if error.moved().is_some() => return Some(walk),
        Ok(false) => write_end(output.buffer()),
        Err(error) => answer_error(&error, &service.traffic, output),
    }
    None
}

/// Writes one page, and returns whether more pages follow.
async fn write_page(
    service: &Service<Memcache>,
    walk: &mut ListingProgress,
    output: &mut Output,
) -> Result<bool, RouteError> {
    let namespace = service.serving_name();
    if walk.namespace.replace(namespace.clone()).is_some_and(|before| before != namespace) {
        walk.after.clear();
    }
    let (mut keys, next) = service.keys_behind(&namespace, &[], walk.after.clone(), PAGE_KEYS).await?;
    // Skip keys that are too long for memcached, and the internal keys of a migration.
    keys.retain(|key| key.len() <= KEY_MAX_BYTES);
    let keys = service.without_hidden(&namespace, keys).await?;
    let outcomes =
        service.router.execute_all(keys.iter().map(|key| metadata_command(service, key).into()).collect());
    for (key, outcome) in keys.iter().zip(outcomes.await) {
        if let Some(listed) = parse_listed(key, outcome)?
            && !walk.is_full()
            && write_listed(output.buffer(), walk.listing, &listed)
        {
            walk.written_keys += 1;
        }
    }
    let is_more = next.is_some() && !walk.is_full();
    walk.after = next.unwrap_or_default();
    Ok(is_more)
}

/// Returns a command that reads the key's expiry time, version and value length, but not the value.
fn metadata_command(service: &Service<Memcache>, key: &Bytes) -> Command {
    let acts = [
        Act::Key(KeyAct::ExpiresAt { in_seconds: true }),
        Act::Key(KeyAct::Version),
        Act::String(StringAct::Length),
    ];
    let all = acts.map(|act| Operation { key: key.clone(), act }).into();
    let key = Key { namespace: service.serving_name(), bytes: key.clone() };
    // Send a transaction, so that each operation gets its own reply.
    Command::Read(Read::Operations(Box::new(Operations { key, watched: Some(Vec::new()), all })))
}

/// Parses the reply to [`metadata_command`]. Returns `None` if the key was deleted or does not hold a string.
fn parse_listed(key: &Bytes, outcome: Outcome) -> Result<Option<ListedKey<'_>>, RouteError> {
    let Reply::Value(Value::Array(answers)) = outcome? else { return Ok(None) };
    let [Value::Integer(expires_at_s), Value::Integer(version @ 1..), Value::Integer(value_bytes)] =
        answers[..]
    else {
        return Ok(None);
    };
    Ok(Some(ListedKey {
        key,
        expires_at_s: u64::try_from(expires_at_s).ok(),
        version: version as u64,
        value_bytes: value_bytes as u64,
    }))
}
