"""The Celery driver of run.py.

Subscribers must reconnect when a slave restarts. So the worker runs without the features that use channels: gossip,
mingle, heartbeats, remote control and a result backend.
"""
import hashlib
import json
import logging
import os
import sys
import warnings

import celery
import celery.signals

role, port, queue = sys.argv[1:]
app = celery.Celery(broker=f"redis://127.0.0.1:{port}")
app.conf.update(
    task_default_queue=queue,
    task_publish_retry=False,
    worker_enable_remote_control=False,
    # By default, Celery kills a worker process that takes four seconds to start.
    worker_proc_alive_timeout=180,
    worker_redirect_stdouts=False,
    broker_connection_retry_on_startup=True,
)
warnings.filterwarnings("ignore", "You.re running the worker with superuser")
# Celery only logs a warning when it reconnects.
celery.signals.setup_logging.connect(lambda **_: logging.basicConfig(level=logging.WARNING), weak=False)


@app.task(bind=True, name="check")
def check(self, job):
    fails = job["flaky"] and self.request.retries == 0
    digest = hashlib.sha1(job["body"].encode()).hexdigest()
    os.write(1, f"{'failed' if fails else 'ran'} {job['id']} {digest}\n".encode())
    if fails:
        raise self.retry(countdown=1)


if role == "worker":
    without = {"without_gossip": True, "without_mingle": True, "without_heartbeat": True}
    app.Worker(concurrency=2, quiet=True, **without).start()
else:
    for jobs in map(json.loads, sys.stdin):
        (check.s(jobs[0]) if len(jobs) == 1 else celery.group([check.s(job) for job in jobs])).apply_async()
        print("sent", flush=True)
