//! Defines the names, addresses and ids of a cluster. Names and hosts can only be created by parsing, so
//! every value of these types is well formed.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::interned::{InternedName, tag_of};

/// The maximum length of a cluster or namespace name. A name must fit into a file name, a systemd unit name
/// and a certificate.
pub const NAME_MAX_BYTES: usize = 48;
/// The namespace of clients that do not specify one.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The maximum length of a host name (RFC 1123).
pub const HOST_MAX_BYTES: usize = 253;
/// The node port of an address that does not specify a port.
pub const DEFAULT_NODE_PORT: u16 = 8020;

/// The error for an invalid name, address or id. The message states the violated rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{word}' is not {what}: {rule}")]
pub struct BadWord {
    /// The first 80 characters of the rejected text.
    pub word: String,
    /// The expected kind of value with its article, such as "a cluster name".
    pub what: &'static str,
    /// A description of the valid syntax.
    pub rule: String,
}

fn bad(word: &str, what: &'static str, rule: impl Into<String>) -> BadWord {
    BadWord { word: word.chars().take(80).collect(), what, rule: rule.into() }
}

/// Defines a validated string type. Values are created only by `FromStr` and are serialised as plain strings.
/// Clones share the text.
macro_rules! checked_string {
    ($(#[$doc:meta])* $name:ident) => {
        checked_string!($(#[$doc])* $name(Arc<str>));
    };
    ($(#[$doc:meta])* $name:ident($text:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name($text);

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&self.0)
            }
        }

        impl $name {
            /// Returns the validated text.
            #[inline]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
        impl TryFrom<String> for $name {
            type Error = BadWord;
            fn try_from(word: String) -> Result<Self, BadWord> {
                word.parse()
            }
        }
        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.as_str().to_owned()
            }
        }
    };
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '-'
}

fn check_name(word: &str, text: &'static str) -> Result<Arc<str>, BadWord> {
    let starts_well = word.starts_with(|c: char| c.is_ascii_alphanumeric());
    let has_valid_chars = word.chars().all(is_name_char);
    if word.is_empty() || !starts_well || !has_valid_chars {
        return Err(bad(word, text, "letters, digits, '_' and '-', beginning with a letter or digit"));
    }
    if word.len() > NAME_MAX_BYTES {
        return Err(bad(word, text, format!("at most {NAME_MAX_BYTES} bytes")));
    }
    Ok(word.into())
}

checked_string!(
    /// The name of a cluster. Few characters are allowed, because it becomes part of file, unit and
    /// certificate names.
    ClusterName
);
impl FromStr for ClusterName {
    type Err = BadWord;
    fn from_str(word: &str) -> Result<Self, BadWord> {
        check_name(word, "a cluster name").map(ClusterName)
    }
}

checked_string!(
    /// The name of a configuration group, which is a set of parameters that several clusters share.
    ConfigName
);
impl FromStr for ConfigName {
    type Err = BadWord;
    fn from_str(word: &str) -> Result<Self, BadWord> {
        check_name(word, "the name of a configuration group").map(ConfigName)
    }
}

checked_string!(
    /// The name of a key space inside a cluster. It is `default` unless specified. A namespace that begins
    /// with a `{tag}` has all its keys in one slot, so any of them can be changed atomically.
    Namespace(InternedName)
);
impl FromStr for Namespace {
    type Err = BadWord;
    fn from_str(word: &str) -> Result<Self, BadWord> {
        const DESCRIPTION: &str = "a namespace";
        // The table holds only valid namespaces.
        if let Some(known) = InternedName::find(word.as_bytes()) {
            return Ok(Namespace(known));
        }
        if let Some(owner) = word.strip_suffix(SETTINGS).filter(|owner| !owner.contains('.')) {
            return Ok(owner.parse::<Namespace>()?.settings());
        }
        let Some((tag, rest)) = word.strip_prefix('{').and_then(|word| word.split_once('}')) else {
            return check_name(word, DESCRIPTION).map(|_| Namespace(InternedName::new(word)));
        };
        let has_valid_chars = check_name(tag, DESCRIPTION).is_ok() && rest.chars().all(is_name_char);
        if has_valid_chars && word.len() <= NAME_MAX_BYTES {
            Ok(Namespace(InternedName::new(word)))
        } else {
            let rule = format!(
                "a name in braces, then letters, digits, '_' and '-'; at most {NAME_MAX_BYTES} bytes"
            );
            Err(bad(word, DESCRIPTION, rule))
        }
    }
}
/// The suffix that turns the name of a namespace into the name of its settings namespace.
const SETTINGS: &str = ".settings";
/// The number of databases of a Redis pair, as in Redis.
pub const DATABASES: u32 = 16;

/// Splits `NAME-N`, if N is the number of a Redis database from 1 to 15 without a leading zero.
pub fn split_database(name: &str) -> Option<(&str, u32)> {
    let (first, digits) = name.rsplit_once('-').filter(|(_, digits)| !digits.starts_with('0'))?;
    Some((first, digits.parse().ok().filter(|number| *number < DATABASES)?))
}

