//! `set` shows or changes the settings of this session. They are not saved.

use crate::error::CommandError;
use crate::session::Session;
use crate::spellings::{self, has};
use crate::syntax::{Context, Owner, Syntax, is_parameter};
use crate::ui::Listing;
use serde::Serialize;

/// Change a setting for this session, or show all
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  set\n  set output json\n  set output default\n  set timeout 10s")]
#[command(add = Syntax::new().shares("set", owner))]
pub struct Args {
    /// Setting (default: show all)
    #[arg(requires = "value")]
    pub key: Option<Key>,
    /// Value; default resets it
    pub value: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Key {
    /// Output format: table, yaml, json, jsonl
    Output,
    /// Timeout per host reply
    Timeout,
}

#[derive(Serialize)]
struct Setting {
    setting: &'static str,
    value: String,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (Some(key), Some(value)) = (args.key, args.value) else {
        show(session);
        return Ok(());
    };
    let bad = |cause: String| CommandError::usage(format!("invalid value '{value}'")).cause(cause);
    match (key, value.as_str()) {
        (Key::Output, "default") => session.defaults.output = None,
        (Key::Timeout, "default") => session.defaults.timeout = None,
        (Key::Output, word) => {
            let format = <crate::ui::Format as clap::ValueEnum>::from_str(word, false)
                .map_err(|_| bad("expected table, yaml, json, jsonl or default".into()))?;
            session.defaults.output = Some(format);
        }
        (Key::Timeout, word) => {
            session.defaults.timeout = Some(crate::arguments::parse_duration(word).map_err(bad)?)
        }
    }
    Ok(())
}

fn show(session: &Session) {
    let output = session.defaults.output.and_then(|format| {
        clap::ValueEnum::to_possible_value(&format).map(|value| value.get_name().to_owned())
    });
    let output = output.unwrap_or_else(|| "default".into());
    let timeout = format!("{:?}", session.defaults.timeout.unwrap_or(crate::session::TIMEOUT_DEFAULT));
    let settings =
        [("output", output), ("timeout", timeout)].map(|(setting, value)| Setting { setting, value });
    let listing = Listing::of(&["setting", "value"], settings);
    match session.settings.output {
        Some(format) => session.ui.show(format, &listing),
        None => {
            listing.rows.iter().for_each(|row| session.ui.data_line(&format!("{}: {}", row[0], row[1])));
        }
    }
}

/// Decides by the first word alone whether the line changes a setting or stores a key.
fn owner(_: &str, arguments: &[String], context: &Context) -> Owner {
    let [first, _, ..] = arguments else { return Owner::Dkc };
    let is_setting =
        !dkc_inventory::names::nearest(first, ["output", "timeout"].map(String::from)).is_empty();
    let is_option = first == "-c";
    match spellings::noun(first) {
        _ if is_setting || is_option || is_parameter(first) || context.resolver().is_full_name(first) => {
            Owner::Dkc
        }
        Some("namespace") if !has("namespace ns", &first.to_lowercase()) => Owner::Unclear,
        Some("cluster" | "namespace" | "config") => Owner::Dkc,
        _ => Owner::Redis,
    }
}
