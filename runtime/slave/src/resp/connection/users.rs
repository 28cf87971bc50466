//! Implements `ACL`, and enforces the rights of a connection that has logged in as a named user.
//!
//! *Invariant:* before such a connection runs a command or receives a message, the slave reloads its rights
//! if the cached copy is one second old or more (`FRESH` in `settings.rs`). The slave closes the connection
//! if the user has been deleted or cannot be read from the cluster. Only a health check does not wait for
//! that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkc_kv::number::parse_exact;
use dkc_kv::{Score, Value};
use dkc_net::tls::new_secret;
use dkc_platform::clock::of_servers;
use dkc_resp::acl::{CATEGORIES, DEFAULT, MissingPermission, User, commands_in, user_name};
use dkc_resp::slave::AclVerb;
use dkc_resp::{Request, settings};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::default_user::is_on;
use crate::resp::settings::{Setting, SettingsByName};
use crate::resp::{CommandResult, Resp, text};

/// The most entries in `ACL LOG`. This is the default of Redis's `acllog-max-len`.
const DENIALS_MAX: usize = 128;
/// The length at which a name in `ACL LOG` is truncated.
const LOGGED_MAX_CHARS: usize = 256;

impl Setting for User {
    const KEY: &'static str = settings::USERS;
    fn of_text(text: &str) -> User {
        User::of_text(text)
    }
    fn text(&self) -> String {
        self.to_string()
    }
}

/// The `ACL LOG` of one pair, with the newest entry first.
#[derive(Default)]
pub(crate) struct Denials {
    log: Mutex<VecDeque<Denial>>,
    next_id: AtomicU64,
}

struct Denial {
    /// Reason, context, object and user.
    fields: [String; 4],
    count: usize,
    at: Instant,
    id: u64,
    created_ms: u64,
    updated_ms: u64,
    client: String,
}

impl Denials {
    fn answer(&self, word: Option<&Bytes>) -> CommandResult {
        if word.is_some_and(|word| word.eq_ignore_ascii_case(b"reset")) {
            self.log.lock().clear();
            return Ok(Value::OKAY);
        }
        let count = word
            .map_or(Some(10), |word| parse_exact(word))
            .ok_or("ERR value is not an integer or out of range")?;
        let describe = |denial: &Denial| {
            let fields =
                ["reason", "context", "object", "username"].into_iter().zip(denial.fields.iter().map(text));
            let rest = [
                ("age-seconds", Value::Double(Score(denial.at.elapsed().as_secs_f64()))),
                ("client-info", text(denial.client.trim_end())),
                ("entry-id", Value::Integer(denial.id as i64)),
                ("timestamp-created", Value::Integer(denial.created_ms as i64)),
                ("timestamp-last-updated", Value::Integer(denial.updated_ms as i64)),
            ];
            Value::fields([("count", Value::count(denial.count))].into_iter().chain(fields).chain(rest))
        };
        Ok(Value::Array(self.log.lock().iter().take(count.max(0) as usize).map(describe).collect()))
    }
}

impl Resp {
    pub(crate) fn set_user(&mut self, user: Option<(String, Arc<User>)>) {
        self.client.shown.lock().user = user.as_ref().map(|(name, _)| name.clone());
        self.user = user;
    }

    pub(crate) async fn log_in_as(&mut self, name: &[u8], password: &[u8]) -> Result<bool, String> {
        let (name, users) = (String::from_utf8_lossy(name), &self.service.common.users);
        // A health check must log in during an outage. Every command on data reads the user again.
        let all = match users.if_known().filter(|_| self.service.reach.is_cut_off()) {
            Some(known) => known,
            None => users.latest(&self.service).await?,
        };
        let user = all.get(&*name).filter(|user| user.admits(password));
        match user {
            Some(user) => self.set_user(Some((name.into(), user.clone()))),
            None => self.log_denial("auth", "AUTH", &name),
        }
        Ok(self.admission.count_user_login(user.is_some()))
    }

    /// Returns whether the connection can use its ACL rights without reloading them: the pair read its users
    /// less than a second ago, and the connection has that version of its user. Always true for `default`.
    pub(crate) fn is_user_fresh(&self) -> bool {
        let Some((name, user)) = &self.user else { return true };
        self.service
            .common
            .users
            .if_fresh()
            .is_some_and(|all| all.get(name).is_some_and(|now| Arc::ptr_eq(now, user)))
    }

    /// Reloads the connection's ACL user if its copy is outdated. Returns false if the connection must close,
    /// because the user is gone, cannot be read, or may no longer use its subscriptions or `MONITOR`.
    pub(crate) async fn renew_user(&mut self) -> bool {
        let Some((name, _)) = self.user.as_ref().filter(|_| !self.is_user_fresh()) else { return true };
        let common = &self.service.common;
        let all = match common.users.if_fresh() {
            Some(all) => all,
            None => common.users.latest(&self.service).await.unwrap_or_default(),
        };
        let may_continue = |user: &&Arc<User>| {
            self.subscriber.iter().flat_map(|subscriber| &subscriber.topics).all(|topic| user.may_hear(topic))
                && (!common.clients.is_monitor(self.client.id)
                    || user.check(&["monitor".into()], &Request::Unwatch).is_ok())
        };
        let Some(user) = all.get(name).filter(may_continue) else {
            self.is_closing = true;
            return false;
        };
        // If the rights have changed, make an open transaction fail at `EXEC`, because its queued commands
        // were checked against the old rights.
        if self
            .user
            .replace((name.clone(), user.clone()))
            .is_some_and(|(_, before)| before.rights() != user.rights())
        {
            self.transaction.mark_aborted();
        }
        true
    }

