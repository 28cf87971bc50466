//! Lists valid calls of every command, for tests that walk the command table.

use bytes::Bytes;
use dkc_kv::operation::Content;
use dkc_kv::rdb;

/// At least one valid call of each command and subcommand that can succeed. Together, the calls of a command
/// include the form that does the most. Arguments that begin with `key` are keys, and no others are.
#[rustfmt::skip]
pub const EXAMPLES: &[&str] = &[
    "acl cat", "acl deluser u", "acl dryrun u get k", "acl genpass", "acl getuser u", "acl list", "acl log",
    "acl save", "acl setuser u on", "acl users", "acl whoami", "acl help",

    "auth u password", "echo text", "hello 2", "ping", "quit", "reset", "select 0", "discard", "exec",
    "multi", "unwatch", "watch key1 key2",

    "client getname", "client id", "client info", "client list", "client reply on", "client setname name",
    "client no-evict on", "client no-touch on", "client setinfo lib-name name", "client caching yes",
    "client getredir", "client kill id 999", "client pause 0", "client unpause", "client unblock 999",
    "client tracking off", "client trackinginfo", "client help",

    "asking", "readonly", "readwrite", "cluster info", "cluster keyslot k", "cluster myid",
    "cluster myshardid", "cluster nodes", "cluster shards", "cluster slots", "cluster help",

    "sentinel get-master-addr-by-name m", "sentinel master m", "sentinel masters", "sentinel myid",
    "sentinel replicas m", "sentinel sentinels m", "sentinel slaves m", "sentinel help",

    "command", "command count", "command list filterby pattern g*", "command info get", "command docs get",
    "command getkeys get k", "command getkeysandflags get k", "command help",

    "config get maxmemory", "config set maxmemory 0", "config resetstat", "config help", "dbsize",
    "flushall sync", "flushdb", "info", "lastsave", "monitor", "role", "time", "wait 0 1", "waitaof 0 0 1",

    "latency doctor", "latency histogram", "latency history event", "latency latest", "latency reset",
    "latency help", "memory usage key1 samples 5", "memory help", "slowlog get", "slowlog len",
    "slowlog reset", "slowlog help", "module list", "module help",

    "eval return 2 key1 key2 a", "eval_ro return 2 key1 key2 a", "evalsha ff 2 key1 key2 a",
    "evalsha_ro ff 2 key1 key2 a", "fcall f 2 key1 key2 a", "fcall_ro f 2 key1 key2 a", "script exists ff",
    "script flush async", "script load return", "script help",

    "function delete library", "function dump", "function flush", "function list", "function load code",
    "function restore payload", "function stats", "function help",

    "publish c m", "spublish c m", "subscribe c", "psubscribe c*", "ssubscribe c", "unsubscribe",
    "punsubscribe", "sunsubscribe", "pubsub channels c*", "pubsub numpat", "pubsub numsub c",
    "pubsub shardchannels", "pubsub shardnumsub c", "pubsub help",

    "move key1 1", "swapdb 0 0",
    "copy key1 key2 replace", "del key1 key2", "dump key1", "exists key1 key2", "expire key1 10 nx",
    "expireat key1 10", "expiretime key1", "keys *", "persist key1", "pexpire key1 10 gt",
    "pexpireat key1 10", "pexpiretime key1", "pttl key1", "randomkey", "rename key1 key2",
    "renamenx key1 key2", "restore key1 10 DUMP replace idletime 1", "restore key1 0 damaged",
    "scan 0 match * count 5 type set", "sort key1 limit 0 5 desc alpha", "sort key1 store key2",
    "sort_ro key1", "touch key1 key2", "ttl key1", "type key1", "unlink key1 key2", "object encoding key1",
    "object freq key1", "object idletime key1", "object refcount key1", "object help",

    "append key1 v", "decr key1", "decrby key1 2", "get key1", "getdel key1", "getex key1 ex 10",
    "getrange key1 0 -1", "getset key1 v", "incr key1", "incrby key1 2", "incrbyfloat key1 1.5",
    "lcs key1 key2 idx minmatchlen 2", "mget key1 key2", "mset key1 v key2 w", "msetnx key1 v key2 w",
    "psetex key1 10 v", "set key1 v nx ex 10", "set key1 v get", "setex key1 10 v", "setnx key1 v",
    "setrange key1 2 v", "strlen key1", "substr key1 0 -1", "set key1 v ifeq w get",
    "msetex 2 key1 v key2 w nx ex 10", "delifeq key1 value", "delex key1", "delex key1 ifne other",
    "set key1 value ifne other", "bitop diff key1 key2 key3",
    "digest key1",

    "bitcount key1 0 -1 bit", "bitfield key1 get u8 0", "bitfield key1 overflow sat incrby i8 #1 2",
    "bitfield_ro key1 get u8 0", "bitop and key1 key2 key3", "bitpos key1 1 0 -1", "getbit key1 7",
    "setbit key1 7 1", "pfadd key1 a", "pfcount key1 key2", "pfmerge key1 key2 key3",

    "blmove key1 key2 left right 1", "blmpop 1 2 key1 key2 left count 2", "blpop key1 key2 1",
    "brpop key1 key2 1", "brpoplpush key1 key2 1", "lindex key1 0", "linsert key1 before a b", "llen key1",
    "lmove key1 key2 left right", "lmpop 2 key1 key2 right", "lpop key1 2",
    "lpos key1 a rank 1 count 2 maxlen 3", "lpush key1 a", "lpushx key1 a", "lrange key1 0 -1",
    "lrem key1 1 a", "lset key1 0 a", "ltrim key1 0 1", "rpop key1", "rpoplpush key1 key2", "rpush key1 a",
    "rpushx key1 a",

    "hdel key1 f", "hexists key1 f", "hexpire key1 10 nx fields 1 f", "hexpireat key1 10 fields 1 f",
    "hexpiretime key1 fields 1 f", "hget key1 f", "hgetall key1", "hincrby key1 f 2",
    "hincrbyfloat key1 f 1.5", "hkeys key1", "hlen key1", "hmget key1 f g", "hmset key1 f v",
    "hpersist key1 fields 1 f", "hpexpire key1 10 fields 1 f", "hpexpireat key1 10 fields 1 f",
    "hpexpiretime key1 fields 1 f", "hpttl key1 fields 1 f", "hrandfield key1 2 withvalues",
    "hscan key1 0 match f*", "hset key1 f v", "hsetnx key1 f v", "hstrlen key1 f", "httl key1 fields 1 f",
    "hvals key1", "hscan key1 0 novalues", "hgetdel key1 fields 2 f g", "hgetex key1 ex 10 fields 1 f",
    "hsetex key1 fnx px 10 fields 1 f v",

    "sadd key1 a", "scard key1", "sdiff key1 key2", "sdiffstore key1 key2 key3", "sinter key1 key2",
    "sintercard 2 key1 key2 limit 1", "sinterstore key1 key2 key3", "sismember key1 a", "smembers key1",
    "smismember key1 a b", "smove key1 key2 a", "spop key1 2", "srandmember key1 -2", "srem key1 a",
    "sscan key1 0 count 5", "sunion key1 key2", "sunionstore key1 key2 key3",

    "bzmpop 1 2 key1 key2 min count 2", "bzpopmax key1 key2 1", "bzpopmin key1 key2 1", "zadd key1 gt ch 1 a",
    "zcard key1", "zcount key1 (1 2", "zdiff 2 key1 key2 withscores", "zdiffstore key1 2 key2 key3",
    "zincrby key1 1.5 a", "zinter 2 key1 key2 aggregate min", "zintercard 2 key1 key2 limit 1",
    "zinterstore key1 2 key2 key3", "zlexcount key1 - +", "zmpop 2 key1 key2 max", "zmscore key1 a b",
    "zpopmax key1 2", "zpopmin key1", "zrandmember key1 2 withscores",
    "zrange key1 2 1 byscore rev limit 0 1", "zrangebylex key1 [a (b", "zrangebyscore key1 1 2 withscores",
    "zrangestore key1 key2 0 -1", "zrank key1 a", "zrem key1 a", "zremrangebylex key1 - +",
    "zremrangebyrank key1 0 1", "zremrangebyscore key1 1 2", "zrevrange key1 0 -1", "zrevrangebylex key1 + -",
    "zrevrangebyscore key1 2 1", "zrevrank key1 a", "zscan key1 0", "zscore key1 a", "zunion 2 key1 key2",
    "zunionstore key1 2 key2 key3 weights 1 2", "zrank key1 a withscore",
    "zrevrank key1 a withscore",

    "geoadd key1 13 38 a", "geodist key1 a b km", "geohash key1 a", "geopos key1 a",
    "georadius key1 13 38 5 km store key2", "georadius_ro key1 13 38 5 km count 2 any",
    "georadiusbymember key1 a 5 km storedist key2", "georadiusbymember_ro key1 a 5 km withdist",
    "geosearch key1 frommember a bybox 1 2 km", "geosearchstore key1 key2 fromlonlat 13 38 byradius 5 km",

    "xackdel key1 g acked ids 2 1-1 2-1", "xdelex key1 delref ids 1 1-1",
    "xadd key1 acked maxlen 5 * f v", "xtrim key1 minid 2 delref",
    "xack key1 g 1-1", "xadd key1 maxlen ~ 5 limit 9 * f v", "xautoclaim key1 g c 10 0 count 2",
    "xclaim key1 g c 10 1-1 idle 5 retrycount 2", "xdel key1 1-1", "xlen key1", "xpending key1 g",
    "xpending key1 g idle 5 - + 9 c", "xrange key1 - + count 2",
    "xread count 2 block 1 streams key1 key2 0 $", "xreadgroup group g c streams key1 key2 > 0",
    "xrevrange key1 + -", "xsetid key1 5-5 entriesadded 3", "xtrim key1 minid 1-1",
    "xgroup create key1 g $ mkstream entriesread 1", "xgroup createconsumer key1 g c",
    "xgroup delconsumer key1 g c", "xgroup destroy key1 g", "xgroup setid key1 g 0", "xgroup help",
    "xinfo consumers key1 g", "xinfo groups key1", "xinfo stream key1 full count 2", "xinfo help",
    "xread streams key1 +",
];

/// Splits an example into words. The word `DUMP` becomes a valid payload for `RESTORE`.
pub fn words_of(example: &'static str) -> Vec<Bytes> {
    let word = |word: &'static str| match word {
        "DUMP" => rdb::encode(&Content::String("value".into())),
        word => Bytes::from(word),
    };
    example.split(' ').map(word).collect()
}
