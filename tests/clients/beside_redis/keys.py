"""Random commands on keys of every type, alone and in transactions, with the key events that they cause."""
import re
from functools import partial
from random import Random
from typing import Any, Callable

from both import Both, choose
from channels import until_end

ROUNDS_PER_DATABASE = 250
# Each command has only one error. With two, the servers might report different ones.
REFUSED = """geoadd geo nx xx 1 1 a|geoadd geo 0 86 a|geodist geo a a yd|georadius geo 1 1 1 m count 0|georadius geo 1 1 1 m any
    |georadius geo 1 1 1 m withdist store near|sort_ro l store sorted|sort l limit 1""".split("|")


def rounded(answer: Any) -> Any:
    """The last digits of a distance depend on the C library."""
    if isinstance(answer, list):
        return list(map(rounded, answer))
    text = answer.decode("latin1") if isinstance(answer, bytes) else answer
    return (type(answer), f"{float(text.lstrip(',')):.11}") if re.fullmatch(r",?-?\d+\.\d+", text) else answer


def geography(random: Random) -> str:
    one = partial(choose, random)
    member, place = one("a|b|c|d|e|f"), f"{random.uniform(-180, 180):.4f} {random.uniform(-60, 60):.4f}"
    radius = f"{random.randint(0, 9000)} {one('km|KM|mi|m')}"
    area = f"{one(f'frommember {member}|fromlonlat {place}')} {one(f'byradius {radius}|bybox 4000 {radius}')}"
    order, more = one("asc|desc|count 2|desc count 1"), one("|withdist|withhash withcoord")
    return random.choice(
        [f"geoadd geo {one('||nx|xx ch')} {place} {member}"] * 3
        + [
            one(f"geopos geo {member} a|geohash geo {member} a|geodist geo a {member} {one('|ft')}"),
            f"geosearch {one('geo|geo|l|none')} {area} {order} {more}",
            f"geosearchstore near geo {area} {order} {one('|storedist')}",
            f"{one(f'georadius geo {place}|georadiusbymember geo {member}')} {radius} {order} {one(f'{more}|store near')}",
            "zrange near 0 -1 withscores",
        ]
    )


def command(random: Random) -> str:
    one, number = partial(choose, random), random.randint(1, 9)
    key, sketch = one("l|s|z|h|w1|sorted"), one("p|p|q|w1")
    sorting = f"{one('|desc')} {one('|limit 1 2|limit -1 -1')} {one('|get w*|get # get h*->f')} {one('|store sorted')}"
    return random.choice(
        [
            geography(random),
            geography(random),
            one(f"rpush l {number} 1{number}|sadd s {number}|zadd z -{number} {number}|hset h f{number} 1|hset h{number} f x"),
            one(f"set w{number} -{number}|mset w1 5 w2 7|incr w1|append t x|setrange t 2 y|setex t 999 v"),
            one(f"lpop l|ltrim l 1 -1|lmove l sorted left right|srem s {number}|zpopmin z|hdel h f{number}|getdel t"),
            one(f"del {key} t|expire {key} {one('999|-1')}|persist {key}|rename t u|copy {key} u replace"),
            one("hgetall h|hkeys h|hscan h 0|sunionstore u s|zunionstore u 1 z|zincrby z 1 1|hincrby h f1 1|lset l 0 4"),
            f"sort {one('l|s|z|h|l alpha|l by w*|z by w*|l by none|z by none')} {sorting}",
            f"pfadd {sketch} {' '.join(map(str, random.sample(range(9999), random.choice([0, 1, 9, 900]))))}",
            one(f"pfcount {sketch}|pfcount p q|pfmerge q {sketch}"),
            one("dbsize|keys w1*|echo x|client getname|config get maxmemory|select 0"),
        ]
    )


def compare(connect: Callable[[], Both], random: Random, rounds: int) -> None:
    both, listener = connect(), connect()
    for line in REFUSED:
        both.ask(*line.split())
    listener.ask("psubscribe", "__key*")
    for flags in (["KEg$lshzn", "KA", "Eg$", "Klshz"] * rounds)[: rounds // ROUNDS_PER_DATABASE]:
        both.ask("config", "set", "notify-keyspace-events", flags)
        both.ask("flushdb")
        both.ask("config", "get", "notify-keyspace-events")
        for _ in range(ROUNDS_PER_DATABASE):
            lines = [command(random)] if random.random() < 0.9 else ["multi", command(random), command(random), "exec"]
            is_alike = all([both.ask(*line.split(), by=rounded) for line in lines])
            listener.send("subscribe", "end")
            listener.send("unsubscribe", "end")
            listener.sent = tuple(lines)
            if not (listener.compare(until_end) and is_alike):
                break
    both.ask("config", "set", "notify-keyspace-events", "Ex")
    both.ask("set", "short", "lived", "px", 1)
    listener.compare()
    both.ask("config", "set", "notify-keyspace-events", "")
    listener.ask("punsubscribe")
