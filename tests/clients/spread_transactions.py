"""Checks that other commands, limits and quotas treat a transaction across tablets as a whole.

    spread_transactions.py PLAIN LRU REFUSE     pairs of spread namespaces: without a quota, and two with 1 MB
"""
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Iterable

import redis

from waiting import TIMEOUT_S, wait_for

COMMANDS_MAX = 65_536
# These are enough keys to reach every tablet.
KEYS = [b"k%d" % number for number in range(16)]
VALUE = b"x" * 10_000
plain, lru, refuse = (redis.Redis(port=int(port), socket_timeout=TIMEOUT_S) for port in sys.argv[1:])


def transaction(client: redis.Redis, commands: Iterable[tuple]) -> list:
    pipe = client.pipeline()
    for command in commands:
        pipe.execute_command(*command)
    return pipe.execute()


def error_of(client: redis.Redis, commands: Iterable[tuple]) -> str:
    try:
        transaction(client, commands)
    except redis.ResponseError as error:
        return str(error)
    return ""


def namespace_commands() -> None:
    """The reply to EXEC can arrive before the other tablets have applied their parts."""
    for sees_all in 10 * [
        lambda: plain.dbsize() == len(KEYS),
        lambda: set(plain.keys()) == set(KEYS),
        lambda: set(plain.scan_iter()) == set(KEYS),
        lambda: plain.flushdb() and plain.exists(*KEYS) == 0,
    ]:
        transaction(plain, (("SET", key, 1) for key in KEYS))
        assert sees_all(), f"line {sees_all.__code__.co_firstlineno}"
        transaction(plain, (("DEL", key) for key in KEYS))
        assert plain.dbsize() == 0


def flushes() -> None:
    """A flush is atomic with its own transaction and with all others."""
    load = [("SET", key, 1) for key in KEYS]
    with ThreadPoolExecutor(1) as pool:
        for _ in range(15):
            loading = pool.submit(transaction, plain, load)
            assert plain.flushdb() and all(loading.result())
            assert plain.exists(*KEYS) in (0, len(KEYS))
        transaction(plain, load)
        reloads = pool.submit(lambda: [transaction(plain, [("FLUSHDB",), *load]) for _ in range(10)])
        while not reloads.done():
            assert transaction(plain, [("EXISTS", *KEYS)]) == [len(KEYS)]
        assert reloads.result() == 10 * [[True] * (1 + len(KEYS))]
    too_large = ("SETRANGE", KEYS[0], 64 << 20, "x")
    assert "Transaction discarded" in (error := error_of(plain, [("FLUSHDB",), too_large])), error
    assert transaction(plain, [("EXISTS", *KEYS), ("FLUSHDB",), ("EXISTS", *KEYS)]) == [len(KEYS), True, 0]


def one_time() -> None:
    """The servers give up the common time if they stall repeatedly, so most rounds must have it."""
    commands = [("SET", key, 1, "EX", 3600) for key in KEYS] + [("PEXPIRETIME", key) for key in KEYS]
    rounds = [set(transaction(plain, commands)[len(KEYS):]) for _ in range(5)]
    assert sum(len(times) == 1 for times in rounds) >= 3, rounds
    plain.delete(*KEYS)


def blocked_clients() -> None:
    with ThreadPoolExecutor(len(KEYS)) as pool:
        popped = pool.map(plain.blpop, ([key] for key in KEYS))
        wait_for(lambda: plain.info("clients")["blocked_clients"] == len(KEYS))
        transaction(plain, (("LPUSH", key, value) for value in ("first", "last") for key in KEYS))
        assert list(popped) == [(key, b"last") for key in KEYS]
    assert transaction(plain, (("LPOP", key, 9) for key in KEYS)) == [[b"first"]] * len(KEYS)


def waits_in_several_tablets() -> None:
    def blocked(call, *args):
        count = plain.info("clients")["blocked_clients"]
        result = pool.submit(call, *args)
        wait_for(lambda: plain.info("clients")["blocked_clients"] > count)
        return result

    plain.flushdb()
    with ThreadPoolExecutor(len(KEYS)) as pool:
        # Every tablet wakes the first client, which can use only one wake-up.
        pops = [blocked(plain.blpop, KEYS) for _ in KEYS]
        transaction(plain, (("RPUSH", key, key) for key in KEYS))
        assert {pop.result() for pop in pops} == {(key, key) for key in KEYS}
        for key in KEYS:
            # The push races with the timeout.
            pop = pool.submit(plain.blpop, KEYS, 0.002)
            plain.rpush(key, "job")
            assert (pop.result(), plain.lpop(key)) in [((key, b"job"), None), (None, b"job")]
        for key in KEYS:
            read = blocked(plain.xread, dict.fromkeys(KEYS, "$"), None, 0)
            entry = plain.xadd(key, {"f": "v"})
            assert read.result() == [[key, [(entry, {b"f": b"v"})]]]
    plain.flushdb()


