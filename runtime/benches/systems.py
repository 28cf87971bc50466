"""Starts the systems that the benchmarks compare, on loopback, and measures their processor time."""

import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
PORTS = itertools.count(int(os.environ.get("PORT", "26600")))
START_SECONDS = 30


def prepare(program: Path | None) -> Path:
    """Sets up the environment of a benchmark. Returns the program, or a new release build if there is none."""
    if not program:
        subprocess.run(["cargo", "build", "--release", "-p", "dkc"], cwd=ROOT, check=True)
        program = next(ROOT.glob("target/*-*/release/dkc"))
    # An exit, unlike the default action, stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ["PATH"] += f":/usr/sbin:{ROOT}/target/valkey/bin"
    os.environ.setdefault("NODE_PATH", f"{ROOT}/target/node/node_modules")
    return program


def run(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(done.args)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def scratch_directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def processor_seconds(pid: int) -> float:
    """Reads the process's clock, whose id is built as in `clock_getcpuclockid`. `/proc` counts only whole ticks."""
    return time.clock_gettime(~pid << 3 | 2)


@dataclass
class Endpoint:
    """A port for clients, and the processes that serve it."""

    scheme: str
    port: int
    pids: list[int]

    def address(self) -> str:
        return f"{self.scheme}127.0.0.1:{self.port}"

    def processor_seconds(self) -> float:
        return sum(map(processor_seconds, self.pids))


class Cluster:
    """Three servers and a slave, with a spread pair and a one-slot Redis pair."""

    def __init__(self, stack: ExitStack, program: Path, spread_protocol: str = "memcache", options: Sequence[object] = ()) -> None:
        self.program, self.directory = program, scratch_directory(stack)
        self.data = self.directory / "data"
        self.data.mkdir()
        stack.callback(self.stop)
        scheme = "redis://" if spread_protocol == "redis" else ""
        self.spread, self.one_slot = Endpoint(scheme, next(PORTS), []), Endpoint("redis://", next(PORTS), [])
        self.shell("register host --local --data-dir", self.data, "127.0.0.1")
        self.shell("register cluster -n c0", *options, *new_members())
        self.shell("register slave --cluster c0 --host 127.0.0.1 --id 1")
        self.shell("register pair --id 1 --namespace default --protocol", spread_protocol, "--listen", f"127.0.0.1:{self.spread.port}")
        self.shell("register pair --id 1 --protocol redis --namespace app --one-slot --listen", f"127.0.0.1:{self.one_slot.port}")
        self.shell("deploy --yes")

    def command_line(self, command: str) -> list[str]:
        return ["env", f"DKC_INVENTORY={self.directory}/inventory", str(self.program), *command.split()]

    def shell(self, command: str, *arguments: object, wrapper: Sequence[object] = ()) -> str:
        return run(*wrapper, *self.command_line(command), *arguments)

    def start(self, wrapper: Sequence[object] = ()) -> None:
        self.shell("start cluster -n c0 --yes", wrapper=wrapper)
        self.shell("start slave --id 1 --yes")
        found = (run("pgrep", "-f", f"dkcd run --dir {self.data}/{name}") for name in ("c0-slave", "c0-[0-9]"))
        self.spread.pids = self.one_slot.pids = [int(pid) for pids in found for pid in pids.split()]

    def replace_deployed_program(self, program: Path) -> None:
        """`deploy` strips the program, but a profile needs its symbols."""
        for deployed in {path.resolve() for path in self.data.rglob("dkcd")}:
            deployed.unlink()
            shutil.copy(program, deployed)

    def server_pid(self, number: int) -> int:
        return int((self.data / f"c0-{number}/run/daemon.lock").read_text().split()[0])

    def kill_server(self, number: int) -> None:
        """Kills a server and its supervisor, so that it stays down until the next `start`."""
        for name in ("dkcd.pid", "daemon.lock"):
            os.kill(int((self.data / f"c0-{number}/run/{name}").read_text().split()[0]), signal.SIGKILL)

    def stop(self) -> None:
        commands = ([self.program, "daemon", "stop", "--dir", node] for node in self.data.glob("c[0-9]*"))
        for stopping in [subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for command in commands]:
            stopping.wait()


def new_members() -> list[str]:
    return [f"127.0.0.1:{next(PORTS)}" for _ in range(3)]


def start_server(stack: ExitStack, port: int, *command: object) -> Endpoint:
    words = [str(word) for word in command]
    process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return Endpoint("redis://", port, [process.pid])
        time.sleep(0.05)
    raise SystemExit(f"{command[0]} does not listen on port {port}")


def start_redis(stack: ExitStack, program: str = "redis-server", *options: object) -> Endpoint:
    port = next(PORTS)
    durable = ("--dir", scratch_directory(stack), "--appendonly", "yes", "--appendfsync", "always", "--save", "")
    return start_server(stack, port, program, "--bind", "127.0.0.1", "--port", port, *durable, *options)


def start_twemproxy(stack: ExitStack) -> Endpoint:
    redis, port, config = start_redis(stack), next(PORTS), scratch_directory(stack) / "nutcracker.yml"
    config.write_text(f"one:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - 127.0.0.1:{redis.port}:1\n")
    proxy = start_server(stack, port, "nutcracker", "-c", config, "-a", "127.0.0.1", "-s", next(PORTS), "-m", 65536)
    return Endpoint("redis://", port, proxy.pids + redis.pids)


def start_valkey(stack: ExitStack, *options: object) -> Endpoint:
    """Starts a primary with two replicas. Clients follow each write with `WAITAOF 1 1`."""
    primary = start_redis(stack, "valkey-server", "--repl-diskless-sync-delay", 0, *options)
    replicas = [start_redis(stack, "valkey-server", "--replicaof", "127.0.0.1", primary.port, *options) for _ in range(2)]
    run("redis-cli", "-p", primary.port, "wait", 2, START_SECONDS * 1000)
    return Endpoint("redis+waitaof://", primary.port, [server.pids[0] for server in (primary, *replicas)])


def start_serve(stack: ExitStack, program: Path) -> Endpoint:
    port = next(PORTS)
    endpoint = start_server(stack, port, program, "serve", "--dir", scratch_directory(stack), "--redis", port, "--memcached", "off")
    run("redis-cli", "-p", port, "set", "started", "yes")
    return endpoint


def start_kvrocks(stack: ExitStack) -> Endpoint:
    """Starts a Kvrocks that syncs every write."""
    port, directory = next(PORTS), scratch_directory(stack)
    config = directory / "kvrocks.conf"
    config.write_text(f"bind 127.0.0.1\nport {port}\ndir {directory}\nrocksdb.write_options.sync yes\n")
    return start_server(stack, port, "kvrocks", "-c", config)
