//! Which commands belong to which category: the facts of Redis 7.0's `ACL CAT`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::resp::command::subcommand_names;
use crate::resp::table::{COMMANDS, find};

/// In Redis's order.
pub const CATEGORIES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo \
    stream pubsub admin fast slow blocking dangerous connection transaction scripting";

/// Those that do not follow from a command's group.
const LISTED: [(&str, &str); 8] = [
    (
        "keyspace",
        "copy dbsize del dump exists expire expireat expiretime flushall flushdb keys move \
         object|encoding object|freq object|help object|idletime object|refcount persist pexpire \
         pexpireat pexpiretime pttl randomkey rename renamenx restore scan swapdb touch ttl type unlink",
    ),
    (
        "read",
        "bitcount bitfield_ro bitpos dbsize dump exists expiretime geodist geohash geopos georadius_ro \
         georadiusbymember_ro geosearch get getbit getrange hexists hexpiretime hget hgetall hkeys hlen \
         hmget hpexpiretime hpttl hrandfield hscan hstrlen httl hvals keys lcs lindex llen lpos lrange \
         memory|usage mget object|encoding object|freq object|idletime object|refcount pexpiretime \
         pfcount pttl randomkey scan scard sdiff sinter sintercard sismember smembers smismember sort_ro \
         srandmember sscan strlen substr sunion touch ttl type xinfo|consumers xinfo|groups xinfo|stream \
         xlen xpending xrange xread xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore \
         zrandmember zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore \
         zrevrank zscan zscore zunion",
    ),
    (
        "write",
        "append bitfield bitop blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin copy decr \
         decrby del expire expireat flushall flushdb function|delete function|flush function|load \
         function|restore geoadd georadius georadiusbymember geosearchstore getdel getex getset hdel \
         hexpire hexpireat hincrby hincrbyfloat hmset hpersist hpexpire hpexpireat hset hsetnx incr \
         incrby incrbyfloat linsert lmove lmpop lpop lpush lpushx lrem lset ltrim move mset msetnx \
         persist pexpire pexpireat pfadd pfmerge psetex rename renamenx restore rpop rpoplpush rpush \
         rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore smove sort spop srem \
         sunionstore swapdb unlink xack xadd xautoclaim xclaim xdel xgroup|create xgroup|createconsumer \
         xgroup|delconsumer xgroup|destroy xgroup|setid xreadgroup xsetid xtrim zadd zdiffstore zincrby \
         zinterstore zmpop zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank \
         zremrangebyscore zunionstore",
    ),
    (
        "admin",
        "acl|deluser acl|dryrun acl|getuser acl|list acl|log acl|save acl|setuser acl|users client|kill \
         client|list client|no-evict client|pause client|unblock client|unpause config|get \
         config|resetstat config|set lastsave latency|doctor latency|histogram latency|history \
         latency|latest latency|reset monitor role slowlog|get slowlog|len slowlog|reset",
    ),
    (
        "fast",
        "append auth bitfield_ro bzpopmax bzpopmin dbsize decr decrby discard echo exists expire expireat \
         expiretime get getbit getdel getex getset hdel hello hexists hexpire hexpireat hexpiretime hget \
         hincrby hincrbyfloat hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime hpttl hset \
         hsetnx hstrlen httl incr incrby incrbyfloat lastsave llen lpop lpush lpushx mget move multi \
         persist pexpire pexpireat pexpiretime pfadd ping pttl publish quit renamenx reset role rpop \
         rpush rpushx sadd scard select setnx sismember smismember smove spop spublish srem strlen swapdb \
         time touch ttl type unlink unwatch watch xack xadd xautoclaim xclaim xdel xlen xsetid zadd zcard \
         zcount zincrby zlexcount zmscore zpopmax zpopmin zrank zrem zrevrank zscore",
    ),
    ("blocking", "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin xread xreadgroup"),
    (
        "dangerous",
        "acl|deluser acl|dryrun acl|getuser acl|list acl|log acl|save acl|setuser acl|users client|kill \
         client|list client|no-evict client|pause client|unblock client|unpause config|get \
         config|resetstat config|set flushall flushdb info keys lastsave latency|doctor latency|histogram \
         latency|history latency|latest latency|reset monitor restore role slowlog|get slowlog|len \
         slowlog|reset sort sort_ro swapdb",
    ),
    (
        "connection",
        "auth client|caching client|getname client|getredir client|help client|id client|info client|kill \
         client|list client|no-evict client|no-touch client|pause client|reply client|setinfo \
         client|setname client|tracking client|trackinginfo client|unblock client|unpause command \
         command|count command|docs command|getkeys command|getkeysandflags command|help command|info \
         command|list echo hello ping quit reset select wait waitaof",
    ),
];

pub type Names = BTreeSet<&'static str>;

/// The command of a subcommand.
pub fn command_of(name: &str) -> &str {
    name.split('|').next().unwrap_or(name)
}

fn is_in(category: &str, name: &str) -> bool {
    let group = find(command_of(name)).map_or("", |command| command.group);
    // `XINFO` alone is no command.
    let is_bare = || subcommand_names().any(|whole| command_of(whole) == name);
    match (category, LISTED.iter().find(|(listed, _)| *listed == category)) {
        (_, Some((_, names))) => names.split(' ').any(|listed| listed == name),
        ("all", _) => true,
        ("slow", _) => !is_in("fast", name),
        ("set" | "sortedset" | "list", _) if name.starts_with("sort") => true,
        ("sortedset", _) => group == "sorted-set",
        ("transaction", _) => group == "transactions",
        _ => group == category && name != "pubsub|help" && !is_bare(),
    }
}

/// The commands and subcommands of a category, or of `all`.
pub fn commands_in(category: &str) -> Option<&'static Names> {
    static ALL: LazyLock<BTreeMap<&str, Names>> = LazyLock::new(|| {
        let names = || COMMANDS.iter().map(|command| command.name).chain(subcommand_names());
        let members = |category| (category, names().filter(|name| is_in(category, name)).collect());
        CATEGORIES.split(' ').chain(["all"]).map(members).collect()
    });
    ALL.get(category)
}
