"""Sends random commands to a slave and to a real redis-server. Exits with 0 if their replies are equal.

    python3 tests/clients/beside_redis PORT [ROUNDS]     the pair's namespace has a {tag}, and is flushed
"""
import random
import subprocess
import sys
import tempfile
from functools import partial

import channels
import functions
import keys
import scripts
import streams
import users
from both import Both, differences

port, rounds = int(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 1000
with tempfile.TemporaryDirectory() as directory:
    path = f"{directory}/redis"
    server = subprocess.Popen(["redis-server", "--port", "0", "--unixsocket", path, "--save", ""], stdout=subprocess.DEVNULL)
    try:
        for version in 2, 3:
            for part in scripts, streams, channels, keys, functions, users:
                part.compare(partial(Both, port, path, version), random.Random(version), rounds)
    finally:
        server.kill()
sys.exit("\n".join(differences[:30]) or None)