    pub(crate) fn check_rights(&self, args: &[Bytes], request: &Request) -> Result<(), String> {
        crate::disabled_commands::check(args)?;
        let Some((name, user)) = &self.user else { return Ok(()) };
        user.check(args, request).map_err(|denied| {
            let (reason, object) = denied.what();
            self.log_denial(reason, &object, name);
            denied.words()
        })
    }

    fn log_denial(&self, reason: &str, object: &str, user: &str) {
        self.service.statistics.count_denial(reason);
        let context = if self.transaction.is_open() { "multi" } else { "toplevel" };
        let fields =
            [reason, context, object, user].map(|name| name.chars().take(LOGGED_MAX_CHARS).collect());
        let (denials, updated_ms) = (&self.service.common.denials, of_servers::now_ms());
        let (client, mut log) = (self.service.client_line(&self.client), denials.log.lock());
        let same = log.iter().position(|denial| denial.fields == fields).and_then(|place| log.remove(place));
        let (count, id, created_ms) = match same {
            Some(same) => (same.count + 1, same.id, same.created_ms),
            None => (1, denials.next_id.fetch_add(1, Ordering::Relaxed), updated_ms),
        };
        log.push_front(Denial { fields, count, at: Instant::now(), id, created_ms, updated_ms, client });
        log.truncate(DENIALS_MAX);
    }

    pub(crate) async fn all_users(&self) -> Result<SettingsByName<User>, String> {
        let mut all = SettingsByName::clone(&*self.service.common.users.latest(&self.service).await?);
        let default = User::of_pair(self.admission.has_password()).switched(is_on(&all));
        all.insert(DEFAULT.into(), Arc::new(default));
        Ok(all)
    }

    pub(crate) async fn acl(&self, verb: AclVerb, words: &[Bytes]) -> CommandResult {
        let (users, refused) = (&self.service.common.users, |reason| format!("ERR {reason}"));
        let first = words.first().map(|word| String::from_utf8_lossy(word)).unwrap_or_default();
        Ok(match verb {
            AclVerb::WhoAmI => text(self.user.as_ref().map_or(DEFAULT, |(name, _)| name)),
            AclVerb::Cat if words.is_empty() => Value::texts(CATEGORIES.split(' ').map(Bytes::from)),
            AclVerb::Cat => {
                let names = commands_in(&first.to_ascii_lowercase())
                    .ok_or_else(|| format!("ERR Unknown category '{first}'"))?;
                Value::texts(names.iter().copied().map(Bytes::from))
            }
            AclVerb::GenPass => new_password(words.first())?,
            AclVerb::Log => self.service.common.denials.answer(words.first())?,
            AclVerb::Users => Value::texts(self.all_users().await?.into_keys().map(Bytes::from)),
            AclVerb::List => Value::texts(
                self.all_users().await?.iter().map(|(name, user)| format!("user {name} {user}").into()),
            ),
            AclVerb::GetUser => {
                self.all_users().await?.get(&*first).map_or(Value::Nil, |user| user.described())
            }
            AclVerb::DryRun => {
                let user = self
                    .all_users()
                    .await?
                    .remove(&*first)
                    .ok_or_else(|| format!("ERR User '{first}' not found"))?;
                match user.check(&words[1..], &dkc_resp::request(&words[1..], 0)?) {
                    Ok(()) => Value::OKAY,
                    Err(denied) => {
                        let ((kind, name), verb) = (
                            denied.what(),
                            if matches!(denied, MissingPermission::Command(_)) { "run" } else { "access" },
                        );
                        text(format!("This user has no permissions to {verb} the '{name}' {kind}"))
                    }
                }
            }
            AclVerb::DelUser => {
                let names: Vec<&str> =
                    words.iter().map(|name| user_name(name)).collect::<Result<_, _>>().map_err(refused)?;
                users
                    .change(&self.service, |all| {
                        Ok(Value::count(names.iter().filter_map(|name| all.remove(*name)).count()))
                    })
                    .await
                    .inspect(|_| self.service.common.clients.close_for_users(&names, self.client.id))?
            }
            AclVerb::SetUser => {
                let name =
                    if words[0] == DEFAULT { DEFAULT } else { user_name(&words[0]).map_err(refused)? };
                let rules: Vec<&str> = words[1..]
                    .iter()
                    .map(|rule| str::from_utf8(rule))
                    .collect::<Result<_, _>>()
                    .map_err(|_| "ERR rules are UTF-8")?;
                if name == DEFAULT && rules.iter().any(|rule| rule.eq_ignore_ascii_case("off")) {
                    self.require_all_slaves().await?;
                }
                users
                    .change(&self.service, |all| {
                        let (before, has_password) = (all.remove(name), self.admission.has_password());
                        let after = User::stored_after(name, before.as_deref(), &rules, has_password);
                        all.extend(after.map_err(refused)?.map(|user| (name.into(), Arc::new(user))));
                        Ok(Value::OKAY)
                    })
                    .await?
            }
        })
    }
}

fn new_password(bits: Option<&Bytes>) -> CommandResult {
    let bits = bits.map_or(Some(256), |bits| parse_exact(bits)).filter(|bits| (1..=4096).contains(bits));
    let bits = bits.ok_or(
        "ERR ACL GENPASS argument must be the number of bits for the output password, \
         a positive number up to 4096",
    )? as usize;
    let secrets: Result<String, _> =
        (0..bits.div_ceil(256)).map(|_| new_secret().map(|secret| hex::encode(secret.0))).collect();
    Ok(text(&secrets.map_err(|reason| format!("ERR {reason}"))?[..bits.div_ceil(4)]))
}
