//! Parses the parameter `quotas`, which limits the size of namespaces, and classifies actions for enforcing
//! it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::units::Unit;
use serde::{Deserialize, Serialize};

use crate::operation::{Act, KeyAct, Operation, Operations};
use crate::reader::{BadBytes, unpack};

/// The prefix of the error for a write that is refused for lack of space. Redis uses the same code.
pub(crate) const NO_SPACE: &str = "OOM ";
/// The prefix of that error if the cause is a full disk rather than a quota.
pub const DISKS_FULL: &str = "OOM the servers' disks are full";
/// The start of the refusal for a namespace that has used its quota.
pub const QUOTA_USED: &str = "OOM the namespace ";
/// The smallest allowed quota. A smaller one probably lacks its unit, and would empty the namespace.
const BYTES_MIN: u64 = 1_000_000;
/// The last word of a quota that a namespace shares with its Redis databases.
const ALL: &str = "all";

/// The quotas of a cluster, each under the namespace for which it is set.
pub type Quotas = BTreeMap<Namespace, Quota>;

/// The behaviour of a namespace that has reached its quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Policy {
    /// Evicts keys that have not been used recently.
    Lru,
    /// Evicts keys that expire soon. Keys without a time to live are kept.
    Ttl,
    /// Refuses writes that add data.
    Refuse,
}

/// The size limit of one namespace. It is displayed as it is typed, as in `2GiB:lru:all`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The limit for one copy of the data. It counts keys, values and a fixed overhead for each key
    /// (`ROW_OVERHEAD_BYTES` in `rows.rs` of `dkc-tablet`).
    pub bytes_max: u64,
    /// The behaviour at the limit.
    pub policy: Policy,
    /// Whether it also counts the namespace's Redis databases that have no quota of their own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_databases: bool,
}

impl Quota {
    /// Returns a quota for one namespace without its databases.
    pub fn new(bytes_max: u64, policy: Policy) -> Quota {
        Quota { bytes_max, policy, all_databases: false }
    }

    /// Reads the reply to the query for a namespace's quota. The last byte is left out if it is zero.
    pub fn from_reply(packed: &[u8]) -> Result<Option<Quota>, BadBytes> {
        unpack(&[packed, &[0]].concat(), "quota")
    }
}

impl std::fmt::Display for Quota {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}:{}", Unit::Bytes.spell(self.bytes_max), self.policy)?;
        if self.all_databases { write!(out, ":{ALL}") } else { Ok(()) }
    }
}

/// A quota with the namespaces whose sizes it adds up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// The size and the policy.
    pub quota: Quota,
    /// The namespace for which the quota is set, followed by the databases that share it.
    namespaces: Vec<Namespace>,
}

impl Limit {
    /// Returns the limit of a quota that is set for `name`. `others` may have quotas of its databases.
    pub fn new(name: &Namespace, quota: Quota, others: &Quotas) -> Limit {
        let databases = name.databases().skip(1).take_while(|_| quota.all_databases);
        let sharing = databases.filter(|database| !others.contains_key(database));
        Limit { quota, namespaces: std::iter::once(name.clone()).chain(sharing).collect() }
    }

    /// Returns the limit that counts the namespace's keys.
    pub fn of(namespace: &Namespace, quotas: &Quotas) -> Option<Limit> {
        let owner = || Some(namespace.as_database()?.0);
        let (name, quota) = quotas.get_key_value(namespace).or_else(|| quotas.get_key_value(&owner()?))?;
        Some(Limit::new(name, *quota, quotas)).filter(|limit| limit.namespaces.contains(namespace))
    }

    /// Returns the namespace for which the quota is set.
    pub fn name(&self) -> &Namespace {
        &self.namespaces[0]
    }

    /// Returns the namespaces whose keys count.
    pub fn namespaces(&self) -> &[Namespace] {
        &self.namespaces
    }
}

impl Policy {
    /// Returns the name of the equivalent `maxmemory-policy` in Redis.
    pub fn in_redis(self) -> &'static str {
        match self {
            Policy::Lru => "allkeys-lru",
            Policy::Ttl => "volatile-ttl",
            Policy::Refuse => "noeviction",
        }
    }
}

/// Returns the text that [`parse`] reads. It is `none` if there is no quota.
pub fn spell(quotas: &Quotas) -> String {
    let entries = Vec::from_iter(quotas.iter().map(|(namespace, quota)| format!("{namespace}:{quota}")));
    if entries.is_empty() { "none".into() } else { entries.join(",") }
}

