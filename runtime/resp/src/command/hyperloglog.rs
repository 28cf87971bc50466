//! Defines and parses the HyperLogLog commands.

use dkc_kv::operation::HyperLogLogAct::*;

use super::on_key;
use super::row::*;

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("hyperloglog", [
    row("pfadd", -2, Grows, PerItem, Settings, one(INSERT), HYPERLOGLOG | FAST,
        |args| on_key(args.next()?, Add(args.rest()))),
    row("pfcount", -2, Reads, PerItem, Settings, all(READ, READ), HYPERLOGLOG | SLOW,
        |args| on_key(args.next()?, Count(args.rest()))),
    row("pfmerge", -2, Grows, PerItem, Settings, all(READ_INSERT, READ), HYPERLOGLOG | SLOW,
        |args| on_key(args.next()?, Merge(args.rest()))),
]);
