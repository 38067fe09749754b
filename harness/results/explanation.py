"""Explains an anomaly in a few lines of text: the operations that prove it, and the faults at that time."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from sunder.checkers.obligations import Obligation
from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Anomaly, Verdict
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.judging.result import Result
from sunder.harness.results import coverage
from sunder.history.history import NEVER, History, Malformed

FAULTS_MAX = 4


class FoundAnomaly(msgspec.Struct, frozen=True):
    """An anomaly, with its verdict and its history."""

    verdict: Verdict
    anomaly: Anomaly
    history: History

    def __str__(self) -> str:
        measured = "" if self.verdict.judged else " (measured only)"
        return f"{self.verdict.checker}/{self.anomaly.kind}{measured}: {self.anomaly.message}"

    def explain_steps(self) -> list[str]:
        """Describes the anomaly operation by operation, and the faults at that time.

        Finds out first which operations the proof needs, unless the checker already did this.
        """
        anomaly = self.anomaly
        if not (self.verdict.judged and anomaly.without):
            from sunder.checkers.witness.minimal_witness import Examination
            from sunder.checkers.witness.subhistory import Source

            anomaly = Examination(Source(self.history), CHECKERS[self.verdict.checker]()).of(anomaly)
        return [*witness_lines(anomaly, self.history), *faults_during(anomaly, self.history)]


def anomalies_in(results: Iterable[Result]) -> list[FoundAnomaly]:
    """Returns all anomalies. Those that do not affect the verdict come last."""
    found = [FoundAnomaly(v, a, each.history) for each in results for v in each.checks for a in v.anomalies]
    return sorted(found, key=lambda each: not each.verdict.judged)


def explain_worst(
    verdicts: Sequence[Verdict], history: History, headline: str, obligations: Sequence[Obligation] = ()
) -> list[str]:
    """Describes the first anomaly: the operations that prove it, and the faults at that time. Then says what is open,
    waived, or seen and not judged.

    Returns a list of lines. Leaves out what the `headline` already says.
    """
    unproved = [f"{word}: {text}" for word, text in coverage.list_unproved(obligations, verdicts, headline)]
    return [*_worst(verdicts, history, headline), *kinds_found(verdicts, headline), *unproved]


def kinds_found(verdicts: Sequence[Verdict], headline: str = "") -> Iterator[str]:
    """Yields a line for each kind of anomaly, with the number of anomalies and an example. Yields nothing if there is
    only one anomaly. Leaves out the example if the `headline` contains it."""
    found = [(v.checker, a, count) for v in verdicts if v.fails for a, count in v.by_kind()]
    if sum(count for _, _, count in found) < 2:
        return
    for checker, each, count in found:
        example = "" if each.message in headline else f": {each.message}"
        yield f"{count:,} x {checker}/{each.kind}{example}"


def _worst(verdicts: Sequence[Verdict], history: History, headline: str) -> list[str]:
    for verdict in verdicts:
        if verdict.fails:
            for anomaly in verdict.anomalies:
                if anomaly.witness:
                    head = [] if anomaly.message in headline else [f"{verdict.checker}: {anomaly.message}"]
                    return [
                        *head,
                        *witness_lines(anomaly, history, proof=False),
                        *faults_during(anomaly, history),
                    ]
    return []


def faults_during(anomaly: Anomaly, history: History) -> Iterator[str]:
    """Describes each fault that was active between the first and the last operation of the proof."""
    heal, proof = history.phases.get("heal", NEVER), history.at(anomaly.proof)
    if not history.harness_events or all(o.index >= heal for o in proof):
        return
    from sunder.harness.results.report.charts import fault_spans  # loads the definitions of all faults
    from sunder.harness.results.wording import seconds, until

    try:
        faults = fault_spans.read_faults(history, history.harness_operations)
    except Malformed:
        return
    active = fault_spans.during(faults, proof, heal)
    if not active and (faults or history.nemesis):
        yield "no fault was active"
    for fault in active[:FAULTS_MAX]:
        yield f"fault: {fault.label}, {seconds(fault.start_ns)} to {until(fault.healed_ns)}"
    if (more := len(active) - FAULTS_MAX) > 0:
        yield f"and {more} more faults"
