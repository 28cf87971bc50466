//! Runs every command that touches data against small and large collections, and compares the growth of its
//! cost with the complexity that its row declares. The cases are in `commands.txt`. A command
//! without a case there is measured with its examples.
//!
//! `DKC_COST_ELEMENTS=1000000` compares a thousand elements with a million. `--nocapture` shows every cost.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use dkc_resp::{Access, CommandInfo, Complexity};

use super::super::examples::examples_with_keys;
use super::*;

const CASES: &str = include_str!("commands.txt");
const SMALL: usize = 1_000;
const LARGE: usize = 100_000;
/// Linear commands run against this size instead of `LARGE`, because each would take seconds there.
const MEDIUM: usize = 5_000;
/// The cost of a command that does not depend on the size may grow by this factor, because trees get deeper.
const GROWTH_MAX: u64 = 3;
const RANDOM_DRAWS: usize = 31;

const LIBRARY: &str = "#!lua name=library\\n\
    redis.register_function('pop', function(keys) return redis.call('zpopmax', keys[1]) end) \
    redis.register_function{function_name='last', flags={'no-writes'}, \
    callback=function(keys) return redis.call('zrange', keys[1], -1, -1) end}";

/// One line of `commands.txt`.
struct Case {
    line: &'static str,
    marks: Vec<&'static str>,
    commands: Vec<&'static str>,
    /// The row of the last command, which is the measured one.
    row: &'static CommandInfo,
}

impl Case {
    fn all() -> Vec<Case> {
        static DERIVED: LazyLock<Vec<String>> = LazyLock::new(|| {
            let listed = BTreeSet::from_iter(Case::listed().map(|case| case.row.name));
            let others = dkc_resp::rows().filter(|row| touches_data(row) && !listed.contains(row.name));
            others.flat_map(|row| examples_with_keys(row.name, "k{#mid}")).collect()
        });
        Case::listed().chain(DERIVED.iter().map(|line| Case::parse(line))).collect()
    }

    fn listed() -> impl Iterator<Item = Case> {
        CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Case::parse)
    }

    fn parse(line: &'static str) -> Case {
        let mut marks = Vec::from_iter(line.split(": "));
        let commands = Vec::from_iter(marks.pop().unwrap().split("; "));
        let args = Vec::from_iter(commands[commands.len() - 1].split(' ').map(bytes::Bytes::from));
        let row =
            dkc_resp::find_whole(dkc_resp::whole_name(&args)).unwrap_or_else(|| panic!("unknown: {line}"));
        for mark in &marks {
            let is_allowed = match *mark {
                "linear" => row.complexity == Complexity::Distance,
                other => ["bounded", "nothing", "refused"].contains(&other),
            };
            assert!(is_allowed, "the mark {mark} is not allowed: {line}");
        }
        Case { line, marks, commands, row }
    }

    fn has(&self, mark: &str) -> bool {
        self.marks.contains(&mark)
    }

    fn is_linear(&self) -> bool {
        use Complexity::*;
        match self.row.complexity {
            Linear | Quadratic => !self.has("bounded"),
            Distance => self.has("linear"),
            Constant | PerItem | Logarithmic | SmallestInput | ServerState | Delegated => false,
        }
    }

    /// Returns the cost of the last command, or the reason why the case does not test what it should.
    async fn run(&self, database: &mut Database, size: usize) -> Result<Cost, String> {
        // The cost of a random choice depends on the chosen elements, so such a case reports its worst
        // draw. A median would not be stable, because the draws of `RANDOMKEY` are either cheap or expensive.
        let is_random = ["rand", "spop"].iter().any(|word| self.line.contains(word));
        let mut costs = Vec::new();
        for _ in 0..if is_random { RANDOM_DRAWS } else { 1 } {
            costs.push(self.run_once(database, size).await?);
        }
        Ok(costs.into_iter().max_by_key(|cost| cost.bytes_read).unwrap())
    }

    async fn run_once(&self, database: &mut Database, size: usize) -> Result<Cost, String> {
        let (mut answer, mut cost) = (RespReply::Text(Vec::new()), Cost::default());
        for command in &self.commands {
            let mut command = with_positions(command, size);
            if command.contains("LAST") {
                command = command.replace("LAST", &quoted_first_string(&answer));
            }
            (answer, cost) = database.measure(&command).await;
        }
        database.run("unwatch").await;
        let has_effect = match self.row.access {
            Access::Writes | Access::Grows if cost.data_rows_written > 0 => true,
            // These write only with the option `STORE`, or when they deliver new entries.
            Access::Writes | Access::Grows => matches!(&answer, RespReply::All(_, all) if !all.is_empty()),
            _ => {
                !matches!(&answer, RespReply::Line(line) if line.ends_with("-1"))
                    && !matches!(&answer, RespReply::All(_, all) if all.is_empty())
            }
        };
        let is_expected = is_error(&answer) == self.has("refused")
            && (has_effect || self.has("nothing") || self.has("refused"));
        if is_expected {
            Ok(cost)
        } else {
            Err(format!("with {size} elements: {:.200}", format!("{answer:?}")))
        }
    }
}

