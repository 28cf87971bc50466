//! Defines the names and lifetimes in node certificates.
//!
//! The shell signs certificates with the cluster's CA. Each server also has an intermediate CA, called its
//! *issuer*, with which it signs renewals. Both signers and all verifiers use these definitions.
//!
//! *Invariant:* a renewed certificate differs from its predecessor only in its key and its validity period.
//! It names the same holder and grants the same access.

use std::collections::BTreeSet;

use dkc_base::ids::{BadWord, ClusterId, Namespace, NodeUuid};
use dkc_base::ordering::{Gather, Order};
use sha2::{Digest, Sha256};

use crate::config::DATABASES;

/// The DNS SAN of every node's certificate. The node's real identity is in a SAN URI.
pub const SERVER_NAME: &str = "dkc";
/// The lifetime of a node's certificate in days. It is short enough to limit the use of a stolen key. Nodes
/// renew their certificates well before they expire.
pub const LEAF_DAYS: i64 = 90;
/// The lifetime of a server's issuer (its intermediate CA) in days, and thus how long a cluster works without
/// a deploy.
pub const ISSUER_DAYS: i64 = 3 * 365;
/// When a server's issuer (its intermediate CA) has fewer days left than this, `dkc check` asks for a deploy,
/// which replaces the issuer.
pub const ISSUER_RENEW_DAYS: i64 = 180;
/// Certificates are backdated by this many seconds, so that a node whose clock is behind accepts a new one.
pub const CLOCK_TOLERANCE_S: i64 = 3600;
/// The maximum lifetime of a renewed certificate in seconds, even if its predecessor's was longer.
pub(crate) const LEAF_MAX_S: i64 = LEAF_DAYS * DAY_S + CLOCK_TOLERANCE_S;
/// The maximum length of a certificate chain, which is a leaf and its issuer.
pub const CHAIN_MAX: usize = 2;
/// The maximum size of a signing request. It is far more than a P-256 key needs.
pub const REQUEST_MAX_BYTES: usize = 4096;
/// The SAN URI that makes a slave a [backup node](crate::backup_node), which may read all data and the status
/// of the servers.
pub const BACKUP_URI: &str = "dkc-grant:backup";

/// The room for namespaces in a certificate. TLS libraries refuse a chain of more than 64 KiB.
const NAMESPACE_URIS_MAX_BYTES: usize = 62_000;

const DAY_S: i64 = 86_400;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
const NAMESPACE_SCHEME: &str = "dkc-namespace:";
/// The URI that adds the databases 1 to 15 of the namespace before it. A server of 0.5.0 ignores it, and so
/// allows only database 0.
const DATABASES_URI: &str = "dkc-databases:";
const ACCESS_SCHEME: &str = "dkc-access:";

/// Returns only the certificates of a PEM text, without any private key.
pub fn shown(pem: &str) -> String {
    let mut is_inside = false;
    let is_shown = |line: &&str| {
        is_inside |= *line == BEGIN;
        let is_shown = is_inside;
        is_inside &= *line != END;
        is_shown
    };
    pem.lines().filter(is_shown).map(|line| format!("{line}\n")).collect()
}

/// The role that a certificate grants to its holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum CertificateRole {
    /// A server, which connects to other servers and accepts connections.
    Server,
    /// A slave, which only connects to servers and is restricted to certain namespaces.
    Slave,
    /// A server's intermediate CA. It signs certificates and cannot be used to connect.
    Issuer,
}
impl CertificateRole {
    /// Parses the form that `Display` writes. Returns `None` for unknown roles, such as roles of later
    /// releases.
    pub(crate) fn from_word(word: &str) -> Option<CertificateRole> {
        match word {
            "server" => Some(CertificateRole::Server),
            "slave" => Some(CertificateRole::Slave),
            "issuer" => Some(CertificateRole::Issuer),
            _ => None,
        }
    }
}
/// Returns the SAN URI that identifies a certificate's holder.
pub fn holder_uri(cluster: ClusterId, role: CertificateRole, node: NodeUuid) -> String {
    format!("dkc://{cluster}/{role}/{node}")
}