def pipelined_commands() -> None:
    """Each command uses the result of its predecessor, which may be in another tablet."""
    pipe = plain.pipeline(transaction=False).rpush(KEYS[0], "a", "b")
    for source, target in zip(KEYS, KEYS[1:]):
        pipe.rename(source, target).llen(target)
    pipe.set("weight-a", 2).set("weight-b", 1).sort(KEYS[-1], by="weight-*").set("weight-b", 3)
    assert pipe.execute() == [2, *[True, 2] * (len(KEYS) - 1), True, True, [b"b", b"a"], True]

    script = "redis.call('PUBLISH', 'news', redis.call('GET', KEYS[1])) return redis.call('INCR', KEYS[2])"
    with plain.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
        commands = [("MSET", "a", 1, "b", 5), ("EVAL", script, 2, "a", "b"), ("EVAL", script, 2, "b", "a")]
        assert transaction(plain, commands) == [True, 6, 2]
        assert [subscriber.get_message(timeout=TIMEOUT_S)["data"] for _ in range(2)] == [b"1", b"6"]
    plain.flushdb()


def key_events() -> None:
    """A part runs twice, but reports its events once. An aborted transaction reports none."""
    plain.config_set("notify-keyspace-events", "KA")
    with plain.pubsub() as subscriber, plain.pipeline() as pipe:
        events = {b"__keyspace@0__:" + key: [] for key in KEYS}
        subscriber.subscribe(*events)
        messages = subscriber.listen()
        assert all(next(messages)["type"] == "subscribe" for _ in KEYS)
        pipe.watch(KEYS[0])
        transaction(plain, (("SET", key, 1) for key in KEYS))
        pipe.multi()
        for key in KEYS:
            pipe.incr(key)
        try:
            pipe.execute()
            raise AssertionError("a watched key has changed")
        except redis.WatchError:
            pass
        transaction(plain, (("DEL", key) for key in KEYS))
        for _ in range(2 * len(KEYS)):
            message = next(messages)
            events[message["channel"]].append(message["data"])
        assert all(names == [b"set", b"del"] for names in events.values()), events
    plain.config_set("notify-keyspace-events", "")


def command_limit() -> None:
    rounds = COMMANDS_MAX // len(KEYS)
    commands = [("INCR", key) for key in KEYS] * rounds
    assert transaction(plain, commands) == [number + 1 for number in range(rounds) for _ in KEYS]
    assert f"at most {COMMANDS_MAX} commands" in (error := error_of(plain, [*commands, commands[0]])), error
    assert plain.mget(KEYS) == [b"%d" % rounds] * len(KEYS)


def large_answers() -> None:
    """A part with answers above 64 KiB restarts its transaction. All answers together may have 32 MiB."""
    values = [key.ljust(100_000, b".") for key in KEYS]
    # Together, these values exceed 1 MiB.
    assert all(transaction(plain, [("SET", key, value) for key, value in zip(KEYS, values)]))
    reads, counters = [("GET", key) for key in KEYS], [b"{%s}runs" % key for key in KEYS]
    writes = [("INCR", counter) for counter in counters]
    assert transaction(plain, reads) == values
    assert transaction(plain, reads + writes) == values + [1] * len(KEYS)
    # These exceed the limit by less than any tablet's share, so only the sum of all parts is too large.
    too_many = 21 * reads
    for commands in too_many, writes + too_many:
        assert "the answer is too large" in (error := error_of(plain, commands)), error
    assert transaction(plain, writes) == [2] * len(KEYS)
    plain.delete(*KEYS, *counters)


def value_limit() -> None:
    """A command past a limit aborts the transaction, even if it is alone in its tablet."""
    plain.rpush("jobs", "job")
    for key in KEYS:
        commands = [("RPOP", "jobs"), ("SETRANGE", key, 64 << 20, "x")]
        for ordered in commands, commands[::-1]:
            assert "Transaction discarded" in (error := error_of(plain, ordered)), error
    assert plain.lpop("jobs") == b"job"


def eviction() -> None:
    def write(batch: int) -> None:
        keys = [f"{batch}:{number}" for number in range(5)]
        replies = transaction(lru, [("SET", key, VALUE) for key in keys] + [("STRLEN", key) for key in keys])
        assert replies == [True] * 5 + [len(VALUE)] * 5, replies

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(60)))
    wait_for(lambda: 50 < (kept := lru.dbsize()) <= 100 and lru.info()["evicted_keys"] + kept == 300)


def refusal() -> None:
    """Only one tablet has used its share. It refuses both as the deciding tablet and as another one."""
    assert any(error_of(refuse, [("SET", f"{{full}}{number}", VALUE)]) for number in range(200))
    free = next(key for key in KEYS if not error_of(refuse, [("SET", key, "old")]))
    commands = [("SET", free, "new"), ("SET", "{full}more", VALUE)]
    for ordered in commands, commands[::-1]:
        assert "has used its quota" in (error := error_of(refuse, ordered)), error
        assert refuse.mget(free, "{full}more") == [b"old", None]
    assert transaction(refuse, (("DEL", key) for key in (free, "{full}0", "{full}1"))) == [1, 1, 1]
    assert transaction(refuse, commands) == [True, True]
    for reload in [], commands:
        assert any(error_of(refuse, [("SET", f"{{full}}{number}", VALUE)]) for number in range(200))
        assert all(transaction(refuse, [("FLUSHDB",), *reload])) and refuse.dbsize() == len(reload)


namespace_commands()
flushes()
one_time()
blocked_clients()
waits_in_several_tablets()
pipelined_commands()
key_events()
command_limit()
large_answers()
value_limit()
eviction()
refusal()
