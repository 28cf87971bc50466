//! Checks the password of a pair before a connection is served. All protocols share this logic.
//!
//! *Invariant:* an unauthenticated connection can only log in. It has `LOGIN_WAIT` (see `timeouts.rs`) and a
//! limited number of attempts to do so.
//!
//! *Invariant:* connections that are not logged in lock no client out. They may use all free room, as they do
//! when all clients reconnect at once. A nearly full slave limits them. For each new connection, it then
//! closes the oldest of the IP address that has the most of them. A logout counts as a new connection.
//!
//! Applications do not use client certificates. Those would have to be renewed, and a certificate from the
//! cluster's authority could also open connections to servers. A password is 32 random bytes that dkc
//! generates, so its digest needs neither a salt nor a slow hash. Only `serve` takes a chosen one.

use std::future::pending;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_cluster::config::PasswordHash;
use dkc_net::{Eviction, HandshakeSlot};
use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::credentials::{Credentials, Login};
use crate::statistics::{Traffic, add};

/// The user name that goes with the pair's own password.
pub(super) const USER: &[u8] = b"default";
/// A connection is closed once it has sent this many wrong passwords in total. A successful login does not
/// reset the count.
const FAILED_LOGINS_MAX: u32 = 10;
/// A nearly full slave limits unauthenticated connections to `connections_max` divided by this.
const UNAUTHENTICATED_DIVISOR: u32 = 4;
/// A slave is nearly full if it has room for at most this many connections. A new connection needs that room,
/// because it takes its permit before it evicts another.
const SPARE_CONNECTIONS: u32 = 32;

/// Returns the current limit on unauthenticated connections.
fn unauthenticated_max(traffic: &Traffic, connections_max: u32) -> usize {
    let has_room = traffic.has_room(connections_max.saturating_sub(SPARE_CONNECTIONS));
    (if has_room { connections_max } else { connections_max / UNAUTHENTICATED_DIVISOR }).max(1) as usize
}

/// The authentication state of one connection.
pub(crate) struct Admission {
    credentials: Arc<Credentials>,
    login: Arc<Login>,
    traffic: Arc<Traffic>,
    is_admitted: bool,
    is_of_control_socket: bool,
    /// The connection's slot within the limit on unauthenticated connections. A successful login frees
    /// it, and a logout takes a new one.
    place: Option<HandshakeSlot>,
    evictions: Arc<Evictions>,
    failed_logins: u32,
    /// The client's address, for `CLIENT LIST` and `MONITOR`. `None` on a Unix socket.
    pub peer: Option<SocketAddr>,
}

/// The authentication state that a connection keeps over a restart.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLogin {
    is_admitted: bool,
    failed_logins: u32,
    /// The pair's password with which the connection has logged in.
    own: Option<PasswordHash>,
    /// The passwords with which it has unlocked other databases.
    others: Vec<PasswordHash>,
}

/// Passes the [`Eviction`] of a connection's latest slot to its [`EvictionSignal`].
#[derive(Default)]
struct Evictions {
    latest: Mutex<Option<Eviction>>,
    changed: Notify,
}

/// Signals that an unauthenticated connection must close to make room for a new one. A connection is not
/// evicted while it is logged in.
pub(super) struct EvictionSignal(Arc<Evictions>);

impl EvictionSignal {
    pub(crate) async fn notified(self) {
        let mut evicted = pending::<()>().boxed();
        loop {
            let latest = self.0.latest.lock().take();
            if let Some(eviction) = latest {
                evicted = eviction.evicted().boxed();
            }
            tokio::select! {
                biased;
                () = &mut evicted => return,
                () = self.0.changed.notified() => {}
            }
        }
    }
}

impl Admission {
    pub(crate) fn new(
        credentials: &Arc<Credentials>,
        traffic: &Arc<Traffic>,
        peer: Option<SocketAddr>,
        connections_max: u32,
    ) -> (Admission, EvictionSignal) {
        let is_admitted = !credentials.has_password();
        let mut admission = Admission {
            is_admitted,
            peer,
            is_of_control_socket: false,
            ..Admission::for_control_socket(credentials, traffic)
        };
        if is_admitted {
            traffic.logins.evict_stranger_above(unauthenticated_max(traffic, connections_max));
        } else {
            admission.take_login_slot(connections_max);
        }
        let signal = EvictionSignal(admission.evictions.clone());
        (admission, signal)
    }

    /// Admits a connection from the control socket. Only the slave's administrator can open it.
    pub(crate) fn for_control_socket(credentials: &Arc<Credentials>, traffic: &Arc<Traffic>) -> Admission {
        Admission {
            credentials: credentials.clone(),
            login: Arc::default(),
            traffic: traffic.clone(),
            is_admitted: true,
            is_of_control_socket: true,
            place: None,
            evictions: Arc::default(),
            failed_logins: 0,
            peer: None,
        }
    }

