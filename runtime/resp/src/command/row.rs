//! Defines the table row that describes a Redis command, and the values of its columns.
//!
//! *Invariant:* [`row()`] is the only way to make a row and takes every column as an argument, so a command
//! that lacks a column does not compile. To add a column, add an argument.

pub(crate) use Access::*;
pub(crate) use Complexity::*;
use dkc_kv::Capability;
pub(crate) use dkc_kv::Capability::{Basic, ConditionalDeletes, Scripts, Settings};

use super::args::Args;
use super::slave::{ConnectionCommand, SlaveCommand};
use super::{Parse, Request};

/// One Redis command or subcommand. Where its arguments make a difference, as `STORE` does for `SORT`, the
/// row describes the form that does the most.
#[derive(Debug, Clone, Copy)]
pub struct CommandInfo {
    /// The name in lower case. The name of a subcommand includes its command, as in `client|id`.
    pub name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub arity: i32,
    /// The `write` flag in the answer to `COMMAND`. It follows from `access`.
    pub is_write: bool,
    /// The positions of the keys: first, last (negative counts from the end) and step. All are zero if the
    /// command has no key at a fixed position.
    pub keys: (i32, i32, i32),
    /// The group in Redis's command reference. It is empty for a subcommand.
    pub group: &'static str,
    /// Whether the command reads, writes or may add data.
    pub access: Access,
    /// The time complexity of the command in Redis. dkc must not exceed it.
    pub complexity: Complexity,
    /// The capability that every server must support before the command can run.
    pub capability: Capability,
    /// The subcommands, in the order of `HELP`. Most commands have none.
    pub subcommands: &'static [Subcommand],
    /// The flags of the key that routes the command, and the flags of its other keys.
    pub(super) key_flags: (KeyFlags, KeyFlags),
    categories: Categories,
    slave_command: Option<SlaveCommand>,
    /// The parser. It is called after the arity was checked, with the words that follow the name.
    pub(super) parser: fn(&mut Args<'_>) -> Parse,
}

/// Compares only the names, because they are unique and function pointers cannot be compared reliably.
impl PartialEq for CommandInfo {
    fn eq(&self, other: &CommandInfo) -> bool {
        self.name == other.name
    }
}

impl Eq for CommandInfo {}

/// A subcommand such as `CLIENT ID`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subcommand {
    /// The row of the subcommand. Its arity counts both words of the name.
    pub command: CommandInfo,
    /// The subcommand's lines in the reply to `HELP`. There are none if Redis 7.0 lacks the subcommand.
    pub help: &'static [&'static str],
}

/// The way in which a command accesses stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It is in neither of the ACL categories `read` and `write`.
    NoData,
    /// It only reads.
    Reads,
    /// It only reads, but goes through the log because it needs the log's clock.
    ReadsViaLog,
    /// It changes or removes data, and is accepted when a quota or a disk is full.
    Writes,
    /// It may add data, and is refused when a quota or a disk is full.
    Grows,
    /// It sends a message through the log and stores nothing.
    Publishes,
    /// It runs a script that may write. Each command that the script calls has its own row.
    RunsScript,
    /// It runs a script that may only read.
    RunsReader,
}

/// The time complexity that Redis documents for a command (`COMMAND DOCS`). N is the size of the value or of
/// the database. M is the number of arguments, or of the elements that the command returns or changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Complexity {
    /// O(1).
    Constant,
    /// O(M).
    PerItem,
    /// O(log N), either for each of M elements or in addition to O(M).
    Logarithmic,
    /// Proportional to the distance from the end of the list at which the command starts.
    Distance,
    /// Proportional to the smallest input of an intersection.
    SmallestInput,
    /// O(N), or O(N log N) for a command that sorts.
    Linear,
    /// Proportional to the product of the lengths of two strings.
    Quadratic,
    /// Grows with the number of clients, channels, users or functions, but not with the data.
    ServerState,
    /// The sum of the commands that the script or transaction runs.
    Delegated,
}

