//! Decides whether the namespaces `NAME-1` to `NAME-15` are the Redis databases of the application `NAME`.

use dkc_base::ids::{ClusterName, DATABASES, Namespace};
use dkc_cluster::config::Protocol;
use dkc_inventory::enrolled::granted;
use dkc_inventory::ring_facts::RingFacts;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::observe::{self, DOWN_TIMEOUT, Scope};

/// Returns whether the application of a namespace has databases, and `renamed` can get them too. Returns
/// `None` if pairs and tokens do not tell, because a guess could reach the keys of another application.
pub(crate) async fn has_databases(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    renamed: Option<&Namespace>,
) -> Result<Option<bool>, CommandError> {
    let inventory = session.inventory()?;
    let own = inventory.serving_namespace(cluster, namespace);
    if inventory.slaves.values().flat_map(|slave| &slave.pairs).all(|pair| pair.namespace != own) {
        return Ok(None);
    }
    let hosts = inventory.hosts_of(inventory.servers_of(cluster));
    let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(hosts, session.timeout()) };
    let observed = observe::observe(&session.fleet, &inventory, &scope).await;
    // After a promotion, the applications still have their pairs in the former primary.
    let partner = RingFacts::of(&inventory, &observed, cluster).and_then(|ring| ring.partner(&inventory));
    let pairs = || [cluster].into_iter().chain(partner).flat_map(|name| inventory.pairs_of(name));
    let is_redis =
        pairs().filter(|pair| pair.namespace == own).map(|pair| pair.protocol == Protocol::Redis).max();
    if is_redis != Some(true) {
        return Ok(is_redis);
    }
    let tokens = granted(&inventory, &observed, cluster);
    let is_alone = |first: &Namespace| {
        let of_tokens = tokens.iter().filter(|names| !names.contains(first)).flatten();
        let mut named = pairs().map(|pair| &pair.namespace).chain(of_tokens);
        first.database(DATABASES - 1).is_ok()
            && named.all(|name| name.number_in(first).is_none_or(|it| it == 0))
    };
    Ok(renamed.into_iter().chain([&own, namespace]).all(is_alone).then_some(true))
}
