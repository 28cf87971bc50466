//! `register config` adds a configuration group, which any number of clusters can share. This module also
//! parses `KEY=VALUE` parameters for other commands.

use std::collections::BTreeMap;

use dkc_base::ids::ConfigName;
use dkc_base::units::Unit;
use dkc_cluster::config::{Parameter, Parameters, Setting};
use dkc_inventory::edit::{self, ModifyCluster, ModifyConfig, RegisterConfig};
use dkc_inventory::model::Inventory;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::{ConfigTarget, NamedConfig};
use crate::words::foreign_settings::Subject;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  register config -n prod\n  register config -n prod memory_bytes=1GiB log_format=json"
)]
pub struct Args {
    #[command(flatten)]
    pub named: NamedConfig,
    /// Parameters to set; all others have their defaults
    #[arg(value_name = "KEY=VALUE", add = crate::words::complete::parameters())]
    pub parameters: Vec<String>,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let set = parse_parameters(&args.parameters, &session.context().inventory)?;
    let name = args.named.name;
    session.edit(|inventory| edit::register_config(inventory, &RegisterConfig { name, set }))
}

/// Sets and unsets parameters of a configuration group or of a cluster.
pub(crate) fn edit_parameters(
    session: &Session,
    target: ConfigTarget,
    set: BTreeMap<String, Setting>,
    unset: Vec<String>,
) -> Result<(), CommandError> {
    session.edit(|inventory| match target {
        ConfigTarget::Config(name) => edit::modify_config(inventory, &ModifyConfig { name, set, unset }),
        ConfigTarget::Cluster(name) => {
            edit::modify_cluster(inventory, &ModifyCluster::parameters(name, set, unset))
        }
    })
}

/// Splits the values of a cluster's `--config` into a group name and parameters.
pub(crate) fn parse_config(
    args: &[String],
    inventory: &Inventory,
) -> Result<(Option<ConfigName>, BTreeMap<String, Setting>), CommandError> {
    let (parameters, groups): (Vec<String>, Vec<String>) =
        args.iter().cloned().partition(|word| word.contains('='));
    let group = match groups.as_slice() {
        [] => None,
        [one] => Some(
            one.parse().map_err(|error: dkc_base::ids::BadWord| CommandError::usage(error.to_string()))?,
        ),
        [one, other, ..] => {
            let message = format!("a cluster has one configuration group, not {one} and {other}");
            return Err(CommandError::usage(message).next("for a parameter: --config KEY=VALUE"));
        }
    };
    Ok((group, parse_parameters(&parameters, inventory)?))
}

/// Parses `KEY=VALUE` words into a map. A number, size or time becomes a plain number, and any other value
/// stays text. A unit may follow as a word of its own: `memory_bytes=2 GiB`. The inventory gives the
/// names in an error's advice.
pub(crate) fn parse_parameters(
    args: &[String],
    inventory: &Inventory,
) -> Result<BTreeMap<String, Setting>, CommandError> {
    Subject { inventory: &Inventory::empty(), target: None, namespace: None }.check_parameters(args)?;
    let (mut parameters, mut args) = (BTreeMap::new(), args.iter().peekable());
    while let Some(word) = args.next() {
        let (mut key, mut value) = parse_parameter(word, inventory)?;
        let has_unit = Parameter::named(&key).is_some_and(|parameter| Unit::named(parameter.unit).is_some());
        if let Some(unit) = args.next_if(|next| has_unit && next.chars().all(char::is_alphabetic)) {
            (key, value) = parse_parameter(&format!("{word} {unit}"), inventory)?;
        }
        parameters.insert(key, value);
    }
    Parameters::normalize(&mut parameters);
    Ok(parameters)
}

fn parse_parameter(word: &str, inventory: &Inventory) -> Result<(String, Setting), CommandError> {
    let (key, value) = word.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or_else(|| {
        CommandError::usage(format!("'{word}' is not KEY=VALUE")).next("for example: log_level=debug")
    })?;
    let small = key.to_lowercase();
    let key = Parameter::named(&small).map_or(key, |parameter| parameter.name);
    if let (None, Some(alternative)) =
        (Parameter::named(key), crate::words::legacy_commands::advice_for(&[small], inventory))
    {
        return Err(CommandError::usage(format!("'{key}' is not a parameter")).next(alternative));
    }
    let Ok(value) = value.parse();
    Ok((key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_become_plain_numbers() {
        let args = ["memory_bytes=2", "gib", "request_deadline_ms=1m30s", "leader_zone=5s"].map(String::from);
        let values: Vec<Setting> =
            parse_parameters(&args, &Inventory::empty()).unwrap().into_values().collect();
        assert_eq!(values, [Setting::Text("5s".into()), Setting::Number(2 << 30), Setting::Number(90_000)]);
    }

    #[test]
    fn a_parameter_is_a_number_or_text() {
        let parsed = |word: &str| {
            parse_parameter(word, &Inventory::empty()).map(|(key, value)| format!("{key} {value:?}")).ok()
        };
        assert_eq!(parsed("heartbeat_ms=75").as_deref(), Some("heartbeat_ms Number(75)"));
        assert_eq!(parsed("log_level=debug").as_deref(), Some("log_level Text(\"debug\")"));
        assert_eq!(parsed("log_level=a=b").as_deref(), Some("log_level Text(\"a=b\")"));
        assert_eq!(parsed("=5"), None);
        assert_eq!(parsed("log_level"), None);
    }
}
