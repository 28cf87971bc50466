"""Tests a slave with redis-py and pymemcache over TLS with a password. Exits with 0 if every reply is as expected."""
import ssl
import sys

import pymemcache
import redis

redis_port, redis_password, memcached_port, memcached_password, authority = sys.argv[1:]
large = bytes(range(256)) * 3000


def refused(ask, words):
    try:
        ask()
        raise AssertionError(f"answered without {words}")
    except (redis.RedisError, pymemcache.exceptions.MemcacheError, OSError) as error:
        assert words in str(error), error


def connected(password, trusted=authority):
    return redis.Redis("127.0.0.1", int(redis_port), password=password, ssl=True, ssl_ca_certs=trusted, ssl_check_hostname=True)


client = connected(redis_password)
assert client.set("{p}large", large) and client.get("{p}large") == large
refused(lambda: connected("wrong").get("{p}large"), "WRONGPASS")
refused(lambda: connected(None).get("{p}large"), "Authentication required")
refused(lambda: connected(redis_password, None).get("{p}large"), "CERTIFICATE_VERIFY_FAILED")

context = ssl.create_default_context(cafile=authority)
client = pymemcache.Client(("127.0.0.1", int(memcached_port)), tls_context=context, default_noreply=False)
refused(lambda: client.get("large"), "unauthenticated")
refused(lambda: client.set("login", "default wrong"), "authentication failure")
assert client.set("login", f"default {memcached_password}")
assert client.set("large", large) and client.get("large") == large and client.get("login") is None
