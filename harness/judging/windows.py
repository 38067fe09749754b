"""Judges a long run in bounded memory, one window at a time. `sunder run` and `sunder check` both use it.

A window is the history of one generation of keys (workloads/keys.py), so the ordinary checkers can judge it alone. When
the clients have moved on to newer keys, a separate client, the auditor, reads the window's keys, and the history
records that. Then the window is judged, and its events are dropped from memory. Only their position in the file and a
hash of each key's last answer remain.

Auditors read some keys again later. If such a read returns the same answer, nothing changes. Otherwise, the window is
read from the file and judged again. This also happens for any other late operation, so the order of events in a history
cannot hide an anomaly.

Some checkers, such as `lost_writes`, need a final read after the heal. They get the auditor's read in its place. If
that read looks wrong, it may only have been stale. The window is then called unsettled, and the run gives its keys real
final reads.

A checker may call a window unknown only because no operation succeeded in it. To distinguish this case from a real
doubt, the window is judged again together with a valid one, as it would be in the whole history.
"""

from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from sunder.checkers.figures.counts import NOTHING_MEASURED, Figures, add_counts
from sunder.checkers.figures.measure import count_reads, measure_convergence, measure_siblings, measure_writes
from sunder.checkers.obligations import checker_of, decide
from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.running import check_all, run_checker
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import ANOMALIES_MAX, Valid, Verdict, mark_met, reason_of
from sunder.harness.judging import verdicts
from sunder.harness.judging.health_sample import HealthSample
from sunder.harness.judging.verdicts import Judged
from sunder.history import plural
from sunder.history.excerpt import Excerpt
from sunder.history.history import HARNESS, History, Operation, match_events, pair_events
from sunder.history.op import AUDITED, NEMESIS, PROBE, Header, Op, Process, is_auditor
from sunder.history.ranges import merge_ranges
from sunder.history.stored import without_gc
from sunder.history.stream import JournalStream
from sunder.workloads.keys import generation_of, list_keys

LAST_WINDOWS = 3
"""The checkers of replicas examine the nodes after the heal, so they get only this many windows."""

BEHIND_MAX = 8
"""A window is judged when this many newer ones have begun, even if no auditor has read it."""

EXPLAINED_MAX = 3
"""This many invalid windows get final reads, and the report shows the operations around this many anomalies."""

JOINED_MAX = 4
"""The verdict shows an anomaly of this many further windows, and of the last invalid one."""

AROUND_EVENTS = 1_000
FAULTS_BEFORE, FAULTS_AFTER = 30, 100
"""How many operations of the nemesis before and after the start of a window are used to explain its anomalies."""

UNSETTLED_MAX = 3_000
"""The most keys that get final reads. If more are unsettled, the verdict is unknown."""

UNSAMPLED_EVENTS_MAX = 100_000
"""The health checkers read a history of up to this many events completely. For a longer one, they get a sample."""

OF_DATA = frozenset({"replica", "hints", "primaries", "quorums", "absent"})
"""The observations after the heal that checkers of data use."""


NO_WINDOW = -1
"""The window number for keys that are used during the whole run, and for the key that clients use after the heal."""


def can_judge_windows(checker: str) -> bool:
    """Whether a checker works for a run in windows."""
    return find_checker(checker).judges_windows or find_checker(checker).subject != "answers"


