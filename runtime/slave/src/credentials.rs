//! Holds the passwords that a pair accepts, and lets them change while its connections stay open.
//!
//! *Invariant:* a connection stays open only while the passwords that it has presented are accepted. A login
//! and a change of the passwords take the same lock, so no login can slip between the two.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, PasswordHash};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::databases::Databases;

/// The passwords of one pair, and the connections that have presented any of them.
pub(crate) struct Credentials {
    has_password: bool,
    old_logins: AtomicU64,
    state: Mutex<State>,
}

struct State {
    /// The pair's own passwords, the current one first.
    passwords: Vec<PasswordHash>,
    databases: Databases,
    logins: Vec<Weak<Login>>,
}

/// The passwords that one connection has presented.
#[derive(Default)]
pub(super) struct Login {
    presented: Mutex<Presented>,
    /// Notified when the connection must close, because one of its passwords was dropped.
    pub revoked: Notify,
}

#[derive(Default)]
struct Presented {
    /// The pair's own password. `None` before the login, and for an ACL user.
    own: Option<PasswordHash>,
    /// The passwords of other pairs, which unlock those pairs' namespaces.
    others: Vec<PasswordHash>,
    is_registered: bool,
}

impl Login {
    /// Records that the connection now acts as an ACL user, so that it no longer depends on the pair's
    /// password.
    pub fn forget_own(&self) {
        self.presented.lock().own = None;
    }

    pub fn forget_all(&self) {
        let mut presented = self.presented.lock();
        presented.own = None;
        presented.others.clear();
    }
}

impl State {
    fn register(&mut self, login: &Arc<Login>, presented: &mut Presented) {
        if std::mem::replace(&mut presented.is_registered, true) {
            return;
        }
        if self.logins.len() == self.logins.capacity() {
            self.logins.retain(|login| login.strong_count() > 0);
            self.logins.reserve(self.logins.len());
        }
        self.logins.push(Arc::downgrade(login));
    }

    fn opens(&self, presented: &Presented, namespace: &Namespace) -> bool {
        let needed = self.databases.passwords_of(namespace);
        let is_presented =
            |wanted: &PasswordHash| presented.others.contains(wanted) || self.passwords.contains(wanted);
        needed.is_empty() || needed.iter().any(is_presented)
    }
}

impl Credentials {
    pub fn new(pair: &Pair, databases: Databases) -> Arc<Credentials> {
        let state = State { passwords: pair.passwords().collect(), databases, logins: Vec::new() };
        Arc::new(Credentials {
            has_password: pair.password_sha256.is_some(),
            old_logins: AtomicU64::new(0),
            state: Mutex::new(state),
        })
    }

    pub fn has_password(&self) -> bool {
        self.has_password
    }

    /// Returns whether the pair or one of its databases has a password. That never changes.
    pub fn has_any_password(&self) -> bool {
        self.has_password || self.state.lock().databases.protected().next().is_some()
    }

    /// Returns whether this is one of the pair's own passwords, and records it if so.
    pub(super) fn log_in(&self, login: &Arc<Login>, password: &[u8]) -> bool {
        let mut state = self.state.lock();
        let Some(matched) = state.passwords.iter().copied().find(|wanted| wanted.is_of(password)) else {
            return false;
        };
        let mut presented = login.presented.lock();
        presented.own = Some(matched);
        self.old_logins.fetch_add(u64::from(matched != state.passwords[0]), Ordering::Relaxed);
        state.register(login, &mut presented);
        true
    }

    /// Returns whether this is the password of one of the databases, and records it if so.
    pub(super) fn unlock(&self, login: &Arc<Login>, password: &[u8]) -> bool {
        let (password, mut state) = (PasswordHash::of(password), self.state.lock());
        if !state.databases.have(&password) {
            return false;
        }
        let mut presented = login.presented.lock();
        if !presented.others.contains(&password) {
            presented.others.push(password);
        }
        state.register(login, &mut presented);
        true
    }

    /// Returns whether the namespace needs no further password, or the connection has presented one of them.
    pub(super) fn opens(&self, login: &Login, namespace: &Namespace) -> bool {
        self.state.lock().opens(&login.presented.lock(), namespace)
    }

    /// Returns whether [`Self::replace`] can change the databases to `wanted`.
    pub fn can_become(&self, wanted: &Databases) -> bool {
        self.state.lock().databases.are_all_in(wanted)
    }

    /// Replaces the passwords, and closes the connections that depend on a dropped one.
    pub fn replace(&self, pair: &Pair, databases: Databases) {
        let mut state = self.state.lock();
        let logins = std::mem::take(&mut state.logins);
        let before = std::mem::replace(
            &mut *state,
            State { passwords: pair.passwords().collect(), databases, logins },
        );
        for login in state.logins.iter().filter_map(Weak::upgrade) {
            let presented = login.presented.lock();
            let is_lost =
                |namespace| before.opens(&presented, namespace) && !state.opens(&presented, namespace);
            if presented.own.is_some_and(|own| !state.passwords.contains(&own))
                || before.databases.protected().any(is_lost)
            {
                login.revoked.notify_one();
            }
        }
    }

    /// Returns the number of open connections that depend on one of these passwords, for their own pair or
    /// for another database.
    pub fn connections_with(&self, passwords: &[PasswordHash]) -> usize {
        let has_one = |login: &Arc<Login>| {
            let presented = login.presented.lock();
            presented.own.iter().chain(&presented.others).any(|password| passwords.contains(password))
        };
        self.state.lock().logins.iter().filter_map(Weak::upgrade).filter(has_one).count()
    }

    /// Returns the number of logins with an old password since the pair was opened.
    pub fn old_logins(&self) -> u64 {
        self.old_logins.load(Ordering::Relaxed)
    }
}
