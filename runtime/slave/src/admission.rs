//! What an application has to show before it is served: the password of the pair, if there is one. The same
//! for every protocol.
//!
//! *Invariant:* without the password a connection is refused everything, gets `LOGIN_MAX` (`timeouts`) for
//! it, a bounded number of tries, and is one of a bounded number. No client is kept out by that bound: a new
//! one takes the place of the oldest of the source that has the most.
//!
//! Rejected: certificates for applications. They would have to be renewed, and one of the cluster's authority
//! could open connections to servers. A password is 32 random bytes that dkc makes, so that its digest needs
//! neither salt nor a slow hash.

use std::future::pending;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dkc_cluster::config::PasswordHash;
use dkc_net::{Eviction, HandshakePlace};

use crate::databases::Databases;
use crate::statistics::{Traffic, add};

/// The user of the pair's own password.
pub(super) const USER: &[u8] = b"default";
/// Wrong passwords before a connection is closed.
const WRONG_MAX: u32 = 10;
/// Connections that have not shown the password are at most this part of `connections_max`, so that they
/// cannot keep out the others.
const PART: u32 = 4;

/// Of one connection.
pub(crate) struct Admission {
    password: Option<PasswordHash>,
    traffic: Arc<Traffic>,
    is_admitted: bool,
    /// Until the password was right for the first time.
    _place: Option<HandshakePlace>,
    wrong: u32,
    /// Passwords of other pairs, which open their namespaces to this connection.
    shown: Vec<PasswordHash>,
    /// For what tells of connections; `None` through a Unix socket.
    pub peer: Option<SocketAddr>,
}

/// Tells a connection that it has to make room for another one. One that has shown the password never has.
pub(super) struct MakeRoom(Option<Eviction>);

impl MakeRoom {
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
    ) -> (Admission, MakeRoom) {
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
        (admission, MakeRoom(eviction))
    }

    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// Whether both are right, which admits the connection. If not, nothing changes.
    pub fn log_in(&mut self, user: &[u8], password: &[u8]) -> bool {
        let Some(wanted) = &self.password else { return user == USER };
        self.count_login(wanted.is_of(password) && user == USER)
    }

    /// The same for a password that was checked elsewhere.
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

    /// Whether it is the password of another pair that can be reached from here. To be shown after the
    /// connection's own one.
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

    /// Whether the connection may use a namespace that one of these opens, or that needs none.
    pub fn has_shown(&self, passwords: &[PasswordHash]) -> bool {
        let is_shown = |wanted: &PasswordHash| self.shown.contains(wanted) || self.password == Some(*wanted);
        self.is_admitted() && (passwords.is_empty() || passwords.iter().any(is_shown))
    }

    /// Has to show the password again.
    pub fn log_out(&mut self) {
        self.shown.clear();
        self.is_admitted = !self.has_password();
    }

    /// There were too many wrong passwords: close the connection.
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
