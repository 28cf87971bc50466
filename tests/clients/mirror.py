"""Writes to a Redis at random, and compares two servers through their commands.

    mirror.py write PORT SEED DATABASES     writes until standard input closes; prints a line after the first 3000
    mirror.py compare DATABASES PORT SOURCE...     exits with 0 if PORT has exactly the keys of the sources
"""
import random
import select
import sys

import redis

from waiting import TIMEOUT_S

# A word of one capital letter is a key of one type, N is a small number, and T is a time in the future.
WRITES = """set S N; incr C; incrbyfloat C 0.5; append S xyz; setrange S N x; setbit S N 1; getdel S; mset S N S N
set S N pxat T; getex S persist; rpush L N N; lpush L N; lpop L; rpop L 2; lmove L L left right; ltrim L 0 40
lrem L 1 N; sort L store L; hset H N N; hincrby H N 1; hdel H N; sadd M N N; spop M; srem M N; smove M M N
sunionstore M M M; zadd Z N N; zincrby Z 0.25 N; zpopmin Z; zremrangebyscore Z N N; zunionstore Z 2 Z Z
geoadd G N N N; pfadd P N N; pfmerge P P; xadd X * f N; xadd X maxlen ~ 20 * f N; xtrim X maxlen 30
xgroup create X g 0 mkstream; xreadgroup group g N count 2 streams X >; xautoclaim X g N 0 0 count 1
del L; unlink H; rename Z Z; copy M M replace; pexpireat H T; persist H; pexpire S 5; expire Z 100000
eval redis.call('incr',KEYS[1])redis.call('rpush',KEYS[2],'x') 2 C L"""


def connect(port: str, database: int) -> redis.Redis:
    client = redis.Redis(port=int(port), db=database, socket_timeout=TIMEOUT_S)
    client.response_callbacks.clear()
    return client


def write(port: str, seed: str, databases: str) -> None:
    chance = random.Random(seed)
    clients = [connect(port, database) for database in range(int(databases))]
    forms = [form.split() for form in WRITES.replace("\n", ";").split(";")]

    def filled(word: str, tag: int) -> object:
        if word in ("N", "T"):
            return chance.randrange(50) + (9_000_000_000_000 if word == "T" else 0)
        # Keys with a tag may be in different slots of dkc, and keys without one usually are.
        prefix = f"{{{tag}}}" if tag else ""
        return f"{prefix}{word}{chance.randrange(4)}" if word.isupper() and len(word) == 1 else word

    rounds = 0
    while not select.select([sys.stdin], [], [], 0.02 if rounds > 300 else 0)[0]:
        pipeline, tag = chance.choice(clients).pipeline(transaction=chance.random() < 0.3), chance.randrange(8)
        for _ in range(10):
            pipeline.execute_command(*(filled(word, tag) for word in chance.choice(forms)))
        try:
            pipeline.execute(raise_on_error=False)
        except redis.ResponseError:
            # A node of a Redis Cluster refuses transactions on the keys of other nodes.
            pass
        rounds += 1
        if rounds == 300:
            print("written", flush=True)


def content(client: redis.Redis, key: bytes) -> object:
    call = client.execute_command
    kind = call("type", key)
    if kind == b"string":
        value = call("get", key)
        return call("pfcount", key) if value.startswith(b"HYLL") else value
    if kind == b"stream":
        groups = [dict(zip(group[::2], group[1::2])) for group in call("xinfo", "groups", key)]
        pending = [[entry[:2] for entry in call("xpending", key, group[b"name"], "-", "+", 10**6)] for group in groups]
        return call("xrange", key, "-", "+"), [group[b"last-delivered-id"] for group in groups], pending
    if kind == b"hash":
        fields = call("hgetall", key)
        return dict(zip(fields[::2], fields[1::2]))
    if kind == b"zset":
        members = call("zrange", key, 0, -1, "withscores")
        return members[::2], list(map(float, members[1::2]))
    return sorted(call("smembers", key)) if kind == b"set" else call("lrange", key, 0, -1)


def everything(port: str, database: int) -> dict[bytes, object]:
    client = connect(port, database)
    keys = client.execute_command("keys", "*")
    return {key: (content(client, key), client.execute_command("pexpiretime", key)) for key in keys}


def compare(databases: str, port: str, *sources: str) -> None:
    for database in range(int(databases)):
        ours = everything(port, database)
        theirs = {key: value for source in sources for key, value in everything(source, database).items()}
        assert len(theirs) > 20, f"database {database} has only {len(theirs)} keys"
        for key in sorted(ours | theirs):
            assert ours.get(key) == theirs.get(key), f"{database} {key!r}: {ours.get(key)} != {theirs.get(key)}"


if sys.argv[1] == "write":
    write(*sys.argv[2:])
else:
    compare(*sys.argv[2:])