/// Parses a SAN URI from [`holder_uri`]. Returns `None` for any other URI.
pub fn holder_of_uri(uri: &str) -> Option<(ClusterId, CertificateRole, NodeUuid)> {
    let mut parts = uri.strip_prefix("dkc://")?.split('/');
    let (cluster, role, node) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    Some((cluster.parse().ok()?, CertificateRole::from_word(role)?, node.parse().ok()?))
}

/// Returns the SAN URIs that restrict a slave to these namespaces. There is always at least one URI, so that
/// an empty list does not mean unrestricted access. Databases are abbreviated only if the list is
/// otherwise too long for a certificate.
pub fn namespace_uris<'a>(namespaces: impl IntoIterator<Item = &'a Namespace>) -> Vec<String> {
    let namespaces = Vec::from_iter(namespaces);
    let uri = |namespace: &Namespace| format!("{NAMESPACE_SCHEME}{namespace}");
    let plain = Vec::from_iter(namespaces.iter().copied().map(uri));
    if plain.is_empty() {
        return vec![NAMESPACE_SCHEME.to_owned()];
    }
    if fit_into_certificate(&plain) {
        return plain;
    }
    let mut left: BTreeSet<&Namespace> = namespaces.into_iter().gather();
    let mut uris = Vec::new();
    // A namespace sorts before its databases.
    while let Some(namespace) = left.pop_first() {
        uris.push(uri(namespace));
        let databases = other_databases(namespace).unwrap_or_default();
        if !databases.is_empty() && databases.iter().all(|database| left.contains(database)) {
            for database in &databases {
                left.remove(database);
            }
            uris.push(DATABASES_URI.to_owned());
        }
    }
    uris
}

/// Returns whether a certificate with these URIs of namespaces is small enough for a TLS handshake.
pub fn fit_into_certificate(uris: &[String]) -> bool {
    // Each URI has a tag and a length.
    uris.iter().map(|uri| uri.len() + 2).sum::<usize>() <= NAMESPACE_URIS_MAX_BYTES
}

fn other_databases(namespace: &Namespace) -> Result<Vec<Namespace>, BadWord> {
    (1..DATABASES).map(|number| namespace.database(number)).collect()
}

/// Returns the namespaces to which these SAN URIs restrict a certificate, or `None` if they do not restrict
/// it.
pub fn namespaces_of_uris<'a>(
    uris: impl IntoIterator<Item = &'a str>,
) -> Result<Option<Vec<Namespace>>, BadWord> {
    let (mut bound, mut previous) = (None::<Vec<Namespace>>, None::<Namespace>);
    for uri in uris {
        if let Some(namespace) = previous.take().filter(|_| uri == DATABASES_URI) {
            bound.get_or_insert_default().extend(other_databases(&namespace)?);
        } else if let Some(name) = uri.strip_prefix(NAMESPACE_SCHEME) {
            previous = (!name.is_empty()).then(|| name.parse()).transpose()?;
            bound.get_or_insert_default().extend(previous.clone());
        }
    }
    Ok(bound)
}

/// Lists namespaces for people. The databases 1 to 15 of one namespace appear as the single item
/// `NAME-1..15`.
pub fn abbreviated<'a>(namespaces: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<String> = namespaces.into_iter().map(str::to_owned).collect();
    let stems: Vec<String> =
        names.iter().filter_map(|name| Some(name.strip_suffix("-1")?.to_owned())).collect();
    for stem in stems {
        let databases: Vec<String> = (1..DATABASES).map(|number| format!("{stem}-{number}")).collect();
        if databases.iter().all(|database| names.contains(database)) {
            names.retain(|name| !databases[1..].contains(name));
            let first = names.iter_mut().filter(|name| **name == databases[0]);
            first.for_each(|name| *name += &format!("..{}", DATABASES - 1));
        }
    }
    names
}

/// Returns the SAN URI for an access id, which identifies the namespaces that one deploy granted to a slave.
///
/// Renewals keep the id. When a later deploy withdraws a namespace, revoking the id invalidates the original
/// certificate and all its renewals.
pub fn access_uri(access: NodeUuid) -> String {
    format!("{ACCESS_SCHEME}{access}")
}

