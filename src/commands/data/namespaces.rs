//! Lists a cluster's namespaces, and points an operator who found nothing to the namespaces that pairs use.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, Namespace, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::DataRequest;
use dkc_inventory::model::Inventory;
use dkc_inventory::twins::MovedNamespace;
use dkc_kv::Reply;
use dkc_kv::quota::{Limit, Quota};
use serde::Serialize;

use super::server::{Server, word};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::execution::stored_namespaces::StoredNamespaces;
use crate::ui::{Listing, numbers};
use crate::words::applications;

/// The most namespaces that a note names.
const NAMED_MAX: usize = 5;

#[derive(Serialize)]
struct NamespaceRow {
    namespace: Namespace,
    keys: u64,
    /// The size of one copy of the keys and values.
    bytes: u64,
    quota: Option<Quota>,
    /// The namespace whose quota this database shares.
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_of: Option<Namespace>,
    pairs: Vec<PairRow>,
}

#[derive(Serialize)]
struct PairRow {
    id: SlaveId,
    listen: String,
}

/// Returns the quota of each namespace that has one.
pub(crate) fn quotas(inventory: &Inventory, cluster: &ClusterName) -> BTreeMap<Namespace, Quota> {
    let parameters = inventory.clusters.get(cluster).and_then(|entry| inventory.parameters_of(entry).ok());
    parameters.and_then(|parameters| parameters.quotas().ok()).unwrap_or_default()
}

/// Returns the registered pairs of each namespace.
fn pairs_by_namespace(inventory: &Inventory, cluster: &ClusterName) -> BTreeMap<Namespace, Vec<PairRow>> {
    let mut all: BTreeMap<Namespace, Vec<PairRow>> = BTreeMap::new();
    for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster == *cluster) {
        for pair in &slave.pairs {
            all.entry(pair.namespace.clone())
                .or_default()
                .push(PairRow { id: *id, listen: pair.listen.clone() });
        }
    }
    all
}

/// Lists every namespace that has keys, a quota or a pair.
pub(crate) async fn listing(session: &Session, cluster: &ClusterName) -> Result<Listing, CommandError> {
    let mut server = Server::find(session, cluster.clone(), Namespace::default()).await?;
    let mut inventory = session.inventory()?;
    // The servers know of moves that the inventory lacks.
    for link in server.layout_record().await?.links {
        inventory.record_move(cluster, &MovedNamespace::from(&link));
    }
    let quotas = quotas(&inventory, cluster);
    let mut pairs = pairs_by_namespace(&inventory, cluster);
    let mut names = stored_namespaces(session, &inventory, cluster).await?;
    names.extend(quotas.keys().chain(pairs.keys()).cloned());
    let mut listing = Listing::new(&["namespace", "keys", "size", "quota", "pairs"]);
    for namespace in names.into_iter().filter(|namespace| !namespace.is_settings()) {
        let Reply::Count { records, bytes } =
            server.request(DataRequest::Count { namespace: namespace.clone() }).await?
        else {
            return Err(CommandError::bug("unexpected reply to a count"));
        };
        let (quota, pairs) = (quotas.get(&namespace).copied(), pairs.remove(&namespace).unwrap_or_default());
        if records > 0 || quota.is_some() || !pairs.is_empty() {
            let quota_of =
                Limit::of(&namespace, &quotas).filter(|_| quota.is_none()).map(|it| it.name().clone());
            let row = NamespaceRow { namespace, keys: records, bytes, quota, quota_of, pairs };
            listing.push(cells(&row), row);
        }
    }
    Ok(listing)
}

fn cells(row: &NamespaceRow) -> Vec<String> {
    let quota = row.quota.map(|quota| format!("{} ({})", numbers::bytes(quota.bytes_max), quota.policy));
    // Many slaves usually have the same pair, so each listen address appears once.
    let mut slaves: BTreeMap<&str, Vec<SlaveId>> = BTreeMap::new();
    row.pairs.iter().for_each(|pair| slaves.entry(&pair.listen).or_default().push(pair.id));
    let pairs = slaves.into_iter().map(|(listen, ids)| match ids[..] {
        [id] => format!("{listen} (slave {id})"),
        _ => format!("{listen} ({} slaves)", ids.len()),
    });
    let pairs = pairs.collect::<Vec<_>>().join(", ");
    vec![
        row.namespace.to_string(),
        row.keys.to_string(),
        numbers::bytes(row.bytes),
        quota.or(row.quota_of.as_ref().map(|name| format!("that of {name}"))).unwrap_or_default(),
        pairs,
    ]
}

