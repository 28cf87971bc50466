//! Defines a client's request, and draws random ones.

use super::model::{Command, LISTS, SETS};

/// Sets have few possible members, so that a move often finds its member.
const MEMBERS: u64 = 3;
/// The database that gets flushes. The other keeps its keys, so that a late loss is noticed too.
pub(super) const FLUSHED_DATABASE: u32 = 1;

/// Returns a random number below its argument.
pub type Draw<'a> = &'a mut dyn FnMut(u64) -> u64;

/// One plain command, or several commands in `MULTI`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The number of the group of keys that the commands use.
    pub group: u32,
    pub commands: Vec<Command>,
}

pub(super) fn database_of(group: u32) -> u32 {
    group % 2
}

impl Request {
    /// Returns the Redis database that the client must select.
    pub fn database(&self) -> u32 {
        database_of(self.group)
    }

    pub fn has_flush(&self) -> bool {
        self.commands.contains(&Command::Flush)
    }

    pub(super) fn read_all(group: u32) -> Request {
        let commands = (0..LISTS).map(Command::Range).chain((0..SETS).map(Command::Members)).collect();
        Request { group, commands }
    }

    /// Draws a request that appends no other value than `value`.
    pub(super) fn random(group: u32, value: u64, draw: Draw<'_>) -> Request {
        let may_flush = database_of(group) == FLUSHED_DATABASE;
        let (first, second) = two_of(LISTS, draw);
        let commands = match draw(20) {
            0 if may_flush => vec![Command::Flush],
            1 if may_flush => vec![Command::Range(first), Command::Flush, Command::Push(second, value)],
            2 => return Request::read_all(group),
            3 | 4 => vec![Command::Push(first, value), Command::Push(second, value)],
            5 | 6 => vec![random_command(value, draw), random_command(value, draw)],
            _ => vec![random_command(value, draw)],
        };
        Request { group, commands }
    }
}

/// Draws two different numbers below `count`.
fn two_of(count: usize, draw: Draw<'_>) -> (usize, usize) {
    let first = draw(count as u64) as usize;
    (first, (first + 1 + draw(count as u64 - 1) as usize) % count)
}

fn random_command(value: u64, draw: Draw<'_>) -> Command {
    let ((list, other_list), (set, other_set)) = (two_of(LISTS, draw), two_of(SETS, draw));
    match draw(28) {
        0..=4 => Command::Push(list, value),
        5..=7 => Command::Range(list),
        8..=10 => Command::Move(list, other_list),
        11 => Command::BlockingMove(list, other_list),
        12 => Command::Pop(list, other_list),
        13 => Command::BlockingPop(list, other_list),
        14 => Command::Rename(list, other_list),
        15 => Command::Copy(list, other_list),
        16..=18 => Command::Balance(list, other_list, value),
        19..=22 => Command::ReadLists,
        23 | 24 => Command::AddMember(set, draw(MEMBERS)),
        25 => Command::MoveMember(set, other_set, draw(MEMBERS)),
        26 => Command::Union(set, other_set),
        _ => Command::StoreDifference(set, other_set),
    }
}
