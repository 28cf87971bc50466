//! Reads and writes the `backup` section of a description.

use dkc_base::ids::HostAddress;
use dkc_cluster::backup_node::Settings;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_yaml::Value;

use crate::files::yaml::parse_bool;
use crate::wanted::backup_node::{
    OFF, default_settings, parse_interval, parse_optional_interval, spell_interval,
};
use crate::wording::document::Document;

/// The `backup` section of a cluster description.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum BackupSpec {
    /// The section is missing. An older description must not end the backups, so the node stays.
    #[default]
    Unchanged,
    /// The cluster has no backup node.
    Off,
    /// The cluster has this backup node.
    On {
        /// The node's host.
        host: HostAddress,
        /// The place, schedule and retention of the backups.
        settings: Settings,
        /// Whether the section has `encrypt_to`. If not, the shell fills in the recipients.
        has_recipients: bool,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "off, or the fields host and to")]
struct Section {
    host: HostAddress,
    to: String,
    every: Option<String>,
    keep_daily: Option<u32>,
    keep_weekly: Option<u32>,
    continuous: Option<Value>,
    test_every: Option<String>,
    #[serde(default, deserialize_with = "super::one_or_many")]
    encrypt_to: Vec<String>,
}

fn switch(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| parse_bool(value.as_str()?))
}

impl BackupSpec {
    fn from_value(value: Value) -> Result<BackupSpec, String> {
        if switch(&value) == Some(false) {
            return Ok(BackupSpec::Off);
        }
        let has_recipients = value.get("encrypt_to").is_some();
        let section: Section = serde_yaml::from_value(value).map_err(|error| error.to_string())?;
        let mut settings = Settings { encrypt_to: section.encrypt_to, ..default_settings(section.to) };
        settings.keep_daily = section.keep_daily.unwrap_or(settings.keep_daily);
        settings.keep_weekly = section.keep_weekly.unwrap_or(settings.keep_weekly);
        if let Some(word) = section.every {
            settings.every_s = parse_interval(&word).map_err(|rule| format!("every: {rule}"))?;
        }
        if let Some(word) = section.test_every {
            settings.test_every_s =
                parse_optional_interval(&word).map_err(|rule| format!("test_every: {rule}"))?;
        }
        if let Some(value) = section.continuous {
            settings.is_continuous = switch(&value).ok_or("continuous: use true or false")?;
        }
        Ok(BackupSpec::On { host: section.host, settings, has_recipients })
    }

    pub(super) fn host(&self) -> Option<&HostAddress> {
        if let BackupSpec::On { host, .. } = self { Some(host) } else { None }
    }
}

impl<'de> Deserialize<'de> for BackupSpec {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<BackupSpec, D::Error> {
        BackupSpec::from_value(Value::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// Returns the fields of the section, except for the host.
pub(crate) fn backup_fields(settings: &Settings) -> Vec<(String, Document)> {
    let fields: [(&str, Document); 7] = [
        ("to", settings.to.clone().into()),
        ("every", spell_interval(settings.every_s).into()),
        ("keep_daily", settings.keep_daily.into()),
        ("keep_weekly", settings.keep_weekly.into()),
        ("continuous", settings.is_continuous.into()),
        ("test_every", settings.test_every_s.map_or(OFF.to_owned(), spell_interval).into()),
        ("encrypt_to", Document::List(settings.encrypt_to.iter().cloned().map(Document::Text).collect())),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
