//! Defines the record of an application in the inventory file. Its pairs, its quota and its need for TLS
//! follow from that record.
//!
//! *Invariant:* [`AppRecords::add_to`] restores exactly what [`AppRecords::take_from`] has removed, so no
//! node's file changes. A pair with another password than its application's stays with its slave. So does a
//! list of quotas that the operator has spelled in another way than dkc would.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, Namespace, SlaveId};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{Pair, PasswordHash, Setting};
use dkc_kv::quota::{self, Quotas};
use serde::{Deserialize, Serialize};
use serde_yaml::{Mapping, Value};

use super::{Fault, fault};
use crate::edit::{main_pairs, parse_app_quota};
use crate::wanted::model::Inventory;
use crate::wanted::plain_apps::PlainApps;
use crate::wanted::record::Record;

/// The fields of a pair that its application's record has.
const SHARED_FIELDS: [&str; 3] = ["namespace", "password_sha256", "old_password_sha256"];
const QUOTAS: &str = "quotas";

#[derive(Default)]
pub(super) struct AppRecords {
    pub apps: Vec<AppRecord>,
    /// The addresses of a slave's pairs in the order of its file. A slave is left out if its own pairs come
    /// first, and the others have the order of `apps`.
    pub pair_order: BTreeMap<SlaveId, Vec<String>>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AppRecord {
    name: String,
    cluster: ClusterName,
    layout: Layout,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    password_sha256: Option<PasswordHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    old_password_sha256: Option<PasswordHash>,
    /// `false` lets pairs on loopback accept the password without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tls: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quota: Option<String>,
    pairs: Vec<SharedPair>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Layout {
    OneSlot,
    Spread,
}

/// A pair that is the same on each of these slaves.
#[derive(Serialize, Deserialize)]
struct SharedPair {
    slaves: Vec<SlaveId>,
    /// The fields of a [`Pair`] without [`SHARED_FIELDS`].
    #[serde(flatten)]
    options: Mapping,
}

impl AppRecord {
    /// Returns the record for these pairs of one namespace, if they are an application.
    fn of(cluster: &ClusterName, pairs: &[(SlaveId, &Pair)]) -> Option<AppRecord> {
        let &(_, first) = main_pairs(pairs.to_vec()).first()?;
        let mut shared: Vec<(&Pair, Vec<SlaveId>)> = Vec::new();
        for &(id, pair) in pairs.iter().filter(|(_, pair)| passwords(pair) == passwords(first)) {
            match shared.iter_mut().find(|(known, _)| *known == pair) {
                Some((_, slaves)) => slaves.push(id),
                None => shared.push((pair, vec![id])),
            }
        }
        let without_shared_fields = |(pair, slaves)| {
            let Ok(Value::Mapping(mut options)) = serde_yaml::to_value(pair) else {
                unreachable!("a pair is a map")
            };
            options.retain(|name, _| SHARED_FIELDS.iter().all(|shared| name != shared));
            SharedPair { slaves, options }
        };
        let record = AppRecord {
            name: first.namespace.tag().unwrap_or(first.namespace.as_str()).to_owned(),
            cluster: cluster.clone(),
            layout: if first.namespace.tag().is_some() { Layout::OneSlot } else { Layout::Spread },
            password_sha256: first.password_sha256,
            old_password_sha256: first.old_password_sha256,
            tls: None,
            quota: None,
            pairs: shared.into_iter().map(without_shared_fields).collect(),
        };
        // A name such as `{shop}-1` is a database, and no application.
        (record.namespace().as_ref() == Ok(&first.namespace)).then_some(record)
    }

    fn namespace(&self) -> Result<Namespace, String> {
        let name = match self.layout {
            _ if self.name.contains(['{', '}']) => return Err("write the name without braces".into()),
            Layout::OneSlot => format!("{{{}}}", self.name),
            Layout::Spread => self.name.clone(),
        };
        name.parse::<Namespace>().map_err(|error| error.to_string())
    }

    /// Gives each slave of the record its pairs.
    fn add_pairs(&self, namespace: &Namespace, inventory: &mut Inventory) -> Result<(), String> {
        if self.pairs.is_empty() || self.pairs.iter().any(|pair| pair.slaves.is_empty()) {
            return Err("it needs a pair, and each pair needs a slave".into());
        }
        for SharedPair { slaves, options } in &self.pairs {
            if let Some(field) = SHARED_FIELDS.iter().find(|field| options.contains_key(field)) {
                return Err(format!("its pairs cannot have their own {field}"));
            }
            let mut fields = options.clone();
            fields.insert("namespace".into(), namespace.as_str().into());
            let mut pair: Pair = serde_yaml::from_value(fields.into()).map_err(|error| error.to_string())?;
            (pair.password_sha256, pair.old_password_sha256) =
                (self.password_sha256, self.old_password_sha256);
            for id in slaves {
                let slave = inventory.slaves.get_mut(id).filter(|slave| slave.cluster == self.cluster);
                slave.ok_or_else(|| format!("{} has no slave {id}", self.cluster))?.pairs.push(pair.clone());
            }
        }
        Ok(())
    }
}

fn passwords(pair: &Pair) -> [Option<PasswordHash>; 2] {
    [pair.password_sha256, pair.old_password_sha256]
}

impl AppRecords {
    /// Moves the applications out of the inventory's slaves and parameters.
    pub(super) fn take_from(inventory: &mut Inventory) -> AppRecords {
        let (mut by_namespace, mut appearance) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (id, slave) in &inventory.slaves {
            for pair in &slave.pairs {
                let key = (&slave.cluster, &pair.namespace);
                appearance.extend((!by_namespace.contains_key(&key)).then_some(key));
                by_namespace.entry(key).or_default().push((*id, pair));
            }
        }
        let mut apps =
            Vec::from_iter(appearance.iter().filter_map(|key| AppRecord::of(key.0, &by_namespace[key])));
        // For each recorded pair, its position in the records.
        let mut positions = BTreeMap::new();
        for app in &apps {
            for SharedPair { slaves, options } in &app.pairs {
                let listen = options["listen"].as_str().unwrap_or_default();
                let position = positions.len();
                positions.extend(slaves.iter().map(|id| ((*id, listen.to_owned()), position)));
            }
        }
        let mut pair_order = BTreeMap::new();
        for (id, slave) in &mut inventory.slaves {
            let position = |pair: &Pair| positions.get(&(*id, pair.listen.clone()));
            if !slave.pairs.is_sorted_by_key(position) {
                pair_order.insert(*id, slave.pairs.iter().map(|pair| pair.listen.clone()).collect());
            }
            slave.pairs.retain(|pair| position(pair).is_none());
        }
        for cluster in Vec::from_iter(inventory.clusters.keys().cloned()) {
            let mut own = Vec::from_iter(apps.iter_mut().filter(|app| app.cluster == cluster));
            take_quotas(inventory, &cluster, &mut own);
            take_tls(inventory, &cluster, &mut own);
        }
        AppRecords { apps, pair_order }
    }

    /// Adds the applications to a valid inventory.
    pub(super) fn add_to(self, inventory: &mut Inventory) -> Result<(), Fault> {
        let mut seen = BTreeSet::new();
        let (mut quotas, mut plain) = (BTreeMap::new(), BTreeMap::new());
        for app in &self.apps {
            let mut add = || -> Result<(), String> {
                let (cluster, namespace) = (&app.cluster, app.namespace()?);
                if !seen.insert((cluster, namespace.clone())) {
                    return Err("it is listed twice".into());
                }
                app.add_pairs(&namespace, inventory)?;
                let own = &inventory.clusters[cluster].parameters;
                if let Some(text) = &app.quota {
                    let all: &mut Quotas =
                        quotas.entry(cluster).or_insert_with(|| inventory.quotas_of(cluster));
                    if all.insert(namespace, parse_app_quota(text)?).is_some() && own.contains_key(QUOTAS) {
                        return Err(format!("the parameter quotas of {cluster} has another quota for it"));
                    }
                }
                if app.tls == Some(false) {
                    plain.entry(cluster).or_insert_with(|| PlainApps::read(own)).0.insert(app.name.clone());
                }
                Ok(())
            };
            add().map_err(|cause| {
                fault(["apps:".into(), app.name.clone()], format!("application {}: {cause}", app.name))
            })?;
        }
        for (name, cluster) in &mut inventory.clusters {
            let text = quotas.get(name).map(|all| (QUOTAS.to_owned(), Setting::Text(quota::spell(all))));
            cluster.parameters.extend(text);
            plain.get(name).into_iter().for_each(|apps| apps.store(&mut cluster.parameters));
        }
        for (id, order) in &self.pair_order {
            let positions: BTreeMap<&String, usize> = order.iter().zip(0..).gather();
            if let Some(slave) = inventory.slaves.get_mut(id) {
                slave.pairs.order_by_key(|pair| positions.get(&pair.listen).copied().unwrap_or(usize::MAX));
            }
        }
        Ok(())
    }
}

fn take_quotas(inventory: &mut Inventory, name: &ClusterName, apps: &mut [&mut AppRecord]) {
    let mut rest = inventory.quotas_of(name);
    let cluster = inventory.clusters.get_mut(name).expect("a key of the map");
    if cluster.parameters.get(QUOTAS) != Some(&Setting::Text(quota::spell(&rest))) || rest.is_empty() {
        return;
    }
    for app in apps {
        app.quota = app.namespace().ok().and_then(|own| rest.remove(&own)).map(|quota| quota.to_string());
    }
    let group = cluster.config.as_ref().and_then(|group| inventory.configs.get(group));
    if rest.is_empty() && group.is_none_or(|group| !group.contains_key(QUOTAS)) {
        cluster.parameters.remove(QUOTAS);
    } else {
        cluster.parameters.insert(QUOTAS.to_owned(), Setting::Text(quota::spell(&rest)));
    }
}

fn take_tls(inventory: &mut Inventory, name: &ClusterName, apps: &mut [&mut AppRecord]) {
    let own = &mut inventory.clusters.get_mut(name).expect("a key of the map").parameters;
    let (mut rest, mut respelled) = (PlainApps::read(own), own.clone());
    rest.store(&mut respelled);
    if respelled == *own {
        apps.iter_mut().for_each(|app| app.tls = rest.0.contains(&app.name).then_some(false));
        apps.iter().for_each(|app| _ = rest.0.remove(&app.name));
        rest.store(own);
    }
}