impl Namespace {
    /// Parses a name in a message or a row. A name that was parsed before is usually not validated again.
    #[inline]
    pub fn from_bytes(name: &[u8]) -> Option<Namespace> {
        InternedName::find(name).map(Namespace).or_else(|| std::str::from_utf8(name).ok()?.parse().ok())
    }

    /// Returns the settings namespace, which stores this namespace's users and functions. A flush does not
    /// remove them there, and backups include them.
    pub fn settings(&self) -> Namespace {
        Namespace(InternedName::new(&format!("{}{SETTINGS}", self.owner())))
    }

    /// Returns the namespace of a Redis database. Database 0 is this namespace, and database N is `NAME-N`.
    /// Fails if that name would be too long.
    pub fn database(&self, number: u32) -> Result<Namespace, BadWord> {
        if number == 0 { Ok(self.clone()) } else { format!("{self}-{number}").parse() }
    }

    /// Returns this namespace and its databases 1 to 15, in order. It ends before a name that is too long.
    pub fn databases(&self) -> impl Iterator<Item = Namespace> {
        (0..DATABASES).map_while(|number| self.database(number).ok())
    }

    /// Returns the namespace that has this one as one of its databases 1 to 15, and that number.
    pub fn as_database(&self) -> Option<(Namespace, u32)> {
        let (first, number) = split_database(self.as_str())?;
        Some((first.parse().ok()?, number))
    }

    /// Returns the number of this namespace among the databases of `first`, which is database 0.
    pub fn number_in(&self, first: &Namespace) -> Option<u32> {
        let other = || split_database(self.as_str()).filter(|(name, _)| *name == first.as_str());
        if self == first { Some(0) } else { Some(other()?.1) }
    }

    /// Returns whether this is the settings namespace of another namespace.
    #[inline]
    pub fn is_settings(&self) -> bool {
        self.0.ends_with(SETTINGS)
    }

    /// Returns the name without the `.settings` suffix.
    pub fn owner(&self) -> &str {
        self.0.strip_suffix(SETTINGS).unwrap_or(&self.0)
    }

    /// Returns the tag of a one-slot namespace. The tag determines the slot of all its keys.
    #[inline]
    pub fn tag(&self) -> Option<&str> {
        tag_of(&self.0)
    }

    /// Returns xxh3-64 (seed 0) over the tag and a zero byte, which is computed when the name is parsed. The
    /// slot of stored keys follows from it, so it must never change.
    #[inline]
    pub fn tag_hash(&self) -> Option<u64> {
        self.0.tag_hash()
    }
}
impl Default for Namespace {
    fn default() -> Self {
        static DEFAULT: LazyLock<Namespace> =
            LazyLock::new(|| Namespace(InternedName::new(DEFAULT_NAMESPACE)));
        DEFAULT.clone()
    }
}

checked_string!(
    /// A host name or an IP address (IPv6 without brackets), in lower case.
    HostAddress
);
impl FromStr for HostAddress {
    type Err = BadWord;
    fn from_str(word: &str) -> Result<Self, BadWord> {
        let bare = word.strip_prefix('[').and_then(|w| w.strip_suffix(']')).unwrap_or(word);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Ok(HostAddress(ip.to_string().into()));
        }
        let rule = "an IP address or a host name (letters, digits, '-', '_', '.')";
        // Accept a trailing dot, as written by zone files and `dig`.
        let bare = bare.strip_suffix('.').unwrap_or(bare);
        let is_label = |l: &str| {
            !l.is_empty()
                && l.len() <= 63
                && !l.starts_with('-')
                && !l.ends_with('-')
                && l.chars().all(is_name_char)
        };
        let looks_numeric = bare.chars().all(|c| c.is_ascii_digit() || c == '.');
        if bare.len() > HOST_MAX_BYTES || looks_numeric || !bare.split('.').all(is_label) {
            return Err(bad(word, "a host", rule));
        }
        Ok(HostAddress(bare.to_ascii_lowercase().into()))
    }
}
impl HostAddress {
    /// Returns the IP address, or `None` for a host name. Names are resolved only when connecting.
    pub fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }
}

