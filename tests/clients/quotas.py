"""Writes several times their quota into three namespaces: exits with 0 if each does what its policy says.

    quotas.py KEPT LRU TTL REFUSE     ports of pairs: without a quota, memcached's with 2 MB, two of Redis with 1 MB
"""
import sys
import time

import pymemcache
import redis

from waiting import wait_for

VALUE = b"x" * 10_000
kept, _, ttl, refuse = (redis.Redis(port=int(port)) for port in sys.argv[1:])
cache = pymemcache.Client(("127.0.0.1", int(sys.argv[2])), default_noreply=False)


def fill(client: redis.Redis) -> int:
    for number in range(1000):
        try:
            client.set(f"fill-{number}", VALUE)
        except redis.ResponseError as error:
            assert "has used its quota" in str(error), error
            return number
    raise AssertionError("nothing is refused")


kept.mset({number: VALUE for number in range(300)})
hot = [f"hot-{number}" for number in range(10)]
cache.set_many(dict.fromkeys(hot, VALUE))
for number in range(800):
    assert cache.set(str(number), VALUE)
    if number % 10 == 0:
        assert len(cache.get_many(hot)) == len(hot), number
        time.sleep(0.02)
wait_for(lambda: 1_500_000 < cache.stats()[b"bytes"] <= 2_000_000)
wait_for(lambda: (stats := cache.stats())[b"evictions"] + stats[b"curr_items"] == 810)
assert cache.stats()[b"limit_maxbytes"] == 2_000_000 and list(cache.get_many(["0", "799"])) == ["799"]

ttl.set("for ever", VALUE)
for number in range(300):
    ttl.set(number, VALUE, ex=100_000 - 100 * number)
wait_for(lambda: ttl.dbsize() <= 100)
assert ttl.exists("for ever", 0) == 2 and not ttl.exists(200)
assert (info := ttl.info())["maxmemory_policy"] == "volatile-ttl" and info["evicted_keys"] >= 200
assert ttl.exists("for ever", *(f"fill-{number}" for number in range(fill(ttl)))) == ttl.dbsize()

assert fill(refuse) == 100
assert refuse.delete("fill-0", "fill-1") == 2 and refuse.set("again", 1)
assert kept.dbsize() == 300
