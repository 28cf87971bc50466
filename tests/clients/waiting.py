"""Waits for a condition that becomes true shortly afterwards."""
import time
from typing import Callable

TIMEOUT_S = 60


def wait_for(holds: Callable[[], object]) -> None:
    until = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < until
        time.sleep(0.02)