/// Returns the namespaces that the servers store, and warns if some may be missing.
async fn stored_namespaces(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<BTreeSet<Namespace>, CommandError> {
    let StoredNamespaces { names, silent } = StoredNamespaces::query(session, inventory, cluster).await?;
    if silent > 0 {
        session.ui.warn(&format!(
            "{silent} of {} servers are down or run an earlier release, so a namespace without a pair or a quota \
             may be missing",
            inventory.servers_of(cluster).len()
        ));
    }
    Ok(names.iter().map(|name| inventory.serving_namespace(cluster, name)).gather())
}

/// Warns that an export has no keys, and names the namespaces that have some. It fails if there are such
/// namespaces and nothing else knows the exported one, whose name is then probably mistyped.
pub(crate) async fn check_empty_export(
    session: &Session,
    server: &mut Server,
    prefix: &str,
) -> Result<(), CommandError> {
    let (cluster, searched) = (&server.cluster.clone(), server.namespace.clone());
    let names = match session.inventory() {
        Ok(inventory) => stored_namespaces(session, &inventory, cluster).await.unwrap_or_default(),
        Err(_) => BTreeSet::new(),
    };
    let names: Vec<Namespace> =
        names.into_iter().filter(|name| !name.is_settings() && *name != searched).collect();
    let mut filled = Vec::new();
    for namespace in names.iter().take(NAMED_MAX) {
        let count = server.request(DataRequest::Count { namespace: namespace.clone() }).await;
        if matches!(count, Ok(Reply::Count { records, .. }) if records > 0) {
            filled.push(namespace.as_str());
        }
    }
    let others = match &filled[..] {
        _ if names.len() > NAMED_MAX => format!("; to see the other namespaces: list namespace -n {cluster}"),
        [] => String::new(),
        _ => format!("; these namespaces have keys: {} (--namespace)", filled.join(", ")),
    };
    let keys = if prefix.is_empty() { "no keys".into() } else { format!("no key that begins with {prefix}") };
    let message = format!("the export is empty, because the namespace {searched} has {keys}{others}");
    let inventory = session.inventory()?;
    let is_served = inventory.pairs_of(cluster).any(|pair| {
        pair.namespace == searched || pair.other_databases().into_iter().any(|it| it == searched)
    });
    if prefix.is_empty()
        && !others.is_empty()
        && !is_served
        && !quotas(&inventory, cluster).contains_key(&searched)
    {
        return Err(CommandError::new(&codes::NO_KEY, message).next(format!("list namespace -n {cluster}")));
    }
    session.ui.warn(&message);
    Ok(())
}

/// Refuses a script's command without a namespace if the prompt would use another one.
pub(crate) fn require_same_default(session: &Session, cluster: &ClusterName) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let (own, other) =
        (session.default_namespace(&inventory, cluster), session.prompt_namespace(&inventory, cluster));
    if own == other {
        return Ok(());
    }
    let choice = |name: &Namespace| {
        remedy::set("--namespace", name, format!("add --namespace {}", word(name.as_str())))
    };
    Err(CommandError::usage(format!("name the namespace: this could mean {other} or {own}"))
        .cause(format!("a pair and the prompt use {other}, and its keys are separate from those of {own}"))
        .next(choice(&other))
        .also(choice(&own)))
}

/// Refuses a namespace such as `shop` if it is empty and the application `shop` has its keys in `{shop}`.
pub(crate) async fn refuse_empty_twin(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let missed_in = |cluster: &ClusterName| applications::missed_by(&inventory, cluster, namespace);
    let has_pair = inventory.pairs_of(cluster).any(|pair| pair.namespace == *namespace);
    if has_pair || inventory.clusters.keys().all(|other| missed_in(other).is_none()) {
        return Ok(());
    }
    let mut server = Server::find(session, cluster.clone(), namespace.clone()).await?;
    // After a promotion, the applications still have their pairs in the former primary.
    let of_partner = server.pairing(&inventory).await.and_then(|(_, partner)| missed_in(&partner));
    let Some((name, own)) = missed_in(cluster).or(of_partner) else { return Ok(()) };
    if !server.filled_databases(&inventory).await?.is_empty() {
        return Ok(());
    }
    Err(CommandError::unchanged(&codes::REFUSED, format!("{name} has its keys in {own}, not in {namespace}"))
        .cause(format!("{namespace} has neither keys nor a pair"))
        .next(remedy::set("--namespace", own, "name the application's namespace")))
}

/// Says how many keys a count of database 0 leaves out.
pub(crate) async fn note_other_databases(session: &Session, server: &mut Server) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    if inventory.pairs_of(&server.cluster).all(|pair| pair.namespace != server.namespace) {
        return Ok(());
    }
    for (number, _, size) in
        server.filled_databases(&inventory).await?.iter().filter(|(number, ..)| *number > 0)
    {
        server.has_missed = false;
        let (keys, bytes) = (numbers::count(size.keys, "more key"), numbers::bytes(size.bytes));
        session.ui.say(&format!("note: Redis database {number} has {keys}, with {bytes}"));
    }
    Ok(())
}

/// Says which namespace a command searched in vain, and which other namespaces have pairs.
pub(crate) fn note_miss(session: &Session, cluster: &ClusterName, searched: &Namespace) {
    let served =
        session.inventory().map(|inventory| pairs_by_namespace(&inventory, cluster)).unwrap_or_default();
    let similar = served.keys().find(|other| other.as_str() == format!("{{{searched}}}"));
    let others: Vec<&str> = served.keys().filter(|other| *other != searched).map(Namespace::as_str).collect();
    let more = match similar {
        Some(similar) => format!("; its one-slot pairs use another one: --namespace '{similar}'"),
        None if others.is_empty() => String::new(),
        None if others.len() <= NAMED_MAX => format!("; pairs also use {} (--namespace)", others.join(", ")),
        None => format!("; to see the others: list namespace -n {cluster}"),
    };
    session.ui.say(&format!("note: searched the namespace {searched}{more}"));
}
