//! Checks the password of a pair before a connection is served. All protocols share this logic.
//!
//! *Invariant:* an unauthenticated connection can only log in. It has `LOGIN_MAX` (see `timeouts.rs`) and a
//! limited number of attempts to do so.
//!
//! *Invariant:* the number of unauthenticated connections is limited, but the limit locks no client out. A
//! new connection evicts the oldest one from the IP address that has the most.
//!
//! Applications do not use client certificates. Those would have to be renewed, and a certificate from the
//! cluster's authority could also open connections to servers. A password is 32 random bytes that dkc
//! generates, so its digest needs neither a salt nor a slow hash.

use std::future::pending;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dkc_cluster::config::PasswordHash;
use dkc_net::{Eviction, HandshakeSlot};

use crate::databases::Databases;
use crate::statistics::{Traffic, add};

/// The user name that goes with the pair's own password.
pub(super) const USER: &[u8] = b"default";
/// The number of wrong passwords after which a connection is closed.
const WRONG_MAX: u32 = 10;
/// Unauthenticated connections are limited to `connections_max` divided by this, so that they cannot crowd
/// out authenticated ones.
const PART: u32 = 4;

/// The authentication state of one connection.
pub(crate) struct Admission {
    password: Option<PasswordHash>,
    traffic: Arc<Traffic>,
    is_admitted: bool,
    /// Counts the connection as unauthenticated until its first successful login.
    _place: Option<HandshakeSlot>,
    wrong: u32,
    /// The passwords of other pairs that the client has presented. They unlock those pairs' namespaces.
    shown: Vec<PasswordHash>,
    /// The client's address, for `CLIENT LIST` and `MONITOR`. `None` on a Unix socket.
    pub peer: Option<SocketAddr>,
}

/// Signals that an unauthenticated connection must close to make room for a new one. It never fires after a
/// successful login.
pub(super) struct EvictionSignal(Option<Eviction>);

impl EvictionSignal {
    pub async fn told(self) {
        match self.0 {
            Some(eviction) => eviction.evicted().await,
            None => pending().await,
        }
    }
}

