"""Makes the calls of a case: at once through different nodes, or one after another through one."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.plugins.api.arguments import NoEarlierAnswer, find_earlier, record_answer
from sunder.harness.plugins.api.cases import CASE, Answer, Answers, Call, Case, Pace, SerialRun, Step
from sunder.harness.plugins.api.signatures import build_arguments
from sunder.history.errors import NO_CONNECTION, UNSENT
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.marks import is_operation

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import RunningCluster

PAUSE_NS = 1_050_000_000
"""The pause between the calls of a slow run. Many times in answers are rounded to seconds."""

REFUSALS_MIN = 3
"""An error of a step says something about the data only if it comes this many times in a row."""


class CaseRun:
    """One run of a case, in a namespace of its own."""

    def __init__(self, client: type, case: Case, namespace: str) -> None:
        self.case = case
        self.answers: Answers = {}
        self.sent: dict[int, Collection[str]] = {}
        """The parameters that got an argument in each call."""
        self._client = client
        self._namespace = namespace
        self._returned: list[tuple[str, Any]] = []
        self._clock = count()

    async def call(self, i: int, connection: DriverConnection) -> Answer:
        """Makes one call of the case, and notes its answer. Raises UsageError if the client's code is wrong."""
        call, node, began = self.case.calls[i], connection.node, next(self._clock)
        if not is_operation(self._client, call.method):  # a stranger may have written the case
            raise UsageError(
                f"the client has no operation `{call.method}`: use the client of the recorded run"
            )
        if call.seeks and find_earlier(call.seeks, self._returned):
            self.answers[i] = Answer("fail", "it was not needed", is_sent=False)
            return self.answers[i]
        try:
            method = getattr(self._client, call.method)
            self.sent[i] = arguments = build_arguments(
                method, call.arguments, self._namespace, self._returned
            )
            returned = await connection.call(call.method, arguments)
            answer = Answer("ok", self._record(call.method, returned))
            if i < len(self.case.prefix):
                self._returned.append((call.method, returned))
        except NoEarlierAnswer as missing:
            answer = Answer("fail", f"it needs an earlier answer with `{missing}`", is_sent=False)
        except (Definite, Indefinite) as problem:
            is_definite = isinstance(problem, Definite)
            is_sent = not (is_definite and str(problem).startswith(NO_CONNECTION))
            answer = Answer(
                "fail" if is_definite else "info",
                self._record(call.method, str(problem)),
                is_sent=is_sent,
                error_class=problem.error_class,
            )
        self.answers[i] = msgspec.structs.replace(answer, node=node, began=began, ended=next(self._clock))
        return self.answers[i]

    def _record(self, method: str, returned: Any) -> Any:
        try:
            return record_answer(returned, self._namespace)
        except (ValueError, RecursionError) as problem:
            raise UsageError(
                f"`{method}` cannot work: {problem}. Return numbers, text, lists or dicts"
            ) from None


def is_lost(answer: Answer) -> bool:
    """Whether a call did not reach the database, or its answer did not come back."""
    return answer.type == "info" or (answer.type == "fail" and str(answer.value).startswith(NO_CONNECTION))


def _end_case(method: str, answer: Answer) -> Definite:
    """Returns the error of a case that a failed call has ended. A case uses several nodes, so its own one may be up."""
    error_class = "unavailable" if answer.error_class in UNSENT else answer.error_class
    return Definite(f"{method}: {answer.value}", error_class=error_class)


class Shared(NamedTuple):
    """What all callers of a run share."""

    one_node: bool
    """Whether all calls of a case go through one node."""
    cases: dict[str, tuple[CaseRun, str]]
    """The cases that got answers, each with the node of its client."""


