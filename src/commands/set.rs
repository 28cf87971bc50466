//! `set` shows or changes the settings of this session. They are not saved.

use dkc_inventory::names::{is_one_edit, nearest};

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::ui::Listing;
use crate::words::arguments::parse_switch;
use crate::words::spellings::{self, has};
use crate::words::syntax::{Context, Owner, Syntax, is_parameter};
use serde::Serialize;

/// Change a setting for this session, or show all
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  set\n  set output json\n  set output default\n  set timeout 10s\n  set strict on\n  set dry-run on"
)]
#[command(add = Syntax::new().shares("set", owner))]
pub struct Args {
    /// Setting (default: show all)
    #[arg(requires = "value", ignore_case = true)]
    key: Option<Name>,
    /// Value; default resets it
    value: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Name {
    /// Output format: table, yaml, json, jsonl
    Output,
    /// Timeout per host reply
    Timeout,
    /// Whether a change needs its target and its full form: on, off
    Strict,
    /// Whether every command is a dry run: on, off
    #[value(aliases = ["dry_run", "dryrun"])]
    DryRun,
}

#[derive(Serialize)]
struct Setting {
    setting: &'static str,
    value: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args { key: Some(key), value: Some(value) } = args else {
        show(session);
        return Ok(());
    };
    let bad = |cause: String| CommandError::usage(format!("invalid value '{value}'")).cause(cause);
    match (key, value.as_str()) {
        (Name::Output, "default") => session.defaults.output = None,
        (Name::Timeout, "default") => session.defaults.timeout = None,
        (Name::Output, word) => {
            let format = <crate::ui::Format as clap::ValueEnum>::from_str(word, false)
                .map_err(|_| bad("expected table, yaml, json, jsonl or default".into()))?;
            session.defaults.output = Some(format);
        }
        (Name::Strict, word) => session.ui.set_strict(word != "default" && parse_switch(word).map_err(bad)?),
        (Name::DryRun, word) => {
            let is_on = word != "default" && parse_switch(word).map_err(bad)?;
            session.defaults.dry_run = is_on || session.ui.is_dry_run_only();
        }
        (Name::Timeout, word) => {
            session.defaults.timeout = Some(crate::words::arguments::parse_duration(word).map_err(bad)?)
        }
    }
    Ok(())
}

/// Refuses a safety switch as the program's only command, because it would protect no later command.
pub(crate) fn check_lasts(args: &Args) -> Result<(), CommandError> {
    let option = match args.key {
        Some(Name::Strict) => "--strict",
        Some(Name::DryRun) => "--dry-run",
        Some(Name::Output | Name::Timeout) | None => return Ok(()),
    };
    let error = CommandError::usage("a setting lasts only for one prompt or batch");
    Err(error.cause(format!("a single command takes {option} instead")).next("help set"))
}

fn show(session: &Session) {
    let output = session.defaults.output.and_then(|format| {
        clap::ValueEnum::to_possible_value(&format).map(|value| value.get_name().to_owned())
    });
    let output = output.unwrap_or_else(|| "default".into());
    let timeout =
        format!("{:?}", session.defaults.timeout.unwrap_or(crate::execution::session::TIMEOUT_DEFAULT));
    let switches = [("strict", session.ui.is_strict()), ("dry-run", session.defaults.dry_run)];
    let switches =
        switches.into_iter().map(|(name, is_on)| (name, if is_on { "on" } else { "off" }.to_owned()));
    let settings = [("output", output), ("timeout", timeout)].into_iter().chain(switches);
    let settings = settings.map(|(setting, value)| Setting { setting, value });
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
    let lower = first.to_lowercase();
    let is_setting = !nearest(first, ["output", "timeout"].map(String::from)).is_empty()
        || ["strict", "dry-run"].iter().any(|name| is_one_edit(&lower, name));
    let is_option = first == "-c";
    match spellings::noun(first) {
        _ if is_setting || is_option || is_parameter(first) || context.resolver().is_full_name(first) => {
            Owner::Dkc
        }
        Some("namespace") if !has("namespace ns", &lower) => Owner::Unclear,
        Some("cluster" | "namespace" | "config") => Owner::Dkc,
        _ => Owner::Redis,
    }
}
