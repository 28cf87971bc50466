//! Creates the configuration and the certificates of a cluster that consists of one server and one slave in
//! the same process.
//!
//! Every start creates a new certificate authority and discards its key, so nothing ever expires on disk.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use dkc_base::ids::{ClusterId, MemberNo, NodeAddress, NodeId, NodeUuid, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::certificate::{CertificateRole, Validity, holder_uri};
use dkc_cluster::config::{
    NODE_CONFIG_VERSION, NodeConfig, Pair, Parameters, Role, ServerEntry, ServerRole, Setting, SlaveRole,
    paths,
};
use dkc_net::certificates::params::{leaf_params, params};
use dkc_platform::clock;
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use rcgen::{BasicConstraints, IsCa, Issuer, KeyPair};
use uuid::Uuid;

use super::node::{invalid, unwritable, write_config};
use crate::cli::Failure;
use crate::start::initialise;

const CLUSTER: &str = "local";
const CERTIFICATE_DAYS: i64 = 3650;
/// The server's port. It is below the ports that Linux assigns to outgoing connections.
const NODE_PORT: u16 = 28_020;
/// The number of random addresses that are tried.
const ADDRESSES_MAX: usize = 16;

/// Returns the previous address if it is free, and otherwise a random one on loopback. Each store has an IP
/// address of its own, so that several can run on one machine.
fn free_address(previous: Option<&NodeAddress>) -> Result<NodeAddress, Failure> {
    let random = || {
        let [high, middle, low, ..] = *Uuid::new_v4().as_bytes();
        SocketAddr::from((Ipv4Addr::new(127, high.max(1), middle, low.clamp(1, 254)), NODE_PORT)).to_string()
    };
    let mut all = previous
        .map(NodeAddress::to_string)
        .into_iter()
        .chain(std::iter::repeat_with(random).take(ADDRESSES_MAX));
    let free = all.find(|address| TcpListener::bind(address).is_ok());
    free.and_then(|address| address.parse().ok())
        .ok_or_else(|| invalid(format!("cannot listen on loopback port {NODE_PORT}")))
}

/// Returns the parameters with the `chosen` values, and with the limits of a new cluster. A directory of an
/// earlier start gets those limits too, because `serve` keeps no parameters between starts.
pub(crate) fn parameters(mut chosen: serde_yaml::Mapping) -> Result<Parameters, Failure> {
    let bad = |error: serde_yaml::Error| invalid(format!("--parameter: {error}"));
    let overrides: BTreeMap<String, Setting> = serde_yaml::from_value(chosen.clone().into()).map_err(bad)?;
    for (name, value) in Parameters::initial_limits(&overrides) {
        chosen.insert(name.into(), serde_yaml::to_value(value).map_err(bad)?);
    }
    let mut parameters: Parameters = serde_yaml::from_value(chosen.into()).map_err(bad)?;
    // A limit that was chosen also applies to memcached, even if it equals the limit of a new cluster.
    if overrides.contains_key("value_max_bytes")
        && !overrides.contains_key(Parameters::MEMCACHED_VALUE_MAX)
        && (parameters.memcached_value_max_bytes() as u64) < parameters.value_max_bytes
    {
        parameters.memcached_value_max_bytes = parameters.value_max_bytes;
    }
    dkc_node::config::check_hold(&parameters)?;
    Ok(parameters)
}

/// Removes the newer settings from the file of a server that has started. The `serve` of the previous release
/// takes the identity from this file, and would refuse them after a rollback.
pub(crate) fn keep_readable_for_rollback(directory: &Path) -> Result<(), Failure> {
    let present = dkc_node::config::read(directory)?;
    let readable = present.in_words_of(dkc_cluster::config::Vocabulary::PREVIOUS).map_err(invalid)?;
    let readable: NodeConfig = serde_yaml::from_value(readable).map_err(invalid)?;
    if readable == present { Ok(()) } else { write_config(directory, &readable) }
}

