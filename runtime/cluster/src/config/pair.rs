//! Defines a pair, which is a listener of a slave, and its options for caching, passwords and migration.

use dkc_base::ids::{Namespace, NodeAddress};
use dkc_base::units::{Unit, UnitError};
use serde::de::{DeserializeSeed, Error};
use serde::{Deserialize, Deserializer, Serialize};

use super::{Emulation, PasswordHash, Protocol, SocketAccess};

pub use dkc_base::ids::DATABASES;

/// An address on which a slave listens for applications, with its protocol, namespace and options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pair {
    /// The listen address, either `ADDRESS:PORT` or the absolute path of a Unix socket. A TCP address must be
    /// on loopback unless the pair has a password.
    pub listen: String,
    /// The protocol that applications use on this listener.
    pub protocol: Protocol,
    /// The namespace of all keys on this listener. Applications cannot choose another.
    pub namespace: Namespace,
    /// The existing memcached or Redis from which applications are migrating.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Upstream>,
    /// The settings for reaching the upstream, if its address is not enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream_access: Option<Box<UpstreamAccess>>,
    /// How far out of date a follower's answer may be. Without it, only leaders answer reads.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "optional_time_ms")]
    pub staleness_max_ms: Option<u32>,
    /// If set, the slave caches the values that it reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<PairCache>,
    /// The digest of the password that applications must send. A pair with a password accepts only TLS,
    /// unless the parameter `apps_without_tls` lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_sha256: Option<PasswordHash>,
    /// The digest of the previous password, which the pair also accepts during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_password_sha256: Option<PasswordHash>,
    /// If set, the pair answers the clients of Redis Cluster or Sentinel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub emulate: Option<Emulation>,
    /// The addresses that an emulation reports. The pair's own address is first, and its siblings follow. A
    /// deploy derives them from the inventory. If the list is empty, the pair reports `listen`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub announce: Vec<NodeAddress>,
    /// Whether commands such as `MSET` run as a transaction across slots although the pair has a cache.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub atomic: bool,
    /// Who may connect to a Unix socket. Without it, every user who can reach the socket's directory may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket_access: Option<SocketAccess>,
    /// The operator's own certificate, which the pair presents instead of the slave's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<PairCertificate>>,
}

/// The PEM files of a certificate, on the slave's host. The slave notices when they are renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PairCertificate {
    /// The certificate, followed by its intermediate certificates.
    pub cert_file: String,
    /// The private key. `None` means that `cert_file` has it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
}

/// The settings of a pair's read cache in the slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PairCache {
    /// The size of the cache, in addition to `slave_memory_bytes`.
    #[serde(deserialize_with = "size_bytes")]
    pub bytes: u64,
    /// The lifetime of a cached value. It bounds staleness even if no server can send an invalidation.
    #[serde(deserialize_with = "time_ms")]
    pub ttl_ms: u32,
}

fn size_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    Unit::Bytes.deserialize(deserializer)
}

fn time_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let ms = Unit::Milliseconds.deserialize(deserializer)?;
    ms.try_into().map_err(|_| D::Error::custom(UnitError::TooLarge))
}

fn optional_time_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Time(#[serde(deserialize_with = "time_ms")] u32);
    Ok(Option::deserialize(deserializer)?.map(|Time(ms)| ms))
}

/// The lowest staleness bound. With a lower one, nearly every read would go to the leader anyway.
const STALENESS_MIN_MS: u32 = 100;
/// The highest staleness bound and cache lifetime. Reads that are more than an hour old are not useful.
const STALENESS_LIMIT_MS: u32 = 3_600_000;
/// The smallest cache size. A smaller cache would hold almost nothing.
const CACHE_MIN_BYTES: u64 = 64 * 1024;
const CACHE_LIMIT_BYTES: u64 = 64 * 1024 * 1024 * 1024;

impl Pair {
    /// Creates a pair without any options.
    pub fn new(listen: impl Into<String>, protocol: Protocol, namespace: Namespace) -> Pair {
        Pair {
            listen: listen.into(),
            protocol,
            namespace,
            upstream: None,
            upstream_access: None,
            staleness_max_ms: None,
            cache: None,
            password_sha256: None,
            old_password_sha256: None,
            emulate: None,
            announce: Vec::new(),
            atomic: false,
            socket_access: None,
            certificate: None,
        }
    }

    /// Returns whether the pair listens on a Unix socket.
    pub fn is_on_socket(&self) -> bool {
        self.listen.starts_with('/')
    }

