//! Renders the scrape configuration with which a central Prometheus reads a cluster's metrics.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, NodeAddress};
use dkc_cluster::certificate::SERVER_NAME;
use dkc_cluster::config::Parameters;
use dkc_cluster::scrape_targets::{DISCOVERY_PATH, target_group};
use serde_json::{Value, json};

use crate::wanted::model::{Inventory, NodeName};

/// The number of servers that Prometheus asks for new servers. One answer is enough.
const DISCOVERY_SOURCES_MAX: usize = 5;

/// A cluster's scrape configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScrapeConfig {
    /// The YAML text, which has only the section `scrape_configs`.
    pub text: String,
    /// Messages about the nodes that cannot be scraped.
    pub left_out: Vec<String>,
}

/// Returns the name of the file with the bearer token.
pub fn token_file(cluster: &ClusterName) -> String {
    format!("dkc-{cluster}.token")
}

/// Returns the name of the file with the authority's certificate.
pub fn authority_file(cluster: &ClusterName) -> String {
    format!("dkc-{cluster}-ca.pem")
}

/// Renders one job for the servers and one for the slaves. Job names must be unique in a Prometheus, so they
/// contain the cluster's name. The label `job`, which the alert rules use, is the same for all clusters.
///
/// The present servers are also static targets. They then count as down if Prometheus starts during an
/// outage, and are scraped if their release has no service discovery.
pub fn scrape_config(inventory: &Inventory, cluster: &ClusterName, parameters: &Parameters) -> ScrapeConfig {
    let is_protected = parameters.metrics_access().is_ok_and(|access| access.token.is_some());
    let scheme = if is_protected { "https" } else { "http" };
    let with_credentials = |mut client: Value| {
        if is_protected {
            client["tls_config"] = json!({ "ca_file": authority_file(cluster), "server_name": SERVER_NAME });
            // The service discovery of Prometheus 2.42 has no default type.
            client["authorization"] = json!({ "type": "Bearer", "credentials_file": token_file(cluster) });
        }
        client
    };
    let (servers, slaves): (Vec<NodeName>, _) =
        inventory.nodes_of(cluster).into_iter().partition(NodeName::is_server);
    let (mut jobs, mut left_out) = (Vec::new(), Vec::new());
    for (role, nodes, port) in
        [("server", servers, parameters.metrics_port), ("slave", slaves, parameters.slave_metrics_port)]
    {
        let (mut by_host, mut targets) = (BTreeMap::<_, Vec<String>>::new(), Vec::new());
        for node in nodes {
            match inventory.host_of(&node) {
                Some(host) => by_host.entry(host).or_default().push(node.to_string()),
                None => left_out.push(format!("{node} is left out: it has no host")),
            }
        }
        let mut sources = Vec::new();
        for (host, names) in by_host {
            if names.len() > 1 {
                left_out
                    .push(format!("only one {role} on {host} can use port {port}: {}", names.join(" or ")));
            }
            let address = NodeAddress { host, port };
            targets.push(target_group(cluster, role, &address, &names));
            if role == "server" && sources.len() < DISCOVERY_SOURCES_MAX {
                let url = format!("{scheme}://{address}{DISCOVERY_PATH}");
                sources.push(with_credentials(json!({ "url": url, "refresh_interval": "30s" })));
            }
        }
        let mut job = json!({ "job_name": format!("dkc-{cluster}-{role}"), "static_configs": targets });
        if !sources.is_empty() {
            job["http_sd_configs"] = sources.into();
        }
        if is_protected {
            job["scheme"] = scheme.into();
        }
        jobs.push(with_credentials(job));
    }
    let body = serde_yaml::to_string(&json!({ "scrape_configs": Value::from(jobs) })).expect("plain data");
    let head =
        format!("# Written by dkc prometheus -n {cluster}. Run it again after the slaves have changed.");
    ScrapeConfig { text: format!("{head}\n{body}"), left_out }
}
