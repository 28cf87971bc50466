//! A real Prometheus on the admin host scrapes a cluster with the files that `prometheus` writes. The alert
//! rules stay silent for a healthy cluster, and fire for real outages.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::support::cluster::bootstrapped;
use crate::support::lab::Lab;
use crate::support::wait_for_slowly;

const LIMIT: Duration = Duration::from_secs(120);
/// The alerts that depend on the speed, the load or the disk of the machine that runs the tests.
const MACHINE_DEPENDENT: &[&str] = &[
    "DkcWritesSlow",
    "DkcDiskSlow",
    "DkcDiskStuck",
    "DkcDiskFilling",
    "DkcDiskNearlyFull",
    "DkcFrequentElections",
    "DkcPacketsLost",
    "DkcStateBehind",
];
/// Starts Prometheus with the written files. Only the waiting times are shortened.
const START: &str = r#"set -e
cd /tmp/monitoring
sed -E 's/for: [0-9]+[sm]/for: 2s/' dkc-alerts.yml > rules.yml
{ echo 'global: {scrape_interval: 2s, evaluation_interval: 2s}'; echo 'rule_files: [rules.yml]'; sed 's/30s/2s/' dkc-c0.yml; } > main.yml
promtool check config main.yml
setsid prometheus --config.file=main.yml --storage.tsdb.path=data --web.listen-address=127.0.0.1:9090 >log 2>&1 </dev/null &"#;

/// Returns the labels of the series that a query finds.
fn query(lab: &Lab, expression: &str) -> Vec<Value> {
    let (url, query) = ("http://127.0.0.1:9090/api/v1/query", format!("query={expression}"));
    let reply =
        lab.on("admin", &["curl", "--silent", "--noproxy", "*", "--data-urlencode", &query, url]).stdout;
    let reply: Value = serde_json::from_str(&reply).unwrap_or_default();
    reply["data"]["result"].as_array().into_iter().flatten().map(|series| series["metric"].clone()).collect()
}

#[track_caller]
fn wait_for_series(lab: &Lab, expression: &str, count: usize) {
    wait_for_slowly(&format!("{count} series of {expression}"), LIMIT, || {
        (query(lab, expression).len() == count).then_some(())
    });
}

fn firing(lab: &Lab) -> BTreeSet<String> {
    let alerts = query(lab, r#"ALERTS{alertstate="firing", cluster="c0"}"#);
    let names = alerts.iter().filter_map(|alert| alert["alertname"].as_str());
    names.filter(|name| !MACHINE_DEPENDENT.contains(name)).map(str::to_owned).collect()
}

#[track_caller]
fn wait_until_firing(lab: &Lab, wanted: &[&str]) {
    wait_for_slowly(&format!("{wanted:?} fire"), LIMIT, || {
        let firing = firing(lab);
        wanted.iter().all(|name| firing.contains(*name)).then_some(())
    });
}

#[test]
#[ignore = "needs root for a lab"]
fn a_central_prometheus_scrapes_a_protected_cluster_and_alerts_on_real_outages() {
    let lab = bootstrapped(4, &[]);
    lab.dkc("modify cluster -n c0 --config metrics_address=0.0.0.0").exits(2).says("need a token");
    lab.dkc("prometheus -n c0 --to /tmp/monitoring").ok().says("apply config -c c0");
    lab.dkc("apply config -c c0 --yes").ok().says("reload, no restart");
    lab.dkc("prometheus -n c0 --to /tmp/monitoring").ok().says("already up to date");
    lab.dkc("prometheus -n c0 --to /tmp/colleague").ok().says("--new-token");
    lab.sh("admin", "stat -c %a /tmp/monitoring/dkc-c0.token; ls /tmp/colleague")
        .says("600")
        .never_says(".token");
    lab.dkc("backup create -n c0 --to /tmp/backups --yes").ok();

    lab.sh("admin", START).ok();
    wait_for_series(&lab, r#"up{cluster="c0"} == 1"#, 4);
    let curl =
        "curl --silent --noproxy '*' --insecure --max-time 20 --output /dev/null --write-out '%{http_code}'";
    lab.sh("admin", &format!("{curl} https://10.77.0.11:9620/metrics")).prints("401");
    lab.sh("admin", &format!("{curl} https://10.77.0.11:9620/servers")).prints("401");
    lab.sh("admin", &format!("{curl} http://10.77.0.14:9621/metrics")).prints("000");
    wait_for_series(&lab, "time() - max by (cluster) (dkc_backup_timestamp_seconds) < 3600", 1);
    wait_for_series(&lab, "dkc_certificate_expiry_timestamp_seconds > time()", 3 * 3 + 2);
    wait_for_series(&lab, "dkc_disk_free_bytes <= dkc_disk_size_bytes", 3);
    // By now, every rule has been evaluated for longer than its waiting time.
    wait_for_series(&lab, "count_over_time(up[1m]) >= 5", 4);
    assert_eq!(firing(&lab), BTreeSet::new());

    lab.dkc("stop cluster -n c0 --no 2 --yes").ok();
    wait_until_firing(&lab, &["DkcServerDown", "DkcReplicasMissing"]);
    let stop = "stop cluster -n c0 --no 1 --yes --allow-no-quorum";
    let plan = lab.dkc(stop).exits(5).stderr.clone();
    let word = plan.split_whitespace().find(|word| word.starts_with("c0@g")).expect("a confirmation word");
    lab.dkc(&format!("{stop} --confirm {word}")).ok();
    wait_until_firing(&lab, &["DkcNoLeader"]);
    lab.dkc("start cluster -n c0 --yes").ok();
    wait_for_slowly("no alert fires", LIMIT, || firing(&lab).is_empty().then_some(()));

    // With the same files, Prometheus finds the successor of a stopped server and no longer misses the old
    // one.
    lab.dkc("stop cluster -n c0 --no 0 --yes").ok();
    lab.dkc("replace -n c0 --no 0 --address 10.77.0.14:8020 --yes").ok();
    wait_for_series(&lab, r#"up{job="dkc-server", cluster="c0", instance="10.77.0.14:9620"} == 1"#, 1);
    wait_for_series(&lab, r#"up{job="dkc-server"} == 1"#, 3);
    wait_for_series(&lab, r#"max_over_time(up{instance="10.77.0.11:9620"}[8s]) == 0"#, 1);
    wait_for_series(&lab, r#"absent(ALERTS{alertname=~"DkcServerDown|DkcServerNotScraped"})"#, 1);
}

#[test]
#[ignore = "needs Prometheus"]
fn the_rules_for_disks_certificates_and_backups_fire_for_the_right_cluster() {
    let test = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/prometheus_rules.yml");
    let output =
        std::process::Command::new("promtool").args(["test", "rules", test]).output().expect("promtool runs");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
