"""Compares fixed scripts and random ones. The random scripts run commands, or pass values to the Lua libraries."""
import hashlib
from random import Random
from typing import Callable

from both import Both

WRITTEN = r"""
return {1, 2.9, -2.9, 'a', true, false, {KEYS, ARGV}, nil, 3}
return {{ok = 'fine\nso'}, {err = 'MY own'}, {double = 1.5}, {map = {a = 1}}, {set = {a = true}}, {}}
return {redis.status_reply('A'), redis.error_reply('B c'), redis.error_reply('-D e'), redis.error_reply('word'), redis.error_reply()}
return redis.sha1hex('abc')
error('mine')
error({err = 'MY own'})
local a = nil + 1
return missing
x = 1
redis.call = nil
return (
redis.call('nothing')
redis.call('get')
redis.call()
redis.call('get', {})
redis.call('multi')
redis.call('subscribe', 'a')
redis.call('eval', 'return 1', 0)
redis.call('set', 'kept', 1) redis.call('lpush', 'kept', 1)
return {redis.call('get', 'kept'), redis.call('keys', 'ke*'), redis.call('scan', 0, 'match', 'kep?', 'type', 'string')}
return {pcall(redis.call, 'lpush', 'kept', 1)}
return {xpcall(function() error('a') end, function(e) return e .. 'b' end)}
return {redis.pcall('lpush', 'kept', 1).err, redis.call('ping').ok, #redis.call('time'), redis.call('dbsize')}
redis.call('set', 'e', 1, 'ex', 100) return {redis.call('ttl', 'e')}
redis.call('rpush', 'numbers', 0.5, 1e15, 1e16, 0.1 + 0.2, 2^53, -3, 1/0) return redis.call('lrange', 'numbers', 0, -1)
redis.setresp(3) return {true, false, redis.call('get', 'none') == nil}
return {redis.replicate_commands(), redis.REPL_ALL, redis.LOG_WARNING, _VERSION, math.random(1), coroutine.wrap(select)('#', 1)}
return cjson.encode(cjson.decode(' [1e2, -0.5, "\\u00e4\\ud83d\\ude00\\/\\n", null, {}, [], {"a": [true]}] '))
return {cjson.encode({[3] = 1}), cjson.encode({[1.5] = 1}), cjson.decode('null') == cjson.null, (pcall(cjson.encode, {[99] = 1}))}
local t = {} for i, s in ipairs({'', '[1,]', '{"a"}', '{"a":1,}', '"\\x"', '"\\ud83d"', '1 2', 'nul'}) do t[i] = pcall(cjson.decode, s) end return t
local p = cmsgpack.pack(1, 'b', 3) return {{cmsgpack.unpack(p)}, {cmsgpack.unpack_one(p, 1)}, {cmsgpack.unpack_limit(p, 2, 1)}}
local t = {} for i = 1, 70000 do t[i] = i end return {redis.sha1hex(cmsgpack.pack(t)), #cmsgpack.unpack(cmsgpack.pack(t))}
local t = {} t[1] = t return cmsgpack.pack(t)
local p = struct.pack('dLc0s', 5, 3, 'abc', 'de') return {p, struct.unpack('dLc0s', p)}
return {string.gsub('a b', '%a', '%0%0'), ('a.b'):find('.', 1, true), ('k=v'):match('(.)=(.)')}
""".strip().split("\n") + [
    "#!lua flags=no-writes\nredis.call('set', 'a', 1)", "#!lua\nerror('second line')", "#!js\n", "#!lua flags=x\n", "",
]
CALLS = """get K|set K V|incr K|del K|append K V|exists K K|rpush K V V|lpop K|lrange K 0 -1|hset K f V|hgetall K|hmget K f g|sadd K m\
|smembers K|zadd K 1.5 V|zscore K V|zrange K 0 -1 withscores|zpopmin K|type K|rename K K|xadd K 1-* f V|xread streams K 0""".split("|")
NUMBERS = "0 1 -1 -32 -33 127 128 -128 -129 255 256 65535 65536 -32769 2^31 -2^31-1 2^32 2^40+1".split()


def value(random: Random, depth: int = 2) -> str:
    if depth == 0 or random.random() < 0.4:
        text = "".join(f"\\{random.randrange(256)}" for _ in range(random.choice([0, 3, 31, 32, 256])))
        return random.choice([random.choice(NUMBERS), repr(random.uniform(-9, 9) ** 21), "0.5", "true", "false", f"'{text}'"])
    inside = [value(random, depth - 1) for _ in range(random.choice([0, 1, 2, 16]))]
    return "{" + random.choice([", ".join(inside), ", ".join(f"k{place} = {it}" for place, it in enumerate(inside))]) + "}"


def script(random: Random) -> str:
    def call() -> str:
        choices = {"K": ["KEYS[1]", "'b'", "'c'"], "V": ["ARGV[1]", "7", "#t"]}
        words = [random.choice(choices.get(word, [f"'{word}'"])) for word in random.choice(CALLS).split()]
        return f"t[#t + 1] = redis.{random.choice(['call', 'pcall', 'pcall'])}({', '.join(words)})"

    two = ", ".join(random.choices(NUMBERS, k=2))
    form = random.choice(["", ">", "<!4", "!"]) + "x".join(random.choices("b B h H i I i2 l f d".split(), k=2))
    return random.choice(
        [f"redis.setresp({version}) local t = {{}} {call()} if t[1] then {call()} end {call()} return t" for version in (2, 2, 3)]
        + [
            f"local j = cjson.encode({value(random)}) return {{j, cjson.encode(cjson.decode(j))}}",
            f"local p = cmsgpack.pack({value(random)}) return {{p, cjson.encode(cmsgpack.unpack(p))}}",
            f"local p = struct.pack('{form}', {two}) return {{p, struct.size('{form}'), struct.unpack('{form}', p)}}",
            f"local n = bit.{random.choice('tobit bnot bswap band bor bxor lshift rshift arshift rol ror'.split())}({two}) "
            f"return {{n, bit.tohex(n, {random.randint(-9, 9)})}}",
        ]
    )


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    both = connect()
    both.ask("flushdb")
    for source in WRITTEN:
        both.ask("eval", source, 1, "a", "x")
    source = "return(redis.call('incr',KEYS[1]))"
    digest = hashlib.sha1(source.encode()).hexdigest()
    call = f"evalsha {digest} 1 n"
    for line in (
        f"script flush|{call}|script load {source}|script exists {digest} x|{call.upper()}|evalsha_ro {digest} 1 n|script kill"
        f"|eval_ro {source} 1 n|eval {source} 2 n|eval {source} -1|script load (|multi|{call}|incr n|{call}|evalsha none 0|hscan h 0 match x|exec"
        f"|watch n|{call}|multi|{call}|exec|get n"
    ).split("|"):
        both.ask(*line.split())
    for _ in range(rounds // 2):
        both.ask("eval", script(random), 1, "a", "x")