fn touches_data(row: &CommandInfo) -> bool {
    // Libraries of functions are settings. They are stored apart from the keys.
    row.access != Access::NoData && !row.name.starts_with("function|")
}

/// Replaces `{mid+9}`, `{#n-1}` and the like.
fn with_positions(command: &str, size: usize) -> String {
    let mut pieces = command.split('{');
    let mut text = pieces.next().unwrap().to_owned();
    for piece in pieces {
        let (position, rest) = piece.split_once('}').unwrap();
        let (width, position) = position.strip_prefix('#').map_or((0, position), |position| (7, position));
        let (base, offset) =
            position.strip_prefix("mid").map_or((size, &position[1..]), |rest| (size / 2, rest));
        let offset = if offset.is_empty() { 0 } else { offset.parse().unwrap() };
        text += &format!("{:0width$}{rest}", base.checked_add_signed(offset).unwrap());
    }
    text
}

fn quoted_first_string(answer: &RespReply) -> String {
    match answer {
        RespReply::Text(text) => {
            format!("\"{}\"", String::from_iter(text.iter().map(|byte| format!("\\x{byte:02x}"))))
        }
        RespReply::All(_, all) => quoted_first_string(&all[0]),
        RespReply::Line(line) => panic!("no string in {line}"),
    }
}

/// Each thousand places form a grid of 35 km. The first grid is at 10°, 10°, and the others surround it.
fn place(number: usize) -> String {
    let (grid, cell) = (number / 1000, number % 1000);
    let degrees = |grid: usize, cell: usize| ((grid + 16) % 32) as f64 * 2.0 - 22.0 + cell as f64 / 100.0;
    format!("{:.2} {:.2}", degrees(grid % 32, cell % 32), degrees(grid / 32, cell / 32))
}

/// A database with `size` strings, and with collections of `size` elements named `m0000000` and so on:
///
/// - `h` and `expiring` are hashes. Every field of `expiring` has an expiry time.
/// - `s` is a set and `l` is a list.
/// - `z`, `lex` and `geo` are sorted sets. The scores of `z` are the positions, and those of `lex` are 0.
/// - `x` is a stream with the ids `0-1`, `1-1` and so on. In the group `busy` all entries are pending: the
///   last three for the consumer `few` and the others for `many`. The group `behind` is in the middle.
///
/// The collections named `small-…` have three elements.
async fn database_of(size: usize) -> Database {
    let mut database = Database::start().await;
    for first in (0..size).step_by(LOAD_STEP) {
        let numbers = first..first + LOAD_STEP;
        let each = |element: fn(usize) -> String| Vec::from_iter(numbers.clone().map(element)).join(" ");
        let (members, pairs) = (each(|at| format!("m{at:07}")), each(|at| format!("m{at:07} {at}")));
        let commands = [
            format!("mset {}", each(|at| format!("k{at:07} {at}"))),
            format!("hset h {pairs}"),
            format!("hset expiring {pairs}"),
            format!("hexpireat expiring {} fields {LOAD_STEP} {members}", 9_000_000_000 + first),
            format!("sadd s {members}"),
            format!("rpush l {members}"),
            format!("zadd z {}", each(|at| format!("{at} m{at:07}"))),
            format!("zadd lex {}", each(|at| format!("0 m{at:07}"))),
            format!("geoadd geo {}", each(|at| format!("{} m{at:07}", place(at)))),
        ];
        database.run_together(commands).await;
        database.run_together(numbers.map(|at| format!("xadd x {at}-1 f v"))).await;
        if first == 0 {
            database.run("xgroup create x busy 0").await;
        }
        let count = if first + LOAD_STEP < size { LOAD_STEP } else { LOAD_STEP - 3 };
        database.run(&format!("xreadgroup group busy many count {count} streams x >")).await;
    }
    for command in [
        "xreadgroup group busy few streams x >",
        &format!("xgroup create x behind {}", size / 2),
        "hset small-h a 1 b 2 c 3",
        "rpush small-l 0000001 0000500 0000999",
        "sadd small-s m0000001 m0000999 other",
        "zadd small-z 1 m0000001 2 m0000999 3 other",
        "set volatile v ex 1000",
        "pfadd counter a b c",
        &format!("function load \"{LIBRARY}\""),
    ] {
        database.run(command).await;
    }
    database.store.freeze().await;
    database
}

