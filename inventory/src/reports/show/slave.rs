//! Implements `show` and `list` for slaves and pairs.

use std::net::SocketAddr;

use dkc_base::ids::{ClusterName, HostAddress, Namespace, SlaveId};
use dkc_base::ordering::Order;
use dkc_cluster::config::Pair;

use super::{ShowOutput, field};
use crate::edit::{
    EditError, ROTATION_LABEL, TLS_LABEL, describe_read_options, known_cluster, known_slave, upstream_text,
};
use crate::files::spec::backup_fields;
use crate::wanted::model::{Inventory, Slave, this_machine};
use crate::wanted::socket_users::socket_users;
use crate::wording::document::Document;

/// Selects the slaves that match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlaveFilter {
    /// The slave's id, which must be registered.
    pub id: Option<SlaveId>,
    /// The slave's cluster, which must be registered.
    pub cluster: Option<ClusterName>,
    /// The slave's host.
    pub host: Option<HostAddress>,
    /// A namespace in which the slave must have a pair.
    pub namespace: Option<Namespace>,
}

/// Selects the pairs that match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PairFilter {
    /// The id of the pair's slave, which must be registered.
    pub id: Option<SlaveId>,
    /// The complete listen address, exactly as registered.
    pub listen: Option<String>,
    /// The pair's namespace.
    pub namespace: Option<Namespace>,
}

/// Returns the ids of the matching slaves, sorted.
pub fn list_slaves(inventory: &Inventory, filter: &SlaveFilter) -> Result<Vec<String>, EditError> {
    Ok(select(inventory, filter)?.into_iter().map(|(id, _)| id.to_string()).collect())
}

/// Returns one table row and one document per matching slave.
pub fn show_slaves(inventory: &Inventory, filter: &SlaveFilter) -> Result<ShowOutput, EditError> {
    let mut shown = ShowOutput::new(&["ID", "CLUSTER", "HOST", "PAIRS", "DEPLOYED"]);
    for (id, slave) in select(inventory, filter)? {
        let describe = |pair| describe_pair(pair, inventory.allows_no_tls(id, pair));
        let mut pairs: Vec<String> = slave.pairs.iter().map(describe).collect();
        let mut fields = fields(id, slave);
        if let Some(record) = inventory.backup_node_of(&slave.cluster).filter(|record| record.id == id) {
            pairs.push("none (backup node)".into());
            fields.push(field("backup", Document::Map(backup_fields(&record.settings))));
        }
        let row = vec![
            id.to_string(),
            slave.cluster.to_string(),
            slave.host.clone().unwrap_or_else(this_machine).to_string(),
            pairs.join(", "),
            if slave.deployed.is_some() { "yes" } else { "no" }.into(),
        ];
        shown.push(fields, row);
    }
    Ok(shown)
}

/// Returns one `ID LISTEN` line per matching pair. These are the values that `unregister pair` needs.
pub fn list_pairs(inventory: &Inventory, filter: &PairFilter) -> Result<Vec<String>, EditError> {
    Ok(select_pairs(inventory, filter)?
        .into_iter()
        .map(|(id, pair)| format!("{id} {}", pair.listen))
        .collect())
}

/// Returns one table row and one document per matching pair.
pub fn show_pairs(inventory: &Inventory, filter: &PairFilter) -> Result<ShowOutput, EditError> {
    let pairs = select_pairs(inventory, filter)?;
    let mut header = vec!["SLAVE", "LISTEN", "PROTOCOL", "NAMESPACE"];
    // Few pairs have options, so add that column only if it is needed.
    let has_options = pairs.iter().any(|(_, pair)| !describe_pair_options(pair, false).is_empty());
    header.extend(has_options.then_some("OPTIONS"));
    let mut shown = ShowOutput::new(&header);
    for (id, pair) in pairs {
        let mut fields = vec![
            field("id", id.0),
            field("listen", Document::Quoted(pair.listen.clone())),
            field("protocol", pair.protocol.name()),
            field("name space", pair.namespace.to_string()),
        ];
        if let Some(upstream) = &pair.upstream {
            fields.push(field("upstream", Document::Quoted(upstream.address.to_string())));
            fields.push(field("upstream writes", upstream.writes.name()));
        }
        if let Some(ms) = pair.staleness_max_ms {
            fields.push(field("staleness max ms", ms));
        }
        if let Some(cache) = &pair.cache {
            fields.push(field("cache bytes", cache.bytes));
            fields.push(field("cache ttl ms", cache.ttl_ms));
        }
        if pair.password_sha256.is_some() {
            fields.push(field("password", true));
        }
        if pair.old_password_sha256.is_some() {
            fields.push(field("old password", true));
        }
        if pair.atomic {
            fields.push(field("atomic", true));
        }
        if let Some(emulation) = &pair.emulate {
            fields.push(field("emulate", emulation.to_string()));
        }
        let mut row = vec![
            id.to_string(),
            pair.listen.clone(),
            pair.protocol.name().into(),
            pair.namespace.to_string(),
        ];
        row.extend(
            has_options.then(|| describe_pair_options(pair, inventory.allows_no_tls(id, pair)).join("; ")),
        );
        shown.push(fields, row);
    }
    Ok(shown)
}