/// Parses a list such as `cache:2GiB:lru,{jobs}:500MB:refuse:all`. The policy has no default, because
/// eviction deletes data.
pub fn parse(text: &str) -> Result<Quotas, String> {
    let mut all = BTreeMap::new();
    for one in text.split([',', ';']).map(str::trim).filter(|one| !one.is_empty()) {
        let mut words = Vec::from_iter(one.split([':', '=']).map(str::trim));
        let all_databases = words.pop_if(|word| word.eq_ignore_ascii_case(ALL)).is_some();
        let [name, size, policy] = words[..] else {
            return Err(format!("a quota is NAMESPACE:SIZE:POLICY, as in cache:2GiB:lru, not {one}"));
        };
        let namespace = name.parse::<Namespace>().map_err(|error| error.to_string())?;
        if namespace.is_settings() {
            return Err(format!("{namespace} holds users and functions, and has no quota"));
        }
        let bytes_max = bytes_of(size)
            .filter(|bytes| *bytes >= BYTES_MIN)
            .ok_or_else(|| format!("the size of a quota is 1MB or more, as in 500MB or 2GiB, not {size}"))?;
        let is_match = |known: &Policy| {
            [&known.to_string(), known.in_redis()].iter().any(|word| word.eq_ignore_ascii_case(policy))
        };
        let policy = [Policy::Lru, Policy::Ttl, Policy::Refuse]
            .into_iter()
            .find(is_match)
            .ok_or_else(|| format!("the policy of a quota is lru, ttl or refuse, not {policy}"))?;
        if all.insert(namespace, Quota { bytes_max, policy, all_databases }).is_some() {
            return Err(format!("{name} has two quotas"));
        }
    }
    Ok(all)
}

fn bytes_of(size: &str) -> Option<u64> {
    dkc_base::units::parse_size_rounding_down(size).ok().filter(|bytes| *bytes < 1 << 60)
}

/// Returns whether an action may add data, and must therefore be refused when space has run out. It is false
/// for reads, and for the writes that empty a cache or drain a queue.
pub fn may_grow(act: &Act) -> bool {
    act.usage().may_grow
}

/// Returns whether an action counts as a use of its keys under the policy `lru`. As in Redis, asking for a
/// key's type, size or expiry does not. `EXISTS` does count, because `TOUCH` is the same action.
pub fn is_use(act: &Act) -> bool {
    use KeyAct::*;
    !matches!(
        act,
        Act::Namespace(_)
            | Act::Publish(_)
            | Act::Key(
                Remaining { .. }
                    | ExpiresAt { .. }
                    | Type
                    | Encoding
                    | Version
                    | IdleTime
                    | References
                    | Frequency
                    | Size
                    | Evict { .. }
            )
    )
}

/// Returns the keys that a command or transaction uses, for the policy `lru`. A transaction that asks for a
/// version uses none. Clients have no such command, so it comes from a listing, an export or another tool.
pub fn used_keys(operations: &Operations) -> impl Iterator<Item = &Bytes> {
    let is_inspection = operations.has(|act| matches!(act, Act::Key(KeyAct::Version)));
    let uses = operations.commands().iter().filter(move |operation| !is_inspection && is_use(&operation.act));
    uses.flat_map(Operation::keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_share_a_quota_unless_they_have_their_own() {
        let text = "a:2GiB:lru,{b}:2GiB:lru:all,{b}-2:1GiB:refuse";
        let quotas = parse(text).unwrap();
        assert_eq!(spell(&quotas), text);
        let limit = |name: &str| {
            let found = Limit::of(&name.parse().unwrap(), &quotas)?;
            Some(format!("{} {}", found.name(), found.namespaces().len()))
        };
        for (name, wanted) in [("a", "a 1"), ("{b}", "{b} 15"), ("{b}-15", "{b} 15"), ("{b}-2", "{b}-2 1")] {
            assert_eq!(limit(name).as_deref(), Some(wanted));
        }
        assert_eq!(["a-1", "{b}-16", "{b}-01", "{b}-0", "{b}-x", "b-1"].map(limit), [const { None }; 6]);
        for quota in quotas.into_values().map(Some).chain([None]) {
            assert_eq!(Quota::from_reply(&crate::reader::pack(&quota)).unwrap(), quota);
        }
    }

    #[test]
    fn quotas_are_parsed_or_refused_with_the_cause() {
        let read = |text| {
            parse(text).map(|all| all.values().map(|item| (item.bytes_max, item.policy)).collect::<Vec<_>>())
        };
        for text in ["a:1.5GiB:lru,{b}:2MB:refuse", " {b} = 2000000 : NoEviction; a:1536 mib:LRU, "] {
            assert_eq!(read(text), Ok(vec![(3 << 29, Policy::Lru), (2_000_000, Policy::Refuse)]), "{text}");
        }
        for (text, cause) in [
            ("a:2GB", "NAMESPACE:SIZE:POLICY"),
            ("a:2GB:all", "NAMESPACE:SIZE:POLICY"),
            ("a:2GB:lru:some", "NAMESPACE:SIZE:POLICY"),
            ("a:64:lru", "1MB or more"),
            ("a:-2GB:lru", "1MB or more"),
            ("a:1,5GB:lru", "not a:1"),
            ("a:2GB:lfu", "not lfu"),
            ("a:2GB:lru,a:3GB:ttl", "two quotas"),
            ("a b:2GB:lru", "not a namespace"),
            ("a.settings:2GB:lru", "has no quota"),
        ] {
            assert!(read(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