    /// Returns the group whose members may connect to the pair's Unix socket.
    pub fn socket_group(&self) -> Option<&str> {
        self.socket_access.as_ref()?.group.as_deref()
    }

    /// Returns whether dkc lets every user of the host use the pair.
    pub fn is_open(&self) -> bool {
        self.password_sha256.is_none() && self.socket_access.is_none()
    }

    /// Returns the namespaces of the databases 1 to 15. A memcached pair has none.
    pub fn other_databases(&self) -> impl Iterator<Item = Namespace> {
        self.namespace.databases().skip(1).take_while(|_| self.protocol == Protocol::Redis)
    }

    /// Returns whether clients can move between the two pairs, because both emulate the same deployment for
    /// the same namespace and are open to other hosts. Such pairs are called *siblings*.
    pub fn is_sibling_of(&self, other: &Pair) -> bool {
        let is_public = |pair: &Pair| {
            pair.password_sha256.is_some()
                && pair.listen.parse::<std::net::SocketAddr>().is_ok_and(|at| !at.ip().is_loopback())
        };
        self.emulate.is_some()
            && (&self.emulate, &self.namespace) == (&other.emulate, &other.namespace)
            && is_public(self)
            && is_public(other)
    }

    /// Returns the name by which `apps_without_tls` lists the pair, if it is on loopback and has a
    /// password. The name has no braces, so it outlasts a change of the layout.
    pub fn app_on_loopback(&self) -> Option<String> {
        let is_local = self.listen.parse::<std::net::SocketAddr>().is_ok_and(|at| at.ip().is_loopback());
        (is_local && self.password_sha256.is_some()).then(|| self.namespace.as_str().replace(['{', '}'], ""))
    }

    /// Returns the passwords that the pair accepts, the current one first.
    pub fn passwords(&self) -> impl Iterator<Item = PasswordHash> + use<> {
        self.password_sha256.into_iter().chain(self.old_password_sha256)
    }

    /// Returns whether a reload can turn this pair into `wanted` without closing it. That holds if the two
    /// differ only in `announce`, or by a step of a rotation, in which one password stays valid.
    pub fn stays_open_as(&self, wanted: &Pair) -> bool {
        let Pair { password_sha256, old_password_sha256, .. } = *wanted;
        let shares_password = self.passwords().any(|own| wanted.passwords().any(|other| own == other));
        let own = Pair { announce: wanted.announce.clone(), ..self.clone() };
        own == *wanted || (shares_password && Pair { password_sha256, old_password_sha256, ..own } == *wanted)
    }

    /// Validates the options. Returns the first invalid value and the rule that it violates, if any.
    pub fn fault(&self) -> Option<(String, String)> {
        if self.namespace.is_settings() {
            return Some((
                format!("namespace {}", self.namespace),
                "it holds another namespace's users and functions".into(),
            ));
        }
        if let Some(rule) = self.upstream_access.as_ref().and_then(|access| access.fault(self)) {
            return Some(("option of an upstream".into(), rule.into()));
        }
        if self.password_sha256.is_some() && self.listen.starts_with('/') {
            let rule = "a Unix socket has none; its group controls access";
            return Some(("password".into(), rule.into()));
        }
        if let Some(access) = &self.socket_access {
            let subject = format!("group {}", self.socket_group().unwrap_or_default().escape_debug());
            if !self.is_on_socket() {
                return Some((subject, "only a Unix socket has one; protect a port with a password".into()));
            }
            if !access.has_valid_group() {
                return Some((subject, "give the name or number of a group, such as www-data".into()));
            }
        }
        if let Some(PairCertificate { cert_file, key_file }) = self.certificate.as_deref() {
            let subject = format!("certificate {}", cert_file.escape_debug());
            if self.password_sha256.is_none() {
                return Some((subject, "only a pair with a password uses TLS".into()));
            }
            if key_file.iter().chain([cert_file]).any(|path| !path.starts_with('/')) {
                return Some((subject, "give the absolute paths of its files on the slave's host".into()));
            }
        }
        if let Some(emulation) = &self.emulate
            && (self.protocol != Protocol::Redis || self.listen.starts_with('/'))
        {
            return Some((format!("emulation {emulation}"), "it needs a Redis pair on a TCP port".into()));
        }
        if self.old_password_sha256.is_some() && self.password_sha256.is_none() {
            return Some(("old password".into(), "the pair also needs a current password".into()));
        }
        if self.atomic && self.staleness_max_ms.is_some() {
            return Some(("atomic pair".into(), "it needs --read leader".into()));
        }
        if self.atomic && self.protocol != Protocol::Redis {
            return Some(("atomic pair".into(), "it needs --protocol redis".into()));
        }
        if let Some(ms) = self.staleness_max_ms
            && !(STALENESS_MIN_MS..=STALENESS_LIMIT_MS).contains(&ms)
        {
            return Some((
                format!("staleness limit {ms} ms"),
                format!("from {STALENESS_MIN_MS} ms to an hour"),
            ));
        }
        if let Some(PairCache { bytes, ttl_ms }) = &self.cache {
            if !(CACHE_MIN_BYTES..=CACHE_LIMIT_BYTES).contains(bytes) {
                let rule = format!(
                    "from {} to {}",
                    Unit::Bytes.spell(CACHE_MIN_BYTES),
                    Unit::Bytes.spell(CACHE_LIMIT_BYTES)
                );
                return Some((format!("cache of {bytes} bytes"), rule));
            }
            if !(1..=STALENESS_LIMIT_MS).contains(ttl_ms) {
                return Some((format!("cache lifetime {ttl_ms} ms"), "from 1 ms to an hour".into()));
            }
        }
        let is_near = self.staleness_max_ms.is_some() || self.cache.is_some();
        (self.upstream.is_some() && is_near).then(|| {
            let subject = "pair with an upstream".into();
            (subject, "it reads from the leaders, without a cache, until the move is over".into())
        })
    }
}

