"""Runs libraries that store several keys in one transaction, until the key `stop` exists. Any error ends it.

    caches.py PORT     a pair of a spread namespace
"""
import itertools
import sys

import redis
from django.core.cache.backends.redis import RedisCache
from dogpile.cache import make_region

EXPIRY_S = 600
KEYS = [f"item:{number}" for number in range(12)]
port = int(sys.argv[1])
client = redis.Redis(port=port)
django = RedisCache(f"redis://127.0.0.1:{port}", {})
# dogpile.cache uses a transaction only for values that expire.
dogpile = make_region().configure("dogpile.cache.redis", arguments={"port": port, "redis_expiration_time": EXPIRY_S})

for number in itertools.count(1):
    is_last = client.exists("stop")
    values = {key: f"{key} in round {number}" for key in KEYS}
    django.set_many(values, EXPIRY_S)
    assert django.get_many(KEYS) == values
    dogpile.set_multi(values)
    assert dogpile.get_multi(KEYS) == list(values.values())
    pipe = client.pipeline().incr("rounds")
    for key in KEYS:
        pipe.incr(f"count:{key}")
    assert (counts := pipe.execute()) == [number] * (len(KEYS) + 1), (number, counts)
    if is_last:
        break