/// Defines a command. `categories` leaves out `read` and `write`, which follow from `access`.
#[expect(clippy::too_many_arguments, reason = "each column is an argument, so that none can be forgotten")]
pub(crate) const fn row(
    name: &'static str,
    arity: i32,
    access: Access,
    complexity: Complexity,
    capability: Capability,
    keys: Keys,
    categories: Categories,
    parser: fn(&mut Args<'_>) -> Parse,
) -> CommandInfo {
    assert!((categories & FAST == 0) != (categories & SLOW == 0), "a command is either FAST or SLOW");
    let (is_write, implied) = match access {
        Reads | ReadsViaLog => (false, READ_CATEGORY),
        Writes | Grows => (true, WRITE_CATEGORY),
        RunsScript => (true, 0),
        NoData | Publishes | RunsReader => (false, 0),
    };
    CommandInfo {
        name,
        arity,
        is_write,
        keys: keys.positions,
        group: "",
        access,
        complexity,
        capability,
        subcommands: &[],
        key_flags: keys.flags,
        categories: categories | implied,
        slave_command: None,
        parser,
    }
}

/// Defines a command that the slave answers from its own state. The slave checks the arguments.
pub(crate) const fn slave_row(
    name: &'static str,
    arity: i32,
    access: Access,
    complexity: Complexity,
    capability: Capability,
    categories: Categories,
    command: SlaveCommand,
) -> CommandInfo {
    let plain = row(name, arity, access, complexity, capability, NO_KEYS, categories, |args| {
        Ok(Request::Connection(ConnectionCommand { name: args.name, words: args.rest() }))
    });
    CommandInfo { slave_command: Some(command), ..plain }
}

/// Defines a command that only exists with a subcommand. `COMMAND` reports `keys` for it, and reports a write
/// if all its subcommands other than `HELP` write. ACL rules apply to the rows of the subcommands.
pub(crate) const fn container(
    name: &'static str,
    keys: Keys,
    subcommands: &'static [Subcommand],
) -> CommandInfo {
    let (mut writers, mut at) = (0, 0);
    while at < subcommands.len() {
        writers += subcommands[at].command.is_write as usize;
        at += 1;
    }
    let bare = row(name, -2, NoData, Constant, Basic, keys, SLOW, |args| Err(super::arity_error(args.name)));
    CommandInfo { is_write: writers + 1 == subcommands.len(), subcommands, ..bare }
}

/// Defines a subcommand.
pub(crate) const fn subcommand(command: CommandInfo, help: &'static [&'static str]) -> Subcommand {
    Subcommand { command, help }
}

/// Puts rows into a group of Redis's command reference.
pub(crate) const fn group<const N: usize>(
    name: &'static str,
    mut rows: [CommandInfo; N],
) -> [CommandInfo; N] {
    let mut at = 0;
    while at < N {
        rows[at].group = name;
        at += 1;
    }
    rows
}

impl CommandInfo {
    /// Adds subcommands to a command that also works without one.
    pub(super) const fn with_subcommands(self, subcommands: &'static [Subcommand]) -> CommandInfo {
        CommandInfo { subcommands, ..self }
    }

    /// Replaces the parser of a [`slave_row`].
    pub(super) const fn with_parser(self, parser: fn(&mut Args<'_>) -> Parse) -> CommandInfo {
        CommandInfo { parser, ..self }
    }

    /// Returns the variant that selects the slave's arm, if the slave answers the command from its own state.
    pub fn slave_command(&self) -> Option<SlaveCommand> {
        self.slave_command
    }

    /// Looks up a subcommand by its name, ignoring case.
    pub fn subcommand(&self, word: &[u8]) -> Option<&'static CommandInfo> {
        let mut all = self.subcommands.iter().map(|subcommand| &subcommand.command);
        all.find(|row| {
            row.name.split_once('|').is_some_and(|(_, own)| word.eq_ignore_ascii_case(own.as_bytes()))
        })
    }

    /// Returns whether the command is in the ACL category `blocking`.
    pub const fn may_block(&self) -> bool {
        self.categories & BLOCKING != 0
    }

    /// Returns the names of the command's ACL categories, without `@`.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> + use<> {
        let bits = self.categories;
        CATEGORIES.split(' ').enumerate().filter(move |(bit, _)| bits & (1 << bit) != 0).map(|(_, name)| name)
    }
}

/// The ACL categories, in Redis's order.
pub const CATEGORIES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo \
    stream pubsub admin fast slow blocking dangerous connection transaction scripting";

/// A set of ACL categories, with one bit for each word of `CATEGORIES`.
pub(crate) type Categories = u32;