/// An existing memcached or Redis in which the slave looks up keys that the cluster does not have. It must
/// use the pair's protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upstream {
    /// The upstream's address.
    pub address: NodeAddress,
    /// Whether writes also go to the upstream.
    #[serde(default)]
    pub writes: UpstreamWrites,
}

/// The credentials and topology of an upstream.
///
/// The files are on the slave's host and are read for each new connection, so the inventory contains no
/// secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamAccess {
    /// The Redis ACL user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file whose first line is the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
    /// The file with the trusted CA certificates. Setting it enables TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// The upstream's database that corresponds to the pair's database 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<u16>,
    /// The name of a Sentinel-managed primary. If set, the upstream's address is a Sentinel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<String>,
    /// Whether the upstream's address is a node of a Redis Cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
    /// More Sentinels or cluster nodes to ask, so that the slave can start while the first one is down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seeds: Vec<NodeAddress>,
    /// The ACL user for the Sentinels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_user: Option<String>,
    /// The file whose first line is the Sentinels' password. Without it, the slave offers them the password
    /// in `password_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_password_file: Option<String>,
}

impl UpstreamAccess {
    fn fault(&self, pair: &Pair) -> Option<&'static str> {
        let only_tls = UpstreamAccess { ca_file: self.ca_file.clone(), ..UpstreamAccess::default() };
        let files = [&self.password_file, &self.sentinel_password_file, &self.ca_file];
        let rules = [
            (pair.upstream.is_none(), "the pair has no upstream; name it with --upstream HOST:PORT"),
            (
                pair.protocol != Protocol::Redis && *self != only_tls,
                "a memcached takes only --upstream-ca-file",
            ),
            (self.user.is_some() && self.password_file.is_none(), "a user needs --upstream-password-file"),
            (
                files.into_iter().flatten().any(|path| !path.starts_with('/')),
                "give the file's absolute path on the slave's host",
            ),
            (
                self.cluster && (self.sentinel.is_some() || self.database > Some(0)),
                "a Redis Cluster has neither Sentinels nor further databases",
            ),
            (
                !self.seeds.is_empty() && !self.cluster && self.sentinel.is_none(),
                "--upstream-seed needs --upstream-sentinel or --upstream-cluster",
            ),
            (
                self.sentinel_password_file.is_some() && self.sentinel.is_none(),
                "--upstream-sentinel-password-file needs --upstream-sentinel",
            ),
            (
                self.sentinel_user.is_some() && self.sentinel_password_file.is_none(),
                "--upstream-sentinel-user needs --upstream-sentinel-password-file",
            ),
        ];
        rules.into_iter().find_map(|(is_broken, rule)| is_broken.then_some(rule))
    }

    /// Returns these settings, with each unset field taken from `before`.
    pub fn over(self, before: UpstreamAccess) -> UpstreamAccess {
        UpstreamAccess {
            user: self.user.or(before.user),
            password_file: self.password_file.or(before.password_file),
            ca_file: self.ca_file.or(before.ca_file),
            database: self.database.or(before.database),
            sentinel: self.sentinel.or(before.sentinel),
            cluster: self.cluster || before.cluster,
            seeds: if self.seeds.is_empty() { before.seeds } else { self.seeds },
            sentinel_user: self.sentinel_user.or(before.sentinel_user),
            sentinel_password_file: self.sentinel_password_file.or(before.sentinel_password_file),
        }
    }

    /// Returns the value for [`Pair::upstream_access`], which is `None` if no field is set.
    pub fn if_any(self) -> Option<Box<UpstreamAccess>> {
        (self != UpstreamAccess::default()).then(|| Box::new(self))
    }
}

