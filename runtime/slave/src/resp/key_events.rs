//! Stores `notify-keyspace-events`. As in Redis, the setting applies to all databases, provided that the
//! client may select them and no other pair serves them.
//!
//! Each tablet has the setting of each namespace. Backups and standbys carry only keys, so the settings
//! namespace has a copy. The first subscription to key events after a restore or a promotion applies it.

use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::events::KeyEvents;
use dkc_kv::operation::{Act, NamespaceAct};
use dkc_kv::{Command, Operation, Operations, Refusal, Reply, Value, Write};
use dkc_platform::concurrent::join_all;
use dkc_router::RouteError;

use super::Resp;
use super::answer::error_message;
use super::settings::{Setting, Settings, SettingsByName};
use crate::databases::{DATABASES, namespace_of};
use crate::protocol::partly_done;

const NAME: &str = "notify-keyspace-events";
/// The start of the channels of key events.
const CHANNELS: &[u8] = b"__key";

/// The value of a setting of `CONFIG SET`.
#[derive(Default, PartialEq)]
struct SavedConfig(String);

impl Setting for SavedConfig {
    const KEY: &'static str = "config";
    fn of_text(text: &str) -> SavedConfig {
        SavedConfig(text.into())
    }
    fn text(&self) -> String {
        self.0.clone()
    }
}

impl Resp {
    /// Returns the letters of the selected database.
    pub(super) async fn key_events(&self) -> Result<String, RouteError> {
        match self.letters_of(&self.namespace).await {
            // A server that does not support this query cannot publish key events either.
            Err(RouteError::Refused(_)) => Ok(String::new()),
            outcome => outcome,
        }
    }

    async fn letters_of(&self, namespace: &Namespace) -> Result<String, RouteError> {
        let read = Operation { key: Bytes::new(), act: Act::Namespace(NamespaceAct::Events) };
        Ok(
            match self.service.router.execute(Operations::one(namespace.clone(), read).into_command()).await?
            {
                Reply::Value(Value::Text(letters)) => String::from_utf8_lossy(&letters).into(),
                _ => String::new(),
            },
        )
    }

    pub(super) async fn set_key_events(&self, letters: String) -> Result<(), String> {
        // The copy comes first, because a subscription in between would restore the old one.
        self.save_copy(&letters).await?;
        self.store_letters(self.database, &self.namespace, &letters)
            .await
            .map_err(|it| error_message(&partly_done(it)))?;
        self.set_in_other_databases(&letters).await.map_err(|it| error_message(&partly_done(it)))
    }

    async fn save_copy(&self, letters: &str) -> Result<(), String> {
        let copy = |all: &mut SettingsByName<SavedConfig>| {
            all.remove(NAME);
            all.extend((!letters.is_empty()).then(|| (NAME.into(), Arc::new(SavedConfig(letters.into())))));
            Ok(Value::OKAY)
        };
        Settings::default().change(&self.service, copy).await.map(drop)
    }

    /// Applies the copy if one of these channels or patterns may concern key events, and the selected
    /// database has other letters. After an error, a subscriber could miss events.
    pub(super) async fn restore_key_events(&self, names: &[Bytes]) -> Result<(), String> {
        let may_match = |name: &Bytes| match name.iter().position(|byte| b"*?[\\".contains(byte)) {
            Some(fixed) if fixed < CHANNELS.len() => CHANNELS.starts_with(&name[..fixed]),
            _ => name.starts_with(CHANNELS),
        };
        if !names.iter().any(may_match) || self.is_of_other_pair(&self.namespace) {
            return Ok(());
        }
        let saved = Settings::<SavedConfig>::default().latest(&self.service).await?;
        let Some(SavedConfig(letters)) = saved.get(NAME).map(Arc::as_ref) else { return Ok(()) };
        let restore = async {
            if self.letters_of(&self.namespace).await? != *letters {
                self.store_letters(self.database, &self.namespace, letters).await?;
                self.set_in_other_databases(letters).await?;
            }
            Ok::<(), RouteError>(())
        };
        match restore.await {
            // A standby publishes no events. Its promotion disconnects the subscriber.
            Err(error) if error.refusal() == Some(Refusal::ReadOnly) => Ok(()),
            restored => restored.map_err(|error| error_message(&error)),
        }
    }

    async fn set_in_other_databases(&self, letters: &str) -> Result<(), RouteError> {
        self.service.twin_pairs.ask_about_all().await?;
        let others = (0..DATABASES).filter(|number| *number != self.database);
        let others = others.filter_map(|it| Some((it, namespace_of(&self.service.namespace, it).ok()?)));
        let allowed = Vec::from_iter(others.filter(|(_, namespace)| {
            self.admission.may_open(namespace) && !self.is_of_other_pair(namespace)
        }));
        let set =
            Vec::from_iter(allowed.iter().map(|(number, name)| self.set_if_allowed(*number, name, letters)));
        join_all(set).await.into_iter().collect()
    }

    /// Returns whether this database is the namespace of another pair, which has its own setting.
    fn is_of_other_pair(&self, namespace: &Namespace) -> bool {
        *namespace != self.service.namespace && self.service.credentials.has_pair_for(namespace)
    }

    async fn set_if_allowed(
        &self,
        number: u32,
        namespace: &Namespace,
        letters: &str,
    ) -> Result<(), RouteError> {
        match self.letters_of(namespace).await {
            // The slave's certificate is not for this database.
            Err(RouteError::Refused(_)) => Ok(()),
            Ok(present) if present.is_empty() && letters.is_empty() => Ok(()),
            Ok(_) => self.store_letters(number, namespace, letters).await,
            Err(error) => Err(error),
        }
    }

    async fn store_letters(
        &self,
        database: u32,
        namespace: &Namespace,
        letters: &str,
    ) -> Result<(), RouteError> {
        let events = KeyEvents::parse(letters.as_bytes(), database as u8).unwrap_or_default();
        let notify = Command::Write(Write::Notify { namespace: namespace.clone(), events });
        let outcomes = self.service.router.execute_everywhere(notify).await?;
        // Each tablet stores the setting separately, so an error is definite only if none has stored it.
        let may_be_stored =
            outcomes.iter().any(|outcome| outcome.as_ref().err().is_none_or(RouteError::is_outcome_unknown));
        match outcomes.into_iter().find_map(Result::err) {
            Some(error) if may_be_stored => Err(partly_done(error)),
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