/// The address of a node: `HOST:PORT`, `[IPV6]:PORT`, or `HOST` alone for the default node port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeAddress {
    /// The node's host name or IP address.
    pub host: HostAddress,
    /// The TCP port, from 1 to 65535.
    pub port: u16,
}
impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.ip() {
            Some(IpAddr::V6(ip)) => write!(f, "[{ip}]:{}", self.port),
            _ => write!(f, "{}:{}", self.host, self.port),
        }
    }
}
impl FromStr for NodeAddress {
    type Err = BadWord;
    fn from_str(word: &str) -> Result<Self, BadWord> {
        let text = "an address HOST:PORT";
        if let Ok(IpAddr::V6(_)) = word.parse::<IpAddr>() {
            return Ok(NodeAddress { host: word.parse()?, port: DEFAULT_NODE_PORT });
        }
        let (host, port) = match word.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (word, None),
        };
        let port = match port {
            None => DEFAULT_NODE_PORT,
            Some(p) => match p.parse::<u16>() {
                Ok(n) if n > 0 => n,
                _ => return Err(bad(word, text, "the port is a number from 1 to 65535")),
            },
        };
        let host = host.parse().map_err(|e: BadWord| bad(word, text, e.rule))?;
        Ok(NodeAddress { host, port })
    }
}
impl TryFrom<String> for NodeAddress {
    type Error = BadWord;
    fn try_from(word: String) -> Result<Self, BadWord> {
        word.parse()
    }
}
impl From<NodeAddress> for String {
    fn from(address: NodeAddress) -> String {
        address.to_string()
    }
}

/// Defines a newtype around an integer.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
        impl FromStr for $name {
            type Err = BadWord;
            fn from_str(word: &str) -> Result<Self, BadWord> {
                word.parse().map($name).map_err(|_| bad(word, "a number", format!("0 to {}", <$inner>::MAX)))
            }
        }
    };
}

number!(
    /// The member number (`No.`) by which operators refer to a server. It is unique in the cluster as long as
    /// the member exists.
    MemberNo(u32)
);
number!(
    /// The id of a slave in the inventory. A new slave gets the smallest unused id.
    SlaveId(u32)
);
number!(
    /// The Raft id of a server. Each data directory gets its own id, which is never reused.
    NodeId(u64)
);
number!(
    /// The id of a Raft group. Group 0 is the meta group, and tablet `t` is group `t + 1`.
    GroupId(u16)
);
number!(
    /// The id of a tablet, which is a contiguous range of slots that one Raft group replicates.
    TabletId(u16)
);
number!(
    /// The version of the ring map. It never decreases.
    RingVersion(u64)
);

impl GroupId {
    /// The meta group, which stores the node registry, the ring map and the membership operations.
    pub const META: GroupId = GroupId(0);
    /// Returns the tablet that this group replicates, or `None` for the meta group.
    pub fn tablet(self) -> Option<TabletId> {
        self.0.checked_sub(1).map(TabletId)
    }
}
impl TabletId {
    /// Returns the Raft group that replicates this tablet. Its id is the tablet's id plus one.
    pub fn group(self) -> GroupId {
        GroupId(self.0 + 1)
    }
}

/// Defines a newtype around a UUID.
macro_rules! uuid_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
        impl FromStr for $name {
            type Err = BadWord;
            fn from_str(word: &str) -> Result<Self, BadWord> {
                word.parse().map($name).map_err(|_| bad(word, "a UUID", "as in 0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11"))
            }
        }
    };
}

uuid_type!(
    /// The identity of a cluster, generated by `register cluster`. A restored cluster gets a new one.
    ClusterId
);
uuid_type!(
    /// The identity of one data directory. It is never reused, so a wiped host gets a new one.
    NodeUuid
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_leads_back_to_its_first_namespace() {
        let name = |word: &str| word.parse::<Namespace>().unwrap();
        for first in ["a", "{a}", "a-1", "{a-1}"].map(name) {
            let numbers = Vec::from_iter(first.databases().map(|it| it.number_in(&first).unwrap()));
            assert_eq!(numbers, Vec::from_iter(0..DATABASES));
            assert_eq!(first.database(15).unwrap().as_database(), Some((first, 15)));
        }
        for other in ["a-0", "a-01", "a-16", "a-", "a-x", "{a-1}", "a-1.settings"].map(name) {
            assert_eq!((other.as_database(), other.number_in(&name("a"))), (None, None), "{other}");
        }
        assert_eq!(name("ab-1").number_in(&name("a")), None);
        assert_eq!(name(&"a".repeat(NAME_MAX_BYTES - 2)).databases().count(), 10);
    }

    #[test]
    fn a_namespace_may_begin_with_a_tag() {
        for (word, tag) in [("app", None), ("{app}", Some("app")), ("{app}-2", Some("app"))] {
            let namespace: Namespace = word.parse().unwrap();
            assert_eq!((namespace.as_str(), namespace.tag()), (word, tag));
        }
        let long = format!("{{{}}}", "a".repeat(NAME_MAX_BYTES - 1));
        for word in ["{}", "{}a", "{app", "app}", "a{b}", "{a}{b}", "{{a}}", "{a b}", "{-a}", "{a}/", &long] {
            let refused = word.parse::<Namespace>().unwrap_err().to_string();
            assert!(refused.starts_with(&format!("'{word}' is not a namespace: ")), "{refused}");
        }
        assert!("{c0}".parse::<ClusterName>().is_err());
    }
}
