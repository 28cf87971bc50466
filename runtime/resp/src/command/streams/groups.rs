//! Parses the commands on consumer groups. Each parser starts at the word after the group's name.

use dkc_kv::operation::stream::{Claim, GroupAct, IdRange, Progress};

use super::{ids, option};
use crate::command::args::Words;
use crate::command::{Refused, SYNTAX, subcommands};

/// The default `COUNT` of `XAUTOCLAIM`.
const CLAIM_COUNT_DEFAULT: u64 = 100;

pub fn set_id(words: &mut Words<'_>, is_new: bool) -> Result<GroupAct, Refused> {
    let (id, mut entries_read, mut makes_stream) = (words.next()?, None, false);
    while words.left() > 0 {
        if is_new && words.takes("mkstream") {
            makes_stream = true;
        } else if option(words, "entriesread") {
            let number = words.integer()?;
            if number < -1 {
                return Err("ERR value for ENTRIESREAD must be positive or -1".into());
            }
            entries_read = u64::try_from(number).ok();
        } else {
            return Err(subcommands::bad_syntax(words));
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
fn argument(words: &mut Words<'_>, what: &str) -> Result<Option<u64>, Refused> {
    let number = words
        .integer()
        .map_err(|_| format!("ERR Invalid {what} argument for {}", words.name.to_ascii_uppercase()))?;
    Ok(u64::try_from(number).ok())
}

fn claimant(words: &mut Words<'_>) -> Result<Box<Claim>, Refused> {
    Ok(Box::new(Claim {
        consumer: words.next()?,
        idle_min_ms: argument(words, "min-idle-time")?.unwrap_or(0),
        ..Claim::default()
    }))
}

pub fn claim(words: &mut Words<'_>) -> Result<GroupAct, Refused> {
    let mut claim = claimant(words)?;
    let ids: Vec<_> = words.all[words.at..].iter().map_while(|word| ids::exact(word).ok()).collect();
    words.at += ids.len();
    while words.left() > 0 {
        if words.takes("force") {
            claim.is_forced = true;
        } else if words.takes("justid") {
            claim.only_ids = true;
        } else if option(words, "idle") {
            (claim.idle_ms, claim.delivered_ms) = (argument(words, "IDLE option")?, None);
        } else if option(words, "time") {
            (claim.idle_ms, claim.delivered_ms) = (None, argument(words, "TIME option")?);
        } else if option(words, "retrycount") {
            claim.deliveries = argument(words, "RETRYCOUNT option")?;
        } else if option(words, "lastid") {
            claim.last_id = ids::exact(&words.next()?)?;
        } else {
            return Err(format!(
                "ERR Unrecognized XCLAIM option '{}'",
                String::from_utf8_lossy(&words.next()?)
            )
            .into());
        }
    }
    Ok(GroupAct::Claim { claim, ids })
}

pub fn claim_from(words: &mut Words<'_>) -> Result<GroupAct, Refused> {
    let (mut claim, start, mut count) = (claimant(words)?, ids::start(&words.next()?)?, CLAIM_COUNT_DEFAULT);
    while words.left() > 0 {
        if option(words, "count") {
            count = words.positive().ok().filter(|count| *count > 0).ok_or("ERR COUNT must be > 0")?;
        } else if words.takes("justid") {
            claim.only_ids = true;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(GroupAct::AutoClaim { claim, start, count })
}

pub fn pending(words: &mut Words<'_>) -> Result<GroupAct, Refused> {
    let idle_min_ms = if option(words, "idle") { words.integer()?.max(0) as u64 } else { 0 };
    let (start, end, count) = (words.next()?, words.next()?, words.integer()?.max(0) as u64);
    let range = Box::new(IdRange { start: ids::start(&start)?, end: ids::end(&end)?, count });
    let consumer = words.next().ok();
    words.end()?;
    Ok(GroupAct::Pending { range, idle_min_ms, consumer })
}
