//! Parses the commands with which operators inspect and tune memcached. The commands that tune its memory do
//! not apply to dkc. They get the replies of a memcached 1.6.18 in which these features are disabled (`-o
//! no_modern -L -W`).

use std::ops::RangeInclusive;

use bytes::Bytes;
use dkc_kv::number;

use crate::line::Line;
use crate::{BAD_FORMAT, Detail, ERROR, Listing, MemcacheParseOutcome, RequestKind, request};

/// memcached's slab classes. Clients list keys class by class, so dkc reports all keys in the first class.
const CLASSES: RangeInclusive<u64> = 1..=63;
/// memcached's bounds of `cache_memlimit`.
const MEMLIMIT_MIB: RangeInclusive<u64> = 8..=1_000_000_000;
const NO_REPLY: &[u8] = b"";
const OK: &[u8] = b"OK\r\n";
const END: &[u8] = b"END\r\n";
const MEMLIMIT_TOO_SMALL: &[u8] = b"MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m\r\n";
const MEMLIMIT_NOT_BYTES: &[u8] = b"MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes\r\n";
const MEMLIMIT_FAILED: &[u8] = b"MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust\r\n";
const NO_WATCH: &[u8] = b"CLIENT_ERROR watch commands not allowed\r\n";
const NO_CRAWLER: &[u8] = b"CLIENT_ERROR lru crawler disabled\r\n";
const NO_CRAWLER_THREAD: &[u8] = b"ERROR failed to start lru crawler thread\r\n";
const BAD_CLASS: &[u8] = b"BADCLASS invalid class id\r\n";
const NO_REASSIGNMENT: &[u8] = b"CLIENT_ERROR slab reassignment disabled\r\n";
const NO_TLS: &[u8] = b"Error TLS not enabled\r\n";
const NO_SHUTDOWN: &[u8] = b"ERROR: shutdown not enabled\r\n";
const DETAIL_USAGE: &[u8] = b"CLIENT_ERROR usage: stats detail on|off|dump\r\n";
const BAD_CACHEDUMP: &[u8] = b"CLIENT_ERROR bad command line\r\n";
const BAD_SLAB: &[u8] = b"CLIENT_ERROR Illegal slab id\r\n";

/// Parses an administrative command. Returns `None` if the line holds another command.
pub(super) fn command(taken: &Bytes, line: &Line) -> Option<MemcacheParseOutcome> {
    let word = |n: usize| &taken[line.words[n].clone()];
    // For these commands, `noreply` also suppresses `ERROR`.
    let unless_quiet = |answer| if line.noreply { NO_REPLY } else { answer };
    Some(MemcacheParseOutcome::Answer(match word(0) {
        b"cache_memlimit" if line.count <= 3 => unless_quiet(cache_memlimit(word(1))),
        b"cache_memlimit" | b"lru" => unless_quiet(ERROR),
        b"watch" => unless_quiet(NO_WATCH),
        b"lru_crawler" => return Some(lru_crawler(line.count, word(1), word(2))),
        b"slabs" => match word(1) {
            b"reassign" if line.count == 4 => NO_REASSIGNMENT,
            b"automove" if line.count > 2 => unless_quiet(automove(word(2), word(3))),
            _ => ERROR,
        },
        b"refresh_certs" => NO_TLS,
        b"shutdown" => NO_SHUTDOWN,
        _ => return None,
    }))
}

fn cache_memlimit(limit_mib: &[u8]) -> &'static [u8] {
    match number::parse(limit_mib) {
        None => ERROR,
        Some(limit_mib) if limit_mib < *MEMLIMIT_MIB.start() => MEMLIMIT_TOO_SMALL,
        Some(limit_mib) if limit_mib > *MEMLIMIT_MIB.end() => MEMLIMIT_NOT_BYTES,
        Some(_) => MEMLIMIT_FAILED,
    }
}

fn lru_crawler(count: usize, verb: &[u8], argument: &[u8]) -> MemcacheParseOutcome {
    MemcacheParseOutcome::Answer(match (count, verb) {
        (2, b"enable") => NO_CRAWLER_THREAD,
        (2, b"disable") => OK,
        (3, b"crawl" | b"sleep" | b"tocrawl") => NO_CRAWLER,
        (3, b"metadump") => match has_first_class(argument) {
            Some(true) => return request(RequestKind::List(Listing::Metadump), false),
            Some(false) => END,
            None => BAD_CLASS,
        },
        _ => ERROR,
    })
}

/// Returns whether a list of slab classes includes the first class. The list is `all`, `hash` or
/// comma-separated numbers. Returns `None` if it is invalid.
fn has_first_class(classes: &[u8]) -> Option<bool> {
    if matches!(classes, b"all" | b"hash") {
        return Some(true);
    }
    let mut classes = classes.split(|byte| *byte == b',').map(number::parse);
    classes.try_fold(false, |has_first, class| {
        let class = class.filter(|class| CLASSES.contains(class))?;
        Some(has_first || class == *CLASSES.start())
    })
}

/// Validates `slabs automove`. The setting has no effect, because dkc has no slabs.
fn automove(mode: &[u8], ratio: &[u8]) -> &'static [u8] {
    if mode == b"ratio" {
        let ratio = std::str::from_utf8(ratio).ok().and_then(|ratio| ratio.parse::<f64>().ok());
        return if ratio.is_some() { OK } else { ERROR };
    }
    match number::parse(mode) {
        Some(0..=2) => OK,
        Some(_) => ERROR,
        None => BAD_FORMAT,
    }
}

/// Parses `stats` and its arguments.
pub(super) fn stats(taken: &Bytes, line: &Line) -> MemcacheParseOutcome {
    let word = |n: usize| taken.slice(line.words[n].clone());
    let kind = match &word(1)[..] {
        b"detail" => match &word(2)[..] {
            b"on" => RequestKind::Detail(Detail::On),
            b"off" => RequestKind::Detail(Detail::Off),
            b"dump" => RequestKind::Detail(Detail::Dump),
            _ => return MemcacheParseOutcome::Answer(DETAIL_USAGE),
        },
        b"cachedump" if line.count < 4 => return MemcacheParseOutcome::Answer(BAD_CACHEDUMP),
        b"cachedump" => match (number::parse(&word(2)), number::parse(&word(3))) {
            (Some(class), Some(_)) if class > *CLASSES.end() => {
                return MemcacheParseOutcome::Answer(BAD_SLAB);
            }
            (Some(class), Some(_)) if class != *CLASSES.start() => return MemcacheParseOutcome::Answer(END),
            (Some(_), Some(keys_max)) => RequestKind::List(Listing::Cachedump { keys_max }),
            _ => return MemcacheParseOutcome::Answer(BAD_FORMAT),
        },
        _ => RequestKind::Stats { word: word(1) },
    };
    request(kind, false)
}
