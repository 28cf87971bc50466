//! Judges a cluster's backup node by its report, which covers regular backups, their tests and alerts.

use std::path::Path;

use dkc_cluster::backup_node::{Job, Report};
use dkc_inventory::backup_node::BackupNode;
use dkc_inventory::troubles::problems_of_backup_node;

use super::item::Item;
use crate::local::store::BackupTest;
use crate::ui::word;

pub(crate) struct Node {
    pub record: BackupNode,
    /// It is `None` if the node has not answered.
    pub report: Option<Report>,
    /// The node's place, as this machine names it.
    pub place: String,
}

impl Node {
    /// Returns the command that changes these options. Without any, it makes the node back up at once.
    pub(crate) fn command(&self, options: &str) -> String {
        format!("backup enable -n {} {options}", self.record.cluster).trim_end().to_owned()
    }

    /// Judges whether the backups will continue.
    pub(crate) fn repetition(&self, now_ms: u64) -> Item {
        let BackupNode { cluster, id, .. } = &self.record;
        let Some(report) = &self.report else {
            return Item::fail("the backup node does not answer", format!("start slave --id {id}"));
        };
        // The other jobs have topics of their own.
        let storing = Report { test: Job::default(), webhook: None, heartbeat: None, ..report.clone() };
        if let Some(problem) = problems_of_backup_node(cluster, *id, &storing, None, now_ms).first() {
            let advice = format!("after you have fixed the cause: {}", self.command(""));
            Item::fail(format!("backup node: {}", problem.what), advice)
        } else if report.backup.succeeded_at_ms.is_none() {
            Item::fail("the backup node has not finished a backup", self.command(""))
        } else {
            Item::ok(format!("slave {id} makes the backups"))
        }
    }

    /// Warns if the node does not encrypt to the `listed` keys of the recipients file. The node got its keys
    /// when it was enabled, so an edit of that file does not reach it.
    pub(crate) fn outdated_keys(&self, listed: &[String], file: &Path) -> Option<Item> {
        let advice = self.command(&format!("--encrypt-to {}", word(&file.to_string_lossy())));
        (!listed.is_empty() && listed != self.record.settings.encrypt_to)
            .then(|| Item::warn("the backup node does not use the keys in your recipients file", advice))
    }

    /// Returns the failure of the node's last test.
    pub(crate) fn failed_test(&self) -> Option<Item> {
        let error = self.report.as_ref()?.test.error.as_ref()?;
        let advice = format!("after you have fixed the cause: {}", self.command(""));
        Some(Item::fail(format!("the backup node's test failed: {error}"), advice))
    }

    /// Returns the node's last passed test. The node tests its newest backup, so one time stands for both.
    pub(crate) fn passed_test(&self, cluster_id: dkc_base::ids::ClusterId) -> Option<BackupTest> {
        let job = &self.report.as_ref()?.test;
        Some(BackupTest {
            backup: job.backup.clone()?,
            place: self.place.clone(),
            cluster: self.record.cluster.clone(),
            cluster_id,
            taken_at_ms: job.succeeded_at_ms?,
            tested_at_ms: job.succeeded_at_ms?,
            failure: None,
        })
    }

    /// Judges the node's alerts. The list is empty if it has no webhook or has not answered.
    pub(crate) fn alerts(&self) -> Vec<Item> {
        let Some(Report { webhook: Some(webhook), heartbeat, .. }) = &self.report else { return Vec::new() };
        let judge = |job: &Job, noun: &str| {
            let advice = self.command(&format!("--{noun} URL"));
            match (&job.error, job.succeeded_at_ms) {
                (Some(error), _) => Item::fail(format!("the {noun} fails: {error}"), advice),
                (None, None) => Item::fail(format!("the {noun} has not answered yet"), advice),
                (None, Some(_)) => Item::ok(format!("the backup node reaches its {noun}")),
            }
        };
        let unwatched =
            || Item::warn("no alert fires if the backup node itself stops", self.command("--heartbeat URL"));
        vec![
            judge(webhook, "webhook"),
            heartbeat.as_ref().map_or_else(unwatched, |job| judge(job, "heartbeat")),
        ]
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;

    fn node(report: serde_json::Value) -> Node {
        let record = serde_json::json!({
            "cluster": "c0", "id": 1, "uuid": uuid::Uuid::from_u128(1), "revision": 0,
            "settings": {
                "to": "/b", "encrypt_to": [], "every_s": 60, "keep_daily": 1, "keep_weekly": 1, "is_continuous": true,
            },
        });
        let (record, report) = (serde_json::from_value(record), serde_json::from_value(report));
        Node { record: record.unwrap(), report: report.unwrap(), place: "/b".into() }
    }

    #[test]
    fn keys_that_the_backup_node_lacks_cause_a_warning() {
        let (mut node, file) = (node(serde_json::Value::Null), Path::new("/keys.txt"));
        let listed = ["age1new".to_owned()];
        node.outdated_keys(&listed, file).unwrap().assert(Grade::Warn, "does not use the keys");
        node.record.settings.encrypt_to = listed.to_vec();
        assert!(node.outdated_keys(&listed, file).or(node.outdated_keys(&[], file)).is_none());
    }

    #[test]
    fn only_the_successes_in_a_backup_nodes_report_pass() {
        use serde_json::json;
        let (passed, failed) =
            (json!({"succeeded_at_ms": 1}), json!({"succeeded_at_ms": 1, "error": "denied"}));
        node(json!(null)).repetition(1).assert(Grade::Fail, "does not answer");
        node(json!({})).repetition(1).assert(Grade::Fail, "not finished");
        node(json!({"backup": passed, "continuous": failed})).repetition(1).assert(Grade::Fail, "denied");
        assert!(node(json!({"heartbeat": passed})).alerts().is_empty());

        let partly = node(json!({"backup": passed, "test": failed, "webhook": failed}));
        partly.repetition(1).assert(Grade::Ok, "slave 1");
        partly.failed_test().unwrap().assert(Grade::Fail, "denied");
        partly.alerts()[0].assert(Grade::Fail, "denied");
        partly.alerts()[1].assert(Grade::Warn, "--heartbeat");
        let alerts = node(json!({"webhook": passed, "heartbeat": {}})).alerts();
        alerts[0].assert(Grade::Ok, "webhook");
        alerts[1].assert(Grade::Fail, "not answered");
    }
}
