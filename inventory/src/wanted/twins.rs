//! Remembers the namespaces that have changed their layout, so that their old names keep working.
//!
//! *Invariant:* the record is written only after the servers have switched. It may lag behind them, which is
//! harmless because they forward requests for either name.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{Pair, Protocol, Setting};
use dkc_cluster::layout::{LayoutChange, Link, Phase};
use dkc_kv::layout::{Serving, Twins};
use dkc_kv::quota::{self, Quota, Quotas};
use serde::{Deserialize, Serialize};

use crate::wanted::model::{Inventory, Overrides};
use crate::wanted::record::Record;

pub(crate) const RECORD: &str = Vec::<MovedNamespace>::NAME;

/// The move of a namespace's data to its twin. Exactly one of the two names has a tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedNamespace {
    /// The name that forwards its requests after the move.
    pub from: Namespace,
    /// The name that has the data after the move.
    pub to: Namespace,
}

impl From<&Link> for MovedNamespace {
    fn from(link: &Link) -> MovedNamespace {
        MovedNamespace { from: link.other.clone(), to: link.serving.clone() }
    }
}

impl From<&LayoutChange> for MovedNamespace {
    fn from(change: &LayoutChange) -> MovedNamespace {
        MovedNamespace { from: change.from.clone(), to: change.to.clone() }
    }
}

/// Describes the progress of a move, and its obstacle if it has one.
pub fn progress(change: &LayoutChange) -> String {
    let LayoutChange { phase, copied_keys, total_keys, obstacle, .. } = change;
    let keys = (*phase == Phase::Copying && *total_keys > 0)
        .then(|| format!(", {copied_keys} of about {} keys", total_keys.max(copied_keys)));
    let obstacle = obstacle.as_ref().map(|reason| format!("; {reason}"));
    format!("{phase}{}{}", keys.unwrap_or_default(), obstacle.unwrap_or_default())
}

impl MovedNamespace {
    /// Returns the move that ends with this twin.
    pub fn towards(twins: &Twins, twin: Serving) -> MovedNamespace {
        let spreading = MovedNamespace { from: twins.one_slot.clone(), to: twins.spread.clone() };
        if twin == Serving::Spread { spreading } else { spreading.reversed() }
    }

    /// Returns the move in the opposite direction.
    pub fn reversed(&self) -> MovedNamespace {
        MovedNamespace { from: self.to.clone(), to: self.from.clone() }
    }

    /// Returns whether the keys are spread after the move.
    pub fn spreads(&self) -> bool {
        self.to.tag().is_none()
    }

    /// Returns the one-slot name and the spread name.
    pub fn twins(&self) -> Twins {
        let MovedNamespace { from, to } = if self.spreads() { self.clone() } else { self.reversed() };
        Twins { one_slot: from, spread: to }
    }

    /// Returns the new name of `from`, of one of its databases or of their settings, and otherwise `None`.
    pub fn rename(&self, namespace: &Namespace) -> Option<Namespace> {
        self.twins().rename(namespace, Serving::of(&self.to)).filter(|renamed| renamed != namespace)
    }

    /// Returns the command that makes or completes the move.
    pub fn command(&self, cluster: &ClusterName) -> String {
        self.command_with(cluster, if self.spreads() { "--spread" } else { "--one-slot" })
    }

    /// Like [`Self::command`], for twins that may not be linked, so that the new name must be given.
    pub fn command_with_name(&self, cluster: &ClusterName) -> String {
        format!("{} --as '{}'", self.command(cluster), self.to)
    }

    /// Returns a `modify namespace` command for this namespace.
    pub fn command_with(&self, cluster: &ClusterName, option: &str) -> String {
        let quote = if self.spreads() { "'" } else { "" };
        format!("modify namespace {quote}{}{quote} -n {cluster} {option}", self.from)
    }

