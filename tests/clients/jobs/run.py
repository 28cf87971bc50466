"""Runs jobs through the workers of several frameworks until it is asked to end. Exits with 0 if every job has
run exactly once with its payload intact, and no client has seen an error or lost a connection.

    run.py PORT SIZES DRIVER…     a Redis pair, `all` or `small`, and files of this directory

It reads commands on standard input, and answers each with the number of jobs that have run:

    step    waits until every framework has run some more jobs
    end     stops the producers, and waits for the remaining jobs

Each framework has a driver, which is started twice as `DRIVER ROLE PORT QUEUE`. The `producer` reads a JSON array of
jobs from each line, queues them in one call and prints `sent`. The `worker` prints `ran ID DIGEST` for a job, or
`failed ID DIGEST` if the job is flaky and this is its first attempt. Any other output is an error.
"""
import base64
import contextlib
import hashlib
import itertools
import json
import os
import random
import subprocess
import sys
import threading
import time

import redis

INTERPRETERS = {".rb": "ruby", ".py": sys.executable, ".js": "node", ".php": "php"}
TIMEOUT_S = 180
PAUSE_S = 0.1
STEP_JOBS = 10
# A producer pauses while this many jobs wait for their first attempt.
BACKLOG_MAX = 20
# The numbers of jobs in successive calls. Only a long run reaches the last one.
CALLS = ([1] * 10 + [11]) * 50 + [500]
# One job in a hundred has one of these sizes.
LARGE_BYTES = [5_000_000, 200_000, 1_100_000, 500_000, 2_000_000]

port, sizes, *drivers = sys.argv[1:]
errors = []
is_ending = threading.Event()


def make_job(number):
    source = random.Random(number)
    hundreds, rest = divmod(number, 100)
    if sizes == "small":
        size, flaky = 100, number % 7 == 3
    elif rest == 15:
        size, flaky = LARGE_BYTES[hundreds % len(LARGE_BYTES)], hundreds % 2 == 0
    else:
        size, flaky = int(100 * 1000 ** source.random() ** 2), number % 7 == 3
    return {"id": number, "flaky": flaky, "body": base64.b64encode(source.randbytes(size))[:size].decode()}


class Framework:
    def __init__(self, driver):
        self.name = driver
        # For each unfinished job, the lines that the worker has yet to print, and whether each is the first.
        self.expected = {}
        self.queued = self.sent = self.calls = self.attempted = self.ran = 0
        program = INTERPRETERS[os.path.splitext(driver)[1]]
        path = os.path.join(os.path.dirname(__file__), driver)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.producer, self.worker = (
            subprocess.Popen([program, path, role, port, f"jobs{os.getpid()}"], text=True, errors="replace", **pipes)
            for role in ("producer", "worker")
        )
        self.producing = self.start(self.produce)
        self.start(self.read, "producer", self.producer)
        self.start(self.read, "worker", self.worker)

    def start(self, target, *args):
        thread = threading.Thread(target=target, args=args, daemon=True)
        thread.start()
        return thread

    def produce(self):
        for count in itertools.cycle(CALLS):
            time.sleep(PAUSE_S)
            while self.sent < self.calls or self.queued - self.attempted >= BACKLOG_MAX:
                time.sleep(PAUSE_S)
            if is_ending.is_set():
                return
            jobs = [make_job(self.queued + offset) for offset in range(count)]
            for job in jobs:
                digest = hashlib.sha1(job["body"].encode()).hexdigest()
                events = ["failed", "ran"] if job["flaky"] else ["ran"]
                self.expected[str(job["id"])] = [(f"{event} {job['id']} {digest}", event == events[0]) for event in events]
            self.queued += count
            self.calls += 1
            # `read` reports a producer that has ended.
            with contextlib.suppress(BrokenPipeError):
                print(json.dumps(jobs), file=self.producer.stdin, flush=True)

    def read(self, role, process):
        for line in map(str.strip, process.stdout):
            number = line.partition(" ")[2].partition(" ")[0]
            lines = self.expected.get(number)
            if line == "sent":
                self.sent += 1
            elif lines and lines[0][0] == line:
                self.attempted += lines.pop(0)[1]
                if not lines:
                    del self.expected[number]
                    self.ran += 1
            else:
                errors.append(f"the {role} of {self.name} printed: {line[:500]}")
        errors.append(f"the {role} of {self.name} has ended")


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not errors and not condition():
        if time.monotonic() > deadline:
            errors.extend(f"{it.name} has not run the jobs {list(it.expected)}" for it in frameworks)
        time.sleep(PAUSE_S)
    if errors:
        sys.exit("\n".join(errors[:100]))


def connections():
    """Clients reconnect silently, so only the server's list shows a lost connection. BullMQ's blocking connection
    is left out, because BullMQ itself replaces it if a reply is one second late. So is a connection that has had no
    chance to set its name."""
    clients = (it for it in observer.client_list() if it["cmd"] not in ("NULL", "hello"))
    return {(it["id"], it["addr"]) for it in clients if not it["name"].startswith("bull:")}


observer = redis.Redis("127.0.0.1", int(port), socket_timeout=TIMEOUT_S)
seen = connections()
frameworks = []
try:
    frameworks.extend(map(Framework, drivers))
    while (command := input()) == "step":
        goals = [(it, it.ran + STEP_JOBS) for it in frameworks]
        wait_for(lambda: all(it.ran >= goal for it, goal in goals))
        seen |= connections()
        print(sum(it.ran for it in frameworks), flush=True)
    assert command == "end", command
    is_ending.set()
    wait_for(lambda: not any(it.producing.is_alive() or it.expected for it in frameworks))
    lost = seen - {(it["id"], it["addr"]) for it in observer.client_list()}
    assert not lost, f"these connections were closed: {lost}"
    print(sum(it.ran for it in frameworks), flush=True)
finally:
    for it in frameworks:
        for process in (it.producer, it.worker):
            process.kill()
            process.wait()
