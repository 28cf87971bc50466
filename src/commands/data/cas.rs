//! `data cas` offers compare-and-set on unsigned numbers of a fixed width. Like the counters of every
//! protocol, they are stored as decimal text. The width only limits their range.
//!
//! *Invariant:* a number is replaced only if its record has not changed since it was read. The time to live
//! is preserved.

use std::time::Duration;

use bytes::Bytes;

use super::server::{Server, check_answers, fault, refused};
use super::{print_number, quoted, resp_args};
use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::behaviour::{Behaviour, DryRun, NoDryRun, Read, Remote};

/// Maximum number of attempts when concurrent writes keep changing the key.
const ATTEMPTS_MAX: u32 = 100;

/// Numbers that are compared and set
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("width", |arg| arg.global(true)),
    after_help = "EXAMPLES\n  data cas init -n c0 seats 40 --width 16\n  data cas get -n c0 seats --width 16\n  \
                  data cas set -n c0 seats 40 39\n  data cas incr -n c0 seats"
)]
pub struct Args {
    #[command(subcommand)]
    pub command: CasCommand,
    /// Bits of the number: 8, 16, 32 or 64
    #[arg(long, value_name = "BITS", default_value = "64", value_parser = parse_width)]
    pub width: Width,
}

#[derive(Debug, clap::Subcommand)]
pub enum CasCommand {
    /// Store a number, whatever was there
    Init {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[arg(default_value_t = 0)]
        number: u64,
        /// Time to live, such as 60s
        #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_time_to_live)]
        expires: Option<Duration>,
    },
    /// Print a number
    Get {
        #[arg(add = crate::words::complete::keys())]
        key: String,
    },
    /// Store a number if the present one is OLD
    Set {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        old: u64,
        new: u64,
    },
    /// Add to a number; refused beyond its width
    #[command(visible_alias = "increment")]
    Incr {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[arg(default_value_t = 1)]
        by: u64,
    },
    /// Subtract from a number; refused below 0
    #[command(visible_alias = "decrement")]
    Decr {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[arg(default_value_t = 1)]
        by: u64,
    },
}

/// The width of a number in bits: 8, 16, 32 or 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Width(u32);

fn parse_width(word: &str) -> Result<Width, String> {
    match word.parse() {
        Ok(bits @ (8 | 16 | 32 | 64)) => Ok(Width(bits)),
        _ => Err("expected 8, 16, 32 or 64".into()),
    }
}

impl Width {
    fn max(self) -> u64 {
        u64::MAX >> (u64::BITS - self.0)
    }

    fn check_range(self, number: u64) -> Result<u64, CommandError> {
        if number <= self.max() { Ok(number) } else { Err(self.overflow_error(&number.to_string())) }
    }

    fn overflow_error(self, number: &str) -> CommandError {
        refused(format!("{number} does not fit into {} bits (at most {})", self.0, self.max()))
    }

    /// Formats a number in decimal and in hexadecimal padded to the width, such as `15 (0x0F)`.
    fn to_text(self, number: u64) -> String {
        format!("{number} (0x{number:0width$X})", width = self.0 as usize / 4)
    }
}

impl CasCommand {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            CasCommand::Get { .. } => Read(DryRun),
            CasCommand::Init { .. }
            | CasCommand::Set { .. }
            | CasCommand::Incr { .. }
            | CasCommand::Decr { .. } => Remote(NoDryRun),
        }
    }
}

