//! Finds applications by their names. An application is a namespace with its pairs, and its name is that
//! of the namespace without braces, so the name outlasts a change of layout.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::ordering::Gather;
use dkc_cluster::config::Protocol;
use dkc_inventory::edit::App;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_kv::quota::Limit;

use crate::errors::{CommandError, codes};

/// The line that shows the applications.
pub(crate) const LISTING: &str = "list apps";

/// Returns the applications of all clusters.
pub(crate) fn all(inventory: &Inventory) -> Vec<App> {
    let pairs = inventory
        .slaves
        .values()
        .flat_map(|slave| slave.pairs.iter().map(|it| (&slave.cluster, &it.namespace)));
    let apps = pairs.gather::<BTreeSet<_>>().into_iter();
    let apps =
        apps.map(|(cluster, namespace)| App { cluster: cluster.clone(), namespace: namespace.clone() });
    apps.filter(|app| !app.pairs(inventory).is_empty()).collect()
}

pub(crate) fn name_of(namespace: &Namespace) -> &str {
    let text = namespace.as_str();
    text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text)
}

/// Returns the applications that have or once had this name. If `cluster` has such an
/// application, the applications of other clusters are left out. One for memcached yields its name to one
/// for Redis.
pub(crate) fn named(inventory: &Inventory, cluster: Option<&ClusterName>, word: &str) -> Vec<App> {
    let forms =
        Vec::from_iter([word.to_owned(), format!("{{{word}}}")].iter().filter_map(|it| it.parse().ok()));
    let mut found = all(inventory);
    found.retain(|app| {
        forms.iter().any(|form| inventory.serving_namespace(&app.cluster, form) == app.namespace)
    });
    if found.iter().any(|app| Some(&app.cluster) == cluster) {
        found.retain(|app| Some(&app.cluster) == cluster);
    }
    let speaks_redis = |app: &App| app.protocol(inventory) == Some(Protocol::Redis);
    if found.iter().any(speaks_redis) {
        found.retain(speaks_redis);
    }
    found
}

/// Refuses a name that has matched applications of several clusters.
pub(crate) fn check_one_cluster(name: &str, found: &[App]) -> Result<(), CommandError> {
    let clusters = Vec::from_iter(found.iter().map(|app| app.cluster.as_str()).gather::<BTreeSet<_>>());
    if clusters.len() < 2 {
        return Ok(());
    }
    let message = format!("{name} is an application of several clusters: {}", clusters.join(", "));
    let choices = Vec::from_iter(clusters.iter().map(|cluster| format!("use {cluster}")));
    Err(CommandError::unchanged(&codes::AMBIGUOUS, message)
        .cause("the line names no cluster with -n, and none is in use")
        .next(choices.join("\n")))
}

/// Returns the slaves that have any pair of the application's namespace.
pub(crate) fn slaves_of(inventory: &Inventory, app: &App) -> Vec<NodeName> {
    let ids: BTreeSet<_> = app.all_pairs(inventory).into_iter().map(|(id, _)| id).gather();
    ids.into_iter().map(|id| app.slave(id)).collect()
}

/// Returns the name of the application that a namespace without a pair was probably meant for, and the
/// namespace that has these keys. `shop-1` may be meant for database 1. `default` has no application, because
/// it is also the namespace of scripts.
pub(crate) fn missed_by(
    inventory: &Inventory,
    cluster: &ClusterName,
    namespace: &Namespace,
) -> Option<(String, Namespace)> {
    let has_no_pair = |name: &Namespace| {
        let serving = inventory.serving_namespace(cluster, name);
        *name != Namespace::default() && inventory.pairs_of(cluster).all(|pair| pair.namespace != serving)
    };
    let twin = |name: &Namespace| {
        let found = has_no_pair(name).then(|| named(inventory, Some(cluster), name_of(name)))?;
        found.into_iter().find(|app| app.cluster == *cluster)
    };
    let as_database = || {
        let (owner, number) = namespace.as_database()?;
        let app = twin(&owner)
            .filter(|app| has_no_pair(namespace) && app.protocol(inventory) == Some(Protocol::Redis))?;
        Some((app.namespace.database(number).ok()?, app))
    };
    let (keys, app) = twin(namespace).map(|app| (app.namespace.clone(), app)).or_else(as_database)?;
    Some((name_of(&app.namespace).to_owned(), keys))
}

/// An application as tables, documents and the web page show it.
#[derive(Debug, serde::Serialize)]
pub(crate) struct Row {
    pub application: String,
    pub cluster: ClusterName,
    pub namespace: Namespace,
    pub addresses: Vec<String>,
    pub protocol: Option<Protocol>,
    /// `open`, `partly open`, `password` or `TLS and password`.
    pub access: &'static str,
    pub quota: Option<String>,
    pub hosts: Vec<String>,
}

pub(crate) fn rows(inventory: &Inventory) -> Vec<Row> {
    let row = |app: App| {
        let pairs = app.pairs(inventory);
        let parameters = inventory.clusters.get(&app.cluster).and_then(|it| inventory.parameters_of(it).ok());
        let limit = parameters.and_then(|it| Limit::of(&app.namespace, &it.quotas().ok()?));
        let hosts = inventory.hosts_of(slaves_of(inventory, &app));
        Row {
            application: name_of(&app.namespace).into(),
            addresses: Vec::from_iter(
                pairs.iter().map(|(_, pair)| pair.listen.clone()).gather::<BTreeSet<_>>(),
            ),
            access: match pairs.iter().find(|(_, pair)| pair.password_sha256.is_some()) {
                None => "open",
                Some(_) if app.all_pairs(inventory).iter().any(|(_, pair)| pair.is_open()) => "partly open",
                Some((id, pair)) if inventory.allows_no_tls(*id, pair) => "password",
                Some(_) => "TLS and password",
            },
            quota: limit.map(|limit| {
                if *limit.name() != app.namespace {
                    return format!("that of {}", limit.name());
                }
                let it = limit.quota;
                let is_partial = !it.all_databases && app.protocol(inventory) == Some(Protocol::Redis);
                let scope = if is_partial { ", database 0" } else { "" };
                format!("{} ({}{scope})", dkc_base::units::format_size(it.bytes_max), it.policy)
            }),
            hosts: hosts.iter().map(|host| inventory.name_of(host).to_string()).collect(),
            protocol: app.protocol(inventory),
            cluster: app.cluster,
            namespace: app.namespace,
        }
    };
    all(inventory).into_iter().map(row).collect()
}
