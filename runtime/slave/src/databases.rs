//! Maps the databases of a Redis pair to namespaces, and decides which passwords protect them. Database 0 is
//! the pair's namespace, and database N is `NAMESPACE-N`. Other pairs of the slave may serve those namespaces
//! too.
//!
//! *Invariant:* if another pair serves a database and has a password, a connection must present that password
//! to select the database. There is one exception: no password is needed if the connection's own pair has
//! none, and some pair also serves the database on a TCP port without one. Such a client is local, so it
//! could simply use that port.

use dkc_base::ids::Namespace;
pub(super) use dkc_cluster::config::DATABASES;
use dkc_cluster::config::{Pair, PasswordHash, Protocol};

/// The databases of one pair that other pairs of the slave also serve, with their passwords.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Databases(Vec<Database>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Database {
    namespace: Namespace,
    /// Any one of these passwords unlocks the database. Empty if no password is needed.
    passwords: Vec<PasswordHash>,
    /// The subset of `passwords` that stays valid when all rotations have ended.
    current_passwords: Vec<PasswordHash>,
}

/// Returns the namespace of a database, or a Redis error if the derived name is invalid.
pub(super) fn namespace_of(own: &Namespace, number: u32) -> Result<Namespace, String> {
    own.database(number).map_err(|error| format!("ERR {error}"))
}

impl Databases {
    /// Collects the databases of `pair` from the list of all pairs.
    pub(crate) fn for_pair(pair: &Pair, all: &[Pair]) -> Databases {
        if pair.protocol != Protocol::Redis {
            return Databases::default();
        }
        let database = |number| {
            let namespace = namespace_of(&pair.namespace, number).ok()?;
            let pairs = || all.iter().filter(|other| other.namespace == namespace);
            pairs().next()?;
            // A user who can reach one local port without a password can reach all such ports. A Unix socket
            // is different, because its directory may be closed to that user.
            let is_port = |other: &Pair| other.password_sha256.is_none() && !other.listen.starts_with('/');
            let is_open = pair.password_sha256.is_none() && pairs().any(is_port);
            let passwords = pairs().filter(|_| !is_open).flat_map(Pair::passwords).collect();
            let current_passwords =
                pairs().filter(|_| !is_open).filter_map(|other| other.password_sha256).collect();
            Some(Database { namespace, passwords, current_passwords })
        };
        Databases((1..DATABASES).filter_map(database).collect())
    }

    /// Returns whether the pair's connections may stay open when a reload replaces these databases with
    /// `others`. That requires three things: no database is removed, no added database has a password, and
    /// every other database is unchanged or keeps at least one of its passwords.
    pub(crate) fn are_all_in(&self, others: &Databases) -> bool {
        let is_new = |database: &&Database| !self.0.iter().any(|item| item.namespace == database.namespace);
        let is_compatible = |database: &Database, other: &Database| {
            let shares_password = || database.passwords.iter().any(|own| other.passwords.contains(own));
            database == other || (database.namespace == other.namespace && shares_password())
        };
        self.0.iter().all(|database| others.0.iter().any(|other| is_compatible(database, other)))
            && others.0.iter().filter(is_new).all(|database| database.passwords.is_empty())
    }

    /// Returns the passwords that unlock the namespace. Empty if none is needed.
    pub(crate) fn passwords_of(&self, namespace: &Namespace) -> &[PasswordHash] {
        let database = self.0.iter().find(|database| database.namespace == *namespace);
        database.map_or(&[], |database| &database.passwords)
    }

    /// Returns whether another pair of the slave serves the namespace.
    pub(crate) fn has_pair_for(&self, namespace: &Namespace) -> bool {
        self.0.iter().any(|database| database.namespace == *namespace)
    }

    /// Returns the namespaces that need a password.
    pub(crate) fn protected_namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.0.iter().filter(|database| !database.passwords.is_empty()).map(|database| &database.namespace)
    }

    /// Returns whether the password unlocks any of the databases.
    pub(crate) fn have(&self, password: &PasswordHash) -> bool {
        self.0.iter().any(|database| database.passwords.contains(password))
    }

    /// Returns whether the password unlocks a database only until a rotation ends.
    pub(crate) fn is_old(&self, password: &PasswordHash) -> bool {
        self.0.iter().any(|database| {
            database.passwords.contains(password) && !database.current_passwords.contains(password)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(namespace: &str, password: Option<&str>) -> Pair {
        let mut pair = Pair::new("127.0.0.1:6379", Protocol::Redis, namespace.parse().unwrap());
        pair.password_sha256 = password.map(|password| PasswordHash::of(password.as_bytes()));
        pair
    }

    /// Checks how many passwords unlock `a-1` on the first of these pairs.
    fn check(pairs: &[Pair], want: usize) {
        let databases = Databases::for_pair(&pairs[0], pairs);
        assert_eq!(databases.passwords_of(&"a-1".parse().unwrap()).len(), want, "{pairs:?}");
    }

    #[test]
    fn a_database_needs_the_password_of_its_own_pair() {
        let (open, closed) = (pair("a", None), pair("a", Some("a")));
        check(std::slice::from_ref(&open), 0);
        check(&[open.clone(), pair("a-1", None)], 0);
        check(&[open.clone(), pair("a-1", Some("b"))], 1);
        check(&[closed.clone(), pair("a-1", Some("b")), pair("a-1", Some("c"))], 2);
        // A local client can use a port without a password. A remote client cannot.
        let socket = Pair { listen: "/run/a.sock".into(), ..pair("a-1", None) };
        check(&[open.clone(), pair("a-1", Some("b")), socket], 1);
        check(&[open, pair("a-1", Some("b")), pair("a-1", None)], 0);
        check(&[closed, pair("a-1", Some("b")), pair("a-1", None)], 1);
    }

    #[test]
    fn removed_or_newly_protected_databases_are_detected_and_added_open_ones_are_not() {
        let all = |others: &[Pair]| Databases::for_pair(&pair("a", None), others);
        let (open, closed) = (all(&[pair("a-1", None)]), all(&[pair("a-1", Some("b"))]));
        let none = all(&[pair("b-1", Some("b"))]);
        assert!(none.are_all_in(&open) && open.are_all_in(&open) && closed.are_all_in(&closed));
        assert!(!open.are_all_in(&none) && !open.are_all_in(&closed) && !none.are_all_in(&closed));
        assert!(!closed.are_all_in(&all(&[pair("a-1", Some("c"))])));
    }
}
