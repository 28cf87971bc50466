//! Builds the table of all Redis commands. Each row is defined next to its parser, in the file of its group.
//! The rows are joined and sorted at compile time, where a duplicate name is an error.

use super::row::CommandInfo;
use super::{
    bits, channels, cluster, connection, geo, hashes, hyperloglog, keys, lists, scripts, server, sets,
    sorted_sets, streams, strings,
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

/// The `name_prefix` of each command. A search in it follows no pointers.
static PREFIXES: [u64; count()] = {
    let (mut all, mut at) = ([0; count()], 0);
    while at < all.len() {
        all[at] = name_prefix(COMMANDS[at].name.as_bytes());
        at += 1;
    }
    all
};

/// Looks up a command by its lower-case name.
pub fn find(name: &str) -> Option<&'static CommandInfo> {
    find_bytes(name.as_bytes())
}

pub(super) fn find_bytes(name: &[u8]) -> Option<&'static CommandInfo> {
    let prefix = name_prefix(name);
    let first = PREFIXES.partition_point(|other| *other < prefix);
    let candidates =
        COMMANDS[first..].iter().zip(&PREFIXES[first..]).take_while(|(_, other)| **other == prefix);
    candidates.map(|(command, _)| command).find(|command| command.name.as_bytes() == name)
}

/// Returns the first eight bytes of a name as a number that sorts as the name does.
const fn name_prefix(name: &[u8]) -> u64 {
    let (mut prefix, mut at) = (0, 0);
    while at < name.len() && at < 8 {
        prefix |= (name[at] as u64) << (56 - 8 * at);
        at += 1;
    }
    prefix
}

/// Looks up a command or subcommand by its lower-case name, such as `get` or `client|id`.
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
