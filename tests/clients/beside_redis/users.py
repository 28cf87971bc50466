"""Changes a user's ACL rules at random, and checks that both servers permit the same commands."""
from random import Random
from typing import Any, Callable

from both import Both

RULES = """+@all +@all +@read +@write -@write -@slow +@fast -@dangerous +@scripting +@pubsub -@string nocommands +get -set +client|id
    -config|get +nothing ~a* ~a* %R~b %W~b %RW~c %X~a allkeys resetkeys &a* allchannels resetchannels (+get,~b) clearselectors""".split()
COMMANDS = """get a|get b|set a 1|set b 1|set b 1 get|mget a c|del b|exists b|copy b a|rename b c|incr b|strlen b
    |sort al store b|publish a m|publish b m|dbsize|client id|client getname|config get maxmemory|acl whoami|ping
    |eval return(redis.call('get','b')) 0|eval return(redis.acl_check_cmd('set','a',1)) 1 a""".split("|")


def kind(answer: Any) -> Any:
    return answer[:5] if answer[:1] == "-" else answer[:1]


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    admin, user = connect(), connect()
    admin.ask("flushdb")
    for rules in "reset >word", "on <word >other", ">word":
        admin.ask("acl", "setuser", "u", *rules.split())
        user.ask("auth", "u", "word")
    for _ in range(rounds // 10):
        admin.ask("acl", "setuser", "u", *(rule.replace(",", " ") for rule in random.sample(RULES, 2)))
        for line in random.sample(COMMANDS, 5):
            admin.ask("acl", "dryrun", "u", *line.split())
            user.ask(*line.split(), by=kind)
        user.ask("sort", "al", "by", "b*", by=lambda answer: answer[0])
    for line in COMMANDS:
        admin.ask("command", "getkeysandflags", *line.split())
    for line in "users", "cat", "deluser u none", "getuser u":
        admin.ask("acl", *line.split())
    user.compare(lambda stream: stream.read(1))
