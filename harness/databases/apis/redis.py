"""The commands of Redis for strings, counters, lists, hashes, sets and sorted sets."""

from typing import Literal

import redis
from redis.backoff import NoBackoff
from redis.exceptions import BusyLoadingError, MasterDownError, OutOfMemoryError, ReadOnlyError, ResponseError
from redis.retry import Retry

import sunder

CONTENTS = {
    "text": ("GET",),
    "number": ("GET",),
    "list": ("LRANGE", 0, -1),
    "hash": ("HGETALL",),
    "set": ("SMEMBERS",),
    "ranking": ("ZRANGE", 0, -1, "WITHSCORES"),
}
"""Each key of a case stands for one key of each kind, or most commands would meet the wrong type. This reads them."""

Kind = Literal[*CONTENTS]
Member = Literal["a", "a", "b", "c", ""]
Side = Literal["LEFT", "RIGHT"]
Seconds = Literal[86_400, 0, -1]
"""A key must not expire during a run."""
Offset = Literal[0, 1, 2, -1, -2, 100]


class RedisApi(sunder.Client):
    """A client for any server with the protocol of Redis 7."""

    port = 6379
    definite = (ReadOnlyError, BusyLoadingError, MasterDownError, OutOfMemoryError)
    timeout_seconds = 1.0
    accepted = {
        "look.ttl[] has the rule sign": "a time to live counts down",
        "trim is always true": "LTRIM answers OK",
    }

    def classify(self, error):
        match error:
            case ReadOnlyError():
                return "wrong-role"
            case BusyLoadingError() | MasterDownError():
                return "unavailable"
            case redis.ConnectionError():
                return "disconnected"

    def open(self, node):
        once = Retry(NoBackoff(), 0)  # do not retry, because a repeated write could take effect twice
        self.db = redis.Redis(node.address, node.port, socket_timeout=self.timeout_seconds, retry=once)
        self.db.ping()

    def execute(self, *words):
        try:
            return self.db.execute_command(*(each for each in words if each is not None))
        except self.definite:
            raise
        except ResponseError as problem:
            return {"error": str(problem)}

    def execute_all(self, *commands):
        transaction = self.db.pipeline()
        for words in commands:
            transaction.execute_command(*words)
        return [
            {"error": str(e)} if isinstance(e, Exception) else e
            for e in transaction.execute(raise_on_error=False)
        ]

    @sunder.operation(reads=True)
    def look(self, key):
        reads = [(command, f"{key}:{kind}", *rest) for kind, (command, *rest) in CONTENTS.items()]
        found = self.execute_all(*reads, *(("TTL", f"{key}:{kind}") for kind in CONTENTS))
        return dict(zip(CONTENTS, found, strict=False)) | {"ttl": found[len(CONTENTS) :]}

    # Keys

    @sunder.operation
    def unlink(self, key, kind: Kind):
        return self.execute("UNLINK", f"{key}:{kind}")

    @sunder.operation
    def rename(self, key, to: sunder.KEY, kind: Kind, command: Literal["RENAME", "RENAMENX", "COPY"]):
        return self.execute(command, f"{key}:{kind}", f"{to}:{kind}")

    @sunder.operation
    def expire(self, key, kind: Kind, seconds: Seconds, condition: Literal["NX", "XX"] | None = None):
        return self.execute("EXPIRE", f"{key}:{kind}", seconds, condition)

    @sunder.operation
    def persist(self, key, kind: Kind):
        return self.execute("PERSIST", f"{key}:{kind}")

    # Strings and counters

    @sunder.operation
    def set_text(
        self,
        key,
        value,
        condition: Literal["NX", "XX"] | None = None,
        lifetime: Literal["KEEPTTL"] | None = None,
    ):
        return self.execute("SET", f"{key}:text", value, condition, lifetime)

    @sunder.operation
    def swap_text(self, key, value: sunder.VALUE | bytes):
        return self.execute("GETSET", f"{key}:text", value)

    @sunder.operation
    def take_text(self, key):
        return self.execute("GETDEL", f"{key}:text")

    @sunder.operation
    def append_text(self, key, value):
        return self.execute("APPEND", f"{key}:text", value)

    @sunder.operation
    def set_range(self, key, offset: Offset, value):
        return self.execute("SETRANGE", f"{key}:text", offset, value)

    @sunder.operation(reads=True)
    def get_range(self, key, start: Offset, end: Offset):
        return self.execute("GETRANGE", f"{key}:text", start, end)

    @sunder.operation
    def set_both(self, key, other: sunder.KEY, value, command: Literal["MSET", "MSETNX"]):
        return self.execute(command, f"{key}:text", value, f"{other}:text", value)

    @sunder.operation
    def increment(self, key, amount: int):
        return self.execute("INCRBY", f"{key}:number", amount)

    @sunder.operation
    def count_and_push(self, key, value):
        return self.execute_all(("INCR", f"{key}:number"), ("RPUSH", f"{key}:list", value))

    # Lists

    @sunder.operation
    def push(self, key, values: list[sunder.VALUE], command: Literal["LPUSH", "RPUSH", "RPUSHX"]):
        return self.execute(command, f"{key}:list", *values)

    @sunder.operation
    def pop(self, key, command: Literal["LPOP", "RPOP"], count: Offset = None):
        return self.execute(command, f"{key}:list", count)

    @sunder.operation
    def move_item(self, key, to: sunder.KEY, source: Side, destination: Side):
        return self.execute("LMOVE", f"{key}:list", f"{to}:list", source, destination)

    @sunder.operation
    def set_item(self, key, index: Offset, value):
        return self.execute("LSET", f"{key}:list", index, value)

    @sunder.operation
    def trim(self, key, start: Offset, end: Offset):
        return self.execute("LTRIM", f"{key}:list", start, end)

    # Hashes

    @sunder.operation
    def set_field(self, key, field: Member, value, command: Literal["HSET", "HSETNX"]):
        return self.execute(command, f"{key}:hash", field, value)

    @sunder.operation
    def increment_field(self, key, field: Member, amount: int):
        return self.execute("HINCRBY", f"{key}:hash", field, amount)

    @sunder.operation
    def delete_field(self, key, field: Member):
        return self.execute("HDEL", f"{key}:hash", field)

    # Sets

    @sunder.operation
    def change_set(self, key, members: list[Member], command: Literal["SADD", "SADD", "SREM"]):
        return self.execute(command, f"{key}:set", *members)

    @sunder.operation
    def move_member(self, key, to: sunder.KEY, member: Member):
        return self.execute("SMOVE", f"{key}:set", f"{to}:set", member)

    @sunder.operation
    def combine_sets(self, key, a: sunder.KEY, b: sunder.KEY, how: Literal["UNION", "INTER", "DIFF"]):
        return self.execute(f"S{how}STORE", f"{key}:set", f"{a}:set", f"{b}:set")

    # Sorted sets

    @sunder.operation
    def rank(
        self, key, member: Member, score: float, flag: Literal["NX", "XX", "GT", "LT", "CH"] | None = None
    ):
        return self.execute("ZADD", f"{key}:ranking", flag, score, member)

    @sunder.operation
    def pop_ranked(self, key, command: Literal["ZPOPMIN", "ZPOPMAX"]):
        return self.execute(command, f"{key}:ranking")

    @sunder.operation
    def remove_ranked(self, key, low: float, high: float):
        return self.execute("ZREMRANGEBYSCORE", f"{key}:ranking", low, high)
