"""Several workloads in one run, such as `register,queue`. No two of them may share an operation or a key."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from sunder.history.generator import Ask, Generator, any_of
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.registry import Registry
from sunder.workloads.invoker import Invoker, take_follow_up
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.workload import Options, Requests, Workload


class Several(PassThrough, frozen=True, kw_only=True):
    """Combines several workloads into one. The configured rate is the total rate of all their operations."""

    parts: tuple[Workload, ...]

    def adapt(self, requests: Requests) -> Workload:
        return msgspec.structs.replace(self, parts=tuple(part.adapt(requests) for part in self.parts))

    def keys(self, options: Options) -> list[str]:
        return [key for part in self.parts for key in part.keys(options)]

    def generator(self, options: Options) -> Generator:
        share = msgspec.structs.replace(options, rate=options.rate / len(self.parts))
        return any_of(*(part.generator(share) for part in self.parts))


class SeveralInvoker:
    """Has one invoker for each workload. Each of them opens its connection when it is first used."""

    def __init__(self, several: Several, connect: Callable[[Workload], Invoker]) -> None:
        self._invokers = {part.name: connect(part) for part in several.parts}
        self._names = {f: part.name for part in several.parts for f in part.operations}

    def prepare(self, op: Op) -> Op:
        return self._invokers[self._names[op.f]].prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        return await self._invokers[self._names[op.f]].invoke(op, recorder)

    def take_follow_up(self) -> Ask | None:
        return next(filter(None, map(take_follow_up, self._invokers.values())), None)

    def close(self) -> None:
        for client in self._invokers.values():
            client.close()


def parts_of(workload: Workload) -> tuple[Workload, ...]:
    """Returns the workloads that run together, or only this one."""
    return workload.parts if isinstance(workload, Several) else (workload,)


def combine_workloads(name: str, parts: tuple[Workload, ...]) -> Several:
    """Returns a workload that runs all of these workloads at once."""
    values: dict[str, Any] = {}
    for part in parts:
        asked: Mapping[str, Any] = getattr(
            part, "values", dict.fromkeys(part.operations, int) | {part.final_f: None}
        )
        values |= asked
    return Several(
        name=name,
        description=" ".join(part.description for part in parts),
        checkers=tuple(dict.fromkeys(checker for part in parts for checker in part.checkers)),
        values=values,
        final_f=parts[0].final_f,
        asks=lambda options: any_of(*(part.generator(options) for part in parts)),
        parts=parts,
    )


def overlap(several: Several, options: Options) -> str:
    """Returns the name of an operation or key that two of the workloads share, or "" if they share none."""
    seen: set[str] = set()
    for part in several.parts:
        own = {*part.operations, *part.keys(options)}
        if both := sorted(seen & own):
            return both[0]
        seen |= own
    return ""


class Workloads(Registry[Workload]):
    """Workloads by name. Also finds combinations, whose names are separated by commas."""

    def __getitem__(self, key: str) -> Workload:
        parts = tuple(map(super().__getitem__, key.split(",")))
        return combine_workloads(key, parts) if parts[1:] else parts[0]

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and all(map(super().__contains__, key.split(",")))