pub(crate) const KEYSPACE: Categories = 1;
const READ_CATEGORY: Categories = 1 << 1;
const WRITE_CATEGORY: Categories = 1 << 2;
pub(crate) const SET: Categories = 1 << 3;
pub(crate) const ZSET: Categories = 1 << 4;
pub(crate) const LIST: Categories = 1 << 5;
pub(crate) const HASH: Categories = 1 << 6;
pub(crate) const STRING: Categories = 1 << 7;
pub(crate) const BITMAP: Categories = 1 << 8;
pub(crate) const HYPERLOGLOG: Categories = 1 << 9;
pub(crate) const GEO: Categories = 1 << 10;
pub(crate) const STREAM: Categories = 1 << 11;
pub(crate) const PUBSUB: Categories = 1 << 12;
/// As in Redis, every administrative command is also dangerous.
pub(crate) const ADMIN: Categories = (1 << 13) | DANGEROUS;
pub(crate) const FAST: Categories = 1 << 14;
pub(crate) const SLOW: Categories = 1 << 15;
pub(crate) const BLOCKING: Categories = 1 << 16;
pub(crate) const DANGEROUS: Categories = 1 << 17;
pub(crate) const CONNECTION: Categories = 1 << 18;
pub(crate) const TRANSACTION: Categories = 1 << 19;
pub(crate) const SCRIPTING: Categories = 1 << 20;

/// How a command uses a key, in the flags of `COMMAND GETKEYSANDFLAGS`. ACL key patterns are checked against
/// them: `access` needs the right to read, and every flag but `RO` needs the right to write.
pub(crate) type KeyFlags = &'static str;

/// The command returns facts about the value, but not the value.
pub(crate) const INSPECT: KeyFlags = "RO";
pub(crate) const READ: KeyFlags = "RO access";
pub(crate) const INSERT: KeyFlags = "RW insert";
pub(crate) const UPDATE: KeyFlags = "RW update";
pub(crate) const DELETE: KeyFlags = "RW delete";
pub(crate) const READ_INSERT: KeyFlags = "RW access insert";
pub(crate) const READ_UPDATE: KeyFlags = "RW access update";
/// The command returns the data that it deletes.
pub(crate) const TAKE: KeyFlags = "RW access delete";
/// The command writes a whole value if the key is absent.
pub(crate) const CREATE: KeyFlags = "OW insert";
/// The command overwrites the whole value.
pub(crate) const REPLACE: KeyFlags = "OW update";
/// The command deletes the whole key.
pub(crate) const REMOVE: KeyFlags = "RM delete";

/// The positions of a command's keys, and their access flags.
pub(crate) struct Keys {
    positions: (i32, i32, i32),
    flags: (KeyFlags, KeyFlags),
}

pub(crate) const NO_KEYS: Keys = at((0, 0, 0), READ, READ);

/// Describes keys at any positions. `first` has the flags of the key that routes the command, and `others`
/// has the flags of all other keys.
pub(crate) const fn at(positions: (i32, i32, i32), first: KeyFlags, others: KeyFlags) -> Keys {
    Keys { positions, flags: (first, others) }
}

/// The first argument is the only key.
pub(crate) const fn one(flags: KeyFlags) -> Keys {
    at((1, 1, 1), flags, flags)
}

/// The first argument is a key. An option or a count introduces more keys.
pub(crate) const fn one_and(first: KeyFlags, others: KeyFlags) -> Keys {
    at((1, 1, 1), first, others)
}

/// The key follows a subcommand.
pub(crate) const fn second(flags: KeyFlags) -> Keys {
    at((2, 2, 1), flags, flags)
}

/// The first two arguments are keys.
pub(crate) const fn two(first: KeyFlags, other: KeyFlags) -> Keys {
    at((1, 2, 1), first, other)
}

/// All arguments are keys.
pub(crate) const fn all(first: KeyFlags, others: KeyFlags) -> Keys {
    at((1, -1, 1), first, others)
}

/// All arguments are keys, except for the timeout at the end.
pub(crate) const fn but_last(flags: KeyFlags) -> Keys {
    at((1, -2, 1), flags, flags)
}

/// Only the parser can find the keys, because they follow a count or a keyword.
pub(crate) const fn movable(flags: KeyFlags) -> Keys {
    at((0, 0, 0), flags, flags)
}
