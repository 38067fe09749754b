"""The data of a run that several sections of the report use."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any

import numpy as np

from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import WitnessText, select_shown
from sunder.checkers.witness.subhistory import Source
from sunder.harness.explain.run import client_operations, fault_spans, selection
from sunder.history.history import NEVER, History, Malformed, Operation
from sunder.history.op import NEMESIS, PROBE, SETTLE
from sunder.history.timeline import Timeline

PAD_NS = 400_000_000
WINDOW_SHARE = 0.15
"""The margin that charts show before and after a witness, as a share of the witness's duration. It is at least PAD_NS."""


class RunData:
    """The operations, faults and phases of a run. If the operations cannot be read, `malformed` says why."""

    def __init__(self, history: History, anomalies: Iterable[Anomaly]) -> None:
        self.history = history
        self.anomalies = anomalies = [*anomalies]
        self.malformed = ""
        self._texts: dict[int, WitnessText] = {}
        self.clients = client_operations.of_operations(())
        self.aside: Sequence[Operation] = ()
        """The operations of the nemesis and the probes."""
        self.by_line: dict[int, Operation] = {}
        """Maps history lines to the operations of all witnesses."""
        self.timeline = Timeline()
        try:
            self.clients = client_operations.read_client_operations(history)
            self.aside = history.harness_operations
            self.timeline = history.timeline
            self._find({line for anomaly in anomalies for line in anomaly.witness})
        except Malformed as problem:
            self.malformed = str(problem)
        times = [e.time for e in history.harness_events]
        if len(self.clients):
            times += map(int, (*self.clients.asked_ns[[0, -1]], self.clients.answered_ns.max()))
        self.first_ns, self.last_ns = min(times, default=0), max(times, default=0)
        self.faults = fault_spans.read_faults(history, self.aside)

    def _find(self, lines: set[int]) -> None:
        rows, wanted = self.clients, np.array(sorted(lines), np.int64)
        found = np.flatnonzero(np.isin(rows.index, wanted) | np.isin(rows.last, wanted))
        chosen = [*rows.operations(found)]
        chosen += [
            o for o in self.aside if o.invoke.index in lines or (o.complete and o.complete.index in lines)
        ]
        self.by_line = {o.complete.index: o for o in chosen if o.complete is not None}
        self.by_line |= {o.index: o for o in chosen}

    @cached_property
    def witness_times_ns(self) -> list[int]:
        """The times at which the operations of all witnesses began."""
        return sorted({o.invoke.time for o in self.by_line.values()})

    @cached_property
    def shown_faults(self) -> Sequence[fault_spans.FaultSpan]:
        """The faults that the report shows one by one."""
        return selection.select_faults(self.faults, self.witness_times_ns)

    @cached_property
    def selected(self) -> selection.Selection | None:
        """The operations that the report of a long run shows. None if it shows all."""
        history = self.history
        if len(self.clients) <= selection.OPERATIONS_MAX and not history.is_excerpt:
            return None
        foci = [
            selection.Focus(
                [o.invoke.time for o in self.witness(a)],
                None if (key := self.key(a)) is None else client_operations.key_word(key),
            )
            for a in self.anomalies
        ]
        complete = history.complete_ranges if history.is_excerpt else None
        return selection.select_operations(self.clients, foci, complete)

    def view(self, anomaly: Anomaly, decisive_ns: tuple[int, int] | None = None) -> tuple[int, int]:
        """Returns the period that the timeline shows for an anomaly. It includes the moment at which the run went wrong.

        `decisive_ns` is that moment, if it is known. The view then leaves out the final reads that only notice it.
        In a long run, it is the stretch around the last of these times, because only there are all operations.
        """
        found = self.proof(anomaly)
        before = [o for o in found if o.index < self.history.phases.get("heal", NEVER)]
        is_early = (decisive_ns or self.selected) and any(o.process != NEMESIS for o in before)
        chosen = before if is_early else found
        times = [*(t for o in chosen for t in (o.invoke.time, o.end_ns)), *(decisive_ns or ())]
        first_ns, last_ns = min(times, default=0), max(times, default=0)
        pad, (first, last) = max(PAD_NS, int((last_ns - first_ns) * WINDOW_SHARE)), self.span_us
        start_ns, end_ns = max(first * 1_000, first_ns - pad), min(last * 1_000, last_ns + pad)
        wanted = decisive_ns or [o.invoke.time for o in chosen]
        stretches = self.selected.stretches_ns if self.selected else ()
        near = [(first, last) for first, last in stretches if any(first <= at_ns <= last for at_ns in wanted)]
        return (max(start_ns, near[-1][0]), min(end_ns, near[-1][1])) if near else (start_ns, end_ns)

    @property
    def phases(self) -> list[tuple[str, int, int]]:
        """The name of each phase, and its start and end in microseconds. The end of each round counts as a phase.

        Histories of other tools have no phases.
        """
        begun = [(name, self.history.event(line).time // 1_000) for name, line in self.history.phases.items()]
        ends = [*(at for _, at in begun[1:]), self.last_ns // 1_000]
        settles = [
            (SETTLE, op.invoke.time // 1_000, op.end_ns // 1_000)
            for op in (self.history.nemesis if begun else ())
            if op.f == SETTLE and op.complete is not None
        ]
        return [*((name, at, end) for (name, at), end in zip(begun, ends, strict=False)), *settles]

    @property
    def span_us(self) -> tuple[int, int]:
        return min(0, self.first_ns) // 1_000, self.last_ns // 1_000 + 1

    @cached_property
    def source(self) -> Source:
        return Source(self.history)

    def text(self, anomaly: Anomaly) -> WitnessText:
        """Returns the descriptions of the anomaly's operations."""
        if id(anomaly) not in self._texts:
            self._texts[id(anomaly)] = WitnessText(self.history, anomaly, self.source)
        return self._texts[id(anomaly)]

    def witness(self, anomaly: Anomaly) -> list[Operation]:
        """Returns the operations of the witness, in order."""
        return select_shown(anomaly, (self.by_line[i] for i in anomaly.witness if i in self.by_line))

    def proof(self, anomaly: Anomaly) -> list[Operation]:
        """Returns the operations that prove the anomaly, in order."""
        return [self.by_line[i] for i in anomaly.proof if i in self.by_line]

    def key(self, anomaly: Anomaly) -> Any:
        """Returns the key of the anomaly. Returns None if its operations use several keys, as transactions do."""
        clients = (o for o in self.witness(anomaly) if o.process not in (NEMESIS, PROBE))
        return None if any(o.key is None for o in clients) else anomaly.key
