"""Applications that change many keys together, against a pair whose namespace has a {tag}: exits with 0 if they work as with Redis."""
import sys

import kombu
import redis
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

port = int(sys.argv[1])
client = redis.Redis(port=port)

# `pipeline()` uses a transaction, and caches use one to store several values.
with client.pipeline() as pipe:
    assert pipe.set("a", 1, ex=60).set("b", 2, ex=60).incr("c").execute() == [True, True, 1]
with client.pipeline() as pipe:
    pipe.watch("a", "c")
    client.set("c", 5)
    pipe.multi()
    pipe.set("b", 3)
    try:
        pipe.execute()
        raise AssertionError("a watched key has changed")
    except redis.WatchError:
        pass
assert client.mget("a", "b", "c") == [b"1", b"2", b"5"]

# Commands with keys that have nothing in common.
assert client.msetnx({"x": 1, "a": 2}) == 0 and client.get("x") is None
assert client.sadd("s", 1, 2, 3) == 3 and client.sadd("t", 2, 3, 4) == 3
assert client.sinterstore("u", "s", "t") == 2 and client.smove("s", "t", 1) and client.rename("t", "v")
assert client.rpush("second", "job") == 1 and client.blpop(["first", "second"], 1) == (b"second", b"job")

# Use more keys in one slot than a slave scans in one step.
for first in range(0, 70000, 5000):
    client.mset({f"many:{number}": number for number in range(first, first + 5000)})
assert len(set(client.scan_iter(match="many:*", count=1000))) == 70000

# Libraries that change several keys in one transaction.
with kombu.Connection(f"redis://127.0.0.1:{port}/0") as connection:
    queue = connection.SimpleQueue("work")
    queue.put({"task": 7})
    message = queue.get(timeout=10)
    assert message.payload == {"task": 7}
    message.ack()
    queue.close()
region = make_region().configure("dogpile.cache.redis", arguments={"port": port, "redis_expiration_time": 60})
region.set_multi({"one": 1, "two": {"three": 3}})
assert region.get_multi(["one", "two", "none"]) == [1, {"three": 3}, NO_VALUE]
region.delete_multi(["one", "two"])
assert region.get("one") is NO_VALUE

# The connection appears in the client list that monitoring tools read.
own = [line for line in client.client_list() if int(line["id"]) == client.client_id()]
assert [line["db"] for line in own if line["addr"].startswith("127.0.0.1:")] == ["0"]
