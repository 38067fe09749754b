"""Finds out how large a value the database and its client can take, unless the user has declared it.

The *trial* writes values of growing size, with the operations of the workload. It runs on a separate cluster
(execution.py). If a node crashes, hangs or raises an alarm there, the trial's history is that of the run, and is invalid.
It has no limit, so its replay repeats the trial.

The limit is reached when a living node refuses a write. A value that was acknowledged, and then comes back cut or changed,
makes the run invalid, whether the client or the database has damaged it. If its bytes have changed, the run also uses
values of that size, so that its checkers can show the corruption with operations.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import count
from typing import Any, cast

import msgspec

from sunder.harness.core.client.direct import DirectClient
from sunder.harness.core.cluster.controls import OWN_READ_S, POLL_S, list_signals
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.trials.refusal import confirm_refusal
from sunder.history.concerns import CONCERN, build_damage_concern
from sunder.history.generator import SECOND, Ask
from sunder.history.history import History
from sunder.history.op import SHORT_VALUES, Op
from sunder.nemeses.schedule import VALUE_LIMIT
from sunder.timeline.observations import read_observations
from sunder.workloads import large_values
from sunder.workloads.canaries import FIRST
from sunder.workloads.several import parts_of
from sunder.workloads.workload import Workload

SIZES = tuple(1 << power for power in range(11, 19))
"""The sizes of the trial, from 2 KB to 256 KB. Larger values would make each run expensive."""

MARGIN = 3
"""A run's values are smaller by this factor than the largest size that has passed, because a request may carry two values and a key."""


SIZE_TRIAL = "size-trial"
"""The name of the observation with an `Outcome`."""


class Outcome(msgspec.Struct, frozen=True):
    """What the trial has found so far."""

    bytes_max: int = 0
    problem: str = ""
    is_damage: bool = False


def read_outcome(history: History) -> Outcome:
    """Returns what the trial with this history has found."""
    return next((each for _, each in reversed([*read_observations(history, SIZE_TRIAL, Outcome)])), Outcome())


class ValueLimit(Participant):
    """Records the size limit of a run with large values.

    If the limit is not known yet, this run is the trial: it records an outcome for each size, and then ends.
    """

    async def set_up(self) -> None:
        recorder, test = self.session.recorder, self.session.test
        if test.lacks_value_limit:
            self.session.stopping.set()
            await self._try_sizes()
            return
        recorder.observe(VALUE_LIMIT, test.value_bytes_max)
        tried = test.schedule if test.schedule and test.tried_bytes_max is None else test
        if tried.trial_problem or not test.value_bytes_max:
            problem = tried.trial_problem or "no size has passed their trial"
            if test.trial_saw_damage:
                recorder.observe(CONCERN, build_damage_concern(problem))
            recorder.observe(SHORT_VALUES, problem)

    async def _try_sizes(self) -> None:
        session, bytes_max = self.session, 0
        parts = [
            each for each in parts_of(session.workload) if large_values.suits(each, session.cluster.client)
        ]
        for size in SIZES:
            for part in parts:
                trial = _Trial(session, part, size)
                if problem := await trial.find_problem():
                    problem = f"a trial with {size:,} bytes failed: {problem}"
                    bytes_max = size if trial.damage.startswith(large_values.CHANGED) else bytes_max
                    session.recorder.observe(SIZE_TRIAL, Outcome(bytes_max, problem, bool(trial.damage)))
                    await confirm_refusal(session, problem)
                    return
            bytes_max = size // MARGIN
            session.recorder.observe(SIZE_TRIAL, Outcome(bytes_max))


class _Trial:
    """Passes values of one size through the database."""

    def __init__(self, session: Session, workload: Workload, size: int) -> None:
        self._session, self._workload, self._size = session, workload, size
        self._numbers = (n for n in count(FIRST + size) if len(str(large_values.pad(n, size))) == size)
        """Yields the numbers whose padded values have the full size."""
        self.damage = ""
        """Describes the damage, if an acknowledged value was read back damaged."""

    async def find_problem(self) -> str:
        """Returns "" if each value was accepted within an election timeout, came back intact, and left all nodes running."""
        cluster, world = self._session.cluster, self._session.world
        node, first = cluster.canaries.list_writers()[0], cluster.formation.first
        steps = [*self._list_steps()]
        for write, read, number, is_repeatable in steps:
            began_ns = world.now_ns()
            done = await self._perform(node, write)
            if done.type != "ok":
                return f"{write.f} did not succeed ({done.error})"
            if world.now_ns() - began_ns > cluster.test.election_ns:
                return f"{write.f} took longer than {cluster.test.election_ns / SECOND:g} s"
            for reader in first.saw if first and first.saw and is_repeatable else [node]:
                if not await self._returns(reader, read, number):
                    return (
                        f"the value was acknowledged, but came back {self.damage}"
                        if self.damage
                        else f"{reader} did not return the value"
                    )
        if await world.absent() or any(each.at_ns >= 0 for each in world.list_exits()):
            return "a node exited or stopped answering"
        return "" if steps else "the client has no operations on keys of sunder's choice"

    def _list_steps(self) -> Iterator[tuple[Ask, Ask, int, bool]]:
        """Yields a write, the read that must show its number, and whether every node must show it."""
        cluster, name, number = self._session.cluster, self._workload.name, next(self._numbers)
        for signal in list_signals(cluster.test):
            if signal.workload == name and signal.write:
                yield signal.write(number), signal.read, number, False
                return
        key = cluster.canaries.make_key()
        for operations in self._workload.list_canary_operations(cluster.client)[:1]:
            yield operations.write(key, number - FIRST), operations.read(key), number, True
            if self._workload.watches:
                later = next(self._numbers)
                yield operations.write(key, later - FIRST), Ask("watch", key, 0), later, False
            if "cas" in self._workload.methods:
                later = next(self._numbers)
                yield Ask("cas", key, [number, later]), operations.read(key), later, True

    async def _returns(self, node: str, read: Ask, number: int) -> bool:
        world = self._session.world
        end_ns = world.now_ns() + OWN_READ_S * SECOND + self._session.test.election_ns
        while number not in (values := _flatten((await self._perform(node, read)).value)):
            if world.now_ns() > end_ns:
                damaged = (str(each).partition(", ") for each in values)
                self.damage = next((rest for first, _, rest in damaged if first == str(number)), "")
                return False
            await world.sleep(int(POLL_S * SECOND))
        return True

    async def _perform(self, node: str, ask: Ask) -> Op:
        cluster = self._session.cluster
        connect = partial(
            cluster.connection_to,
            lambda _: cluster.node(node),
            self._workload.name,
            value_bytes_max=self._size,
        )
        with closing(DirectClient(connect)) as client:
            return await client.perform(ask)


def _flatten(answer: Any) -> list[Any]:
    """
    >>> _flatten([[3, 41], "42, cut to 30 of its 2,048 bytes"]), _flatten(None)
    ([3, 41, '42, cut to 30 of its 2,048 bytes'], [None])
    """
    if isinstance(answer, list | tuple):
        return [value for each in cast("list[Any]", answer) for value in _flatten(each)]
    return [answer]