class Caller:
    """The connection of a client of the workload `api`. For each call of a burst, it has a slot with a connection to another node."""

    def __init__(
        self, cluster: RunningCluster, node: str, connect: Callable[[str, int], DriverConnection]
    ) -> None:
        """`connect` gets a node and the number of a slot."""
        self.node = node
        self.hold_ns = 0
        self.shared: Shared = cluster.stash[Shared]
        self._cluster = cluster
        self._connect = connect
        self._slots: dict[int, DriverConnection] = {}

    async def perform(self, f: str, key: Any, value: Any) -> Any:
        """Runs a case, or repeats its reads. Returns the answers. Raises Definite if there are none to judge."""
        try:
            run = await (self._run_case(str(key), value) if f == CASE else self._reread(str(key)))
        except msgspec.ValidationError as problem:
            raise UsageError(f"the case {key} is malformed: {problem}") from None
        return msgspec.to_builtins(run, str_keys=True)

    async def _run_case(self, key: str, value: Any) -> Answers:
        run = self.begin(msgspec.convert(value, Case, str_keys=True), key)
        case, slots = run.case, max(1, len(run.case.burst))
        for i in range(len(case.prefix)):
            if is_lost(answer := await run.call(i, self.connection(i % slots))):
                raise _end_case(case.calls[i].method, answer)
        # The time to connect would pull the burst apart.
        await asyncio.gather(*(self.connection(slot).ready() for slot in range(len(case.burst))))
        burst = await asyncio.gather(
            *(run.call(i, self.connection(slot)) for slot, i in enumerate(case.in_burst))
        )
        if burst and all(map(is_lost, burst)):
            raise _end_case(case.burst[0].method, burst[0])
        # A call without an answer may take effect at any time before the heal. Only the reads after it are judged then.
        for i in case.in_reads if all(each.type != "info" for each in burst) else ():
            if is_lost(await run.call(i, self.connection(i % slots))):
                break
        self.shared.cases[key] = run, self.node
        return dict(run.answers)

    async def _reread(self, key: str) -> Answers:
        if key not in self.shared.cases:  # a stranger may have written the schedule
            raise Definite(f"the case {key} has not run")
        run, _ = self.shared.cases[key]
        first, run.answers = run.answers, {}
        try:
            for i in run.case.in_reads:
                call, answer = run.case.calls[i], await run.call(i, self.connection(0))
                # A revision or a token from an earlier answer may expire. Any other refusal could hide lost data.
                is_refused = answer.type == "fail" and i in first and first[i].type == "ok"
                if is_lost(answer) or (is_refused and not call.needs_earlier_answer):
                    raise _end_case(call.method, answer)
            return run.answers
        finally:
            run.answers = first

    async def run_serially(
        self,
        case: Case,
        order: Sequence[int],
        pace: Pace = "quiet",
        noise: Case | None = None,
        like: Answers | None = None,
    ) -> SerialRun | None:
        """Makes these calls one after another. Returns None if one of them gets no answer.

        After each call, the prefix of the case `noise` writes other keys. Each call goes to the node that gave its answer
        in `like`, if there is one.
        """
        run, nodes = self._begin_anew(case), self._cluster.world.nodes
        for i in order:
            if pace == "slow" and i != order[0] and i <= case.in_reads.start:
                await self._cluster.world.sleep(PAUSE_NS)
            node = like[i].node if like and i in like and like[i].node in nodes else self.node
            if is_lost(
                await run.call(i, self.connection((nodes.index(node) - nodes.index(self.node)) % len(nodes)))
            ):
                return None
            if noise is not None and await self.run_serially(noise, range(len(noise.prefix))) is None:
                return None
        return SerialRun(
            {
                i: Answer(each.type, each.value, each.node, is_sent=each.is_sent)
                for i, each in run.answers.items()
            },
            pace,
        )

    async def run_steps(self, case: Case, wanted: Collection[str]) -> list[Step]:
        """Makes the calls of a prefix, with the reads around each `wanted` one. Ends at a call without an answer."""
        run, steps = self._begin_anew(case), list[Step]()

        async def call(i: int) -> Answer:
            for _ in range(REFUSALS_MIN):
                if is_lost(answer := await run.call(i, self.connection(0))):
                    raise Indefinite(answer.value)
                if answer.type == "ok":
                    break
            return run.answers[i]

        async def read() -> Answers:
            return {n: answer for n, i in enumerate(case.in_reads) if (answer := await call(i)).is_sent}

        with suppress(Indefinite):
            empty = await read()
            for i, each in enumerate(case.prefix):
                if each.method not in wanted:
                    await call(i)
                    continue
                before, again, answer = await read(), await read(), await call(i)
                sent = Call(each.method, {name: each.arguments[name] for name in run.sent.get(i, ())})
                steps.append(Step(sent, answer, case.reads, empty, before, again, await read()))
        return steps

    def _begin_anew(self, case: Case) -> CaseRun:
        return self.begin(case, f"s{next(self._cluster.canaries.numbers)}")

    def begin(self, case: Case, key: str) -> CaseRun:
        """Returns a run of a case in the namespace of this key."""
        # All namespaces have the same length, because answers may contain sizes. None begins with another one.
        name = "".join(filter(str.isalnum, f"{key}{self._cluster.suffix}".replace("-", "r"))).lower()
        return CaseRun(self._cluster.database.client, case, f"{name:x<{10 + len(self._cluster.suffix)}}z")

    def connection(self, number: int) -> DriverConnection:
        """Returns the connection for one call of a burst."""
        if number not in self._slots:
            nodes = self._cluster.world.nodes
            step = 0 if self.shared.one_node else number
            self._slots[number] = self._connect(nodes[(nodes.index(self.node) + step) % len(nodes)], number)
        return self._slots[number]

    def close(self) -> None:
        while self._slots:
            self._slots.popitem()[1].close()