class _Window:
    __slots__ = (
        "answers",
        "events",
        "figures",
        "had_companions",
        "number",
        "places",
        "running",
        "verdicts",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        self.events: list[Op] = []
        """The events that were not judged yet. The window NO_WINDOW keeps all of its events."""
        self.running = 0
        self.places = array("q")
        """The first and the last index of each stretch of the file with judged events."""
        self.answers = array("Q")
        self.verdicts: dict[str, Verdict] = {}
        """The verdicts on this window that are not valid, by checker."""
        self.had_companions = False
        self.figures = NOTHING_MEASURED

    def list_places(self) -> list[tuple[int, int]]:
        return [*zip(self.places[::2], self.places[1::2], strict=True)]

    def is_invalid(self, checker: str) -> bool:
        return checker in self.verdicts and self.verdicts[checker].valid is Valid.INVALID


class WindowJudge:
    """Judges the journal in a stream. Call `advance` while the file grows, and `conclude` at the end.

    `header` has the obligations to judge. `on_anomaly` gets one sentence when a checker finds its first anomaly.
    All methods raise Malformed if the journal is damaged.
    """

    def __init__(
        self, stream: JournalStream, header: Header, on_anomaly: Callable[[str], None] = lambda text: None
    ) -> None:
        self._stream, self._header, self._on_anomaly = stream, header, on_anomaly
        counted = {*map(checker_of, header.obligations)}
        needed = verdicts.select_needed_checkers(History(header, ()))
        counting = [CHECKERS[name] for name in needed if name in counted]
        self._checkers = [each.name for each in counting if each.judges_windows]
        self._watched = {each.watches: each.name for each in counting if each.watches}
        self._sample = HealthSample(header)
        self._windows: dict[int, _Window] = {}
        self._open: dict[int, _Window] = {}
        """The windows with events that were not judged yet."""
        self._by_key: dict[Any, _Window] = {}
        self._running: dict[Process, tuple[_Window, list[Op]]] = {}
        self._due: set[int] = set()
        """The windows that are judged as soon as none of their operations is running."""
        self._phases: list[Op] = []
        self._after_heal: list[Op] | None = None
        self._companions: dict[str, Sequence[Op]] = {}
        """For each checker, the events of the smallest valid window.

        `_is_only_idle` judges an unknown window together with them.
        """
        self._examples: dict[str, Verdict] = {}
        """For each checker, a valid verdict."""
        self._scopes: dict[tuple[str, str], Scope] = {}
        """For each checker and obligation, what the valid windows cover together."""
        self._invalid: list[_Window] = []
        self._announced: set[str] = set()
        self._changed: set[str] = set()
        self._watch_index = self._lasting_index = self._reads_again = 0

    def advance(self) -> bool:
        """Reads further events, and judges the windows that are complete. Returns False at the current end of the file."""
        events = self._stream.read()
        self._add(events)
        if self._changed and len(self._stream) >= self._watch_index:
            self._watch()
        return bool(events)

    def list_unsettled(self) -> list[str]:
        """Returns the keys that need final reads, the most important first."""
        doubtful = (
            window
            for window in reversed(self._windows.values())
            if any(each.valid is Valid.UNKNOWN for each in window.verdicts.values())
        )
        keys: dict[str, None] = {}
        for window in chain(self._invalid[:EXPLAINED_MAX], doubtful):
            if len(keys) < UNSETTLED_MAX:
                keys |= dict.fromkeys(str(key) for key in _keys_in(self._fetch(window)) if key is not None)
        return [*keys]

    def list_latest(self) -> list[Op]:
        """Returns the phases, and the last windows if `lost_writes` is judged. The recovery then waits for their writes."""
        return [*self._phases, *(self._fetch_latest() if "lost_writes" in self._checkers else ())]

    def judge_lasting_keys(self) -> None:
        """Judges the keys that are used during the whole run, and announces an anomaly if there is one.

        Each check covers all their events again. So it runs only when the history has grown enough, and most calls do
        nothing.
        """
        window = self._windows.get(NO_WINDOW)
        if window is None or len(self._stream) < self._lasting_index:
            return
        self._lasting_index = len(self._stream) + max(2 * len(window.events), len(self._stream) // 4)
        history = Excerpt(self._header, [*self._phases, *window.events])
        names = [name for name in self._checkers if CHECKERS[name].proves_early()]
        for verdict in check_all(history, names, witnesses=False):
            self._announce(verdict)

    def judge_nodes(self) -> None:
        """Judges the exits and the alarms that have been recorded so far."""
        for verdict in check_all(self._sample.excerpt(), ["logs", "crashes"]):
            self._announce(verdict)

    @without_gc()
    def conclude(self, error: verdicts.HarnessError | None = None) -> Judged:
        """Judges the rest of the file, and returns the verdict on the whole run. `error` is as for `verdicts.judge`."""
        while self.advance():
            pass
        self._add(self._stream.read_unfinished_line())
        unfinished = [Operation(stack[0]) for _, stack in self._running.values()]
        self._sample.add_operations([op for op in unfinished if not is_auditor(op.process)])
        needed = verdicts.select_needed_checkers(sample := self._sample.excerpt())
        names = [name for name in needed if CHECKERS[name].subject == "replicas"]
        latest = self._fetch_latest() if names else []
        for window in [*self._open.values()]:
            self._judge(window)
        for window in self._windows.values():
            if not window.had_companions and window.verdicts.keys() & self._companions.keys():
                self._check(window, self._fetch(window))  # there was no valid window to compare it with
        known = {name: self._sum_up(name) for name in self._checkers}
        observations = _restrict(self._sample.list_observations(), _keys_in(latest))
        ending = Excerpt(self._header, [*observations, *latest])
        for verdict in check_all(ending, names):
            is_partial = verdict.judged and len(self._windows.keys() - {NO_WINDOW}) > LAST_WINDOWS
            earlier = f"{verdict.checker} before the last windows" if is_partial else ""
            not_judged = "; ".join(filter(None, [verdict.not_judged, earlier]))
            known[verdict.checker] = replace(verdict, not_judged=not_judged)
        others = [name for name in needed if CHECKERS[name].subject == "run"]
        is_short = 0 < len(self._stream) <= UNSAMPLED_EVENTS_MAX
        health = (
            History(self._header, self._stream.read_again(0, len(self._stream) - 1)) if is_short else sample
        )
        known |= {verdict.checker: verdict for verdict in check_all(health, others)}
        found = [known[name] for name in needed if name in known]
        # An error casts doubt on witnesses that end after it, so load them.
        if error or any(verdicts.list_harness_errors(sample)):
            sample = self._illustrate(found)
        decision = verdicts.conclude(sample, found, error, partial(self._measure, ending))
        return Judged(decision, self._illustrate(decision.checks))

    def _measure(self, ending: History, checks: Sequence[Verdict]) -> Figures:
        own = [each.figures for each in self._windows.values()]
        return replace(
            measure_convergence(ending, {each.checker: each for each in checks}),
            writes=add_counts(each.writes for each in own),
            lost=tuple(write for each in own for write in each.lost),
            siblings=add_counts(each.siblings for each in own),
            unresolved=tuple(write for each in own for write in each.unresolved),
            reads=add_counts(each.reads for each in own),
        )

    # Reading

    def _add(self, events: Sequence[Op]) -> None:
        running, by_key, sample = self._running, self._by_key, self._sample
        finished: list[Operation] = []
        for event in events:
            process = event.process
            if process in running:
                window, stack = running[process]
                outer = stack[0]
                if event.type == "invoke":
                    stack.append(event)
                elif stack[-1].f == event.f:
                    stack.pop()
                else:
                    _ = [*match_events([event])]  # raises Malformed, unless the event completes nothing
                    continue
                window.events.append(event)
                if not stack:
                    del running[process]
                    self._leave_window(window)
                if process.__class__ is int or not is_auditor(process):
                    if stack:
                        sample.add_nested_event(event, outer)
                    else:
                        finished.append(Operation(outer, event))
            elif process in HARNESS:
                sample.add_operations(finished)
                finished = []
                self._add_harness_event(event)
            elif event.type == "invoke":
                window = by_key.get(event.key) or self._enter_window(event)
                window.events.append(event)
                window.running += 1
                running[process] = window, [event]
            else:
                _ = [*match_events([event])]
        sample.add_operations(finished)

    def _enter_window(self, invocation: Op) -> _Window:
        number = _find_window(invocation)
        if number not in self._windows:
            self._windows[number] = _Window(number)
            self._judge_up_to(number - BEHIND_MAX)
        window = self._open[number] = self._windows[number]
        if invocation.f != "txn":
            self._by_key[invocation.key] = window
        return window

    def _leave_window(self, window: _Window) -> None:
        window.running -= 1
        if not window.running and window.number in self._due:
            self._judge(window)

    def _add_harness_event(self, event: Op) -> None:
        if event.f == AUDITED and event.process == PROBE:
            if isinstance(event.value, int):
                self._judge_up_to(event.value)
            return
        self._sample.add_harness_event(event)
        if event.f == "phase":
            self._phases.append(event)
            if event.value == "heal" and self._after_heal is None:
                self._after_heal = []
        elif event.process == PROBE and self._after_heal is not None and event.f in OF_DATA:
            self._after_heal.append(event)
        if event.type == "ok" and event.f in self._watched:
            self._changed.add(self._watched[event.f])

    def _fetch(self, window: _Window) -> list[Op]:
        """Returns all events of a window. Events that are no longer in memory are read from the file."""
        return [*chain(*self._read_places({window.number: window.list_places()})), *window.events]

    def _read_places(self, places: Mapping[int, Sequence[tuple[int, int]]]) -> Iterator[list[Op]]:
        """Yields the events of these windows in these places, one stretch of the file at a time, and none twice."""
        depths: dict[Process, int] = {}
        for span in merge_ranges(chain(*places.values()), gap=1):
            found: list[Op] = []
            for event in self._stream.read_again(*span):
                depth, is_call = depths.get(event.process, 0), event.type == "invoke"
                own = places.get(_find_window(event), ()) if is_call and event.process not in HARNESS else ()
                if depth or (own and any(first <= event.index <= last for first, last in own)):
                    depths[event.process] = depth + (1 if is_call else -1)
                    found.append(event)
            yield found

    def _fetch_latest(self) -> list[Op]:
        numbers = {*sorted(self._windows)[-LAST_WINDOWS:], NO_WINDOW} & self._windows.keys()
        return [event for number in numbers for event in self._fetch(self._windows[number])]

    # Judging one window

    def _judge_up_to(self, last: int) -> None:
        """Judges the open windows up to this number. Those with running operations become due.

        Only events decide when a window is judged. So the result does not depend on how many are read at once.
        """
        for number in sorted(each for each in self._open if NO_WINDOW < each <= last):
            if self._open[number].running:
                self._due.add(number)
            else:
                self._judge(self._open[number])

    @without_gc()
    def _judge(self, window: _Window) -> None:
        new, is_first = window.events, not window.places
        is_given_up = window in self._invalid[EXPLAINED_MAX:] and all(map(window.is_invalid, self._checkers))
        reads = () if is_first else pair_events(new)
        self._reads_again += sum(op.type == "ok" and op.parent is None and _is_last_read(op) for op in reads)
        if is_first or not (is_given_up or (not window.verdicts and _repeat_answers(reads, window.answers))):
            self._check(window, self._fetch(window))
        if window.number != NO_WINDOW:  # keep NO_WINDOW in memory: its events are spread over the whole file
            window.places.extend((new[0].index, new[-1].index))
            window.events = []
        del self._open[window.number]
        self._due.discard(window.number)
        self._by_key.clear()

    def _check(self, window: _Window, events: list[Op]) -> None:
        """Judges all events of a window."""
        history = Excerpt(self._header, [*self._describe_nodes(events), *events])
        last_reads = _find_last_reads(history)
        window.answers = array("Q", map(_hash_answer, last_reads))
        names = [name for name in self._checkers if CHECKERS[name].needs_final_reads]
        ended = _as_final(history, last_reads) if names else history
        found = {
            verdict.checker: (verdict, part)
            for part, own in ((history, [n for n in self._checkers if n not in names]), (ended, names))
            for verdict in (check_all(part, own, witnesses=False) if own else ())
        }
        counted = {*found} - {*window.verdicts} if window.places else set[str]()
        window.verdicts = {}
        window.had_companions = self._companions.keys() >= {*self._checkers}
        for name, (verdict, part) in found.items():
            if verdict.valid is Valid.VALID:
                self._examples[name] = verdict
                self._cover(verdict, is_counted=name in counted)
                if name not in self._companions or len(part.events) < len(self._companions[name]):
                    self._companions[name] = part.events
            elif verdict.valid is not Valid.UNKNOWN or not self._is_only_idle(name, part):
                self._note(window, verdict if part is history else _without_stand_ins(history, verdict))
        judged = {name: verdict for name, (verdict, _) in found.items()}
        # An auditor's read that looks wrong may only have been stale, so it counts no loss.
        writes = measure_writes(ended if window.verdicts.keys().isdisjoint(names) else history, judged)
        window.figures = replace(
            measure_siblings(history, judged),
            writes=writes.writes,
            lost=writes.lost,
            reads=count_reads(judged),
        )

    def _cover(self, verdict: Verdict, *, is_counted: bool) -> None:
        """Adds the scope of a valid window to that of the run. A window that is judged again counts once."""
        for proof in verdict.proofs:
            known = self._scopes.get(key := (verdict.checker, proof.obligation))
            if proof.scope and not (known and is_counted):
                self._scopes[key] = known + proof.scope if known else proof.scope

    def _describe_nodes(self, events: Sequence[Op]) -> list[Op]:
        """Returns the phase events, and the observations of the nodes after the heal, restricted to the keys of these events."""
        if not (self._after_heal and events[-1].index > self._after_heal[0].index):
            return self._phases
        return [*self._phases, *_restrict(self._after_heal, _keys_in(events))]

    def _is_only_idle(self, checker: str, history: History) -> bool:
        events = {event.index: event for event in (*self._companions.get(checker, ()), *history.events)}
        if len(events) == len(history.events):
            return False
        clients = [e for e in events.values() if e.process not in HARNESS]
        both = Excerpt(
            self._header, [*self._describe_nodes(sorted(clients, key=lambda e: e.index)), *clients]
        )
        return run_checker(checker, both).valid is Valid.VALID

    def _note(self, window: _Window, verdict: Verdict) -> None:
        if verdict.valid is Valid.INVALID:
            if window not in self._invalid:
                self._invalid.append(window)
            if len(self._invalid) > ANOMALIES_MAX and window not in self._invalid[:ANOMALIES_MAX]:
                more = verdict.more + len(verdict.anomalies[1:])
                verdict = replace(verdict, anomalies=verdict.anomalies[:1], more=more)
            # Other checkers announce only after a later read, because an element that the auditor's first read missed
            # may still arrive.
            if CHECKERS[verdict.checker].proves_early() or window.places:
                self._announce(verdict)
        window.verdicts[verdict.checker] = verdict

    def _watch(self) -> None:
        """Judges the new observations. This takes longer as the run goes on, so it is done less and less often."""
        events = self._sample.harness_events
        for name in sorted(self._changed - self._announced):
            own = [e for e in events if e.process == NEMESIS or self._watched.get(e.f) == name]
            self._announce(run_checker(name, Excerpt(self._header, own)))
        self._changed.clear()
        self._watch_index = len(self._stream) + len(events) // 2

    def _announce(self, verdict: Verdict) -> None:
        if verdict.valid is Valid.INVALID and verdict.checker not in self._announced:
            decision = decide(self._header.obligations, [verdict], self._header.waived)
            if decision.verdict is Valid.INVALID:
                self._announced.add(verdict.checker)
                self._on_anomaly(decision.reason)

    # The whole run

    def _sum_up(self, checker: str) -> Verdict:
        """Returns the verdict of a checker on all windows."""
        found = [(w, w.verdicts[checker]) for w in self._windows.values() if checker in w.verdicts]
        windows = len(self._windows.keys() - {NO_WINDOW})
        evidence: dict[str, Any] = {"windows": windows, "reads_of_old_keys": self._reads_again}
        if invalid := [(window, each) for window, each in found if each.valid is Valid.INVALID]:
            first = self._explain(*invalid[0])
            return _join(first, [each for _, each in invalid[1:]], evidence)
        if found:
            _, worst = min(found, key=lambda pair: pair[1].valid is Valid.UNKNOWN)
            others = f" (and {plural.count(len(found) - 1, 'more window')})" if found[1:] else ""
            obligation = "" if others else worst.obligation  # other windows may leave other obligations open
            return replace(
                worst, reason=worst.reason + others, obligation=obligation, evidence=worst.evidence | evidence
            )
        example = self._examples.get(checker) or run_checker(checker, History(self._header, ()))
        summary = f"no anomaly in {plural.count(windows, 'window')}, and in {plural.count(self._reads_again, 'later read')} of their keys"
        is_partial = CHECKERS[checker].spans_keys and windows > 1
        across = f"{checker} across the borders of windows" if is_partial else ""
        not_judged = "; ".join(filter(None, [example.not_judged, across]))
        proofs = tuple(
            mark_met(name, summary, scope) for (own, name), scope in self._scopes.items() if own == checker
        )
        return replace(
            example, evidence=evidence | {"summary": summary}, not_judged=not_judged, proofs=proofs
        )

    def _explain(self, window: _Window, verdict: Verdict) -> Verdict:
        """Judges an invalid window again, with the faults around it, and makes the witnesses small."""
        events = self._fetch(window)
        faults = pair_events(e for e in self._sample.harness_events if e.process == NEMESIS)
        at = sum(op.index < events[0].index for op in faults)
        near = faults[max(0, at - FAULTS_BEFORE) : at + FAULTS_AFTER]
        context = [event for op in near for event in (op.invoke, op.complete) if event is not None]
        keys = {each.key for each in verdict.anomalies}
        for part in ([event for event in events if event.key in keys], events):  # few keys are quicker
            history = Excerpt(self._header, [*self._describe_nodes(part or events), *context, *part])
            [again] = check_all(history, [verdict.checker])
            if len(again.anomalies) >= len(verdict.anomalies):
                return again
        return verdict

    def _illustrate(self, checks: Sequence[Verdict]) -> Excerpt:
        """Returns the sample with the witnesses of all anomalies, and with every operation around the first ones."""
        anomalies = [each for verdict in checks for each in verdict.anomalies]
        ranges = sorted(
            (max(0, index - AROUND_EVENTS), min(index + AROUND_EVENTS, len(self._stream) - 1))
            for each in anomalies[:EXPLAINED_MAX]
            for index in each.witness
        )
        wanted = merge_ranges(
            [*ranges, *((index, index) for each in anomalies for index in each.witness)], gap=1
        )
        places = {
            number: [(a, b) for a, b in window.list_places() if any(a <= d and c <= b for c, d in wanted)]
            for number, window in self._windows.items()
        }
        parts = chain(self._read_places(places), (each.events for each in self._windows.values() if wanted))
        found = self._sample.excerpt(event for part in parts for event in _select_overlapping(part, wanted))
        found.complete_ranges = merge_ranges([*found.complete_ranges, *ranges], gap=1)
        found.torn = self._stream.torn
        return found


def judge_windows(
    path: Path,
    header: Header | None = None,
    error: verdicts.HarnessError | None = None,
    progress: Callable[[int], None] = lambda events: None,
) -> Judged:
    """Judges the journal of a run in windows. `header` replaces its own. Raises Malformed if the file is damaged."""
    with closing(JournalStream(path)) as stream:
        judge = WindowJudge(stream, header or verdicts.prepare_header(stream.header))
        while judge.advance():
            progress(len(stream))
        return judge.conclude(error)


def _find_window(invocation: Op) -> int:
    number = generation_of(invocation.key if invocation.f != "txn" else next(list_keys(invocation), None))
    return NO_WINDOW if number is None else number


def _keys_in(events: Iterable[Op]) -> dict[Any, None]:
    return {key: None for event in events if event.type == "invoke" for key in list_keys(event)}


def _restrict(observations: Iterable[Op], keys: Collection[Any]) -> Iterator[Op]:
    """Removes all other keys from the observations of nodes. Otherwise, their values would seem to come from nowhere."""
    for event in observations:
        value: Any = event.value
        if event.f in ("replica", "primaries", "stored") and type(value) is dict:
            yield replace(event, value={key: value[key] for key in keys if key in value})
        elif event.f == "hints" and type(value) is list:
            hints = cast("list[Any]", value)
            yield replace(event, value=[hint for hint in hints if not _is_for_other_key(hint, keys)])
        else:
            yield event


def _is_for_other_key(hint: Any, keys: Collection[Any]) -> bool:
    match hint:
        case [_, str() | int() as key, *_]:
            return key not in keys
        case _:
            return False


def _is_last_read(op: Operation) -> bool:
    return is_auditor(op.process) or bool(op.invoke.meta.get("final"))


def _find_last_reads(history: History) -> list[Operation]:
    """Returns for each key the successful read of an auditor or a final reader that began after all other operations."""
    reads, quiet = list[Operation](), -1
    for op in history.client:
        if op.invoke.process.__class__ is int or not _is_last_read(op):
            quiet = max(quiet, (op.complete or op.invoke).index)
        elif op.parent is None and op.type == "ok":
            reads.append(op)
    last: dict[Any, Operation | None] = {}
    ends: dict[Any, int] = {}
    for op in reads:
        key = next(list_keys(op.invoke), None)
        before = last.get(key)
        is_clear = op.index > ends.get(key, quiet) or (before is not None and before.value == op.value)
        last[key], ends[key] = op if is_clear else None, max(op.end, ends.get(key, quiet))
    return [op for op in last.values() if op is not None]


def _hash_answer(read: Operation) -> int:
    return xxh3_64_intdigest(msgspec.json.encode((read.f, read.key, read.value)))


def _repeat_answers(operations: Sequence[Operation], answers: Iterable[int]) -> bool:
    """Whether each of these operations is an audit or final read that either failed, or returned one of the known answers."""
    known = {*answers}
    return all(
        _is_last_read(op) and (op.type != "ok" or _hash_answer(op) in known)
        for op in operations
        if op.parent is None
    )


def _as_final(history: History, reads: Sequence[Operation]) -> History:
    """Returns the history as if these reads were final. Keys that have final reads stay as they are."""
    read = _keys_in(e for e in history.events if e.meta.get("final"))
    chosen = [op for op in reads if read.keys().isdisjoint(list_keys(op.invoke))]
    marked = {
        event.index: replace(event, meta={**event.meta, "final": True})
        for op in chosen
        for event in history.between(op.index, op.end)
        if event.process == op.process and event.type == "invoke"
    }
    return history.with_events(marked.get(e.index, e) for e in history.events) if marked else history


def _without_stand_ins(history: History, provisional: Verdict) -> Verdict:
    """Judges a window again without treating the auditor's reads as final reads.

    `provisional` is the verdict with these reads as final ones, and is not valid. If the window is valid without them,
    the result is unknown, because its keys need real final reads.
    """
    real = run_checker(provisional.checker, history)
    if real.valid is not Valid.VALID:
        return real
    reason = f"some keys got no final read, although an earlier read showed this: {provisional.reason}"
    return replace(real, valid=Valid.UNKNOWN, reason=reason)


def _join(first: Verdict, others: Sequence[Verdict], evidence: dict[str, Any]) -> Verdict:
    """Adds the anomalies of further windows to those of the first."""
    if not others:
        return replace(first, evidence=first.evidence | evidence)
    kinds = sum((Counter[str](each.evidence.get("kinds")) for each in (first, *others)), Counter[str]())
    # Each further window costs the report a read from the file, so few of them are shown.
    later = [*others[:JOINED_MAX], *others[JOINED_MAX:][-1:]]
    shown = (*first.anomalies, *(each.anomalies[0] for each in later if each.anomalies))
    more = sum(len(each.anomalies) + each.more for each in (first, *others)) - len(shown)
    evidence = evidence | {"kinds": dict(kinds), "invalid_windows": len(others) + 1}
    return replace(first, anomalies=shown, more=more, reason=reason_of(shown, more), evidence=evidence)


def _select_overlapping(events: Sequence[Op], ranges: Sequence[tuple[int, int]]) -> Iterator[Op]:
    """Yields the events of all operations that overlap one of these merged ranges of indexes, with their parts."""
    chosen: set[int | None] = set()
    lasts = [last for _, last in ranges]
    for op in pair_events(events):
        at = bisect_left(lasts, op.index)
        overlaps = at < len(ranges) and ranges[at][0] <= (op.complete or op.invoke).index
        if op.parent in chosen or (op.parent is None and overlaps):
            chosen.add(op.index)
            yield from filter(None, (op.invoke, op.complete))
