//! Holds the passwords that a pair accepts, and lets them change while its connections stay open.
//!
//! *Invariant:* if a reload removes a password on which a connection's access depends, that connection is
//! closed. A login checks the password and registers the connection under one lock, which a reload takes too.
//! So either the reload finds the connection, or the login sees the new passwords.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, PasswordHash};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::databases::Databases;

/// The passwords of one pair, and the connections whose access depends on them.
pub(crate) struct Credentials {
    has_password: bool,
    /// Changes when a reload ends the sharing of a database's channels.
    channel_sharing: watch::Sender<()>,
    old_logins: AtomicU64,
    state: Mutex<State>,
}

struct State {
    /// The pair's own passwords: the current one and, during a rotation, the old one after it.
    passwords: Vec<PasswordHash>,
    databases: Databases,
    logins: Vec<Weak<Login>>,
}

/// The passwords that one connection has presented.
#[derive(Default)]
pub(super) struct Login {
    presented: Mutex<PresentedPasswords>,
    /// Notified when the connection must close, because a reload has removed a password that it depends on.
    pub revoked: Notify,
}

#[derive(Default)]
struct PresentedPasswords {
    /// The pair's password with which the connection has logged in. `None` before the login, and for an ACL
    /// user.
    own: Option<PasswordHash>,
    /// The passwords of other pairs, which unlock those pairs' namespaces.
    others: Vec<PasswordHash>,
    /// The databases that the connection has opened. They may get a password later, from a twin.
    opened: Vec<Namespace>,
    is_registered: bool,
}

impl Login {
    /// Records that the connection now acts as an ACL user, so that it no longer depends on the pair's
    /// password.
    pub(crate) fn forget_own(&self) {
        self.presented.lock().own = None;
    }

    /// Returns the pair's password with which the connection has logged in, and the passwords of other pairs.
    pub(crate) fn passwords(&self) -> (Option<PasswordHash>, Vec<PasswordHash>) {
        let presented = self.presented.lock();
        (presented.own, presented.others.clone())
    }

    pub(crate) fn forget_all(&self) {
        let mut presented = self.presented.lock();
        presented.own = None;
        presented.others.clear();
        presented.opened.clear();
    }
}

impl State {
    fn register(&mut self, login: &Arc<Login>, presented: &mut PresentedPasswords) {
        if std::mem::replace(&mut presented.is_registered, true) {
            return;
        }
        if self.logins.len() == self.logins.capacity() {
            self.logins.retain(|login| login.strong_count() > 0);
            self.logins.reserve(self.logins.len());
        }
        self.logins.push(Arc::downgrade(login));
    }

    fn may_select(&self, presented: &PresentedPasswords, namespace: &Namespace) -> bool {
        let needed = self.databases.passwords_of(namespace);
        let is_presented =
            |wanted: &PasswordHash| presented.others.contains(wanted) || self.passwords.contains(wanted);
        needed.is_empty() || needed.iter().any(is_presented)
    }
}

