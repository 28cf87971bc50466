"""The Cluster and Sentinel modes of redis-py, and Celery: exits with 0 if all keep working when their slave dies.

    discovery.py CA CLUSTER_PASSWORD SENTINEL_PASSWORD FIRST SECOND     both hosts have pairs on 7000 and 26379

The clients start at the first host. Each counts in a key of its own until `killed` exists, and then 20 more times.
"""
import os
import queue
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable

import redis
from celery import Celery
from celery.contrib.testing.worker import start_worker

from waiting import TIMEOUT_S

authority, cluster_password, password, *hosts = sys.argv[1:]
tls = {"ssl": True, "ssl_ca_certs": authority, "socket_timeout": 10}


def count(increment: Callable[[], int]) -> None:
    last, after_the_kill, until = 0, 0, time.monotonic() + 2 * TIMEOUT_S
    while after_the_kill < 20:
        is_killed = os.path.exists("killed")
        try:
            value = increment()
        except Exception as error:  # Each library has its own errors for a lost connection.
            assert time.monotonic() < until, repr(error)
        else:
            assert value > last, "an acknowledged write is lost"
            last, after_the_kill = value, after_the_kill + is_killed
        time.sleep(0.02)


cluster = redis.RedisCluster(hosts[0], 7000, password=cluster_password, **tls)
assert cluster.mset_nonatomic({f"spread{number}": number for number in range(50)})
assert cluster.mget_nonatomic("spread1", "spread2") == [b"1", b"2"] and cluster.cluster_keyslot("foo") == 12182
assert cluster.eval("return redis.call('get', KEYS[1])", 1, "spread3") == b"3"
login = {"password": password, **tls}
sentinel = redis.Sentinel([(host, 26379) for host in hosts], sentinel_kwargs=login, **login)
assert sentinel.discover_master("main") == (hosts[0], 26379)
assert sentinel.discover_slaves("main") == [(hosts[1], 26379)]
master = sentinel.master_for("main", db=2)
# Jedis moves only when it gets this message.
switches = redis.Redis(hosts[1], 26379, **login).pubsub()
switches.subscribe("+switch-master")
assert switches.get_message(timeout=TIMEOUT_S)

app = Celery(broker=";".join(f"sentinel://:{password}@{host}:26379/1" for host in hosts))
app.conf.broker_transport_options = {"master_name": "main", "sentinel_kwargs": login}
app.conf.broker_use_ssl = {"ssl_ca_certs": authority, "ssl_cert_reqs": ssl.CERT_REQUIRED}
done: queue.Queue[int] = queue.Queue()


@app.task
def job() -> None:
    done.put(master.incr("celery"))


def through_celery() -> int:
    job.delay()
    return done.get(timeout=10)


with start_worker(app, perform_ping_check=False, shutdown_timeout=TIMEOUT_S), ThreadPoolExecutor() as pool:
    list(pool.map(count, [lambda: cluster.incr("redis-py"), lambda: master.incr("redis-py"), through_celery]))

switch = switches.get_message(timeout=TIMEOUT_S)
assert switch and switch["data"].decode() == f"main {hosts[0]} 26379 {hosts[1]} 26379", switch
