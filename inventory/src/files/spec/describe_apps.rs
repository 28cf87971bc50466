//! Finds the applications that a description can list under `apps`, for `show cluster --spec`.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, Namespace};
use dkc_cluster::config::{Emulation, Pair, Protocol};
use dkc_kv::quota::Quota;

use crate::wanted::model::Inventory;
use crate::wanted::protection::has_database;
use crate::wording::document::Document;

/// A namespace whose pairs are all equal, and have only the options that an application has.
pub(super) struct DescribedApp<'i> {
    pub name: &'i str,
    pub pair: &'i Pair,
    hosts: Vec<&'i HostAddress>,
    /// The variable with its password. It is specific, because `apply` uses whatever value it has.
    variable: String,
}

/// Returns the applications among the pairs of these slaves. All other pairs stay under `slaves`.
pub(super) fn applications<'i>(slaves: &'i [(HostAddress, &'i [Pair])]) -> Vec<DescribedApp<'i>> {
    let mut by_name: BTreeMap<&str, Vec<(&HostAddress, &Pair)>> = BTreeMap::new();
    for (host, pair) in slaves.iter().flat_map(|(host, pairs)| pairs.iter().map(move |pair| (host, pair))) {
        let text = pair.namespace.as_str();
        let name = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        by_name.entry(name).or_default().push((host, pair));
    }
    let is_only_slave = |host: &HostAddress| slaves.iter().filter(|(other, _)| other == host).count() == 1;
    let mut distinct = Vec::from_iter(by_name.values().flatten().map(|(_, pair)| *pair));
    distinct.dedup_by_key(|pair| (&pair.namespace, pair.protocol));
    // `apply` refuses a new application that shares a Redis database with another pair.
    let shares_keys = |pair: &Pair| {
        distinct
            .iter()
            .any(|other| has_database(other, &pair.namespace) || has_database(pair, &other.namespace))
    };
    let mut variables = BTreeSet::new();
    let mut variable_for = |name: &str| {
        let name = name.to_ascii_uppercase().replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        let mut variable = format!("DKC_APP_{name}_PASSWORD");
        while !variables.insert(variable.clone()) {
            variable += "_";
        }
        variable
    };
    let described = |(name, pairs): (&'i str, Vec<(&'i HostAddress, &'i Pair)>)| {
        let pair = pairs.first()?.1;
        let is_regular = name != Namespace::default().as_str()
            && !name.contains(['{', '}'])
            && format!("{{{name}}}").parse::<Namespace>().is_ok()
            && has_only_app_options(pair)
            && !shares_keys(pair)
            && pairs.iter().all(|(host, other)| *other == pair && is_only_slave(host));
        let hosts = pairs.iter().map(|(host, _)| *host).collect();
        is_regular.then(|| DescribedApp { name, pair, hosts, variable: variable_for(name) })
    };
    by_name.into_iter().filter_map(described).collect()
}

fn has_only_app_options(pair: &Pair) -> bool {
    let Pair { password_sha256, old_password_sha256, .. } = *pair;
    let plain = Pair {
        password_sha256,
        old_password_sha256,
        emulate: pair.emulate.clone().filter(|kind| *kind != Emulation::Cluster),
        certificate: pair.certificate.clone(),
        ..Pair::new(&pair.listen, pair.protocol, pair.namespace.clone())
    };
    // A change of the layout sets `atomic`, which has no effect without a cache.
    Pair { atomic: pair.atomic, ..plain } == *pair
        && !pair.is_on_socket()
        && (pair.certificate.is_none() || pair.app_on_loopback().is_none())
}

impl DescribedApp<'_> {
    /// Returns whether the field `quota` gives the application this quota.
    pub(super) fn expresses(&self, namespace: &Namespace, quota: Quota) -> bool {
        *namespace == self.pair.namespace && quota.all_databases == (self.pair.protocol == Protocol::Redis)
    }

    pub(super) fn fields(&self, inventory: &Inventory, cluster: &ClusterName) -> Vec<(String, Document)> {
        let (pair, text) = (self.pair, |text: &str| Document::from(text.to_owned()));
        let is_redis = pair.protocol == Protocol::Redis;
        let password = Document::Map(vec![("env".into(), text(&self.variable))]);
        let parameters = inventory.parameters_of(&inventory.clusters[cluster]).unwrap_or_default();
        let quota = inventory
            .quotas_of(cluster)
            .remove(&pair.namespace)
            .filter(|it| self.expresses(&pair.namespace, *it));
        let sentinel =
            if let Some(Emulation::Sentinel(name)) = &pair.emulate { Some(text(name)) } else { None };
        let certificate = pair.certificate.as_ref().and_then(|files| serde_yaml::to_value(files).ok());
        let fields = [
            ("hosts", Some(Document::List(self.hosts.iter().map(|host| text(host.as_str())).collect()))),
            ("protocol", (!is_redis).then(|| text("memcached"))),
            ("listen", Some(text(&pair.listen))),
            ("layout", Some(text(if pair.namespace.tag().is_some() { "one-slot" } else { "spread" }))),
            ("sentinel", sentinel),
            ("password", Some(if pair.password_sha256.is_some() { password } else { false.into() })),
            ("tls", pair.password_sha256.filter(|_| !parameters.allows_no_tls(pair)).map(|_| true.into())),
            ("certificate", certificate.map(Document::from)),
            ("quota", quota.map(|it| Quota { all_databases: false, ..it }.to_string().into())),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}