pub(crate) async fn run(session: &Session, server: &mut Server, args: Args) -> Result<(), CommandError> {
    let width = args.width;
    let (key, number) = match &args.command {
        CasCommand::Get { key } => return read_and_print(session, server, key, width).await,
        CasCommand::Init { key, number, expires } => {
            let mut line = resp_args(&["SET", key, &width.check_range(*number)?.to_string()]);
            if let Some(time) = expires {
                let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                line.extend(resp_args(&["PX", &ms.to_string()]));
            }
            server.run(line).await?;
            (key, *number)
        }
        CasCommand::Set { key, old, new } => {
            let new = width.check_range(*new)?;
            let change = |number: u64| {
                if number == *old {
                    return Ok(new);
                }
                let (found, expected) = (width.to_text(number), width.to_text(*old));
                let message = format!("{} => {found}, not {expected}", quoted(key.as_bytes()));
                Err(CommandError::unchanged(&codes::NOT_SAME_VALUE, message))
            };
            (key, update_number(server, key, width, change).await?)
        }
        CasCommand::Incr { key, by } => {
            let change = |number: u64| {
                let sum = number.checked_add(*by).filter(|sum| *sum <= width.max());
                sum.ok_or_else(|| width.overflow_error(&format!("{number} + {by}")))
            };
            (key, update_number(server, key, width, change).await?)
        }
        CasCommand::Decr { key, by } => {
            let change = |number: u64| {
                number.checked_sub(*by).ok_or_else(|| refused(format!("{number} - {by} is below 0")))
            };
            (key, update_number(server, key, width, change).await?)
        }
    };
    print_number(session, key, number);
    Ok(())
}

/// Returns the number and the version of its record, or `None` if the key does not exist.
async fn read_number(
    server: &mut Server,
    key: &str,
    width: Width,
) -> Result<Option<(u64, u64)>, CommandError> {
    let Some(record) = server.record(key).await? else { return Ok(None) };
    let number = std::str::from_utf8(&record.value).ok().and_then(|text| text.parse::<u64>().ok());
    match number.filter(|number| *number <= width.max()) {
        Some(number) => Ok(Some((number, record.version))),
        None => Err(refused(format!(
            "the value of {} is not a number of {} bits",
            quoted(key.as_bytes()),
            width.0
        ))),
    }
}

/// Replaces the number with the result of `change` and returns it. Retries if another client writes the key
/// in between.
async fn update_number(
    server: &mut Server,
    key: &str,
    width: Width,
    change: impl Fn(u64) -> Result<u64, CommandError>,
) -> Result<u64, CommandError> {
    for _ in 0..ATTEMPTS_MAX {
        let Some((number, version)) = read_number(server, key, width).await? else {
            return Err(fault(key, dkc_kv::Fault::NoSuchKey));
        };
        let new = change(number)?;
        let store = resp_args(&["SET", key, &new.to_string(), "KEEPTTL"]);
        let watched = vec![(Bytes::from(key.to_owned()), version)];
        if let Some(answers) = server.run_transaction(vec![store], watched).await? {
            return check_answers(key, &answers).map(|()| new);
        }
    }
    Err(refused(format!("{} was changed by others {ATTEMPTS_MAX} times meanwhile", quoted(key.as_bytes()))))
}

async fn read_and_print(
    session: &Session,
    server: &mut Server,
    key: &str,
    width: Width,
) -> Result<(), CommandError> {
    let Some((number, version)) = read_number(server, key, width).await? else {
        if session.settings.output.is_none() {
            session.ui.data_line(&format!("{} => value is not found", quoted(key.as_bytes())));
        }
        return Err(CommandError::silent(Exit::Failed));
    };
    match session.settings.output {
        None => session.ui.data_line(&format!("{} => {}", quoted(key.as_bytes()), width.to_text(number))),
        Some(_) => {
            let mut listing = Listing::new(&["key", "value", "version"]);
            let row = vec![key.to_owned(), width.to_text(number), version.to_string()];
            listing.push(row, serde_json::json!({ "key": key, "value": number, "version": version }));
            session.show(Format::Table, &listing);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_width_determines_the_range_and_the_digit_count_of_its_numbers() {
        let check = |bits: &str, max: u64, shown: &str| {
            let width = parse_width(bits).unwrap();
            assert_eq!((width.max(), width.to_text(15).as_str()), (max, shown));
            assert!(width.check_range(max).is_ok());
            assert_eq!(width.check_range(max.wrapping_add(1)).is_ok(), bits == "64");
        };
        check("8", 255, "15 (0x0F)");
        check("16", 65_535, "15 (0x000F)");
        check("32", 4_294_967_295, "15 (0x0000000F)");
        check("64", u64::MAX, "15 (0x000000000000000F)");
        for bad in ["0", "7", "128", "-8", "x"] {
            assert!(parse_width(bad).is_err(), "{bad}");
        }
    }
}
