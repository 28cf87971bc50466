//! The keys of a command and what it does with each, in the flags of `COMMAND GETKEYSANDFLAGS`. Rights go
//! by them.

use bytes::Bytes;

use super::Request;
use crate::kv::operation::{Act, SetAnswer, SortedSetAct, StringAct};

const READS: &str = "RO access";
const REPLACES: &str = "OW update";
const TAKES: &str = "RW access delete";
const COUNTS: &str = "RW access update";

/// Commands, the flags of the key that they are routed by, and those of their other keys. Any other command
/// reads, or updates what it does not tell.
const FLAGS: [(&str, &str, &str); 15] = [
    (
        "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer",
        "RW insert",
        "",
    ),
    (
        "bitop sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore",
        REPLACES,
        READS,
    ),
    ("blmove brpoplpush lmove rpoplpush smove", TAKES, "RW insert"),
    (
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel lmpop lpop rpop spop zmpop zpopmax zpopmin",
        TAKES,
        TAKES,
    ),
    ("copy georadius georadiusbymember geosearchstore sort", READS, REPLACES),
    (
        "decr decrby eval evalsha fcall getex getset hincrby hincrbyfloat incr incrby incrbyfloat setbit \
         zincrby",
        COUNTS,
        COUNTS,
    ),
    ("del unlink", "RM delete", "RM delete"),
    (
        "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime \
         object|refcount scard sismember strlen touch type watch xlen zcard",
        "RO",
        "RO",
    ),
    (
        "hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim zrem zremrangebylex \
         zremrangebyrank zremrangebyscore",
        "RW delete",
        "",
    ),
    ("mset psetex restore set setex", REPLACES, REPLACES),
    ("msetnx setnx", "OW insert", "OW insert"),
    ("pfmerge", "RW access insert", READS),
    ("rename", TAKES, REPLACES),
    ("renamenx", TAKES, "OW insert"),
    ("xinfo|consumers xpending xreadgroup", READS, READS),
];

/// As often as the command names them. `name` has its subcommand.
pub fn key_uses<'r>(name: &str, request: &'r Request) -> Vec<(&'r Bytes, &'static str)> {
    let act = request.operation().map(|operation| &operation.act);
    let keys: Vec<&Bytes> = match (request, request.operation()) {
        (Request::Watch { keys }, _) => keys.iter().collect(),
        (Request::Script { script, .. }, _) => script.keys.iter().collect(),
        (_, Some(operation)) if !matches!(act, Some(Act::Publish(_))) => {
            // The first source is the operation's key, too.
            let is_twice = matches!(act, Some(Act::SortedSet(SortedSetAct::Merged { .. })));
            operation.keys().skip(usize::from(is_twice)).collect()
        }
        _ => return Vec::new(),
    };
    let (first, others) =
        match (act, FLAGS.iter().find(|(names, ..)| names.split(' ').any(|known| known == name))) {
            (
                Some(Act::String(
                    StringAct::Set { answer: SetAnswer::Old, .. } | StringAct::BitFields { .. },
                )),
                _,
            ) if request.is_write() => (COUNTS, ""),
            (_, Some((_, first, others))) => (*first, *others),
            _ if request.is_write() => ("RW update", "RW update"),
            _ => (READS, READS),
        };
    let mut all: Vec<_> =
        keys.into_iter().zip([first].into_iter().chain(std::iter::repeat(others))).collect();
    if name == "geosearchstore" {
        all.reverse();
    }
    all
}