    /// Renames a pair that has the old name. Commands such as `MSET` were atomic in one slot, and stay atomic
    /// if the pair's options allow it.
    pub(crate) fn follow_pair(&self, pair: &mut Pair) {
        let Some(renamed) = self.rename(&pair.namespace) else { return };
        pair.namespace = renamed;
        if pair.protocol == Protocol::Redis && pair.staleness_max_ms.is_none() {
            pair.atomic = self.spreads();
        }
    }
}

/// Returns the moves that a cluster's parameters record.
pub fn recorded_moves(parameters: &Overrides) -> Vec<MovedNamespace> {
    Record::read(parameters)
}

impl Inventory {
    /// Returns the last move of each namespace that has changed its layout.
    pub fn moved_namespaces(&self, cluster: &ClusterName) -> Vec<MovedNamespace> {
        self.clusters.get(cluster).map(|entry| recorded_moves(&entry.parameters)).unwrap_or_default()
    }

    /// Returns the name under which a namespace's keys are stored now.
    pub fn serving_namespace(&self, cluster: &ClusterName, namespace: &Namespace) -> Namespace {
        let renamed = self.moved_namespaces(cluster).iter().find_map(|moved| moved.rename(namespace));
        renamed.unwrap_or_else(|| namespace.clone())
    }

    /// Records a completed move, and gives the pairs and quotas their new names.
    pub fn record_move(&mut self, cluster: &ClusterName, moved: &MovedNamespace) {
        let mut all = self.moved_namespaces(cluster);
        all.retain(|other| !other.twins().overlaps(&moved.twins()));
        all.push(moved.clone());
        all.order_by_key(MovedNamespace::twins);
        if let Some(entry) = self.clusters.get_mut(cluster) {
            all.store(&mut entry.parameters);
        }
        self.follow_moves();
        self.change_quotas(cluster, |quotas| quotas.retain(|name, _| moved.rename(name).is_none()));
    }

    /// Renames a pair that has the old name of a namespace.
    pub(crate) fn follow_pair(&self, cluster: &ClusterName, pair: &mut Pair) {
        self.moved_namespaces(cluster).iter().for_each(|moved| moved.follow_pair(pair));
    }

    /// Renames the quotas that have an old name. During a move, both names have a quota, and keep it.
    pub(crate) fn follow_quotas(&self, cluster: &ClusterName, quotas: &Quotas) -> Quotas {
        let follow = |(name, quota): (&Namespace, &Quota)| {
            let serving = self.serving_namespace(cluster, name);
            (if quotas.contains_key(&serving) { name.clone() } else { serving }, *quota)
        };
        quotas.iter().map(follow).gather()
    }

    /// Renames all pairs and quotas that have the old name of a namespace.
    pub(crate) fn follow_moves(&mut self) {
        let with_record = self.clusters.iter().filter(|(_, entry)| entry.parameters.contains_key(RECORD));
        for cluster in Vec::from_iter(with_record.map(|(name, _)| name.clone())) {
            for moved in self.moved_namespaces(&cluster) {
                let slaves = self.slaves.values_mut().filter(|slave| slave.cluster == cluster);
                slaves.flat_map(|slave| &mut slave.pairs).for_each(|pair| moved.follow_pair(pair));
            }
            let followed = self.follow_quotas(&cluster, &self.quotas_of(&cluster));
            self.change_quotas(&cluster, |quotas| *quotas = followed);
        }
    }

    pub(crate) fn quotas_of(&self, cluster: &ClusterName) -> Quotas {
        let parameters = self.clusters.get(cluster).and_then(|entry| self.parameters_of(entry).ok());
        parameters.and_then(|parameters| parameters.quotas().ok()).unwrap_or_default()
    }

    /// Changed quotas become the cluster's own, because other clusters may share its configuration group.
    pub(crate) fn change_quotas(&mut self, cluster: &ClusterName, change: impl FnOnce(&mut Quotas)) {
        let before = self.quotas_of(cluster);
        let mut quotas = before.clone();
        change(&mut quotas);
        if let Some(entry) = self.clusters.get_mut(cluster).filter(|_| quotas != before) {
            entry.parameters.insert("quotas".to_owned(), Setting::Text(quota::spell(&quotas)));
        }
    }
}