/// Returns the access id in a certificate's SAN URIs, if there is one (see [`access_uri`]).
pub fn access_of_uris<'a>(uris: impl IntoIterator<Item = &'a str>) -> Option<NodeUuid> {
    uris.into_iter().find_map(|uri| uri.strip_prefix(ACCESS_SCHEME)?.parse().ok())
}

/// Derives an access id from a slave's identity and namespaces. It is used for certificates that contain no
/// access id, because they came from a token or from an earlier release.
pub fn unnamed_access(slave: NodeUuid, namespaces: &[Namespace]) -> NodeUuid {
    let mut names: Vec<&str> = namespaces.iter().map(Namespace::as_str).collect();
    names.order();
    let digest = Sha256::digest(format!("{ACCESS_SCHEME}{slave} {}", names.join(" ")));
    NodeUuid(uuid::Builder::from_custom_bytes(std::array::from_fn(|at| digest[at])).into_uuid())
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first valid second, counted from the Unix epoch.
    pub from_s: i64,
    /// The last valid second, counted from the Unix epoch.
    pub until_s: i64,
}
impl Validity {
    /// Returns a period that starts [`CLOCK_TOLERANCE_S`] before `now_s` and ends `days` days after it.
    pub fn days(now_s: i64, days: i64) -> Validity {
        Validity { from_s: now_s - CLOCK_TOLERANCE_S, until_s: now_s + days * DAY_S }
    }

    /// Returns the length of the period in seconds, or 0 if it ends before it starts.
    pub fn lifetime_s(&self) -> i64 {
        self.until_s.saturating_sub(self.from_s).max(0)
    }

    /// Returns the time at which renewal is due, which is after three fifths of the lifetime. For a 90-day
    /// certificate, that leaves 36 days to fix a failing renewal, and `check` warns during the last 30.
    pub fn renew_at_s(&self) -> i64 {
        self.from_s + self.lifetime_s() / 5 * 3 + self.lifetime_s() % 5 * 3 / 5
    }

    /// Returns whether the certificate is not valid yet, for example because the signer's clock was ahead.
    pub fn is_early(&self, now_s: i64) -> bool {
        now_s < self.from_s
    }