/// Returns the server's configuration. It keeps the identity of an earlier start in this directory.
pub(crate) fn server_config(directory: &Path, parameters: Parameters) -> Result<NodeConfig, Failure> {
    // After an error of the disk, a new identity must not replace the earlier one.
    let may_exist = directory.join(paths::CONFIG).try_exists().unwrap_or(true);
    let earlier = may_exist.then(|| dkc_node::config::read(directory)).transpose()?;
    let previous = earlier.as_ref().and_then(|config| config.servers.first()).map(|server| &server.address);
    let address = free_address(previous)?;
    let (cluster_id, node_uuid) = match &earlier {
        Some(config) => (config.cluster_id, config.node_uuid),
        None => (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4())),
    };
    let has_moved =
        earlier.as_ref().is_some_and(|config| !config.moved.is_empty() || previous != Some(&address));
    let (number, node_id) = (MemberNo(0), NodeId(1));
    let role = ServerRole {
        number,
        node_id,
        listen: address.clone(),
        zone: None,
        tablets: 1,
        replicas: 1,
        is_founder: true,
    };
    let config = NodeConfig {
        version: NODE_CONFIG_VERSION,
        cluster: CLUSTER.parse().map_err(invalid)?,
        cluster_id,
        node_uuid,
        role: Role::Server(role),
        moved: has_moved.then(|| (node_uuid, address.clone())).into_iter().gather(),
        servers: vec![ServerEntry { number, node_id, node_uuid, address, zone: None }],
        parameters,
    };
    NodeConfig::parse(&config.to_yaml(), "").map_err(|bad| invalid(format!("--parameter: {}", bad.what)))
}

/// Returns the configuration of the server's slave.
pub(crate) fn slave_config(server: &NodeConfig, pairs: Vec<Pair>) -> NodeConfig {
    let node_uuid = NodeUuid(Uuid::from_u128(server.node_uuid.0.as_u128() ^ 1));
    NodeConfig { node_uuid, role: Role::Slave(SlaveRole { id: SlaveId(0), pairs }), ..server.clone() }
}

/// Writes the directories of the nodes, and leaves their data as it is.
pub(crate) fn write(nodes: [(&Path, &NodeConfig); 2]) -> Result<(), Failure> {
    let no_certificate = |error| invalid(format!("cannot create a certificate: {error}"));
    let validity = Validity::days(clock::certificate_now_s(), CERTIFICATE_DAYS);
    let (mut authority, key) =
        (params(validity).map_err(no_certificate)?, KeyPair::generate().map_err(no_certificate)?);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.distinguished_name.push(rcgen::DnType::CommonName, "dkc serve");
    let anchor = authority.self_signed(&key).map_err(no_certificate)?.pem();
    let issuer = Issuer::new(authority, key);
    for (directory, config) in nodes {
        let role = if config.replicas().is_some() { CertificateRole::Server } else { CertificateRole::Slave };
        // The slave's certificate names no namespaces, so it allows all of them.
        let leaf = leaf_params(&[holder_uri(config.cluster_id, role, config.node_uuid)], &[], validity);
        let key = KeyPair::generate().map_err(no_certificate)?;
        let leaf = leaf.and_then(|leaf| leaf.signed_by(&key, &issuer)).map_err(no_certificate)?;
        for name in [paths::TLS_DIR, paths::RUN_DIR] {
            let path = directory.join(name);
            durable_file::create_private_directory(&path).map_err(unwritable(&path))?;
        }
        for (name, text) in
            [(paths::TLS_CA, anchor.clone()), (paths::TLS_CERT, key.serialize_pem() + &leaf.pem())]
        {
            let path = directory.join(name);
            durable_file::replace(&path, text.as_bytes(), PRIVATE_MODE).map_err(unwritable(&path))?;
        }
        // The configuration comes first, because the next start takes the identity from it.
        write_config(directory, config)?;
        initialise(directory, config.node_uuid)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_gets_64_mib_and_memcached_1_mib_unless_a_limit_is_chosen() {
        let limits_mib = |chosen: &str| {
            let all = parameters(serde_yaml::from_str(chosen).unwrap()).ok()?;
            all.check().ok()?;
            Some((all.value_max_bytes >> 20, all.memcached_value_max_bytes() >> 20))
        };
        assert_eq!(limits_mib("{}"), Some((64, 1)));
        assert_eq!(limits_mib("{log_segment_bytes: 8MiB}"), Some((1, 1)));
        assert_eq!(limits_mib("{value_max_bytes: 8MiB}"), Some((8, 8)));
        assert_eq!(limits_mib("{value_max_bytes: 64MiB, log_segment_bytes: 65MiB}"), Some((64, 64)));
        assert_eq!(limits_mib("{memcached_value_max_bytes: 2MiB}"), Some((64, 2)));
    }
}
