"""Runs applications that need scripts, messages or streams. Exits with 0 if they work.

    applications.py PORT OTHER     two slaves' pairs of one namespace with a {tag}
"""
import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import limits
import redis
import rq
from celery import Celery
from celery.contrib.testing.worker import start_worker
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

TIMEOUT_S = 60
url, other_url = (f"redis://127.0.0.1:{port}" for port in sys.argv[1:])
client, other = (redis.Redis.from_url(it) for it in (url, other_url))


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


locks_and_limits()
workers()
asyncio.run(asyncio.wait_for(django_channels(), TIMEOUT_S))
