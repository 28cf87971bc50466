//! Defines a pair in a cluster's description. It differs from [`Pair`] in having defaults, and in saying only
//! whether there is a password.

use dkc_base::ids::Namespace;
use dkc_base::units::Unit;
use dkc_cluster::config::{
    Emulation, Pair, PairCache, PairCertificate, Protocol, Setting, SocketAccess, Upstream, UpstreamAccess,
};
use serde::{Deserialize, Deserializer};

use crate::edit::EditError;

/// One listener of a slave.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a pair, such as {protocol: redis, listen: 6379}")]
pub struct PairSpec {
    /// A port on 127.0.0.1, an address with a port, or the path of a Unix socket.
    listen: Option<Setting>,
    protocol: Option<Protocol>,
    #[serde(default, deserialize_with = "namespace")]
    pub(super) namespace: Namespace,
    #[serde(default)]
    one_slot: bool,
    #[serde(default)]
    pub(crate) password: bool,
    upstream: Option<Upstream>,
    upstream_access: Option<Box<UpstreamAccess>>,
    #[serde(default, deserialize_with = "time_ms")]
    staleness_max_ms: Option<u32>,
    cache: Option<PairCache>,
    emulate: Option<Emulation>,
    #[serde(default)]
    atomic: bool,
    socket_group: Option<Setting>,
    certificate: Option<Box<PairCertificate>>,
}

impl PairSpec {
    /// Returns the pair with its defaults filled in, and without a password.
    pub(crate) fn pair(&self) -> Result<Pair, EditError> {
        let protocol = self.protocol.unwrap_or(Protocol::Memcache);
        let listen = self.listen.as_ref().map_or(protocol.default_listen().into(), listen_address);
        let mut namespace = self.namespace.clone();
        if self.one_slot && namespace.tag().is_none() {
            namespace = format!("{{{namespace}}}").parse().map_err(|error: dkc_base::ids::BadWord| {
                EditError::BadValue { what: format!("namespace {}", self.namespace), rule: error.to_string() }
            })?;
        }
        let mut pair = Pair::new(listen, protocol, namespace);
        pair.upstream.clone_from(&self.upstream);
        pair.upstream_access.clone_from(&self.upstream_access);
        (pair.staleness_max_ms, pair.atomic) = (self.staleness_max_ms, self.atomic);
        pair.cache.clone_from(&self.cache);
        pair.emulate.clone_from(&self.emulate);
        pair.certificate.clone_from(&self.certificate);
        let group = self.socket_group.as_ref().map(Setting::to_string);
        pair.socket_access = SocketAccess::of_new_pair(&pair.listen, group);
        Ok(pair)
    }
}

/// Puts a port on 127.0.0.1, and leaves any other address as it is.
pub(super) fn listen_address(written: &Setting) -> String {
    match written {
        Setting::Text(text) if text.parse::<u16>().is_err() => text.clone(),
        port => format!("127.0.0.1:{port}"),
    }
}

/// Reads a namespace. YAML takes `{app}` without quotes for a map with one empty field, so that is accepted
/// too.
fn namespace<'de, D: Deserializer<'de>>(from: D) -> Result<Namespace, D::Error> {
    use serde_yaml::Value;
    let value = Value::deserialize(from)?;
    let tag = value.as_mapping().filter(|fields| fields.len() == 1).and_then(|fields| fields.iter().next());
    let name = match (tag, &value) {
        (Some((Value::String(tag), Value::Null)), _) => format!("{{{tag}}}"),
        (_, Value::String(name)) => name.clone(),
        (_, Value::Number(number)) => number.to_string(),
        _ => return Err(serde::de::Error::custom("a namespace is a name, such as app")),
    };
    name.parse().map_err(serde::de::Error::custom)
}

fn time_ms<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    let ms = match Setting::deserialize(from)? {
        Setting::Number(ms) => ms,
        Setting::Text(text) => Unit::Milliseconds.parse(&text).map_err(serde::de::Error::custom)?,
    };
    // An excessive time saturates, and the pair's validation then names the allowed range.
    Ok(Some(ms.try_into().unwrap_or(u32::MAX)))
}

/// Reads a list, or its only item.
pub(super) fn one_or_many<'de, D: Deserializer<'de>, T: serde::de::DeserializeOwned>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    let items = match serde_yaml::Value::deserialize(from)? {
        serde_yaml::Value::Sequence(items) => items,
        one => vec![one],
    };
    items.into_iter().map(|item| serde_yaml::from_value(item).map_err(serde::de::Error::custom)).collect()
}
