"""One connection to each of the two servers. Replies keep their RESP type markers, which a client library would hide."""
import io
import socket
import time
from random import Random
from typing import Any, Callable

TIMEOUT_S = 60
differences: list[str] = []


def choose(random: Random, words: str) -> str:
    return random.choice(words.split("|"))


def read(stream: io.BufferedRWPair) -> Any:
    line = stream.readline()[:-2].decode("latin1")
    if line[0] not in "$*~>%" or line[1] == "-":
        return line
    if line[0] == "$":
        return stream.read(int(line[1:]) + 2)[:-2]
    return [line[0]] + [read(stream) for _ in range(int(line[1:]) * (2 if line[0] == "%" else 1))]


def connect(family: socket.AddressFamily, address: Any) -> io.BufferedRWPair:
    until = time.monotonic() + TIMEOUT_S
    with socket.socket(family) as connection:
        while connection.connect_ex(address):
            assert time.monotonic() < until, f"nothing listens at {address}"
            time.sleep(0.02)
        connection.settimeout(TIMEOUT_S)
        return connection.makefile("rwb")


class Both:
    def __init__(self, port: int, path: str, version: int) -> None:
        self.streams = [connect(socket.AF_INET, ("127.0.0.1", port)), connect(socket.AF_UNIX, path)]
        self.ask("hello", version, by=len)

    def send(self, *words: object) -> None:
        self.sent = words
        texts = [str(word).encode("latin1") for word in words]
        for stream in self.streams:
            stream.write(b"*%d\r\n" % len(texts) + b"".join(b"$%d\r\n%s\r\n" % (len(text), text) for text in texts))
            stream.flush()

    def compare(self, take: Callable[[io.BufferedRWPair], Any] = read) -> bool:
        ours, theirs = map(take, self.streams)
        if ours != theirs:
            differences.append(f"{self.sent}\n  slave: {ours!r:.700}\n  redis: {theirs!r:.700}")
        return ours == theirs

    def ask(self, *words: object, by: Callable[[Any], Any] = lambda answer: answer) -> bool:
        self.send(*words)
        return self.compare(lambda stream: by(read(stream)))
