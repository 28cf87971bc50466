"""The RQ driver of run.py. Its worker waits on two queues."""
import hashlib
import json
import logging
import sys

import redis
import rq


class Planned(Exception):
    pass


def check(job):
    fails = job["flaky"] and rq.get_current_job().retries_left > 0
    print("failed" if fails else "ran", job["id"], hashlib.sha1(job["body"].encode()).hexdigest(), flush=True)
    if fails:
        raise Planned


def main(role, port, name):
    connection = redis.Redis("127.0.0.1", int(port))
    queues = [rq.Queue(f"{name}-{number}", connection=connection) for number in range(2)]
    if role == "worker":
        logging.getLogger("rq.worker").addFilter(lambda record: "rq_jobs.Planned" not in logging.Formatter().format(record))
        rq.SimpleWorker(queues, connection=connection).work(logging_level="WARNING")
        return
    for jobs in map(json.loads, sys.stdin):
        calls = [rq.Queue.prepare_data("rq_jobs.check", [job], retry=rq.Retry(max=1)) for job in jobs]
        queues[jobs[0]["id"] % len(queues)].enqueue_many(calls)
        print("sent", flush=True)


# The worker imports this file again to find `check`.
if __name__ == "__main__":
    main(*sys.argv[1:])