impl Credentials {
    pub(crate) fn new(pair: &Pair, databases: Databases) -> Arc<Credentials> {
        let state = State { passwords: pair.passwords().collect(), databases, logins: Vec::new() };
        Arc::new(Credentials {
            has_password: pair.password_sha256.is_some(),
            channel_sharing: watch::Sender::new(()),
            old_logins: AtomicU64::new(0),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn has_password(&self) -> bool {
        self.has_password
    }

    /// Returns whether this is one of the pair's own passwords. If so, it records the password in `login`, so
    /// that removing the password closes the connection.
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

    /// Returns whether this is the password of one of the pair's other databases. If so, it records the
    /// password in `login`, which lets the connection select that database.
    pub(super) fn unlock(&self, login: &Arc<Login>, password: &[u8]) -> bool {
        let (password, mut state) = (PasswordHash::of(password), self.state.lock());
        if !state.databases.have(&password) {
            return false;
        }
        let mut presented = login.presented.lock();
        if !presented.others.contains(&password) {
            presented.others.push(password);
        }
        self.old_logins.fetch_add(u64::from(state.databases.is_old(&password)), Ordering::Relaxed);
        state.register(login, &mut presented);
        true
    }

    /// Returns whether the connection may select the database with this namespace. It may if the database has
    /// no password, shares a password with this pair, or has a password that the connection has presented.
    pub(super) fn may_select(&self, login: &Arc<Login>, namespace: &Namespace) -> bool {
        let mut state = self.state.lock();
        let mut presented = login.presented.lock();
        let is_allowed = state.may_select(&presented, namespace);
        if is_allowed && !presented.opened.contains(namespace) {
            presented.opened.push(namespace.clone());
            state.register(login, &mut presented);
        }
        is_allowed
    }

    /// Returns whether another pair of the slave serves a database's namespace.
    pub(super) fn has_pair_for(&self, namespace: &Namespace) -> bool {
        self.state.lock().databases.has_pair_for(namespace)
    }

    /// Returns whether a database shares its channels with the pair's other databases. It does not if another
    /// pair serves it and either pair has a password, because messages would then get around that password.
    pub(super) fn shares_channels(&self, namespace: &Namespace) -> bool {
        let state = self.state.lock();
        state.databases.passwords_of(namespace).is_empty()
            && !(self.has_password && state.databases.has_pair_for(namespace))
    }

    /// Returns a receiver that changes when an earlier result of [`Self::shares_channels`] is outdated.
    pub(super) fn watch_channel_sharing(&self) -> watch::Receiver<()> {
        self.channel_sharing.subscribe()
    }

    /// Records those passwords from [`Login::passwords`] that are still valid after a restart. Returns
    /// whether `own` is one of them.
    pub(super) fn restore(
        &self,
        login: &Arc<Login>,
        own: Option<PasswordHash>,
        others: Vec<PasswordHash>,
    ) -> bool {
        let mut state = self.state.lock();
        let mut presented = login.presented.lock();
        presented.own = own.filter(|own| state.passwords.contains(own));
        presented.others = others.into_iter().filter(|other| state.databases.have(other)).collect();
        state.register(login, &mut presented);
        presented.own.is_some()
    }

    /// Returns whether a reload can change the databases to `wanted` with [`Self::replace`], without
    /// reopening the pair.
    pub(crate) fn can_become(&self, wanted: &Databases) -> bool {
        self.state.lock().databases.are_all_in(wanted)
    }

    /// Replaces the passwords, and closes the connections that depend on a dropped one or lack a new one.
    pub(crate) fn replace(&self, pair: &Pair, databases: Databases) {
        let mut state = self.state.lock();
        let logins = std::mem::take(&mut state.logins);
        let before = std::mem::replace(
            &mut *state,
            State { passwords: pair.passwords().collect(), databases, logins },
        );
        // A database has got a pair of its own, or a password from a twin.
        if (self.has_password && !state.databases.are_all_in(&before.databases))
            || !before.databases.are_all_in(&state.databases)
        {
            self.channel_sharing.send_replace(());
        }
        for login in state.logins.iter().filter_map(Weak::upgrade) {
            let presented = login.presented.lock();
            let is_lost = |namespace| {
                before.may_select(&presented, namespace) && !state.may_select(&presented, namespace)
            };
            if presented.own.is_some_and(|own| !state.passwords.contains(&own))
                || before.databases.protected_namespaces().chain(&presented.opened).any(is_lost)
            {
                login.revoked.notify_one();
            }
        }
    }

    /// Returns the number of open connections that have presented one of these passwords, to log in or to
    /// unlock another database.
    pub(crate) fn connections_with(&self, passwords: &[PasswordHash]) -> usize {
        let has_one = |login: &Arc<Login>| {
            let presented = login.presented.lock();
            presented.own.iter().chain(&presented.others).any(|password| passwords.contains(password))
        };
        self.state.lock().logins.iter().filter_map(Weak::upgrade).filter(has_one).count()
    }

    /// Returns the number of logins with an old password since the pair was opened. Unlocking another
    /// database counts as a login.
    pub(crate) fn old_logins(&self) -> u64 {
        self.old_logins.load(Ordering::Relaxed)
    }
}
