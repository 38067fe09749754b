"""What is known about one anomaly before it is explained, and the form of an explanation's result."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, islice

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.errors import UsageError
from sunder.harness.common.wording import items, plain
from sunder.harness.config.registry import DATABASES
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.alarms import COLOR
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.core.spec.parts import Diagnostics
from sunder.harness.explain.conversations import Traffic, shorten
from sunder.harness.explain.life_picture import Life
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.explain.unusual import is_warning
from sunder.harness.explain.values import Pattern
from sunder.history.alarms import CONTROL_LINE
from sunder.history.capture import Event, PartialCapture
from sunder.history.history import NEVER, Operation
from sunder.history.op import NEMESIS, PROBE, SETTLE
from sunder.timeline.operations import READS, get_written_value

QUOTE_MAX, LINES_MAX, LINE_BYTES_MAX, VALUES_MAX = 160, 200_000, 16_384, 1_000


@dataclass(frozen=True, kw_only=True)
class Finding:
    """The decisive event of a failure, as far as the run shows it. Events are given as indexes into the capture."""

    clues: Sequence[str] = ()
    """Facts from the run that no experiment has tested, as sentences. The first one describes the decisive event."""
    node: str = ""
    at_ns: int = 0
    """Where and when the decisive event happened. `node` is empty if no node stands out."""
    period_ns: tuple[int, int] | None = None
    """The interval in which the first replica went wrong, if its exact time is unknown."""
    event: int | None = None
    """The decisive event. The page shows the stack of the thread that caused it."""
    is_hang: bool = False
    """True if the finding is that the node hangs. The page then shows the stacks of all its threads."""
    events: Sequence[int] = ()
    """Further events to show in the story (story.py), the most relevant first."""
    remarks: Mapping[int, str] = field(default_factory=dict[int, str])
    """Notes that the story shows beside events, by event index."""
    lacks: Sequence[str] = ()
    """Sentences that say why the page cannot say more."""
    life: Life | None = None
    """The versions and replicas of the anomaly's key."""
    has_story: bool = False
    """Whether the page needs the story although `life` has rows."""


