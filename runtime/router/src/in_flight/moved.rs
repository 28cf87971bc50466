//! Sends a command, and the rest of its run, to the twin of its namespace.
//!
//! *Invariant (X1):* a write is renamed only if no attempt under its old name can be applied. It then gets a
//! sequence number in the session of its new tablet.

use dkc_base::ids::{Namespace, TabletId};
use dkc_kv::layout::Moved;

use super::{InFlightCommand, LastError, NextStep, REDIRECTIONS_AT_ONCE_MAX};
use crate::RouteError;
use crate::rename::rename;
use crate::routes::View;

impl InFlightCommand {
    /// Handles the refusal of a hidden twin. Its tablet has found no earlier attempt in the session, so it
    /// has not applied a later command of the run either.
    pub(super) fn follow(&mut self, moved: &Moved) -> NextStep {
        self.shared.learn(moved);
        self.clear_ambiguity();
        if !self.rename_run(&|namespace| moved.rename(namespace)) {
            return NextStep::Done(Err(RouteError::Refused(moved.to_string())));
        }
        self.last_error = LastError::Moved;
        self.redirections += 1;
        if self.redirections <= REDIRECTIONS_AT_ONCE_MAX { NextStep::AtOnce } else { NextStep::Later }
    }

    /// Gives the command the serving name that the router knows now, unless an attempt may have arrived.
    #[cold]
    pub(super) fn use_known_names(&mut self) {
        if !self.may_have_arrived() {
            let shared = self.shared.clone();
            self.rename_run(&|namespace| Some(shared.resolve(namespace)));
        }
    }

    /// Renames this command, and returns whether its name has changed. Only then are the later commands of
    /// its run renamed too.
    fn rename_run(&mut self, new_name: &dyn Fn(&Namespace) -> Option<Namespace>) -> bool {
        if self.tablet.is_some() || !rename(&mut self.request.command, new_name) {
            return false;
        }
        self.end_session();
        self.forget_route();
        for follower in &mut self.followers.all {
            rename(&mut follower.request.command, new_name);
            follower.forget_route();
        }
        true
    }

    fn forget_route(&mut self) {
        // The caller has checked its recent writes only under the old name, so the leader must answer.
        (self.state, self.late_reply, self.staleness_max_ms, self.is_renamed) = (None, None, None, true);
    }

    /// Returns how many later commands get their sequence numbers together with this one. A renamed run may
    /// continue in other tablets, which have other sessions.
    pub(super) fn followers_in_session(&self, view: &View, tablet: TabletId) -> usize {
        if !self.is_renamed {
            return self.followers.all.len();
        }
        let keys = self.followers.all.iter().map(|follower| follower.request.command.key());
        keys.take_while(|key| key.is_some_and(|key| view.of_key(key).place.tablet == tablet)).count()
    }
}
