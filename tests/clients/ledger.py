"""Raises two counters in one transaction until SIGTERM, on one connection that is never opened again. For each
transaction, it prints when it was sent and answered, in milliseconds. A wrong reply or a lost connection ends it with 1."""
import itertools
import signal
import sys
import time

import redis

PAUSE_S = 0.05
# A slave retries for request_deadline_ms (10 s) before it returns an error.
TIMEOUT_S = 15
# In a spread namespace, these keys are in different slots.
COMMANDS = [("MULTI",), ("INCR", "left"), ("INCR", "right"), ("EXEC",), ("GET", "left")]


def now_ms():
    return time.time_ns() // 1_000_000


signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
# A pool would replace a closed connection without an error.
connection = redis.Connection("127.0.0.1", int(sys.argv[1]), socket_timeout=TIMEOUT_S)
for number in itertools.count(1):
    sent_ms = now_ms()
    connection.send_packed_command(connection.pack_commands(COMMANDS))
    replies = [connection.read_response() for _ in COMMANDS]
    if replies != [b"OK", b"QUEUED", b"QUEUED", [number, number], str(number).encode()]:
        sys.exit(f"transaction {number}: {replies}")
    print(sent_ms, now_ms(), flush=True)
    if signal.sigtimedwait({signal.SIGTERM}, PAUSE_S):
        break
