"""Tests how connections affect each other, also across two slaves. Exits with 0 if they behave as the manual says.

    connections.py PORT OTHER PLAIN     two slaves' pairs of one namespace with a {tag}, and a pair without one
"""
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable

import redis

from waiting import TIMEOUT_S, wait_for

ports = list(map(int, sys.argv[1:]))
client, other, plain = (redis.Redis(port=port, socket_timeout=TIMEOUT_S) for port in ports)


def sent(port: int, *words: object) -> tuple[redis.Connection, int]:
    connection = redis.Connection(port=port, socket_timeout=TIMEOUT_S)
    connection.send_command("client", "id")
    number = connection.read_response()
    connection.send_command(*words)
    return connection, number


def blocked() -> int:
    return sum(slave.info("clients")["blocked_clients"] for slave in (client, other))


def first_come_first_served() -> None:
    waiting = []
    for number in range(8):
        waiting.append(sent(ports[number % 2], "blpop", "line", 0))
        wait_for(lambda: blocked() == len(waiting))
    assert client.client_unblock(waiting[0][1]) and other.client_kill_filter(_id=waiting[1][1]) == 1
    wait_for(lambda: blocked() == 6)
    client.rpush("line", *range(6))
    assert waiting[0][0].read_response() is None
    assert [int(connection.read_response()[1]) for connection, _ in waiting[2:]] == list(range(6))


def no_job_before_its_data() -> None:
    with ThreadPoolExecutor(1) as pool:
        for number in range(100):
            data = pool.submit(lambda: plain.strlen(plain.blpop("jobs")[1]))
            plain.pipeline(transaction=False).set(number, "x" * 50_000).rpush("jobs", number).execute()
            assert data.result() == 50_000


def copies_are_invalidated() -> None:
    """Once a minute, the slave invalidates all keys without naming them. The test then tries a second key."""
    listener, number = sent(ports[0], "subscribe", "__redis__:invalidate")
    listener.read_response()
    for key in b"copied", b"copied again":
        reader, _ = sent(ports[0], "client", "tracking", "on", "redirect", number)
        reader.send_command("get", key)
        assert [reader.read_response(), reader.read_response()] == [b"OK", None]
        other.set(key, 1)
        if (invalidated := listener.read_response()[2]) is not None:
            break
    assert invalidated == [key], invalidated


def changes_are_broadcast() -> None:
    """The keys of a spread namespace are in several tablets."""
    for port, writer in (ports[0], other), (ports[2], plain):
        listener, number = sent(port, "subscribe", "__redis__:invalidate")
        listener.read_response()
        tracker, _ = sent(port, "client", "tracking", "on", "redirect", number, "bcast", "prefix", "cast:")
        assert tracker.read_response() == b"OK"
        missing = {f"cast:{number}".encode() for number in range(20)}
        writer.mset({"not cast": 1, **dict.fromkeys(missing, 1)})
        while missing:
            [key] = listener.read_response()[2]
            missing.remove(key)
        writer.flushdb()
        assert listener.read_response()[2] is None
        tracker.send_command("select", 5)
        assert tracker.read_response() == b"OK"
        redis.Redis(port=port, db=5).set("cast:selected", 1)
        while listener.read_response()[2] != [b"cast:selected"]:
            pass


def invalidations_are_redirected_to_resp3() -> None:
    with socket.create_connection(("127.0.0.1", ports[0]), TIMEOUT_S) as listener, listener.makefile("rb") as lines:
        listener.sendall(b"hello 3\r\necho end\r\nclient id\r\n")
        while lines.readline() != b"end\r\n":
            pass
        number, header = int(lines.readline()[1:]), b">2\r\n$10\r\ninvalidate\r\n"
        # See `copies_are_invalidated` for the second key.
        for key in b"pushed", b"pushed again":
            reader, _ = sent(ports[0], "client", "tracking", "on", "redirect", number)
            reader.send_command("get", key)
            assert [reader.read_response(), reader.read_response()] == [b"OK", None]
            other.set(key, 1)
            assert lines.read(len(header)) == header
            if (count := lines.readline()) != b"_\r\n":
                break
        assert count == b"*1\r\n", count
        assert lines.readline() + lines.readline() == b"$%d\r\n%s\r\n" % (len(key), key)


def scripts_ask_about_the_server() -> None:
    listener = other.pubsub()
    listener.subscribe("heard")
    assert listener.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
    assert client.eval("return redis.call('pubsub', 'numsub', 'heard')", 0) == [b"heard", 1]
    assert b"redis_version:" in client.eval("return redis.call('info', 'server')", 0)
    assert client.exists(client.eval("return redis.call('randomkey')", 0))
    assert client.info("replication")["connected_slaves"] == client.wait(0, 0)


def monitor_and_pause() -> None:
    with client.monitor() as monitor:
        client.get("seen")
        assert monitor.next_command()["command"] == "GET seen"
        assert client.eval("return redis.call('strlen', KEYS[1])", 1, "seen") == 0
        assert monitor.next_command()["command"].startswith("EVAL")
        called = monitor.next_command()
        assert (called["client_type"], called["command"]) == ("lua", "strlen seen"), called
    client.client_pause(TIMEOUT_S * 1000, all=False)
    writer, _ = sent(ports[0], "incr", "paused")
    assert not writer.can_read(0.3) and client.get("paused") is None
    client.client_unpause()
    assert writer.read_response() == 1


