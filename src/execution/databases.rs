//! Decides whether the namespaces `NAME-1` to `NAME-15` are the Redis databases of the application `NAME`.

use dkc_base::ids::{ClusterName, DATABASES, Namespace};
use dkc_cluster::config::{Pair, Protocol};
use dkc_inventory::enrolled::{granted, tokens};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;

use crate::errors::{CommandError, codes};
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
    let observed = observe_servers(session, &inventory, cluster).await;
    let pairs = pairs_with_partner(&inventory, &observed, cluster);
    let is_redis =
        pairs.iter().filter(|pair| pair.namespace == own).map(|pair| pair.protocol == Protocol::Redis).max();
    if is_redis != Some(true) {
        return Ok(is_redis);
    }
    if tokens(&inventory, &observed, cluster).is_none() {
        return Ok(None);
    }
    let is_alone = |first: &Namespace| {
        first.database(DATABASES - 1).is_ok() && named_in(&inventory, &observed, cluster, first).is_empty()
    };
    Ok(renamed.into_iter().chain([&own, namespace]).all(is_alone).then_some(true))
}

/// Returns the databases 1 to 15 of `first` that a pair names, or that a token grants without `first`.
pub(crate) async fn named_databases(
    session: &Session,
    cluster: &ClusterName,
    first: &Namespace,
) -> Result<Vec<Namespace>, CommandError> {
    let inventory = session.inventory()?;
    let observed = observe_servers(session, &inventory, cluster).await;
    if tokens(&inventory, &observed, cluster).is_none() {
        let message = format!("no server of {cluster} has told which namespaces its tokens grant");
        return Err(
            CommandError::unchanged(&codes::UNREACHABLE, message).next(format!("status -n {cluster}"))
        );
    }
    Ok(named_in(&inventory, &observed, cluster, first))
}

fn named_in(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    first: &Namespace,
) -> Vec<Namespace> {
    let of_pairs =
        pairs_with_partner(inventory, observed, cluster).into_iter().map(|pair| pair.namespace.clone());
    let tokens = granted(inventory, observed, cluster).into_iter().filter(|names| !names.contains(first));
    of_pairs.chain(tokens.flatten()).filter(|name| name.number_in(first).is_some_and(|it| it > 0)).collect()
}

/// Returns the pairs of the cluster and of its standby or primary. After a promotion, the applications still
/// have their pairs in the former primary.
fn pairs_with_partner<'i>(
    inventory: &'i Inventory,
    observed: &'i ObservedState,
    cluster: &'i ClusterName,
) -> Vec<&'i Pair> {
    let partner = RingFacts::of(inventory, observed, cluster).and_then(|ring| ring.partner(inventory));
    [cluster].into_iter().chain(partner).flat_map(|name| inventory.pairs_of(name)).collect()
}

async fn observe_servers(session: &Session, inventory: &Inventory, cluster: &ClusterName) -> ObservedState {
    let hosts = inventory.hosts_of(inventory.servers_of(cluster));
    let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(hosts, session.timeout()) };
    observe::observe(&session.fleet, inventory, &scope).await
}
