//! Records the applications whose password needs no TLS, because their pairs are on loopback.
//!
//! Only the files of their slaves have this record, so registering an application changes no server.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::config::{NodeConfig, Pair, Parameters, Setting};

use crate::wanted::model::{Inventory, NodeName, Overrides};
use crate::wanted::record::Record;

pub(crate) const RECORD: &str = PlainApps::NAME;

/// The names of the applications, as [`Pair::app_on_loopback`] returns them.
pub(crate) struct PlainApps(pub BTreeSet<String>);

impl Record for PlainApps {
    const NAME: &str = Parameters::APPS_WITHOUT_TLS;

    fn read(own: &Overrides) -> PlainApps {
        let text = own.get(RECORD).map(Setting::to_string).filter(|text| text != "none");
        PlainApps(text.iter().flat_map(|text| text.split(',')).map(|name| name.trim().to_owned()).gather())
    }

    fn store(&self, own: &mut Overrides) {
        own.remove(RECORD);
        own.extend((!self.0.is_empty()).then(|| (RECORD.to_owned(), Setting::Text(join(&self.0, ",")))));
    }
}

impl Inventory {
    /// Returns whether a pair of this slave accepts its password without TLS.
    pub fn allows_no_tls(&self, slave: SlaveId, pair: &Pair) -> bool {
        let cluster = self.slaves.get(&slave).and_then(|slave| self.clusters.get(&slave.cluster));
        cluster.is_some_and(|cluster| self.parameters_of(cluster).unwrap_or_default().allows_no_tls(pair))
    }

    /// Adds the pair's application to the record, or removes it.
    pub(crate) fn set_without_tls(&mut self, cluster: &ClusterName, pair: &Pair, is_plain: bool) {
        let Some((cluster, name)) = self.clusters.get_mut(cluster).zip(pair.app_on_loopback()) else {
            return;
        };
        let mut apps = PlainApps::read(&cluster.parameters);
        if is_plain {
            apps.0.insert(name)
        } else {
            apps.0.remove(&name)
        };
        apps.store(&mut cluster.parameters);
    }

    /// Adds the applications that a slave's file lists.
    pub(crate) fn adopt_plain_apps(&mut self, file: &NodeConfig) {
        for pair in file.registered_pairs().iter().filter(|pair| file.parameters.allows_no_tls(pair)) {
            self.set_without_tls(&file.cluster, pair, true);
        }
    }

    /// Reduces the record in `overrides` to the applications that this node serves.
    pub(crate) fn keep_own_plain_apps(&self, node: &NodeName, overrides: &mut Overrides) {
        let slave = if let NodeName::Slave(_, id) = node { self.slaves.get(id) } else { None };
        let own = slave.into_iter().flat_map(|slave| &slave.pairs).filter_map(Pair::app_on_loopback);
        let listed = PlainApps::read(overrides).0;
        PlainApps(own.filter(|name| listed.contains(name)).gather()).store(overrides);
    }
}