/// The destination of the writes of a pair that has an upstream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UpstreamWrites {
    /// Writes go only to the cluster, so the upstream stays unchanged.
    #[default]
    Cluster,
    /// Writes go to the cluster, and then to the upstream.
    Both,
}

impl UpstreamWrites {
    /// Returns the name that is used in files and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            UpstreamWrites::Cluster => "cluster",
            UpstreamWrites::Both => "both",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault_of(access: &str) -> Option<String> {
        let pair = Pair {
            upstream: Some(serde_yaml::from_str("address: 10.0.0.9:26379").unwrap()),
            upstream_access: Some(serde_yaml::from_str(access).unwrap()),
            ..Pair::new("127.0.0.1:6379", Protocol::Redis, Namespace::default())
        };
        pair.fault().map(|(_, rule)| rule)
    }

    #[test]
    fn failover_settings_are_checked() {
        let all = "{sentinel: m, seeds: ['10.0.0.8:26379'], sentinel_user: u, sentinel_password_file: /p}";
        assert_eq!(fault_of(all), None);
        for (access, want) in [
            ("seeds: ['10.0.0.8:26379']", "--upstream-seed needs"),
            ("{cluster: true, sentinel_password_file: /p}", "--upstream-sentinel-password-file needs"),
            ("{sentinel: m, sentinel_user: u}", "--upstream-sentinel-user needs"),
            ("{sentinel: m, sentinel_password_file: p}", "absolute path"),
        ] {
            assert!(fault_of(access).is_some_and(|rule| rule.contains(want)), "{access}");
        }
    }

    #[test]
    fn sizes_and_times_are_read_with_units_and_written_as_numbers() {
        let read = |fields: &str| {
            serde_yaml::from_str::<Pair>(&format!("{{listen: /s, protocol: redis, namespace: a, {fields}}}"))
        };
        let pair = read("staleness_max_ms: 2s, cache: {bytes: 64 MiB, ttl_ms: 1m}").unwrap();
        assert_eq!(pair, read("staleness_max_ms: 2000, cache: {bytes: 67108864, ttl_ms: 60000}").unwrap());
        let written = serde_yaml::to_string(&pair).unwrap();
        assert!(written.ends_with("staleness_max_ms: 2000\ncache:\n  bytes: 67108864\n  ttl_ms: 60000\n"));
        assert_eq!(read("staleness_max_ms: null").unwrap().staleness_max_ms, None);
        assert!(read("staleness_max_ms: 50d").unwrap_err().to_string().contains("too large"));
        assert!(read("cache: {bytes: 5s, ttl_ms: 1}").unwrap_err().to_string().contains("this is a time"));
    }

    #[test]
    fn the_atomic_option_round_trips_and_is_refused_with_memcached_or_follower_reads() {
        const PLAIN: &str = "listen: /s\nprotocol: redis\nnamespace: a\n";
        let read = |fields: &str| serde_yaml::from_str::<Pair>(&format!("{PLAIN}{fields}"));
        let pair = read("atomic: true").unwrap();
        assert_eq!((pair.atomic, pair.staleness_max_ms, pair.fault()), (true, None, None));
        assert_eq!(serde_yaml::to_string(&pair).unwrap(), format!("{PLAIN}atomic: true\n"));
        assert_eq!(serde_yaml::to_string(&read("atomic: false").unwrap()).unwrap(), PLAIN);
        assert!(Pair { protocol: Protocol::Memcache, ..pair }.fault().is_some());
        for fields in ["staleness_max_ms: 0", "staleness_max_ms: 2s\natomic: true"] {
            assert!(read(fields).unwrap().fault().is_some(), "{fields}");
        }
    }

    /// Older daemons refuse a configuration with a field that they do not know.
    #[test]
    fn unused_failover_settings_are_not_written() {
        let access = UpstreamAccess { sentinel: Some("main".into()), ..UpstreamAccess::default() };
        assert_eq!(serde_yaml::to_string(&access).unwrap(), "sentinel: main\n");
    }
}
