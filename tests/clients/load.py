"""Generates load on a slave while the servers change. Threads with redis-py and pymemcache set, get, count and delete their own
keys, and revisit them later. Prints a line per second until SIGTERM. Exits with 0 if every reply was correct and none was an error."""
import itertools
import signal
import sys
import threading
import time

import pymemcache
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

THREADS = 3  # of each protocol
KEYS = 10  # of each thread
PAUSE_S = 0.1  # between two operations of a thread: the processors belong to the test
# A slave retries for request_deadline_ms (10 s) before it returns an error. A shorter timeout would cause client-side errors.
TIMEOUT_S = 15
SHOWN_MAX = 20
END = {signal.SIGTERM, signal.SIGINT}

is_over = threading.Event()
took_s, errors, wrong = [], [], []


def operations(key, number, before):
    """The requests for one key, each with its only correct reply."""
    yield "get", (key,), before
    yield "set", (key, str(number)), True
    yield "get", (key,), str(number).encode()
    yield "incr", (key, 7), number + 7
    yield "get", (key,), str(number + 7).encode()
    if number % 3 == 0:
        yield "delete", (key,), True
        yield "get", (key,), None


def use(name, client):
    generation, left = 0, {}
    for number in itertools.count():
        key = f"load:{name}:{generation}:{number % KEYS}"
        for verb, words, want in operations(key, number, left.get(key)):
            if is_over.wait(PAUSE_S):
                return
            began = time.monotonic()
            try:
                got = getattr(client, verb)(*words)
            except Exception as error:
                got = error
            took_s.append(time.monotonic() - began)
            if got != want:
                (errors if isinstance(got, Exception) else wrong).append(name)
                if len(errors) + len(wrong) <= SHOWN_MAX:
                    asked = " ".join([name, verb, *map(str, words)])
                    print(f"{asked}: {got!r} instead of {want!r} after {took_s[-1]:.1f} s", flush=True)
                # The key's value is now unknown.
                generation, left = generation + 1, {}
                break
            if verb == "get":
                left[key] = got


def clients(memcached_port, redis_port):
    for number in range(THREADS):
        yield f"memcached-{number}", pymemcache.Client(
            ("127.0.0.1", memcached_port), connect_timeout=TIMEOUT_S, timeout=TIMEOUT_S, default_noreply=False)
        # Disable the client's retries, which would hide an error.
        yield f"redis-{number}", redis.Redis(
            "127.0.0.1", redis_port, socket_connect_timeout=TIMEOUT_S, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))


# Do this before starting the threads, which inherit it.
signal.pthread_sigmask(signal.SIG_BLOCK, END)
threads = [threading.Thread(target=use, args=named) for named in clients(*map(int, sys.argv[1:]))]
[thread.start() for thread in threads]
count = 0
while not is_over.is_set():
    if signal.sigtimedwait(END, 1):
        is_over.set()
        [thread.join() for thread in threads]
    news = took_s[count:]
    count += len(news)
    print(f"{time.strftime('%T')} {count} operations, {len(errors)} errors, {len(wrong)} wrong answers; "
          f"the slowest of the last second took {max(news, default=0):.3f} s", flush=True)
sys.exit(0 if count and not errors and not wrong else 1)
