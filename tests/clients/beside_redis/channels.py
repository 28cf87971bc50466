"""Random subscriptions and messages. Each subscriber gets the same messages in the same order, and the same confirmations."""
import io
from random import Random
from typing import Any, Callable

from both import Both, read


def until_end(stream: io.BufferedRWPair) -> tuple[list[Any], list[Any]]:
    """Separates messages from replies, because a message may arrive shortly after the reply to its PUBLISH."""
    messages: list[Any] = []
    answers: list[Any] = []
    while (answer := read(stream))[1:3] != [b"unsubscribe", b"end"]:
        (messages if answer[1:2] in ([b"message"], [b"pmessage"], [b"smessage"]) else answers).append(answer)
    return messages, answers


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    publisher, subscribers = connect(), [connect(), connect()]
    for number in range(rounds // 5):
        subscriber, channel = random.choice(subscribers), random.choice(["a1", "a2", "b1"])
        kind, verb = random.choice(["", "p", "s"]), random.choice(["subscribe", "unsubscribe"])
        change = [kind + verb] + ([channel[0] + "*"] if kind == "p" else [channel, "a1"])
        subscriber.send(*random.choice([change, change, change, ["ping"], ["get", "none"]]))
        subscriber.send("subscribe", "end")
        subscriber.send("unsubscribe", "end")
        subscriber.compare(until_end)
        publisher.ask(random.choice(["publish", "spublish"]), channel, number)
        for words in ["multi"], ["publish", channel, "queued"], ["eval", "return redis.call('publish', 'a2', 1)", 0], ["exec"]:
            publisher.ask(*words)
        question = random.choice(["channels", "channels a*", "shardchannels", "numpat", "numsub a1 b1", "shardnumsub a1"])
        publisher.ask("pubsub", *question.split(), by=lambda answer: sorted(map(str, answer)))
    silent = connect()
    silent.send("client", "reply", "off")
    silent.ask("subscribe", "silent")
    silent.ask("unsubscribe", "silent")
    for subscriber in subscribers:
        for line in "unsubscribe a1 a2 b1", "sunsubscribe a1 a2 b1", "punsubscribe a*", "punsubscribe", "unsubscribe end":
            subscriber.send(*line.split())
        subscriber.compare(until_end)