fn select<'a>(
    inventory: &'a Inventory,
    filter: &SlaveFilter,
) -> Result<Vec<(SlaveId, &'a Slave)>, EditError> {
    if let Some(id) = filter.id {
        known_slave(inventory, id)?;
    }
    if let Some(name) = &filter.cluster {
        known_cluster(inventory, name)?;
    }
    let matches = |(id, slave): &(SlaveId, &Slave)| {
        filter.id.is_none_or(|wanted| wanted == *id)
            && filter.cluster.as_ref().is_none_or(|cluster| *cluster == slave.cluster)
            && filter
                .host
                .as_ref()
                .is_none_or(|host| *host == slave.host.clone().unwrap_or_else(this_machine))
            && filter.namespace.as_ref().is_none_or(|n| {
                slave.pairs.iter().any(|p| p.namespace == inventory.serving_namespace(&slave.cluster, n))
            })
    };
    Ok(inventory.slaves.iter().map(|(id, slave)| (*id, slave)).filter(matches).collect())
}

fn select_pairs<'a>(
    inventory: &'a Inventory,
    filter: &PairFilter,
) -> Result<Vec<(SlaveId, &'a Pair)>, EditError> {
    let slaves = select(inventory, &SlaveFilter { id: filter.id, ..SlaveFilter::default() })?;
    let pairs = slaves.into_iter().flat_map(|(id, slave)| slave.pairs.iter().map(move |pair| (id, pair)));
    let matches = |(id, pair): &(SlaveId, &Pair)| {
        let serving = |name: &Namespace| inventory.serving_namespace(&inventory.slaves[id].cluster, name);
        filter.listen.as_ref().is_none_or(|listen| *listen == pair.listen)
            && filter.namespace.as_ref().is_none_or(|namespace| serving(namespace) == pair.namespace)
    };
    Ok(pairs.filter(matches).collect())
}

/// Returns the fields that the PAXOS shell prints for a slave. In dkc each pair has its own namespace, so
/// `name space` is a list if the pairs use several.
fn fields(id: SlaveId, slave: &Slave) -> Vec<(String, Document)> {
    let mut spaces: Vec<String> = slave.pairs.iter().map(|pair| pair.namespace.to_string()).collect();
    spaces.order();
    spaces.dedup();
    let space = match spaces.as_slice() {
        [] => Document::Text(Namespace::default().to_string()),
        [one] => Document::Text(one.clone()),
        several => super::flow_list(several),
    };
    let mut fields = vec![field("id", id.0), field("cluster", slave.cluster.to_string())];
    if let Some(host) = &slave.host {
        fields.push(field("host", Document::Quoted(host.to_string())));
    }
    fields.push(field("name space", space));
    let pairs: Vec<Document> = slave.pairs.iter().map(pair_document).collect();
    fields.push(field("pair", if pairs.is_empty() { Document::Nothing } else { Document::List(pairs) }));
    // The PAXOS shell shows this address in the pair, where dkc has the protocol and the namespace.
    let upstreams = Vec::from_iter(slave.pairs.iter().flat_map(|pair| &pair.upstream).map(upstream_text));
    fields.extend((!upstreams.is_empty()).then(|| field("upstream", super::flow_list(&upstreams))));
    fields
}

/// Formats a pair as `["127.0.0.1", 11211, memcache, default]`. The first two elements match the PAXOS shell.
fn pair_document(pair: &Pair) -> Document {
    let (place, port) = match pair.listen.parse::<SocketAddr>() {
        Ok(address) => (address.ip().to_string(), address.port()),
        Err(_) => (pair.listen.clone(), 0),
    };
    Document::Flow(vec![
        Document::Quoted(place),
        port.into(),
        pair.protocol.name().into(),
        Document::Text(pair.namespace.to_string()),
    ])
}

fn describe_pair(pair: &Pair, allows_no_tls: bool) -> String {
    let mut word = format!("{} {} {}", pair.listen, pair.protocol.name(), pair.namespace);
    describe_pair_options(pair, allows_no_tls).iter().for_each(|option| word += &format!("; {option}"));
    word
}

/// Describes a pair's optional settings: password, upstream, stale reads and cache.
fn describe_pair_options(pair: &Pair, allows_no_tls: bool) -> Vec<String> {
    let protected =
        pair.password_sha256.map(|_| if allows_no_tls { "a password" } else { TLS_LABEL }.to_owned());
    let upstream = pair.upstream.iter().map(|upstream| format!("upstream {}", upstream_text(upstream)));
    let rotating = pair.old_password_sha256.map(|_| ROTATION_LABEL.to_owned());
    let emulation = pair.emulate.iter().map(|emulation| format!("emulates {emulation}"));
    protected
        .into_iter()
        .chain(rotating)
        .chain(pair.certificate.iter().map(|files| format!("certificate {}", files.cert_file)))
        .chain(socket_users(pair))
        .chain(emulation)
        .chain(pair.atomic.then(|| "atomic".to_owned()))
        .chain(upstream)
        .chain(describe_read_options(pair))
        .collect()
}