    /// Returns the validity of a certificate that replaces this one at `now_s`. It is slightly backdated and
    /// has the same lifetime, but at most `LEAF_MAX_S`, and it ends no later than its issuer's certificate.
    pub fn renewed(&self, now_s: i64, issuer_until_s: i64) -> Validity {
        let lifetime_s = self.lifetime_s().min(LEAF_MAX_S);
        let from_s = now_s - CLOCK_TOLERANCE_S.min(lifetime_s / 10);
        Validity { from_s, until_s: (from_s + lifetime_s).min(issuer_until_s) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11";

    #[test]
    fn the_displayed_certificate_contains_no_key() {
        let certificate = |text: &str| format!("{BEGIN}\n{text}\n{END}\n");
        let key = "-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----\n";
        let chain = certificate("leaf") + &certificate("issuer");
        assert_eq!(shown(&format!("{key}{chain}")), chain);
        assert_eq!(shown(&format!("{chain}{key}")), chain);
        assert_eq!(shown(key), "");
    }

    #[test]
    fn a_holder_uri_is_parsed_strictly() {
        let check = |uri: String, is_valid: bool| {
            let read = holder_of_uri(&uri).map(|(cluster, role, node)| holder_uri(cluster, role, node));
            assert_eq!(read, is_valid.then_some(uri));
        };
        check(format!("dkc://{UUID}/server/{UUID}"), true);
        check(format!("dkc://{UUID}/slave/{UUID}"), true);
        check(format!("dkc://{UUID}/issuer/{UUID}"), true);
        check(format!("dkc://{UUID}/master/{UUID}"), false);
        check(format!("dkc://{UUID}/server/{UUID}/"), false);
        check(format!("dkc://{UUID}/server"), false);
        check(format!("http://{UUID}/server/{UUID}"), false);
        check("dkc://x/server/y".into(), false);
    }

    #[test]
    fn the_databases_of_many_applications_are_abbreviated_and_grant_nothing_else() {
        let names = |count: u32| {
            let stems =
                (0..count).map(|number| format!("customer-{number:04}-production-eu-central-sessions"));
            let stems = stems.map(|stem| stem.parse::<Namespace>().unwrap());
            let mut all: BTreeSet<Namespace> = stems
                .flat_map(|stem| (0..DATABASES).map(move |number| stem.database(number).unwrap()))
                .collect();
            // Another pair has this database.
            all.pop_last();
            all
        };
        for (count, is_abbreviated, fits) in
            [(10, false, true), (75, true, true), (500, true, true), (900, true, false)]
        {
            let (wanted, uris) = (names(count), namespace_uris(&names(count)));
            assert_eq!((uris.len() < wanted.len(), fit_into_certificate(&uris)), (is_abbreviated, fits));
            let granted = namespaces_of_uris(uris.iter().map(String::as_str)).unwrap().unwrap();
            assert_eq!(namespace_uris(&granted), uris, "a renewal keeps them");
            assert!(granted.len() == wanted.len() && BTreeSet::from_iter(granted) == wanted);
        }
        let stray = ["dkc-namespace:a", "dkc://x", DATABASES_URI, "dkc-namespace:", DATABASES_URI];
        assert_eq!(namespaces_of_uris(stray), Ok(Some(vec!["a".parse().unwrap()])));
    }

    #[test]
    fn namespace_uris_round_trip_even_for_an_empty_list_of_namespaces() {
        let check = |names: &[&str], want: &[&str]| {
            let names: Vec<Namespace> = names.iter().map(|name| name.parse().unwrap()).collect();
            let uris = namespace_uris(&names);
            assert_eq!(uris, want);
            let identity = format!("dkc://{UUID}/slave/{UUID}");
            let uris = uris.iter().map(String::as_str).chain([identity.as_str()]);
            assert_eq!(namespaces_of_uris(uris), Ok(Some(names)));
        };
        check(&["default", "sessions"], &["dkc-namespace:default", "dkc-namespace:sessions"]);
        check(&[], &["dkc-namespace:"]);
        assert_eq!(namespaces_of_uris(["http://x"]), Ok(None));
        assert!(namespaces_of_uris(["dkc-namespace:a b"]).is_err());
    }

    #[test]
    fn the_access_id_is_explicit_or_derived_from_the_slave_and_its_namespaces() {
        let (slave, other) = (NodeUuid(uuid::Uuid::from_u128(1)), NodeUuid(uuid::Uuid::from_u128(2)));
        let uri = access_uri(slave);
        assert_eq!(access_of_uris([SERVER_NAME, uri.as_str()]), Some(slave));
        assert_eq!(access_of_uris(["dkc-access:x", "dkc-namespace:a"]), None);
        let names: Vec<Namespace> = ["a", "b"].map(|name| name.parse().unwrap()).into();
        let all = unnamed_access(slave, &names);
        assert_eq!(all, unnamed_access(slave, &[names[1].clone(), names[0].clone()]));
        assert!(all != unnamed_access(slave, &names[..1]) && all != unnamed_access(other, &names));
    }

    #[test]
    fn a_ninety_day_leaf_is_renewed_with_36_days_left_and_never_gets_a_longer_lifetime() {
        let start_s = 1_800_000_000;
        let leaf = Validity::days(start_s, LEAF_DAYS);
        assert_eq!((leaf.until_s - leaf.renew_at_s()) / DAY_S, 36);
        let renewed = leaf.renewed(leaf.renew_at_s(), i64::MAX);
        assert_eq!(renewed, Validity::days(leaf.renew_at_s(), LEAF_DAYS));
        assert_eq!(leaf.renewed(start_s, start_s + 5).until_s, start_s + 5);
        let long = Validity { from_s: 0, until_s: i64::MAX };
        assert_eq!(long.renewed(start_s, i64::MAX).lifetime_s(), LEAF_MAX_S);
        let short = Validity { from_s: 0, until_s: 10 };
        assert_eq!((short.renew_at_s(), short.renewed(6, 100)), (6, Validity { from_s: 5, until_s: 15 }));
        assert_eq!(Validity { from_s: 9, until_s: 3 }.lifetime_s(), 0);
    }
}
