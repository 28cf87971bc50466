//! Parses the commands on consumer groups. Each parser starts at the word after the group's name.

use dkc_kv::operation::stream::{Claim, GroupAct, IdRange, Progress};

use super::{ids, take_option};
use crate::command::args::Args;
use crate::command::{ErrorMessage, SYNTAX, subcommands};

/// The default `COUNT` of `XAUTOCLAIM`.
const CLAIM_COUNT_DEFAULT: u64 = 100;

pub(crate) fn set_id(args: &mut Args<'_>, is_new: bool) -> Result<GroupAct, ErrorMessage> {
    let (id, mut entries_read, mut makes_stream) = (args.next()?, None, false);
    while args.left() > 0 {
        if is_new && args.takes("mkstream") {
            makes_stream = true;
        } else if take_option(args, "entriesread") {
            let number = args.integer()?;
            if number < -1 {
                return Err("ERR value for ENTRIESREAD must be positive or -1".into());
            }
            entries_read = u64::try_from(number).ok();
        } else {
            return Err(subcommands::bad_syntax(args));
        }
    }
    let id = match &id[..] {
        b"$" => None,
        id if is_new => Some(ids::exact(id)?),
        id => Some(ids::bound(id, 0)?),
    };
    let progress = Progress { id, entries_read };
    Ok(if is_new { GroupAct::Create { progress, makes_stream } } else { GroupAct::SetId(progress) })
}

/// Parses an integer argument. A negative number is treated as absent.
fn parse_non_negative(args: &mut Args<'_>, text: &str) -> Result<Option<u64>, ErrorMessage> {
    let number = args
        .integer()
        .map_err(|_| format!("ERR Invalid {text} argument for {}", args.name.to_ascii_uppercase()))?;
    Ok(u64::try_from(number).ok())
}

fn parse_claim_head(args: &mut Args<'_>) -> Result<Box<Claim>, ErrorMessage> {
    Ok(Box::new(Claim {
        consumer: args.next()?,
        idle_min_ms: parse_non_negative(args, "min-idle-time")?.unwrap_or(0),
        ..Claim::default()
    }))
}

pub(crate) fn claim(args: &mut Args<'_>) -> Result<GroupAct, ErrorMessage> {
    let mut claim = parse_claim_head(args)?;
    let ids: Vec<_> = args.all[args.at..].iter().map_while(|word| ids::exact(word).ok()).collect();
    args.at += ids.len();
    while args.left() > 0 {
        if args.takes("force") {
            claim.is_forced = true;
        } else if args.takes("justid") {
            claim.only_ids = true;
        } else if take_option(args, "idle") {
            (claim.idle_ms, claim.delivered_ms) = (parse_non_negative(args, "IDLE option")?, None);
        } else if take_option(args, "time") {
            (claim.idle_ms, claim.delivered_ms) = (None, parse_non_negative(args, "TIME option")?);
        } else if take_option(args, "retrycount") {
            claim.deliveries = parse_non_negative(args, "RETRYCOUNT option")?;
        } else if take_option(args, "lastid") {
            claim.last_id = ids::exact(&args.next()?)?;
        } else {
            return Err(format!(
                "ERR Unrecognized XCLAIM option '{}'",
                String::from_utf8_lossy(&args.next()?)
            )
            .into());
        }
    }
    Ok(GroupAct::Claim { claim, ids })
}

pub(crate) fn claim_from(args: &mut Args<'_>) -> Result<GroupAct, ErrorMessage> {
    let (mut claim, start, mut count) =
        (parse_claim_head(args)?, ids::start(&args.next()?)?, CLAIM_COUNT_DEFAULT);
    while args.left() > 0 {
        if take_option(args, "count") {
            count = args.positive().ok().filter(|count| *count > 0).ok_or("ERR COUNT must be > 0")?;
        } else if args.takes("justid") {
            claim.only_ids = true;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(GroupAct::AutoClaim { claim, start, count })
}

pub(crate) fn pending(args: &mut Args<'_>) -> Result<GroupAct, ErrorMessage> {
    let idle_min_ms = if take_option(args, "idle") { args.integer()?.max(0) as u64 } else { 0 };
    let (start, end, count) = (args.next()?, args.next()?, args.integer()?.max(0) as u64);
    let range = Box::new(IdRange { start: ids::start(&start)?, end: ids::end(&end)?, count });
    let consumer = args.next().ok();
    args.end()?;
    Ok(GroupAct::Pending { range, idle_min_ms, consumer })
}
