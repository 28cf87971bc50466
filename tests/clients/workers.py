"""Tests Dramatiq and huey. Exits with 0 if all jobs complete, including the scheduled ones.

    workers.py PORT     a pair of a namespace with a {tag}
"""
import sys

import dramatiq
import huey
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

TIMEOUT_S = 90
url = f"redis://127.0.0.1:{sys.argv[1]}"


def double(number: int) -> int:
    return 2 * number


broker = RedisBroker(url=url, middleware=[Results(backend=RedisBackend(url=url))])
actor = dramatiq.actor(double, broker=broker, store_results=True)
dramatiq.Worker(broker, worker_threads=2).start()
messages = [actor.send(1), actor.send_with_options(args=(2,), delay=200)]
dramatiq.set_broker(broker)
assert [message.get_result(block=True, timeout=TIMEOUT_S * 1000) for message in messages] == [2, 4]

queue = huey.RedisHuey(url=url)
task = queue.task()(double)
queue.create_consumer().start()
assert [result(blocking=True, timeout=TIMEOUT_S) for result in (task(1), task.schedule((2,), delay=1))] == [2, 4]
