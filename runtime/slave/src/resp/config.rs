//! Implements `CONFIG GET` and `CONFIG SET`. Only the operator can change parameters, so a client may set a
//! parameter only to its current value. The exception is `notify-keyspace-events`, which a client can change
//! for the selected database.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_kv::events::KeyEvents;
use dkc_kv::glob::matches;
use dkc_kv::operation::{Act, NamespaceAct};
use dkc_kv::quota::Policy;
use dkc_kv::{Command, Operation, Operations, Reply, Value, Write};
use dkc_router::RouteError;

use super::answer::words_of;
use super::{CommandResult, Resp, SYNTAX, as_command, text};
use crate::databases::DATABASES;

const EVENTS: &str = "notify-keyspace-events";

impl Resp {
    /// Returns the names and values of the settings that `is_asked` selects.
    async fn settings(&self, is_asked: impl Fn(&str) -> bool) -> Result<Vec<(&'static str, String)>, String> {
        let quota = if is_asked("maxmemory") || is_asked("maxmemory-policy") {
            self.service.quota_soon(&self.namespace).await
        } else {
            None
        };
        let all = [
            ("appendonly", "yes".to_owned()),
            ("appendfsync", "always".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxclients", self.service.connections_max.load(Ordering::Relaxed).to_string()),
            ("maxmemory", quota.map_or(0, |(quota, _)| quota.bytes_max).to_string()),
            (
                "maxmemory-policy",
                quota.map_or(Policy::Refuse, |(quota, _)| quota.policy).in_redis().to_owned(),
            ),
            (EVENTS, if is_asked(EVENTS) { self.events().await? } else { String::new() }),
            ("proto-max-bulk-len", self.service.value_max_bytes.to_string()),
            ("save", String::new()),
            ("slowlog-log-slower-than", "-1".to_owned()),
            ("slowlog-max-len", "0".to_owned()),
        ];
        Ok(all.into_iter().filter(|(name, _)| is_asked(name)).collect())
    }

    async fn events(&self) -> Result<String, String> {
        let read = Operation { key: Bytes::new(), act: Act::Namespace(NamespaceAct::Events) };
        match self.service.router.execute(as_command(Operations::one(self.namespace.clone(), read))).await {
            Ok(Reply::Value(Value::Text(letters))) => Ok(String::from_utf8_lossy(&letters).into()),
            // A server that does not support this query has no key events.
            Ok(_) | Err(RouteError::Refused(_)) => Ok(String::new()),
            Err(error) => Err(words_of(&error)),
        }
    }

    pub(super) async fn config_get(&self, patterns: &[Bytes]) -> CommandResult {
        let found = self
            .settings(|name| {
                patterns.iter().any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            })
            .await?;
        Ok(Value::fields(found.into_iter().map(|(name, value)| (name, text(value)))))
    }

    pub(super) async fn config_set(&self, words: &[Bytes]) -> CommandResult {
        let (pairs, []) = words.as_chunks() else { return Err(SYNTAX.into()) };
        let mut events = None;
        for [name, wanted] in pairs {
            let name = String::from_utf8_lossy(name);
            let failed =
                |why| format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
            match self.settings(|known| name.eq_ignore_ascii_case(known)).await?.pop() {
                None => {
                    return Err(format!(
                        "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                    ));
                }
                Some((EVENTS, _)) => {
                    events = Some(
                        KeyEvents::parse(wanted, self.database as u8)
                            .ok_or_else(|| failed("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."))?,
                    )
                }
                Some(("databases", _)) => return Err(failed("can't set immutable config")),
                Some((_, value)) if value == *wanted => {}
                Some(_) => return Err(failed("parameters are set with dkc")),
            }
        }
        if let Some(events) = events {
            let outcomes = self
                .service
                .router
                .execute_everywhere(Command::Write(Write::Notify {
                    namespace: self.namespace.clone(),
                    events,
                }))
                .await;
            outcomes
                .and_then(|all| all.into_iter().try_for_each(|outcome| outcome.map(drop)))
                .map_err(|error| words_of(&error))?;
        }
        Ok(Value::OKAY)
    }
}