    /// Takes a slot within the limit on unauthenticated connections, if the connection needs one. It keeps an
    /// existing slot, so that a client cannot avoid its eviction by logging out repeatedly.
    fn take_login_slot(&mut self, connections_max: u32) {
        if self.is_admitted || self.place.is_some() {
            return;
        }
        let source = self.peer.map_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED), |peer| peer.ip());
        let capacity = unauthenticated_max(&self.traffic, connections_max);
        let (place, eviction) = self.traffic.logins.begin_stranger(source, capacity);
        self.place = Some(place);
        *self.evictions.latest.lock() = Some(eviction);
        self.evictions.changed.notify_one();
    }

    pub(crate) fn has_password(&self) -> bool {
        self.credentials.has_password()
    }

    /// Completes when the connection must close, because its passwords no longer justify its access.
    pub(crate) fn until_revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        let login = self.login.clone();
        async move { login.revoked.notified().await }
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// Admits the connection and returns true if the user and password are right. A failed attempt does not
    /// end an earlier login. On a pair without a password, any password is right for the user `default`.
    pub(crate) fn log_in(&mut self, user: &[u8], password: &[u8]) -> bool {
        if !self.has_password() {
            if user == USER {
                (self.is_admitted, self.place) = (true, None);
            }
            return user == USER;
        }
        self.count_login(user == USER && self.credentials.log_in(&self.login, password))
    }

    /// Records the result of a login as a named Redis ACL user, whose password the caller has checked, and
    /// returns `is_right`. On success the connection is admitted, and no longer depends on the pair's
    /// password.
    pub(crate) fn count_user_login(&mut self, is_right: bool) -> bool {
        if is_right {
            self.login.forget_own();
        }
        self.count_login(is_right)
    }

    /// Records the result of a password check, admits the connection on success, and returns `is_right`.
    fn count_login(&mut self, is_right: bool) -> bool {
        add(&self.traffic.counters.auth_cmds, 1);
        if is_right {
            (self.is_admitted, self.place) = (true, None)
        } else {
            add(&self.traffic.counters.auth_errors, 1);
            self.failed_logins += 1;
        }
        is_right
    }

    /// Checks whether this is the password of another pair that serves one of this pair's databases. If so,
    /// it lets the connection select those databases and returns true. It returns false if the connection is
    /// not admitted yet, or the user is not `default`.
    pub(crate) fn unlock(&mut self, user: &[u8], password: &[u8]) -> bool {
        let is_right = self.is_admitted() && user == USER && self.credentials.unlock(&self.login, password);
        if is_right {
            add(&self.traffic.counters.auth_cmds, 1);
        }
        is_right
    }

    /// Returns whether the connection is admitted, and has presented the namespace's password if it has one.
    pub(crate) fn may_open(&self, namespace: &Namespace) -> bool {
        self.is_admitted() && self.credentials.may_select(&self.login, namespace)
    }

    /// Forgets all presented passwords, so that the client has to log in again. Until then, the connection
    /// counts against the limit on unauthenticated connections.
    pub(crate) fn log_out(&mut self, connections_max: u32) {
        self.login.forget_all();
        self.is_admitted = !self.has_password();
        self.take_login_slot(connections_max);
    }

    /// Like [`Self::log_out`], also on a pair without a password.
    pub(crate) fn require_login(&mut self, connections_max: u32) {
        self.login.forget_all();
        self.is_admitted = false;
        self.take_login_slot(connections_max);
    }

    pub(crate) fn is_of_control_socket(&self) -> bool {
        self.is_of_control_socket
    }

    pub(crate) fn save(&self) -> SavedLogin {
        let (own, others) = self.login.passwords();
        SavedLogin { is_admitted: self.is_admitted, failed_logins: self.failed_logins, own, others }
    }

    /// Repeats a saved login with the pair's current passwords. Returns false if the connection was admitted
    /// and no longer is. `is_acl_user` says that its login does not depend on the pair's password.
    pub(crate) fn restore(&mut self, saved: SavedLogin, is_acl_user: bool) -> bool {
        self.failed_logins = saved.failed_logins;
        if self.credentials.restore(&self.login, saved.own, saved.others) || is_acl_user {
            (self.is_admitted, self.place) = (true, None);
        }
        self.is_admitted || !saved.is_admitted
    }

    /// Returns whether the connection must be closed because of too many wrong passwords.
    pub(crate) fn is_over(&self) -> bool {
        self.failed_logins >= FAILED_LOGINS_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use dkc_cluster::config::{Pair, PasswordHash, Protocol};

    use super::*;
    use crate::databases::Databases;

    fn pair(namespace: &str, password: Option<&[u8]>) -> Pair {
        Pair {
            password_sha256: password.map(PasswordHash::of),
            ..Pair::new("127.0.0.1:6379", Protocol::Redis, namespace.parse().unwrap())
        }
    }

    fn credentials(password: Option<&[u8]>) -> Arc<Credentials> {
        Credentials::new(&pair("a", password), Databases::default())
    }

    #[test]
    fn the_right_password_admits_and_ten_wrong_ones_close_the_connection() {
        let traffic = Arc::<Traffic>::default();
        let (mut admission, _) = Admission::new(&credentials(Some(b"secret")), &traffic, None, 100);
        for (user, password) in [("other", "secret"), ("default", "secre"), ("default", "")] {
            assert!(!admission.log_in(user.as_bytes(), password.as_bytes()) && !admission.is_admitted());
        }
        assert!(admission.log_in(USER, b"secret") && admission.is_admitted());
        assert!(!admission.log_in(USER, b"wrong") && admission.is_admitted(), "it keeps what it has");
        admission.log_out(100);
        assert!(!admission.is_admitted() && !admission.is_over());
        (4..FAILED_LOGINS_MAX).for_each(|_| assert!(!admission.log_in(USER, b"wrong")));
        assert!(admission.is_over());
        let counted = &traffic.counters;
        assert_eq!(counted.auth_cmds.load(Ordering::Relaxed), u64::from(FAILED_LOGINS_MAX) + 1);
        assert_eq!(counted.auth_errors.load(Ordering::Relaxed), u64::from(FAILED_LOGINS_MAX));
    }

    #[test]
    fn a_login_survives_a_restart_only_if_its_password_is_still_valid() {
        let traffic = Arc::<Traffic>::default();
        let check = |before: Option<&str>, after: Option<&str>, is_acl_user: bool, want: bool| {
            let new = |password: Option<&str>| {
                Admission::new(&credentials(password.map(str::as_bytes)), &traffic, None, 100).0
            };
            let (mut old, mut restored) = (new(before), new(after));
            assert!(old.log_in(USER, before.unwrap_or_default().as_bytes()));
            assert_eq!(restored.restore(old.save(), is_acl_user), want, "{before:?} to {after:?}");
            assert_eq!(restored.is_admitted(), want);
            let mut stranger = new(Some("a"));
            assert!(stranger.restore(new(Some("a")).save(), false) && !stranger.is_admitted());
        };
        check(Some("a"), Some("a"), false, true);
        check(Some("a"), Some("b"), false, false);
        check(Some("a"), None, false, true);
        check(None, Some("a"), false, false);
        check(None, Some("a"), true, true);
    }

    #[test]
    fn only_unauthenticated_connections_are_evicted_from_the_busiest_address_first() {
        let traffic = Arc::<Traffic>::default();
        let new = |password, host: u8| {
            let peer = SocketAddr::from(([10, 0, 0, host], 1));
            let (admission, signal) = Admission::new(&credentials(password), &traffic, Some(peer), 12);
            (admission, Box::pin(signal.notified()))
        };
        let password = Some(&b"secret"[..]);
        let (mut served, mut signal) = new(password, 1);
        assert!(served.log_in(USER, b"secret"));
        let (mut modest, mut greedy, _second) = (new(password, 2), new(password, 1), new(password, 1));
        let mut next = new(password, 3);
        assert!((&mut greedy.1).now_or_never().is_some(), "the source with the most begins");
        assert!((&mut modest.1).now_or_never().is_none() && (&mut next.1).now_or_never().is_none());
        assert!((&mut signal).now_or_never().is_none(), "it has shown the password");
        assert!(new(None, 1).0.is_admitted(), "no password is asked for");
    }

    #[test]
    fn unauthenticated_connections_use_free_room_and_give_it_up_to_new_clients() {
        const CONNECTIONS_MAX: u32 = 16_000;
        let (traffic, mut open) = (Arc::<Traffic>::default(), Vec::new());
        let mut connect = |count: u32, credentials: Arc<Credentials>| {
            for number in 0..count {
                let permit = traffic.permit(CONNECTIONS_MAX).expect("no client is refused");
                let peer = SocketAddr::from(([10, 0, 0, number as u8], 1));
                open.push((permit, Admission::new(&credentials, &traffic, Some(peer), CONNECTIONS_MAX)));
            }
        };
        connect(15_000, credentials(Some(b"secret")));
        assert_eq!(traffic.logins.evicted(), 0);
        connect(2_000, credentials(Some(b"secret")));
        connect(12_000, credentials(None));
        assert_eq!(17_000 - traffic.logins.evicted(), 4_000);
    }

    #[test]
    fn a_logout_returns_a_connection_to_the_limit_on_unauthenticated_ones() {
        const CONNECTIONS_MAX: u32 = 2 * UNAUTHENTICATED_DIVISOR;
        let (traffic, credentials) = (Arc::<Traffic>::default(), credentials(Some(b"secret")));
        let new = || {
            let (admission, signal) = Admission::new(&credentials, &traffic, None, CONNECTIONS_MAX);
            (admission, Box::pin(signal.notified()))
        };
        let (mut reset, mut signal) = new();
        assert!(reset.log_in(USER, b"secret") && (&mut signal).now_or_never().is_none());
        let (mut first, mut second) = (new(), new());
        reset.log_out(CONNECTIONS_MAX);
        assert!((&mut first.1).now_or_never().is_some(), "the logout takes a slot");
        // This connection never logged in, so it stays the oldest.
        second.0.log_out(CONNECTIONS_MAX);
        let _third = new();
        assert!((&mut second.1).now_or_never().is_some() && (&mut signal).now_or_never().is_none());
        let _fourth = new();
        assert!((&mut signal).now_or_never().is_some(), "it is evicted in its turn");
    }

    #[test]
    fn the_password_of_another_pair_opens_its_namespace_until_the_logout() {
        let traffic = Arc::<Traffic>::default();
        let pairs = [pair("a", Some(b"own")), pair("a-1", Some(b"other"))];
        let credentials = Credentials::new(&pairs[0], Databases::for_pair(&pairs[0], &pairs));
        let (mut admission, _) = Admission::new(&credentials, &traffic, None, 8);
        let other = &pairs[1].namespace;
        assert!(!admission.unlock(USER, b"other"), "its own password comes first");
        assert!(admission.log_in(USER, b"own") && !admission.may_open(other));
        assert!(!admission.unlock(b"user", b"other") && !admission.unlock(USER, b"x"));
        assert!(admission.unlock(USER, b"other") && admission.may_open(other));
        admission.log_out(8);
        assert!(admission.log_in(USER, b"own") && !admission.may_open(other));
    }

    #[test]
    fn unlocking_a_database_with_its_old_password_counts_as_an_old_login() {
        let (traffic, own) = (Arc::<Traffic>::default(), pair("a", None));
        let rotating =
            Pair { old_password_sha256: Some(PasswordHash::of(b"old")), ..pair("a-1", Some(b"new")) };
        let credentials = Credentials::new(&own, Databases::for_pair(&own, &[rotating]));
        let (mut admission, _) = Admission::new(&credentials, &traffic, None, 8);
        assert!(admission.unlock(USER, b"new") && !admission.unlock(USER, b"wrong"));
        assert_eq!(credentials.old_logins(), 0);
        assert!(admission.unlock(USER, b"old"));
        assert_eq!(credentials.old_logins(), 1);
    }

    #[test]
    fn a_password_from_a_twin_closes_only_the_connections_that_opened_its_database() {
        let (traffic, own, credentials) = (Arc::<Traffic>::default(), pair("a", None), credentials(None));
        let connections = ["a-1", "a-2"].map(|database| {
            let (admission, _) = Admission::new(&credentials, &traffic, None, 8);
            assert!(admission.may_open(&database.parse().unwrap()));
            admission
        });
        let sharing = credentials.watch_channel_sharing();
        credentials.replace(&own, Databases::for_pair(&own, &[pair("a-1", Some(b"twin"))]));
        let closed = connections.map(|admission| admission.until_revoked().now_or_never().is_some());
        assert_eq!(closed, [true, false]);
        assert!(sharing.has_changed().unwrap());
    }

    #[test]
    fn dropping_the_old_password_of_a_database_closes_only_the_connections_that_need_it() {
        let (traffic, own) = (Arc::<Traffic>::default(), pair("a", None));
        let databases = |other: Pair| Databases::for_pair(&own, &[other]);
        let rotating =
            Pair { old_password_sha256: Some(PasswordHash::of(b"old")), ..pair("a-1", Some(b"new")) };
        let credentials = Credentials::new(&own, databases(rotating));
        let connections = [&[][..], &["old"], &["new"], &["old", "new"]].map(|passwords| {
            let (mut admission, _) = Admission::new(&credentials, &traffic, None, 8);
            assert!(passwords.iter().all(|password| admission.unlock(USER, password.as_bytes())));
            admission
        });
        let rotated = databases(pair("a-1", Some(b"new")));
        assert!(credentials.can_become(&rotated));
        credentials.replace(&own, rotated);
        let closed = connections.map(|admission| admission.until_revoked().now_or_never().is_some());
        assert_eq!(closed, [false, true, false, false]);
    }
}
