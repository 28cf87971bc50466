"""Tests what redis-py expects of Redis 7.4, above all for its client-side cache. Exits with 0 if all works.

    redis_7_4.py PORT OTHER     two slaves' pairs of one namespace
"""
import sys
from pathlib import Path

# Debian's redis-py has no cache.
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "target/python/newer"))

import redis
from redis.cache import CacheConfig

from waiting import TIMEOUT_S, wait_for

port, other_port = map(int, sys.argv[1:])
client = redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT_S, protocol=3, cache_config=CacheConfig())
other = redis.Redis("127.0.0.1", other_port, socket_timeout=TIMEOUT_S)


def a_write_through_another_slave_invalidates_the_cache() -> None:
    for value in b"1", b"2", b"3":
        other.set("cached", value)
        wait_for(lambda: client.get("cached") == value and client.get_cache().size == 1)


def scripts_see_the_same_version() -> None:
    text, number = other.eval("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", 0)
    assert other.info("server")["redis_version"] == text.decode() == ".".join(map(str, number.to_bytes(3, "big")))


def replies_have_the_newer_fields() -> None:
    details = other.client_info()
    assert (details["lib-name"], details["lib-ver"]) == ("redis-py", redis.__version__), details
    other.execute_command("acl", "setuser", "keyless", "on", ">word", "+@all")
    with redis.Redis("127.0.0.1", other_port, username="keyless", password="word") as keyless:
        keyless.pipeline(transaction=False).get("first").get("second").get("first").execute(raise_on_error=False)
    other.acl_deluser("keyless")
    first, second = other.acl_log(2)
    assert first["entry-id"] + 1 == second["entry-id"]
    assert first["timestamp-created"] <= second["timestamp-created"] <= first["timestamp-last-updated"]


def a_blocking_read_without_a_result_creates_its_consumer() -> None:
    other.xgroup_create("quiet", "g", mkstream=True)
    assert other.xinfo_consumers("quiet", "g") == []
    assert not other.xreadgroup("g", "c", {"quiet": ">"}, block=1)
    assert [(each["name"], each["inactive"]) for each in other.xinfo_consumers("quiet", "g")] == [(b"c", -1)]


a_write_through_another_slave_invalidates_the_cache()
scripts_see_the_same_version()
replies_have_the_newer_fields()
a_blocking_read_without_a_result_creates_its_consumer()
