//! Defines and parses the HyperLogLog commands.

use dkc_kv::operation::HyperLogLogAct::*;

use super::on;
use super::row::*;

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("hyperloglog", [
    row("pfadd", -2, Grows, PerItem, Settings, one(INSERT), HYPERLOGLOG | FAST,
        |words| on(words.next()?, Add(words.rest()))),
    row("pfcount", -2, Reads, PerItem, Settings, all(READ, READ), HYPERLOGLOG | SLOW,
        |words| on(words.next()?, Count(words.rest()))),
    row("pfmerge", -2, Grows, PerItem, Settings, all(READ_INSERT, READ), HYPERLOGLOG | SLOW,
        |words| on(words.next()?, Merge(words.rest()))),
]);