class Case:
    """One anomaly, with the capture of its run. `logged` are the lines of the logs, for a run without a capture."""

    def __init__(
        self, run: RunData, anomaly: Anomaly, events: Sequence[Event], logged: Sequence[Line] = ()
    ) -> None:
        self.run, self.anomaly, self.events, self._logged = run, anomaly, events, logged
        self.is_partial = isinstance(events, PartialCapture)
        self.wording, self.witness = run.text(anomaly), run.witness(anomaly)
        self.faults = [each for each in run.faults if each.injected]
        pauses = [
            (node, each.start_ns, each.find_end_ns(node) or NEVER)
            for each in self.faults
            if each.family == "pause"
            for node in each.effects
        ]
        self.traffic = Traffic(
            events, run.history.header.nodes, pauses, _find_diagnostics(run.history.header.system).decode
        )
        self.keys = sorted({plain(o.key) for o in self.witness if o.key is not None})
        self.values = sorted(
            {plain(o.invoke.value) for o in self.witness if isinstance(o.invoke.value, int | str)}
        )
        self.start_ns, self.end_ns = self._find_period()
        self.wrong = self._find_wrong_answer()
        """The client operation whose answer is most likely wrong. Usually, it is the last operation of the anomaly's proof."""
        self.write = self._find_missed_write()
        """The last acknowledged write in the witness whose value is missing from the answer of `wrong`."""

    @cached_property
    def lines(self) -> list[Line]:
        return list_lines(self.events, self._logged)

    def blame(self, at: int, clues: Sequence[str], others: Iterable[int] = ()) -> Finding:
        """Returns a finding with the decisive event `at`. `others` are further events to show."""
        event = self.events[at]
        return Finding(clues=clues, node=event.node, at_ns=event.at_ns, event=at, events=[*others])

    def quote(self, at: int) -> str:
        """Returns the content of an event as a part of a sentence."""
        return f"`{shorten(self.traffic.describe(at), self.keys, self.values, QUOTE_MAX)}`"

    @cached_property
    def last_words(self) -> list[str]:
        """The lines of the anomaly's trace, cut to QUOTE_MAX characters. The line with the error message comes first.

        A stack trace begins with its message, so it keeps its order. Any other trace is the tail of a log, which ends
        with the message, so it is reversed.
        """
        lines = [text[:QUOTE_MAX] for each in self.anomaly.trace if (text := each.strip())]
        return lines if self.anomaly.origin and self.anomaly.category.breaks_node else lines[::-1]

    def read_line(self, at: int) -> str:
        """Returns the most relevant line of a log event: a line of the anomaly's trace, else a warning, else the first line."""
        event = self.events[at]
        whole = COLOR.sub("", event.content[:LINE_BYTES_MAX].decode(errors="replace")).splitlines()
        known = (line for words in self.last_words for line in whole if words in line)
        line = next(chain(known, filter(is_warning, whole), filter(str.strip, whole)), "")
        return log_lines.flatten(log_lines.strip_time(event.node, line))

    def list_faults(self, start_ns: int, end_ns: int, node: str = "") -> list[FaultSpan]:
        """Returns the faults that were active in a period, on one node or on any."""
        own = (each for each in self.faults if not node or node in each.effects)
        return [each for each in own if each.start_ns <= end_ns and each.find_last_ns(node) >= start_ns]

    def list_writes(self, key: object) -> list[Operation]:
        """Returns the puts, compare-and-sets and deletes of a key that may have taken effect before the witness ends."""
        kinds = ("put", "cas", "delete") if isinstance(key, int | str) else ()
        writes = (o for f in kinds for o in self.run.history.by_key(f).get(key, ()))
        return [o for o in writes if o.invoke.time <= self.end_ns and o.possible]

    def is_other_work(self, at: int) -> bool:
        """Whether a message (or for a reply, its request) is about a single key that is not in the witness."""
        question = self.traffic.find_question(at)
        content = self.events[at if question is None else question].content
        is_own = any(Pattern(each).has_key(content) for each in self.keys)
        return not is_own and self.has_one_key(at if question is None else question)

    def has_one_key(self, at: int) -> bool:
        """Whether a message mentions exactly one key, as a client's request does. A snapshot has many keys, and a vote has none."""
        return any(each.count_similar_keys(self.events[at].content) == 1 for each in self._sample_keys)

    @cached_property
    def _sample_keys(self) -> list[Pattern]:
        clients = self.run.clients
        first = [clients.operation(0).key] if len(clients) else []
        return [Pattern(each) for each in self.keys or first if each is not None]

    def _find_period(self) -> tuple[int, int]:
        """Returns the time from the end of the last round before the witness, until the witness ends.

        If no fault was injected in that time, the period begins with the last round that had one.
        """
        times = [t for o in self.witness for t in (o.invoke.time, o.end_ns)]
        first_ns, last_ns = min(times, default=0), max(times, default=self.run.last_ns)
        if self.anomaly.at_ns is not None:  # the probe may have noticed the anomaly much later
            first_ns, last_ns = min(first_ns, self.anomaly.at_ns), self.anomaly.at_ns
        starts = (each.start_ns for each in self.faults if each.start_ns <= last_ns)
        first_ns = min(first_ns, max(starts, default=first_ns))
        ends = (o.end_ns for o in self.run.aside if o.f == SETTLE and o.complete is not None)
        return max((each for each in ends if each <= first_ns), default=0), last_ns

    def _find_wrong_answer(self) -> Operation | None:
        suspects = [o for o in self.witness if o.index in self.anomaly.suspects]
        last = max(suspects or self.run.proof(self.anomaly), key=lambda o: o.end_ns, default=None)
        is_answer = last and last.type == "ok" and last.node and last.process not in (NEMESIS, PROBE)
        return last if is_answer else None

    def _find_missed_write(self) -> Operation | None:
        if self.wrong and self.wrong.f == "put":
            return None
        shown = self.wrong and (items(self.wrong.value) or [self.wrong.value])
        keys = [each for each in (self.anomaly.key, self.wrong and self.wrong.key) if each is not None]
        seen = [self.wrong] if self.wrong else self.witness
        seen_ns = max((o.end_ns for o in seen if o.type == "ok"), default=0)
        writes = (
            o
            for o in self.witness
            if o.type == "ok" and o.f not in READS and o.key in keys and o.end_ns < seen_ns
        )
        missed = (
            o for o in writes if isinstance(o.invoke.value, int | str) and o.invoke.value not in (shown or ())
        )
        return max(missed, key=lambda o: o.end_ns, default=None)


def list_values(writes: Iterable[Operation]) -> list[int | str]:
    """Returns the values of at most VALUES_MAX writes."""
    values = map(get_written_value, writes)
    return [*islice((each for each in values if isinstance(each, int | str)), VALUES_MAX)]


def list_lines(events: Sequence[Event], logged: Sequence[Line] = ()) -> list[Line]:
    """Returns the log lines of a capture, whose times are exact. If it has none or too many, returns the `logged` ones."""
    lines = [*islice(_read_lines(events), LINES_MAX)]
    chosen = logged if len(lines) in (0, LINES_MAX) else lines
    return [each for each in chosen if each.text and each.text != CONTROL_LINE]


def _find_diagnostics(system: str) -> Diagnostics:
    """Returns the `Diagnostics` of a database, or the defaults if its file or driver is missing on this machine."""
    try:
        return Diagnostics.of(DATABASES[system])
    except KeyError, UsageError:
        return Diagnostics()


def _read_lines(events: Sequence[Event]) -> Iterator[Line]:
    rests = dict[tuple[str, str], bytes]()
    for each in events:
        if each.kind == "log":
            log = each.node, each.target
            *whole, rests[log] = (rests.get(log, b"")[:LINE_BYTES_MAX] + each.content).split(b"\n", LINES_MAX)
            for line in whole:
                text = COLOR.sub("", line[:LINE_BYTES_MAX].decode(errors="replace"))
                yield Line(each.at_ns, each.node, log_lines.strip_time(each.node, text))
