"""Scripts count, add to a stream and publish while servers are killed in turn. Exits with 0 if nothing is lost or duplicated.

    failover.py PORT OTHER PID…     two slaves' pairs of one namespace with a {tag}; the servers, which are supervised
"""
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis

SECONDS_BETWEEN = 4
port, other, *servers = map(int, sys.argv[1:])
client = redis.Redis(port=port)
count = client.register_script("""
    local number = (redis.call('get', 'counter') or 0) + 1
    redis.call('set', 'counter', number)
    redis.call('xadd', 'journal', '*', 'number', number)
    redis.call('publish', 'numbers', number)
    return number""")
# redis-py's PubSub is not used, because it would hide a closed connection.
listener = redis.Connection(port=other, socket_timeout=60)
listener.send_command("subscribe", "numbers")
listener.read_response()
answered, heard, is_over = [count()], [0], False


def write() -> None:
    while not is_over:
        answered.append(count())
        time.sleep(0.01)


def hear_until(number: int) -> None:
    while heard[-1] < number:
        heard.append(int(listener.read_response()[2]))


with ThreadPoolExecutor(3) as pool:
    writers = [pool.submit(write) for _ in range(3)]
    try:
        for server in servers:
            os.kill(server, signal.SIGKILL)
            time.sleep(SECONDS_BETWEEN)
            hear_until(max(answered) + 10)
    finally:
        is_over = True
for writer in writers:
    writer.result()
hear_until(len(answered))
journal = [int(fields[b"number"]) for _, fields in client.xrange("journal")]
assert sorted(answered) == heard[1:] == journal == list(range(1, len(answered) + 1))
