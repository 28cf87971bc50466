"""The arq driver of run.py.

The producer watches a new key for each job, and takes nil from `EXEC` to mean that the job exists. It tries again
only if dkc says that it has lost the watch.
"""
import asyncio
import hashlib
import json
import logging
import sys

import arq
import arq.connections
import redis

role, port, name = sys.argv[1:]
# Celery uses the plain name as a key.
queue = f"arq:{name}"
settings = arq.connections.RedisSettings("127.0.0.1", int(port), conn_timeout=180)
logging.basicConfig(level=logging.WARNING)


async def check(context, job):
    fails = job["flaky"] and context["job_try"] == 1
    print("failed" if fails else "ran", job["id"], hashlib.sha1(job["body"].encode()).hexdigest(), flush=True)
    if fails:
        raise arq.Retry(defer=1)


async def enqueue(pool, job):
    while True:
        try:
            assert await pool.enqueue_job("check", job, _queue_name=queue), f"job {job['id']} was dropped"
            return
        except redis.ResponseError as error:
            if "cannot tell whether a watched key has changed" not in str(error):
                raise


async def produce():
    pool = await arq.create_pool(settings)
    for jobs in map(json.loads, sys.stdin):
        for job in jobs:
            await enqueue(pool, job)
        print("sent", flush=True)


if role == "worker":
    arq.Worker([check], queue_name=queue, redis_settings=settings, poll_delay=0.1, keep_result=0).run()
else:
    asyncio.run(produce())
