"""Random commands on two streams. Ids are explicit, and times are excluded from the comparison."""
from functools import partial
from random import Random
from typing import Any, Callable

from both import Both, choose, read as read_reply

OWN = {b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"seen-time"}
# Redis 7.0 lacks these or miscounts them after a removal. The slave's redis_newer.rs compares the counts with Redis 8.
NEWER = {b"inactive", b"active-time", b"entries-read", b"lag"}
ROUNDS_PER_STREAM = 200


def timeless(answer: Any) -> Any:
    if not isinstance(answer, list):
        return answer
    is_pending = len(answer) in (4, 5) and isinstance(answer[1], bytes) and all(str(part)[0] == ":" for part in answer[-2:])
    if is_pending:
        return answer[:-2] + answer[-1:]
    is_newer = [isinstance(part, bytes) and part in NEWER for part in answer]
    answer = [part for part, is_name, is_value in zip(answer, is_newer, [False] + is_newer) if not (is_name or is_value)]
    return [timeless(part) for name, part in zip([None] + answer, answer) if not (isinstance(name, bytes) and name in OWN)]


def command(random: Random, step: int) -> str:
    one = partial(choose, random)

    def at() -> str:
        return f"{random.randint(max(0, step // 8 - 6), step // 8 + 1)}{one('|-0|-0|-1|-2')}"

    key, group, consumer, count = one("s|s|s|t"), one("g|g|h"), one("a|b"), one("||count 1|count 3|count 0")
    start, end, read = one(f"-|{at()}|({at()}"), one(f"+|{at()}|({at()}"), one("|||entriesread 2")
    trim = one(f"maxlen 9|maxlen = 4|maxlen 0|minid {at()}|maxlen ~ 3|maxlen -1|maxlen 3 limit 1")
    return random.choice(
        [f"xadd {key} {step // 8 + 1}-* f {step}"] * 6
        + [f"xreadgroup group {group} {consumer} {count} {one('|||noack')} streams {key} {one(f'>|>|0|{at()}')}"] * 4
        + [
            f"xadd {key} {one(f'nomkstream|{trim}')} {at()} f v {one('|g w|odd')}",
            one(f"xtrim {key} {trim}|xlen {key}|type {key}|copy s t replace|object encoding {key}|get {key}"),
            f"xdel {key} {at()} {at()}",
            f"xrange {key} {start} {end} {count}",
            f"xrevrange {key} {end} {start} {count}",
            f"xread {count} streams s t {at()} {one(f'$|{at()}|bad')}",
            f"xgroup create {key} {group} {one(f'$|0|{at()}')} {one('|mkstream')} {read}",
            "xgroup " + one(f"setid {key} {group} {at()} {read}|destroy {key} h|{one('create|del')}consumer {key} {group} {consumer}"),
            f"xack {key} {group} {at()} {at()}",
            f"xpending {key} {group} {one(f'|{start} {end} 5|- + 9 {consumer}|idle 9999999 - + 9')}",
            f"xclaim {key} {group} {consumer} {one('0|0|9999999')} {at()} {at()} {one(f'|force|justid|retrycount 7|lastid {at()}')}",
            f"xautoclaim {key} {group} {consumer} {one('0|0|9999999')} {start} {count} {one('|justid')}",
            f"xsetid {key} {at()} {one('|entriesadded 1|entriesadded 99')}",
            "xinfo " + one(f"stream {key}|stream {key} full {count}|groups {key}|consumers {key} {group}"),
        ]
    )


def ask(both: Both, words: list[str]) -> bool:
    """Since Redis 7.2, a read or claim creates its consumer even without a result. This does that for Redis 7.0."""
    replies = []

    def keep(reply: Any) -> Any:
        replies.append(reply)
        return timeless(reply)

    is_same = both.ask(*words, by=keep)
    if words[0] in ("xreadgroup", "xclaim", "xautoclaim") and str(replies[1])[0] != "-":
        redis, key = both.streams[1], words[-2 if words[0] == "xreadgroup" else 1]
        redis.write(f"xgroup createconsumer {key} {words[2]} {words[3]}\r\n".encode())
        redis.flush()
        read_reply(redis)
    return is_same


def compare_counters(both: Both) -> None:
    """Covers the cases of entries-read and lag on which all releases agree. XINFO CONSUMERS starts the newer rules."""
    lines = ["flushdb", "xgroup create s g 0 mkstream", "xinfo consumers s g"] + [f"xadd s {at} f v" for at in range(1, 7)]
    take = "xreadgroup group g a count 1 streams s >"
    lines += [take, "xgroup create s h 3 entriesread 2", "xgroup setid s g 2", take, "xgroup setid s g 2 entriesread 2", take]
    for line in lines + ["xsetid s 6 entriesadded 99", "xdel s 5", take, take]:
        both.ask(*line.split())
        both.ask("xinfo", "groups", "s")


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    both, waiting = connect(), connect()
    compare_counters(both)
    for _ in range(rounds // ROUNDS_PER_STREAM):
        both.ask("flushdb")
        all(ask(both, command(random, step).split()) for step in range(ROUNDS_PER_STREAM))
    both.ask("eval", "for id = 1, 350 do redis.call('xadd', 'long', 'maxlen', '~', 120, id, 'f', 'v') end", 0)
    both.ask("xlen", "long")
    both.ask("xgroup", "create", "long", "g", "$")
    for number, wait in [(400, "xreadgroup group g a block {} streams long >"), (401, "xread block {} streams long 400")]:
        waiting.ask(*wait.format(20).split())
        waiting.send(*wait.format(0).split())
        both.ask("xadd", "long", number, "f", "v")
        waiting.compare()
