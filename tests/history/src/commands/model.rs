//! Defines the Redis commands of the workload, and their effects on a store without faults.

pub(super) const LISTS: usize = 3;
pub(super) const SETS: usize = 3;

/// The answer to a `RENAME` of an absent key, which is the only error that the workload provokes.
pub const NO_SUCH_KEY: &str = "ERR no such key";

const BALANCE: &str = "local short, long = KEYS[1], KEYS[2] \
    if redis.call('llen', short) > redis.call('llen', long) then short, long = long, short end \
    redis.call('rpush', short, ARGV[1]) \
    return {redis.call('lrange', short, 0, -1), long, redis.call('lindex', long, -1)}";
const READ_LISTS: &str = "local all = {} \
    for i, key in ipairs(KEYS) do all[i] = {key, redis.call('lrange', key, 0, -1)} end \
    return all";

/// The strings and numbers of a reply in their order, without its nesting and its nils.
pub type Answer = Vec<String>;

/// A command on the keys of one group. Lists and sets are numbered separately, and a source comes before its
/// destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Push(usize, u64),
    Range(usize),
    Move(usize, usize),
    BlockingMove(usize, usize),
    Pop(usize, usize),
    BlockingPop(usize, usize),
    Rename(usize, usize),
    Copy(usize, usize),
    /// A script that appends the value to the shorter list.
    Balance(usize, usize, u64),
    /// A script that reads all lists.
    ReadLists,
    AddMember(usize, u64),
    Members(usize),
    MoveMember(usize, usize, u64),
    Union(usize, usize),
    /// Stores the difference of two sets in the second.
    StoreDifference(usize, usize),
    Flush,
}

/// The values of a group's keys. A set is a bit mask of its members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    lists: [Vec<u64>; LISTS],
    sets: [u8; SETS],
}

fn list_key(group: u32, list: usize) -> String {
    format!("list{list}:{group}")
}

fn answer<T: ToString>(items: impl IntoIterator<Item = T>) -> Answer {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn members(set: u8) -> Answer {
    answer((0..u8::BITS).filter(|member| set & (1 << member) != 0))
}

fn pop_front(list: &mut Vec<u64>) -> Option<u64> {
    (!list.is_empty()).then(|| list.remove(0))
}

impl Command {
    /// The values of [`Command::kind`].
    pub const KINDS: [&'static str; 7] = [
        "single-key commands",
        "moves",
        "pops",
        "whole-value commands",
        "writing scripts",
        "reads of several keys",
        "flushes",
    ];

    /// Returns the name under which a test counts the command.
    pub fn kind(self) -> &'static str {
        use Command::*;
        let [single, moves, pops, whole_values, scripts, reads, flushes] = Command::KINDS;
        match self {
            Push(..) | Range(_) | AddMember(..) | Members(_) => single,
            Move(..) | BlockingMove(..) | MoveMember(..) => moves,
            Pop(..) | BlockingPop(..) => pops,
            Rename(..) | Copy(..) | StoreDifference(..) => whole_values,
            Balance(..) => scripts,
            ReadLists | Union(..) => reads,
            Flush => flushes,
        }
    }

    /// Returns the words that a Redis client sends. None contains a double quote or a line break.
    pub fn words(self, group: u32) -> Vec<String> {
        let (list, set) = (|list: usize| list_key(group, list), |set: usize| format!("set{set}:{group}"));
        let line = match self {
            Command::Push(key, value) => format!("rpush {} {value}", list(key)),
            Command::Range(key) => format!("lrange {} 0 -1", list(key)),
            Command::Move(from, to) => format!("lmove {} {} left right", list(from), list(to)),
            Command::BlockingMove(from, to) => format!("brpoplpush {} {} 0.1", list(from), list(to)),
            Command::Pop(first, second) => format!("lmpop 2 {} {} left", list(first), list(second)),
            Command::BlockingPop(first, second) => format!("blpop {} {} 0.1", list(first), list(second)),
            Command::Rename(from, to) => format!("rename {} {}", list(from), list(to)),
            Command::Copy(from, to) => format!("copy {} {} replace", list(from), list(to)),
            Command::Balance(first, second, value) => {
                return answer(["eval", BALANCE, "2", &list(first), &list(second), &value.to_string()]);
            }
            Command::ReadLists => {
                let call = answer(["eval", READ_LISTS, &LISTS.to_string()]);
                return call.into_iter().chain((0..LISTS).map(list)).collect();
            }
            Command::AddMember(key, member) => format!("sadd {} {member}", set(key)),
            Command::Members(key) => format!("smembers {}", set(key)),
            Command::MoveMember(from, to, member) => format!("smove {} {} {member}", set(from), set(to)),
            Command::Union(first, second) => format!("sunion {} {}", set(first), set(second)),
            Command::StoreDifference(from, to) => format!("sdiffstore {1} {0} {1}", set(from), set(to)),
            Command::Flush => "flushdb".to_owned(),
        };
        answer(line.split(' '))
    }

    /// Returns whether the order of the answer is arbitrary. The model sorts such an answer.
    pub(super) fn is_unordered(self) -> bool {
        matches!(self, Command::Members(_) | Command::Union(..))
    }

    pub(super) fn apply(self, group: u32, state: &mut State) -> Answer {
        let State { lists, sets } = state;
        let name = |list: usize| vec![list_key(group, list)];
        match self {
            Command::Push(key, value) => {
                lists[key].push(value);
                answer([lists[key].len()])
            }
            Command::Range(key) => answer(&lists[key]),
            Command::Move(from, to) => {
                answer(pop_front(&mut lists[from]).inspect(|value| lists[to].push(*value)))
            }
            Command::BlockingMove(from, to) => {
                answer(lists[from].pop().inspect(|value| lists[to].insert(0, *value)))
            }
            Command::Pop(first, second) | Command::BlockingPop(first, second) => {
                let key = if lists[first].is_empty() { second } else { first };
                pop_front(&mut lists[key]).map_or(Vec::new(), |value| [name(key), answer([value])].concat())
            }
            Command::Rename(from, _) if lists[from].is_empty() => answer([NO_SUCH_KEY]),
            Command::Rename(from, to) => {
                lists[to] = std::mem::take(&mut lists[from]);
                answer(["OK"])
            }
            Command::Copy(from, _) if lists[from].is_empty() => answer([0]),
            Command::Copy(from, to) => {
                lists[to] = lists[from].clone();
                answer([1])
            }
            Command::Balance(first, second, value) => {
                let is_first_longer = lists[first].len() > lists[second].len();
                let (short, long) = if is_first_longer { (second, first) } else { (first, second) };
                lists[short].push(value);
                [answer(&lists[short]), name(long), answer(lists[long].last())].concat()
            }
            Command::ReadLists => {
                (0..LISTS).flat_map(|key| [name(key), answer(&lists[key])].concat()).collect()
            }
            Command::AddMember(key, member) => {
                let is_new = sets[key] & (1 << member) == 0;
                sets[key] |= 1 << member;
                answer([u8::from(is_new)])
            }
            Command::Members(key) => members(sets[key]),
            Command::MoveMember(from, to, member) => {
                let moved: u8 = sets[from] & (1 << member);
                sets[from] &= !moved;
                sets[to] |= moved;
                answer([moved.count_ones()])
            }
            Command::Union(first, second) => members(sets[first] | sets[second]),
            Command::StoreDifference(from, to) => {
                sets[to] = sets[from] & !sets[to];
                answer([sets[to].count_ones()])
            }
            Command::Flush => {
                *state = State::default();
                answer(["OK"])
            }
        }
    }
}