def without_a_tag() -> None:
    plain.config_set("notify-keyspace-events", "Ex")
    listener, _ = sent(ports[2], "subscribe", "__keyevent@0__:expired")
    listener.read_response()
    for number in range(20):
        plain.set(number, "of any tablet", px=1)
    assert sorted(int(listener.read_response()[2]) for _ in range(20)) == list(range(20))
    assert plain.pipeline().flushdb().set("k", 1).keys().execute() == [True, True, [b"k"]]


def about_the_server() -> None:
    for slave in client, plain:
        (seconds, _), info, (_, keys) = slave.pipeline().time().info().scan(count=10_000).execute()
        assert abs(seconds - time.time()) < TIMEOUT_S and keys
        assert (info["arch_bits"], info["cluster_enabled"]) == (64, 0)
    client.set("sized", "x" * 1000)
    assert 1000 < client.memory_usage("sized") < 1200
    client.config_set("latency-monitor-threshold", 0)
    client.execute_command("latency", "reset")
    assert client.execute_command("latency", "latest") == [] and client.wait(0, 0) == 0
    assert "are the same" in refusal(lambda: client.move("sized", 0))
    assert client.swapdb(0, 0) and "cannot be atomic" in refusal(lambda: client.swapdb(0, 1))


def refusal(call: Callable[[], object]) -> str:
    try:
        return f"not refused: {call()}"
    except redis.ResponseError as error:
        return str(error)


def functions_come_back_from_their_dump() -> None:
    client.function_load("#!lua name=kept\nredis.register_function('seven', function() return 7 end)")
    dump = client.function_dump()
    client.function_flush()
    assert "not found" in refusal(lambda: client.fcall("seven", 0))
    assert client.function_restore(dump) and client.fcall("seven", 0) == 7


def many_keys_and_a_large_transaction() -> None:
    for first in range(0, 120_000, 10_000):
        client.mset({f"many:{number}": "" for number in range(first, first + 10_000)})
    assert len(client.keys("many:*")) == 120_000
    large = client.pipeline()
    for number in range(1100):
        large.set(f"large:{number}", "x" * 1000)
    assert large.execute() == [True] * 1100 and client.strlen("large:1099") == 1000


def messages_without_a_tag() -> None:
    """Channels have a slot of their own, and a script has that of its first key."""
    listener = plain.pubsub()
    listener.subscribe("news")
    assert listener.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
    assert client.publish("news", "of another namespace") == 0
    assert plain.pipeline().set("k", 1).publish("news", "one").execute() == [True, 1]
    assert plain.eval("redis.call('publish', 'news', 'two') return redis.call('incr', '{k}n')", 1, "k") == 1
    assert [listener.get_message(timeout=TIMEOUT_S)["data"] for _ in range(2)] == [b"one", b"two"]
    script = "redis.call('incr', '{k}n') return redis.pcall('incr', 'elsewhere').err"
    assert "CROSSSLOT" in refusal(lambda: plain.eval(script, 1, "k")) and plain.get("{k}n") == b"1"


def a_read_from_the_end() -> None:
    plain.xadd("log", {"is": "old"})
    with ThreadPoolExecutor(1) as pool:
        read = pool.submit(plain.xread, {"log": "$"}, count=1, block=TIMEOUT_S * 1000)
        while not read.done():
            time.sleep(0.05)
            plain.xadd("log", {"is": "new"})
    assert read.result()[0][1][0][1] == {b"is": b"new"}


def a_subscriber_that_does_not_read() -> None:
    """The subscriber is disconnected, and the messages that it received until then have no gap."""
    connection = redis.Connection(port=ports[2], socket_timeout=TIMEOUT_S)
    connection.send_command("subscribe", "flood")
    connection.read_response()
    for number in range(60):
        plain.publish("flood", bytes([number]) * 1_000_000)
    try:
        for number in range(60):
            assert connection.read_response()[2][0] == number
    except redis.ConnectionError:
        return
    raise AssertionError("the slave has kept 60 MB for one subscriber")


def too_many_subscriptions() -> None:
    listeners = [plain.pubsub() for _ in range(40)]
    try:
        for listener in listeners:
            listener.subscribe("c" * 1_000_000)
            listener.get_message(timeout=TIMEOUT_S)
    except redis.ResponseError as error:
        assert "the subscriptions of a pair have at most" in str(error)
        return
    raise AssertionError("the slave keeps 40 MB of channels' names")


first_come_first_served()
no_job_before_its_data()
copies_are_invalidated()
changes_are_broadcast()
invalidations_are_redirected_to_resp3()
scripts_ask_about_the_server()
monitor_and_pause()
without_a_tag()
about_the_server()
functions_come_back_from_their_dump()
many_keys_and_a_large_transaction()
messages_without_a_tag()
a_read_from_the_end()
a_subscriber_that_does_not_read()
too_many_subscriptions()
