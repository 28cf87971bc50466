"""Libraries of functions are loaded, replaced, called and deleted in a random order."""
from random import Random
from typing import Callable

from both import Both, choose

BODIES = [
    "redis.register_function('f', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)",
    "local n = 7 redis.register_function{function_name='g', flags={'no-writes'}, callback=function(keys) return {n, keys} end}",
    "redis.register_function{function_name='g', flags={'no-writes'}, callback=function() return redis.pcall('del', 'n') end}",
]
COMMANDS = "fcall f 1 n 2|fcall_ro f 1 n 2|fcall g 1 n|fcall_ro G 0|function delete a|function list libraryname a withcode"


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    both = connect()
    both.ask("del", "n")
    both.ask("function", "load", "#!lua name=empty\nreturn 1")
    for _ in range(rounds // 20):
        source = f"#!lua name={choose(random, 'a|b')}\n{random.choice(BODIES)}"
        both.ask("function", "load", *choose(random, "|replace").split(), source)
        for _ in range(3):
            both.ask(*choose(random, COMMANDS).split())
    both.ask("function", "flush")
