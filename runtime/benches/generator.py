"""Builds and runs `resp_load.c`, which repeats one pipeline of Redis commands."""

import json
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack

from applications import encode
from systems import HERE, Endpoint, run, scratch_directory


class Generator:
    def __init__(self, stack: ExitStack, seconds: float) -> None:
        self.program, self.seconds = scratch_directory(stack) / "resp_load", seconds
        run("cc", "-O2", "-o", self.program, HERE / "resp_load.c")

    def send(self, endpoint: Endpoint, clients: int, commands: Sequence[str]) -> dict[str, float]:
        """Returns the counts of one run. Each `#` in a command becomes a random digit."""
        request = b"".join(encode(command.split()) for command in commands).decode()
        arguments = (self.program, endpoint.port, clients, self.seconds, len(commands), request)
        counts: dict[str, float] = json.loads(subprocess.check_output([str(argument) for argument in arguments]))
        return counts