impl Admission {
    pub fn new(
        password: Option<PasswordHash>,
        traffic: &Arc<Traffic>,
        peer: Option<SocketAddr>,
        connections_max: u32,
    ) -> (Admission, EvictionSignal) {
        let source = peer.map_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED), |peer| peer.ip());
        let places = (connections_max / PART).max(1) as usize;
        let (place, eviction) = password.map(|_| traffic.logins.begin_stranger(source, places)).unzip();
        let admission = Admission {
            password,
            traffic: traffic.clone(),
            is_admitted: password.is_none(),
            _place: place,
            wrong: 0,
            shown: Vec::new(),
            peer,
        };
        (admission, EvictionSignal(eviction))
    }

    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// Admits the connection and returns true if the user and password are right. A failed attempt does not
    /// end an earlier login. On a pair without a password, any password is right for the user `default`.
    pub fn log_in(&mut self, user: &[u8], password: &[u8]) -> bool {
        let Some(wanted) = &self.password else { return user == USER };
        self.count_login(wanted.is_of(password) && user == USER)
    }

    /// Records the result of a password check, admits the connection on success, and returns `is_right`.
    pub fn count_login(&mut self, is_right: bool) -> bool {
        add(&self.traffic.counters.auth_cmds, 1);
        if is_right {
            (self.is_admitted, self._place) = (true, None)
        } else {
            add(&self.traffic.counters.auth_errors, 1);
            self.wrong += 1;
        }
        is_right
    }

    /// Records that the client has presented another pair's password, so that it may select the databases
    /// which that password protects. Returns false if there are none, or if the connection has not logged in
    /// to its own pair yet.
    pub fn unlock(&mut self, user: &[u8], password: &[u8], databases: &Databases) -> bool {
        let password = PasswordHash::of(password);
        let is_right = self.is_admitted() && user == USER && databases.have(&password);
        if is_right {
            add(&self.traffic.counters.auth_cmds, 1);
            if !self.shown.contains(&password) {
                self.shown.push(password);
            }
        }
        is_right
    }

    /// Returns whether the connection is admitted and has presented one of these passwords. An empty list
    /// means that no password is needed.
    pub fn has_shown(&self, passwords: &[PasswordHash]) -> bool {
        let is_shown = |wanted: &PasswordHash| self.shown.contains(wanted) || self.password == Some(*wanted);
        self.is_admitted() && (passwords.is_empty() || passwords.iter().any(is_shown))
    }

    /// Forgets all presented passwords, so that the client has to log in again.
    pub fn log_out(&mut self) {
        self.shown.clear();
        self.is_admitted = !self.has_password();
    }

    /// Returns whether the connection must be closed because of too many wrong passwords.
    pub fn is_over(&self) -> bool {
        self.wrong >= WRONG_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use dkc_cluster::config::{Pair, Protocol};
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_right_password_admits_and_ten_wrong_ones_end_it() {
        let traffic = Arc::<Traffic>::default();
        let (mut admission, _) = Admission::new(Some(PasswordHash::of(b"secret")), &traffic, None, 100);
        for (user, password) in [("other", "secret"), ("default", "secre"), ("default", "")] {
            assert!(!admission.log_in(user.as_bytes(), password.as_bytes()) && !admission.is_admitted());
        }
        assert!(admission.log_in(USER, b"secret") && admission.is_admitted());
        assert!(!admission.log_in(USER, b"wrong") && admission.is_admitted(), "it keeps what it has");
        admission.log_out();
        assert!(!admission.is_admitted() && !admission.is_over());
        (4..WRONG_MAX).for_each(|_| assert!(!admission.log_in(USER, b"wrong")));
        assert!(admission.is_over());
        let counted = &traffic.counters;
        assert_eq!(counted.auth_cmds.load(Ordering::Relaxed), u64::from(WRONG_MAX) + 1);
        assert_eq!(counted.auth_errors.load(Ordering::Relaxed), u64::from(WRONG_MAX));
    }

    #[test]
    fn those_without_the_password_make_room_for_each_other_and_never_who_has_shown_it() {
        let traffic = Arc::<Traffic>::default();
        let new = |password, host: u8| {
            let peer = SocketAddr::from(([10, 0, 0, host], 1));
            let (admission, told) = Admission::new(password, &traffic, Some(peer), 12);
            (admission, Box::pin(told.told()))
        };
        let password = Some(PasswordHash::of(b"secret"));
        let (mut served, mut told) = new(password, 1);
        assert!(served.log_in(USER, b"secret"));
        let (mut modest, mut greedy, _second) = (new(password, 2), new(password, 1), new(password, 1));
        let mut next = new(password, 3);
        assert!((&mut greedy.1).now_or_never().is_some(), "the source with the most begins");
        assert!((&mut modest.1).now_or_never().is_none() && (&mut next.1).now_or_never().is_none());
        assert!((&mut told).now_or_never().is_none(), "it has shown the password");
        assert!(new(None, 1).0.is_admitted(), "no password is asked for");
    }

    #[test]
    fn the_password_of_another_pair_opens_its_namespace_until_the_logout() {
        let traffic = Arc::<Traffic>::default();
        let pair = |namespace: &str, password: Option<&[u8]>| Pair {
            password_sha256: password.map(PasswordHash::of),
            ..Pair::new("127.0.0.1:6379", Protocol::Redis, namespace.parse().unwrap())
        };
        let pairs = [pair("a", Some(b"own")), pair("a-1", Some(b"other"))];
        let databases = Databases::of(&pairs[0], &pairs);
        let (mut admission, _) = Admission::new(pairs[0].password_sha256, &traffic, None, 8);
        let needed = databases.passwords_of(&pairs[1].namespace);
        assert!(!admission.unlock(USER, b"other", &databases), "its own password comes first");
        assert!(admission.log_in(USER, b"own") && !admission.has_shown(needed));
        assert!(
            !admission.unlock(b"user", b"other", &databases) && !admission.unlock(USER, b"x", &databases)
        );
        assert!(admission.unlock(USER, b"other", &databases) && admission.has_shown(needed));
        admission.log_out();
        assert!(admission.log_in(USER, b"own") && !admission.has_shown(needed));
    }
}