#[test]
fn every_data_command_has_a_cost_test_case() {
    let covered = BTreeSet::from_iter(Case::all().iter().map(|case| case.row.name));
    let names = dkc_resp::rows().filter(|row| touches_data(row)).map(|row| row.name);
    let missing = Vec::from_iter(names.filter(|name| !covered.contains(name)));
    assert!(missing.is_empty(), "add cases to commands.txt for {missing:?}");
}

#[tokio::test]
async fn no_command_grows_faster_than_in_redis() {
    let large_size = size_from("DKC_COST_ELEMENTS", LARGE);
    let (mut small, mut medium) = (database_of(SMALL).await, database_of(MEDIUM).await);
    let mut large = database_of(large_size).await;
    let mut failures = Vec::new();
    for case in Case::all() {
        let (larger, size, factor) = if case.is_linear() {
            (&mut medium, MEDIUM, GROWTH_MAX * (MEDIUM / SMALL) as u64)
        } else {
            (&mut large, large_size, GROWTH_MAX)
        };
        let failure = match (case.run(&mut small, SMALL).await, case.run(larger, size).await) {
            (Ok(base), Ok(cost)) => {
                println!("{}: {base} -> {cost}", case.line);
                excess(base, cost, factor)
            }
            (Err(reason), _) | (_, Err(reason)) => Some(reason),
        };
        failures.extend(failure.map(|reason| format!("{} ({:?}): {reason}", case.line, case.row.complexity)));
    }
    assert!(failures.is_empty(), "{} cases failed:\n{}", failures.len(), failures.join("\n"));
}

/// The commands that take a log entry even if they change nothing.
const ALWAYS_LOGGED: &str = "copy flushall flushdb georadius georadiusbymember geosearchstore lset \
    publish rename sdiffstore sinterstore sort spublish sunionstore xackdel xautoclaim \
    xclaim xdelex xgroup|delconsumer xgroup|destroy xgroup|setid xinfo|consumers xreadgroup xsetid \
    zdiffstore zinterstore zrangestore zunionstore";
/// These commands change several databases.
const SEVERAL_ENTRIES: &str = "flushall move";

/// Runs each case against its data, and each example against keys that do not exist.
#[tokio::test]
async fn a_command_takes_one_log_entry_if_it_has_an_effect_and_otherwise_none() {
    let (mut filled, mut empty) = (database_of(SMALL).await, Database::start().await);
    // The first write of a session always takes an entry. So does the first use of each storage format.
    empty.run("delex absent ifeq value").await;
    empty.store.freeze().await;
    let mut costs = Vec::new();
    for case in Case::all() {
        costs.push((case.row, case.run(&mut filled, SMALL).await.unwrap()));
    }
    for row in dkc_resp::rows().filter(|row| touches_data(row) && row.group != "transactions") {
        for line in examples_with_keys(row.name, "absent").into_iter().filter(|line| !line.starts_with('b')) {
            let (_, cost) = empty.measure(&line).await;
            costs.push((row, cost));
        }
    }
    let (mut logged, mut several) = (BTreeSet::new(), BTreeSet::new());
    for (row, cost) in costs {
        if cost.entries > 1 {
            several.insert(row.name);
        }
        if cost.entries > 0 && cost.data_rows_written == 0 {
            logged.insert(row.name);
        }
    }
    assert_eq!(logged, ALWAYS_LOGGED.split(' ').collect());
    assert_eq!(several, SEVERAL_ENTRIES.split(' ').collect());
}
