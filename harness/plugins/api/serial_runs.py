"""The serial runs of the workload `api`: a few before the faults, and after the heal those that its cases need.

A case usually needs one, because the order of its answers shows which order to try first. Only a case that this does not
explain gets all other orders, and then repetitions that teach which fields vary (harness/plugins/api/varying_fields.py).
At the end, single writes show their effects (effects.py).
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import count
from random import Random
from typing import Any

import msgspec

from sunder.harness.core.interpreter import RETRY_NS, OwnClient, begin_at, perform_all
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Timing
from sunder.harness.plugins.api.caller import Caller, CaseRun, Shared
from sunder.harness.plugins.api.case_draws import draw_serial_case, draw_steps
from sunder.harness.plugins.api.cases import (
    REREAD,
    REREADS_MIN,
    SERIAL,
    STEP,
    Answers,
    Case,
    Pace,
    Serial,
    SerialRun,
    Step,
    is_unique,
    list_orders,
    name_error,
)
from sunder.harness.plugins.api.checker import read_guarantee
from sunder.harness.plugins.api.differences import list_differences
from sunder.harness.plugins.api.serial import Seen, Specification
from sunder.harness.plugins.api.varying_fields import list_scalars
from sunder.harness.plugins.api.write_effects import Effects
from sunder.history.generator import Ask
from sunder.history.op import READER, Op
from sunder.history.recorder import Recorder

SAMPLES_MIN, SAMPLES_MAX = 12, 60
"""The limits for the number of cases that show what varies. Within them, each operation gets one."""

ATTEMPTS_MAX = 3
FAILURES_MAX = 5
"""The database counts as down after this many serial runs in a row got no answer. One case alone may always get none."""

REFUTED_MAX = 6
"""The run stops looking after this many anomalies."""

MISSES_MAX = 3
"""The run stops looking for serial orders with an error after it has found none in this many cases."""

SEARCHES_PER_METHOD, STEPS_MIN, STEPS_MAX = 12, 8, 48
"""The search for effects tries this many sequences of calls for each method. They grow from the first length to the second."""

TIME_FACTOR, TIME_NS_MIN = 6, 180_000_000_000
"""The serial runs may take this many times as long as the clients ran."""


class _SerialInvoker:
    """Each operation is one serial run. Its value is the method of `Caller` that makes it."""

    def __init__(self, session: Session, process: str, node: str) -> None:
        self._caller: Caller = session.workload.connect(session.cluster, node, process)

    def prepare(self, op: Op) -> Op:
        return op

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        run = await op.value(self._caller)
        return op.complete_as("ok", run) if run else op.complete_as("info", error="a call got no answer")

    def close(self) -> None:
        self._caller.close()


class SerialRuns(Participant):
    def __init__(self, session: Session) -> None:
        super().__init__(session)
        test = session.test
        signatures = test.workload_options.of_client
        number = min(max(SAMPLES_MIN, len(signatures)), SAMPLES_MAX)
        self._samples = [draw_serial_case(signatures, session.draw, i) for i in range(number)]
        self._declared = read_guarantee(session.header)
        self._known = Specification(self._declared.accepted)
        self._clients: dict[str, OwnClient] = {}
        self._turns = count()
        self._is_shared = test.concurrency > 1 or bool(test.families)
        """Whether others use the database before the last read of a case. The fields that they change must be learned too."""
        self._end_ns = 0
        self._failures = 0

    @property
    def _shared(self) -> Shared:
        return self.session.cluster.stash[Shared]

    async def set_up(self) -> None:
        """Runs the samples, and their reads alone. A field that differs after the faults, such as a term, then shows."""
        self._begin()
        with closing(self):
            for case in self._samples:
                if await self._run(case, range(len(case.calls))):
                    await self._run(case, case.in_reads)

    async def finish(self) -> None:
        """Repeats the reads of each case, and then looks for the serial order that explains its answers."""
        self._begin()
        with closing(self):
            made = [*self._shared.cases.items()]
            # Later cases write before the reads are repeated, and this masks fields. A comparison with a reference needs
            # no repeated reads. Those of its last case only show that the database still answers.
            self._is_shared |= any(run.case.burst for _, (run, _) in made)
            later = await self._reread(made if self._is_shared else made[-1:])
            cases = [Seen(run.case, run.answers, later.get(key, {})) for key, (run, _) in made]
            self._begin()
            for case in [*self._samples, *(each.case for each in cases if each.case.reference)]:
                self._known.add(case)
                for _ in range(2 - len(self._known.list_runs(case).get(tuple(range(len(case.calls))), ()))):
                    is_repeated = tuple(range(len(case.calls))) in self._known.list_runs(case)
                    if not await self._run(
                        case, range(len(case.calls)), "disturbed" if is_repeated else "quiet"
                    ):
                        break
            await self._slow_down_differences([each.case for each in cases if each.case.reference])
            # What later cases teach may change the judgment of earlier ones.
            while await self._explain(cases):
                pass
            if not (self._known.variation.random or any(map(self._known.find_refutation, cases))):
                await self._compare_errors(dict(zip((key for key, _ in made), cases, strict=True)))
                await self._show_effects()

    async def _compare_errors(self, cases: dict[str, Seen]) -> None:
        """Looks for serial orders in which the same calls fail. Repeats the reads that fail only in their case."""
        known, misses, unreadable = self._known, Counter[str](), list[str]()
        for key, seen in cases.items():
            for failure in known.list_failures(seen):
                wanted, error = failure.as_answer, name_error(failure.answer.value)
                if failure.answer.type == "fail" and misses[error] < MISSES_MAX:
                    for order in list_orders(seen.case, wanted.answers):
                        if order not in known.list_runs(seen.case) and not known.is_explained(wanted):
                            await self._run(seen.case, order, "quiet", seen.answers)
                    misses[error] += not known.is_explained(wanted)
                if failure.is_later and not failure.may_have_expired and not known.is_explained(wanted):
                    unreadable.append(key)
        for _ in range(REREADS_MIN if unreadable else 0):
            await self.session.world.sleep(RETRY_NS)
            await self._reread(
                [(key, self._shared.cases[key]) for key in dict.fromkeys(unreadable[:REFUTED_MAX])]
            )

    async def _show_effects(self) -> None:
        """Makes writes between reads, until each write and each condition has shown its effects."""
        session, effects = self.session, Effects(self._declared, self._known.variation)
        if not any(map(self._known.list_effects, self._samples)):
            return  # the obligation `effects` says so
        effects.add_answers(self._known.list_answers())
        if self._failures < FAILURES_MAX:
            self._begin()
        for number in range(SEARCHES_PER_METHOD * len(self._declared.methods)):
            if self._is_over() or not (wanted := effects.list_unproved_methods()):
                return
            random, length = Random(session.draw("steps", number)), min(STEPS_MIN + 2 * number, STEPS_MAX)
            case = draw_steps(session.test.workload_options.of_client, wanted, random, length)
            steps: list[Step] = await self._perform(partial(Caller.run_steps, case=case, wanted=wanted)) or []
            for step in filter(effects.add_step, steps):
                session.recorder.observe(STEP, msgspec.to_builtins(step, str_keys=True))
            session.report_progress()

    def _is_over(self) -> bool:
        return self.session.world.now_ns() > self._end_ns or self._failures >= FAILURES_MAX

    async def _perform(self, run: Callable[[Caller], Awaitable[Any]]) -> Any:
        """Makes calls through the next node. Returns None if they get no answer."""
        session = self.session
        node = session.world.nodes[next(self._turns) % len(session.world.nodes)]
        if node not in self._clients:
            invokers = partial(_SerialInvoker, session)
            self._clients[node] = session.open_client(SERIAL, [node], invokers=invokers, is_recorded=False)
        done = await self._clients[node].perform(Ask(SERIAL, value=run))
        return done.value if done.type == "ok" else None

    async def _reread(self, made: Sequence[tuple[str, tuple[CaseRun, str]]]) -> dict[str, Answers]:
        """Returns the later answers of each case. The checker `availability` reports the cases that get none."""
        session, found = self.session, dict[str, Answers]()
        absent, patience = await session.world.absent(), Timing.of(session.database).last_read_seconds
        present = [node for node in session.world.nodes if node not in absent] or session.world.nodes
        shares = defaultdict[tuple[str, ...], list[Ask]](list)
        for key, (_, own) in made:
            nodes = (own,) if self._shared.one_node else begin_at(present, next(self._turns))
            shares[nodes].append(Ask(REREAD, key, meta={"final": True}))

        # All shares have one patience, because a dead cluster fails them all.
        served_ns = session.world.now_ns()

        def take(done: Op) -> bool:
            nonlocal served_ns
            served_ns = session.world.now_ns()
            found[done.key] = msgspec.convert(done.value, Answers, str_keys=True)
            session.report_progress()
            return True

        for nodes, asks in shares.items():
            with closing(session.open_client(READER, nodes)) as client:
                await perform_all(
                    session.world, [client], asks, patience_seconds=patience, since_ns=served_ns, accepts=take
                )
        return found

    async def _explain(self, cases: Sequence[Seen]) -> bool:
        """Makes the serial runs that these cases lack. Returns whether it has learned anything."""
        known, refuted = self._known, list[set[str]]()
        before = known.variation
        for seen in cases:
            methods = {call.method for call in seen.case.burst}
            if len(refuted) >= REFUTED_MAX or (
                known.variation.random and not refuted
            ):  # the verdict is certain
                break
            while (wanted := known.find_next_run(seen)) is not None:
                if wanted[1] != "quiet" and any(each <= methods for each in refuted):
                    break  # it is probably a known anomaly again
                # A spread run must use the nodes whose answers do not fit.
                is_later = wanted[1] == "spread" and known.compare_orders(seen)[0].is_later
                like = seen.answers | seen.later if is_later else seen.later | seen.answers
                if not await self._run(seen.case, *wanted, like):
                    break
            if wanted is None and not known.is_explained(seen):
                refuted.append(methods)
        return known.variation is not before and not refuted

    async def _slow_down_differences(self, cases: Sequence[Case]) -> None:
        """Repeats one case slowly for each value that differs from the reference, because it may only be a time."""
        smallest: dict[str, Case] = {}
        for case in sorted(cases, key=lambda each: len(each.calls)):
            for own in self._known.list_runs(case).get(case.reference[0].order, [])[:1]:
                for kind in self._list_kinds(case, own):
                    smallest.setdefault(kind, case)
        for kind, case in smallest.items():
            own, *others = self._known.list_runs(case)[case.reference[0].order]
            if all(run.pace != "slow" for run in others) and kind in self._list_kinds(case, own):
                await self._run(case, own.order, "slow")

    def _list_kinds(self, case: Case, own: SerialRun) -> Iterator[str]:
        return (
            kind for kind, _ in list_differences(case, own, self._known.variation) if kind.endswith(" value")
        )

    async def _run(
        self, case: Case, order: Sequence[int], pace: Pace = "quiet", seen: Answers | None = None
    ) -> bool:
        """Makes and records one serial run. Returns False if the database does not answer, or if the time is over."""
        session = self.session
        refused = _list_refused(seen or {})
        attempts = ATTEMPTS_MAX * len(session.world.nodes)
        while attempts:
            if self._is_over():
                return False
            noise = self._find_noise() if self._is_shared and pace in ("disturbed", "slow") else None
            like = seen if pace == "spread" else None
            calls = partial(Caller.run_serially, case=case, order=order, pace=pace, noise=noise, like=like)
            run: SerialRun | None = await self._perform(calls)
            if run and not _list_refused(run.answers) <= refused:
                refused |= _list_refused(run.answers)  # a refusal specifies something only if it comes again
            elif run:
                self._known.add(case, [run])
                recorded = Serial(msgspec.structs.replace(case, reference=()), (run,))
                session.recorder.observe(SERIAL, msgspec.to_builtins(recorded, str_keys=True))
                session.report_progress()
                self._failures = 0
                return True
            else:
                attempts -= 1
                await session.world.sleep(RETRY_NS)
        self._failures += 1
        return False

    def _find_noise(self) -> Case | None:
        """Returns the shortest sample that is known to change data. Prefers one whose reads return a written value."""
        known = self._known

        def shows_value(case: Case) -> bool:
            answers = [
                run.answers[i].value for [run, *_] in known.list_runs(case).values() for i in case.in_reads
            ]
            return any(map(is_unique, list_scalars(answers)))

        writing = [*filter(shows_value, self._samples)] or [*filter(known.list_effects, self._samples)]
        return min(writing, key=lambda each: sum(not call.seeks for call in each.prefix), default=None)

    def _begin(self) -> None:
        test, self._failures = self.session.test, 0
        self._end_ns = self.session.world.now_ns() + max(TIME_NS_MIN, TIME_FACTOR * test.time_ns)

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()


def _list_refused(answers: Answers) -> set[int]:
    return {i for i, each in answers.items() if each.type == "fail" and each.is_sent}
