//! Enforces `ACL SETUSER default off`.
//!
//! The switch is stored with the named users. A connection that has become `default`, by connecting or with
//! `AUTH`, reads it before its next command. As in Redis, it then keeps its login if the switch changes.
//!
//! *Invariant:* if the pair has never read the switch, such a connection may only greet and check the slave.

use std::time::Duration;

use dkc_resp::Request;
use dkc_resp::acl::{DEFAULT, User};

use crate::keys::STATS_TIMEOUT;
use crate::resp::Resp;
use crate::resp::settings::SettingsByName;

/// The commands with which clients connect and check the slave. Each name includes its subcommands.
const GREETINGS: [&str; 12] = [
    "hello",
    "info",
    "role",
    "select",
    "time",
    "command",
    "sentinel",
    "cluster",
    "config|get",
    "client|id",
    "client|setname",
    "client|setinfo",
];
/// After this time, which is longer than an election, the pair uses the switch as it last read it.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// After such a timeout, new connections do not wait again for this long.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// How long a command may wait for the users.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// The command must answer while the cluster is down.
    Brief,
    Long,
}

pub(super) fn is_on(users: &SettingsByName<User>) -> bool {
    !users.contains_key(DEFAULT)
}

/// Returns whether the request only greets or checks the slave, and so must be answered during an outage.
pub(crate) fn is_greeting(request: &Request) -> bool {
    match request {
        Request::Connection(command) => GREETINGS.iter().any(|name| {
            command.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        }),
        request => matches!(request, Request::Known(_)),
    }
}

impl Resp {
    /// Returns whether [`Self::check_default`] must run before this request.
    pub(crate) fn must_check_default(&mut self, request: &Request) -> bool {
        if !self.is_default_unchecked || self.user.is_some() || !self.admission.is_admitted() {
            return false;
        }
        self.is_default_unchecked = !self.service.common.users.if_fresh().is_some_and(|users| is_on(&users));
        let changes_login = matches!(request, Request::Quit | Request::Reset)
            || matches!(request, Request::Connection(command) if command.name == "auth");
        self.is_default_unchecked && !changes_login
    }

    /// Logs the connection out if `default` is off. An error is the reply to the request.
    pub(crate) async fn check_default(&mut self, request: &Request) -> Result<(), String> {
        let is_greeting = is_greeting(request);
        match self.is_default_on(if is_greeting { Patience::Brief } else { Patience::Long }).await {
            Ok(true) => {
                self.is_default_unchecked = is_greeting && self.service.common.users.if_fresh().is_none()
            }
            Ok(false) => self.admission.require_login(self.connections_max()),
            Err(_) if is_greeting => {}
            Err(reason) => return Err(reason),
        }
        Ok(())
    }

    /// Returns whether the pair has a fresh copy of the users, or gets one soon.
    pub(crate) async fn can_read_users(&self) -> bool {
        self.is_default_on(Patience::Brief).await.is_ok() && self.service.common.users.if_fresh().is_some()
    }

    pub(super) async fn is_default_on(&self, patience: Patience) -> Result<bool, String> {
        let (service, users) = (&self.service, &self.service.common.users);
        if let Some(users) = users.if_fresh() {
            return Ok(is_on(&users));
        }
        let is_down = service.reach.is_cut_off() || service.users_outage.is_recent();
        let timeout = match patience {
            Patience::Brief if is_down => Duration::ZERO,
            Patience::Long if is_down && users.if_known().is_some() => Duration::ZERO,
            Patience::Brief => STATS_TIMEOUT,
            Patience::Long if users.if_known().is_some() => READ_TIMEOUT,
            Patience::Long => Duration::MAX,
        };
        let read = if timeout.is_zero() {
            None
        } else {
            tokio::time::timeout(timeout, users.latest(service)).await.ok()
        };
        if read.is_none() && !is_down {
            service.users_outage.note(RETRY_PAUSE);
        }
        let read = read.unwrap_or_else(|| Err("CLUSTERDOWN the users cannot be read".into()));
        read.or_else(|reason| users.if_known().ok_or(reason)).map(|users| is_on(&users))
    }
}
