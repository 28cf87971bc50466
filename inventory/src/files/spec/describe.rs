//! Prints the description of a registered cluster, for `show cluster --spec`.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, Namespace};
use dkc_base::ordering::Gather;
use dkc_base::units::Unit;
use dkc_cluster::config::{Pair, Parameter, Setting};
use dkc_cluster::meta::ENROLLED_ID_FIRST;
use serde::Serialize;

use super::describe_apps::{DescribedApp, applications};
use super::{QUOTAS, backup_fields};
use crate::edit::{EditError, known_cluster, remove_initial_limits};
use crate::wanted::fitted;
use crate::wanted::model::{Cluster, Host, Inventory, this_machine};
use crate::wanted::plain_apps::PlainApps;
use crate::wanted::record::Record;
use crate::wording::document::Document;

type Fields = Vec<(String, Document)>;

/// Returns the description from which `apply` would make this cluster.
pub fn describe(inventory: &Inventory, name: &ClusterName) -> Result<Document, EditError> {
    let cluster = known_cluster(inventory, name)?;
    let slaves = inventory.slaves.range(..ENROLLED_ID_FIRST).map(|(_, slave)| slave);
    let slaves: Vec<(HostAddress, &[Pair])> = slaves
        .filter(|slave| slave.cluster == *name && !slave.pairs.is_empty())
        .map(|slave| (slave.host.clone().unwrap_or_else(this_machine), &slave.pairs[..]))
        .collect();
    let backup_node = inventory.backup_node_of(name);
    let backup_host = backup_node.as_ref().and_then(|record| inventory.host_of(&record.node()));
    let mut backup: Fields =
        backup_host.iter().map(|host| ("host".into(), host.to_string().into())).collect();
    backup.extend(backup_node.iter().flat_map(|record| backup_fields(&record.settings)));
    let of_servers = cluster.servers.iter().map(|server| &server.address.host);
    let used: BTreeSet<&HostAddress> =
        of_servers.chain(slaves.iter().map(|(host, _)| host)).chain(&backup_host).gather();
    let hosts = used.into_iter().filter_map(|address| {
        let settings = host_fields(inventory.hosts.get(address)?);
        (!settings.is_empty()).then(|| (address.to_string(), Document::Map(settings)))
    });
    let servers = cluster.servers.iter().map(|server| server.address.to_string().into());
    let apps = applications(&slaves);
    let is_app = |namespace: &Namespace| apps.iter().any(|app| app.pair.namespace == *namespace);
    let slave = |(host, pairs): &(HostAddress, &[Pair])| {
        let pairs = Vec::from_iter(pairs.iter().filter(|pair| !is_app(&pair.namespace)).map(pair_document));
        let fields =
            |pairs| vec![("host".into(), host.to_string().into()), ("pairs".into(), Document::List(pairs))];
        (!pairs.is_empty()).then(|| Document::Map(fields(pairs)))
    };
    let app = |app: &DescribedApp<'_>| (app.name.to_owned(), Document::Map(app.fields(inventory, name)));
    let sections = [
        ("cluster", name.to_string().into()),
        ("replicas", cluster.replicas.into()),
        ("hosts", Document::Map(hosts.collect())),
        ("servers", Document::List(servers.collect())),
        ("parameters", Document::Map(parameter_fields(inventory, cluster, &apps))),
        (QUOTAS, Document::Map(quota_fields(inventory, cluster, &apps))),
        ("apps", Document::Map(apps.iter().map(app).collect())),
        ("slaves", Document::List(slaves.iter().filter_map(slave).collect())),
        ("backup", Document::Map(backup)),
    ];
    let is_empty =
        |section: &Document| *section == Document::Map(vec![]) || *section == Document::List(vec![]);
    let sections = sections.into_iter().filter(|(_, section)| !is_empty(section));
    Ok(Document::Map(sections.map(|(name, section)| (name.to_owned(), section)).collect()))
}

fn serialized_fields(value: &impl Serialize) -> Fields {
    match serde_yaml::to_value(value).unwrap_or_default().into() {
        Document::Map(fields) => fields,
        _ => Vec::new(),
    }
}

/// Returns the settings that differ from the defaults. Host groups are only names in one inventory.
fn host_fields(host: &Host) -> Fields {
    let data_dir = host.data_dir.clone().filter(|dir| !crate::edit::is_default_data_dir(dir));
    // An interface and a key's path are valid only on this machine.
    let host = &Host { data_dir, ssh_interface: None, ssh_key: None, machine_id: None, ..host.clone() };
    let (mut settings, defaults) = (serialized_fields(host), serialized_fields(&Host::with_defaults()));
    settings.retain(|field| field.0 != "group" && !defaults.contains(field));
    settings
}

fn pair_document(pair: &Pair) -> Document {
    let shown = |(name, value): (String, Document)| match name.as_str() {
        "password_sha256" => ("password".to_owned(), true.into()),
        _ => (name, value),
    };
    // An old password is temporary, so it does not belong in a description.
    let stored = Pair { old_password_sha256: None, socket_access: None, ..pair.clone() };
    let group = pair.socket_group().map(|group| ("socket_group".to_owned(), group.to_owned().into()));
    Document::Map(serialized_fields(&stored).into_iter().map(shown).chain(group).collect())
}

/// Returns the parameters that the cluster or its group sets, with units.
fn parameter_fields(inventory: &Inventory, cluster: &Cluster, apps: &[DescribedApp<'_>]) -> Fields {
    let spelled = |(name, value): (String, Setting)| {
        let value = match (Parameter::named(&name), value) {
            (Some(row), number @ Setting::Number(_)) => row.spell(&number).parse().unwrap_or(number),
            (_, value) => value,
        };
        (name, value.into())
    };
    let parameters = fitted::chosen(&cluster.parameters);
    let mut chosen = inventory.overrides_of(&Cluster { parameters, ..cluster.clone() });
    remove_initial_limits(&mut chosen);
    let mut plain = PlainApps::read(&chosen);
    plain.0.retain(|name| apps.iter().all(|app| app.name != name));
    plain.store(&mut chosen);
    chosen.into_iter().filter(|(name, _)| name != QUOTAS).map(spelled).collect()
}

fn quota_fields(inventory: &Inventory, cluster: &Cluster, apps: &[DescribedApp<'_>]) -> Fields {
    let all = inventory.parameters_of(cluster).and_then(|parameters| parameters.quotas()).unwrap_or_default();
    let others = all.into_iter().filter(|(name, quota)| !apps.iter().any(|app| app.expresses(name, *quota)));
    let entries = others.map(|(namespace, quota)| {
        let size = ("size".to_owned(), Unit::Bytes.spell(quota.bytes_max).into());
        let policy = ("policy".to_owned(), quota.policy.to_string().into());
        let shared = quota.all_databases.then(|| ("all_databases".to_owned(), true.into()));
        (namespace.to_string(), Document::Map([size, policy].into_iter().chain(shared).collect()))
    });
    entries.collect()
}
