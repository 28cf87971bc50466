"""Applications that need scripts, messages or streams: exits with 0 if they do their work.

    applications.py PORT OTHER PLAIN     two slaves' pairs of one namespace with a {tag}, and a pair without one
"""
import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import limits
import redis
import rq
from celery import Celery
from celery.contrib.testing.worker import start_worker
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

TIMEOUT_S = 60
url, other_url, plain_url = (f"redis://127.0.0.1:{port}" for port in sys.argv[1:])
client, other, plain = (redis.Redis.from_url(it) for it in (url, other_url, plain_url))


def count_under_lock(connection: redis.Redis) -> None:
    with connection.lock("lock", timeout=TIMEOUT_S, sleep=0.01) as lock:
        assert lock.extend(1)
        connection.set("guarded", int(connection.get("guarded") or 0) + 1)


def locks_and_limits() -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count_under_lock, [client, other] * 10))
    assert client.get("guarded") == b"20"
    for strategy in limits.strategies.MovingWindowRateLimiter, limits.strategies.FixedWindowRateLimiter:
        limiter = strategy(storage := limits.storage.storage_from_string(url))
        assert [limiter.hit(limits.parse("2/hour"), "user") for _ in range(3)] == [True, True, False]
        storage.reset()


def workers() -> None:
    job = rq.Queue(connection=client).enqueue("math.hypot", 3, 4)
    rq.SimpleWorker(["default"], connection=other).work(burst=True, logging_level="WARNING")
    assert job.latest_result().return_value == 5

    app = Celery(broker=url, backend=other_url)

    @app.task
    def add(one: int, two: int) -> int:
        return one + two

    with start_worker(app, perform_ping_check=False, shutdown_timeout=TIMEOUT_S):
        assert [add.delay(number, 1).get(timeout=TIMEOUT_S) for number in range(5)] == [1, 2, 3, 4, 5]


async def django_channels() -> None:
    for layer in RedisChannelLayer, RedisPubSubChannelLayer:
        listening, sending = layer(hosts=[url]), layer(hosts=[other_url])
        await listening.group_add("room", name := await listening.new_channel())
        # The layer does not wait for its subscription to be confirmed.
        while layer is RedisPubSubChannelLayer and not other.pubsub_channels("*room"):
            await asyncio.sleep(0.01)
        await sending.group_send("room", {"type": "hello"})
        assert await listening.receive(name) == {"type": "hello"}
        await listening.flush()


def without_a_tag() -> None:
    """Channels have a slot of their own, and a script has that of its first key."""
    listener = plain.pubsub()
    listener.subscribe("news")
    assert listener.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
    assert client.publish("news", "of another namespace") == 0
    assert plain.pipeline().set("k", 1).publish("news", "one").execute() == [True, 1]
    assert plain.eval("redis.call('publish', 'news', 'two') return redis.call('incr', '{k}n')", 1, "k") == 1
    assert [listener.get_message(timeout=TIMEOUT_S)["data"] for _ in range(2)] == [b"one", b"two"]
    assert plain.eval("return redis.pcall('incr', 'elsewhere').err", 1, "k").startswith(b"CROSSSLOT")


def a_read_from_the_end() -> None:
    plain.xadd("log", {"is": "old"})
    with ThreadPoolExecutor(1) as pool:
        read = pool.submit(plain.xread, {"log": "$"}, count=1, block=TIMEOUT_S * 1000)
        while not read.done():
            time.sleep(0.05)
            plain.xadd("log", {"is": "new"})
    assert read.result()[0][1][0][1] == {b"is": b"new"}


def a_subscriber_that_does_not_read() -> None:
    """It is closed; what it got until then has no hole."""
    connection = redis.Connection(port=int(sys.argv[3]), socket_timeout=TIMEOUT_S)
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


locks_and_limits()
workers()
asyncio.run(asyncio.wait_for(django_channels(), TIMEOUT_S))
without_a_tag()
a_read_from_the_end()
a_subscriber_that_does_not_read()
too_many_subscriptions()
