"""Builds small histories of the key `x` and its replicas. Each function returns a list of events."""

from collections.abc import Iterable, Sequence
from itertools import chain, combinations
from typing import Any

from msgspec.structs import replace

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Verdict
from sunder.history.generator import SECOND
from sunder.history.history import History
from sunder.history.op import NEMESIS, PROBE, READER, Header, Op

Events = list[Op]


def subsets[T](items: Sequence[T]) -> list[list[T]]:
    return [[*each] for size in range(len(items) + 1) for each in combinations(items, size)]


def call(
    process: Any, f: str, value: Any, *, end: Any = "ok", key: Any = None, node: Any = None, **meta: Any
) -> Events:
    """Returns the invocation and the completion of one operation."""
    asked = None if f == "get" or process == PROBE else value
    return [
        Op(process, "invoke", f, key, asked, node=node, meta=meta),
        Op(process, end, f, key, value, node=node, meta=meta),
    ]


def put(id: int, *context: int, **more: Any) -> Events:
    """Each write has a client of its own, so that any two can overlap."""
    return call(id, "put", id, key="x", context=[*context], **more)


def delete(*context: int, **more: Any) -> Events:
    return call(99, "delete", 99, key="x", context=[*context], **more)


def get(*ids: int, **more: Any) -> Events:
    return call(0, "get", [*ids], key="x", **more)


def final(*ids: int, process: str = READER, **more: Any) -> Events:
    return call(process, "get", [*ids], key="x", final=True, **more)


def probe(name: str, value: Any, node: str | None = None, **more: Any) -> Events:
    return call(PROBE, name, value, node=node, **more)


def primaries(*nodes: str) -> Events:
    return probe("primaries", {"x": [*nodes]})


def replica(node: str, *ids: int, stage: str = "quiet", **more: Any) -> Events:
    return probe("replica", {"x": [*ids]}, node, stage=stage, **more)


def hints(*ids: int, target: str = "n1", key: str = "x", stage: str = "quiet", **more: Any) -> Events:
    """Observes the hints on n9."""
    return probe("hints", [[target, key, [*ids]]] if ids else [], "n9", stage=stage, **more)


def phase(name: str) -> Events:
    return [Op(NEMESIS, "info", "phase", value=name)]


def skew() -> Events:
    return call(NEMESIS, "skew", {"offsets": {"n1": 1}}, family="clock")


def make_history(parts: Iterable[Events], **header: Any) -> History:
    """Places the events one second apart."""
    return History(Header(**header), [replace(op, time=at * SECOND) for at, op in enumerate(chain(*parts))])


def judge(checker: str, *parts: Events, guarantee: Any = True, **header: Any) -> Verdict:
    header["guarantees"] = {checker: guarantee, **header.get("guarantees", {})}
    return CHECKERS[checker]().check(make_history(parts, **header))


def sum_up(verdict: Verdict) -> str:
    """Returns the kinds of the anomalies, or else `valid` or `unknown`."""
    return " ".join(each.kind for each in verdict.anomalies) or verdict.valid
