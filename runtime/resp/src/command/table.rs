//! Builds the table of all Redis commands. Each row is defined next to its parser, in the file of its group.
//! The rows are joined and sorted at compile time, where a duplicate name is an error.

use super::row::CommandInfo;
use super::{
    NAME_MAX_BYTES, bits, channels, cluster, connection, geo, hashes, hyperloglog, keys, lists, scripts,
    server, sets, sorted_sets, streams, strings,
};

const GROUPS: &[&[CommandInfo]] = &[
    bits::ROWS,
    channels::ROWS,
    cluster::ROWS,
    cluster::SENTINEL_ROWS,
    connection::ROWS,
    connection::TRANSACTION_ROWS,
    geo::ROWS,
    hashes::ROWS,
    hyperloglog::ROWS,
    keys::ROWS,
    lists::ROWS,
    scripts::ROWS,
    server::ROWS,
    sets::ROWS,
    sorted_sets::ROWS,
    streams::ROWS,
    strings::ROWS,
];

/// All commands, sorted by name. Subcommands are in the rows of their commands.
pub const COMMANDS: &[CommandInfo] = &sorted_rows::<{ count() }>();

const BUCKETS: usize = 1024;

/// A hash table of the commands by their names. A command whose bucket is taken is in the next free one.
static BY_NAME: [Option<&CommandInfo>; BUCKETS] = {
    let (mut all, mut at) = ([None; BUCKETS], 0);
    while at < COMMANDS.len() {
        let mut bucket = bucket_of(COMMANDS[at].name.as_bytes());
        while all[bucket].is_some() {
            bucket = (bucket + 1) % BUCKETS;
        }
        all[bucket] = Some(&COMMANDS[at]);
        at += 1;
    }
    all
};

/// Looks up a command by its name, ignoring case.
pub fn find(name: &str) -> Option<&'static CommandInfo> {
    find_bytes(name.as_bytes())
}

pub(super) fn find_bytes(name: &[u8]) -> Option<&'static CommandInfo> {
    let mut bucket = bucket_of(name.get(..NAME_MAX_BYTES).unwrap_or(name));
    loop {
        let command = BY_NAME[bucket]?;
        let is_same = |(known, byte): (u8, &u8)| known == byte.to_ascii_lowercase();
        if command.name.len() == name.len() && command.name.bytes().zip(name).all(is_same) {
            return Some(command);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

const fn bucket_of(mut name: &[u8]) -> usize {
    let mut hash = 0_usize;
    while let [byte, rest @ ..] = name {
        // Upper and lower case differ only in this bit.
        (hash, name) = (hash.wrapping_mul(37) ^ (*byte | 0x20) as usize, rest);
    }
    hash % BUCKETS
}

/// Looks up a command or subcommand by its name, such as `get` or `client|id`.
pub fn find_whole(name: &str) -> Option<&'static CommandInfo> {
    match name.split_once('|') {
        Some((command, subcommand)) => find(command)?.subcommand(subcommand.as_bytes()),
        None => find(name),
    }
}

/// Returns all commands, each followed by its subcommands.
pub fn rows() -> impl Iterator<Item = &'static CommandInfo> {
    COMMANDS.iter().flat_map(|command| {
        std::iter::once(command).chain(command.subcommands.iter().map(|subcommand| &subcommand.command))
    })
}

const fn count() -> usize {
    let (mut count, mut group) = (0, 0);
    while group < GROUPS.len() {
        count += GROUPS[group].len();
        group += 1;
    }
    count
}

/// Joins and sorts the rows by binary insertion sort, because the standard library cannot sort at compile
/// time.
const fn sorted_rows<const N: usize>() -> [CommandInfo; N] {
    let (mut all, mut filled, mut group) = ([GROUPS[0][0]; N], 0, 0);
    while group < GROUPS.len() {
        let mut rest = GROUPS[group];
        while let [row, later @ ..] = rest {
            let (mut low, mut high) = (0, filled);
            while low < high {
                let middle = (low + high) / 2;
                if is_before(row.name.as_bytes(), all[middle].name.as_bytes()) {
                    high = middle;
                } else {
                    low = middle + 1;
                }
            }
            let mut at = filled;
            while at > low {
                all[at] = all[at - 1];
                at -= 1;
            }
            all[low] = *row;
            (filled, rest) = (filled + 1, later);
        }
        group += 1;
    }
    all
}

const fn is_before(one: &[u8], other: &[u8]) -> bool {
    match (one, other) {
        ([], []) => panic!("two commands have the same name"),
        ([first, one @ ..], [second, other @ ..]) if *first == *second => is_before(one, other),
        ([first, ..], [second, ..]) => *first < *second,
        _ => one.is_empty(),
    }
}
