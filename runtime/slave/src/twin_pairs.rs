//! Applies another pair's password to a database when the two names are twins, as `app-1` and `{app}-1` are
//! after `{app}` was spread. The shell renames all pairs together, but a hand-written file may mix the names.
//!
//! *Invariant:* before a connection gets access to a database that such a pair may serve, the slave asks the
//! servers. A connection that had access earlier is closed when the pair learns of the twins.

use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, PasswordHash};
use dkc_platform::concurrent::join_all;
use dkc_router::{RouteError, Router};
use parking_lot::Mutex;

use crate::credentials::Credentials;
use crate::databases::Databases;

/// Keeps the credentials of one pair in step with the configuration and with the router's names.
pub(crate) struct TwinPairs {
    pub credentials: Arc<Credentials>,
    router: Router,
    opened_as: Namespace,
    state: Mutex<State>,
}

struct State {
    own: Pair,
    all: Vec<Pair>,
    /// The router's `names_generation` for which the credentials are valid.
    generation: u64,
}

/// Returns the databases of a pair under the names that its connections use for passwords.
pub(super) fn databases(router: &Router, opened_as: &Namespace, pair: &Pair, all: &[Pair]) -> Databases {
    let renamed =
        |pair: &Pair| Pair { namespace: router.in_family_of(opened_as, &pair.namespace), ..pair.clone() };
    Databases::for_pair(&renamed(pair), &Vec::from_iter(all.iter().map(renamed)))
}

impl TwinPairs {
    pub(crate) fn new(router: &Router, pair: &Pair, all: &[Pair]) -> TwinPairs {
        let state = State { own: pair.clone(), all: all.to_vec(), generation: router.names_generation() };
        TwinPairs {
            credentials: Credentials::new(pair, databases(router, &pair.namespace, pair, all)),
            router: router.clone(),
            opened_as: pair.namespace.clone(),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn reload(&self, pair: &Pair, all: &[Pair]) {
        let mut state = self.state.lock();
        (state.own, state.all) = (pair.clone(), all.to_vec());
        self.replace_credentials(&mut state);
    }

    /// Applies the twins that the router knows by now.
    pub(crate) fn update(&self) {
        let mut state = self.state.lock();
        if state.generation != self.router.names_generation() {
            self.replace_credentials(&mut state);
        }
    }

    fn replace_credentials(&self, state: &mut State) {
        state.generation = self.router.names_generation();
        let databases = databases(&self.router, &self.opened_as, &state.own, &state.all);
        self.credentials.replace(&state.own, databases);
    }

    pub(crate) async fn ask_about_all(&self) -> Result<(), RouteError> {
        self.ask(self.candidates(|_| true)).await
    }

    pub(crate) async fn ask_about_database(&self, number: u32) -> Result<(), RouteError> {
        self.ask(self.candidates(|pair| pair.namespace.as_database().is_some_and(|it| it.1 == number))).await
    }

    pub(crate) async fn ask_about_password(&self, password: &[u8]) -> Result<(), RouteError> {
        let is_right = |hash: PasswordHash| hash.is_of(password);
        self.ask(self.candidates(|pair| pair.passwords().any(is_right))).await
    }

    /// Returns the namespaces of other pairs that may be unknown twins of databases, if a password is at
    /// stake. Most slaves have none.
    fn candidates(&self, is_wanted: impl Fn(&Pair) -> bool) -> Vec<Namespace> {
        let is_candidate = |pair: &&Pair| {
            (self.credentials.has_password() || pair.password_sha256.is_some())
                && pair.namespace.as_database().is_some()
                && self.router.in_family_of(&self.opened_as, &pair.namespace).tag().is_some()
                    != self.opened_as.tag().is_some()
                && is_wanted(pair)
        };
        self.state.lock().all.iter().filter(is_candidate).map(|pair| pair.namespace.clone()).collect()
    }

    /// Learns which of the names belong to this pair's twin. Only the hidden twin reveals the link, so this
    /// asks about both sides.
    pub(crate) async fn ask(&self, names: Vec<Namespace>) -> Result<(), RouteError> {
        if !names.is_empty() {
            let mut queries = vec![self.router.serving_name(&self.opened_as)];
            for name in &names {
                queries.push(self.router.serving_name(name));
            }
            for outcome in join_all(queries).await {
                // A certificate admits both twins or neither, so a refused name is out of reach anyway.
                if !matches!(outcome, Err(RouteError::Refused(_))) {
                    outcome?;
                }
            }
        }
        self.update();
        Ok(())
    }
}
