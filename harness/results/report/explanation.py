"""Explains an anomaly in a few lines of text: the operations that prove it, and what may have caused it."""

from collections.abc import Iterable, Sequence

import msgspec

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Anomaly, Verdict, and_more
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.judging.result import Result
from sunder.harness.results.wording import seconds, until
from sunder.history.capture import Event
from sunder.history.history import NEVER, History, Malformed, Operation
from sunder.history.op import SETTLE

FAULTS_MAX = 3

Fact = tuple[str, str]
"""A short label, and a text."""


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
        causes = (f"{label}: {text}" for label, text in list_causes(anomaly, self.history))
        return [*witness_lines(anomaly, self.history), *causes]


def anomalies_in(results: Iterable[Result]) -> list[FoundAnomaly]:
    """Returns all anomalies. Those that do not affect the verdict come last."""
    found = [FoundAnomaly(v, a, each.history) for each in results for v in each.checks for a in v.anomalies]
    return sorted(found, key=lambda each: not each.verdict.judged)


def describe_witness(result: Result) -> list[str]:
    """Returns the lines that prove the worst anomaly. Does not repeat the message of the result."""
    worst = next((each for each in result.anomalies if each.witness), None)
    if worst is None:
        return []
    head = [] if worst.message in result.message else [worst.message]
    return [*head, *witness_lines(worst, result.history, proof=False)]


def list_causes(anomaly: Anomaly, history: History, captured: Sequence[Event] = ()) -> list[Fact]:
    """Returns what the disks lost during an anomaly, and which faults were active."""
    if not history.harness_events:
        return []
    try:
        witness = _select_decisive(anomaly, history)
        found = {
            "cause": _describe_disk_loss(anomaly, witness, history, captured),
            "faults": _describe_faults(anomaly, witness, history),
        }
    except Malformed:  # the verdict reports that
        return []
    return [(label, text) for label, text in found.items() if text]


def _select_decisive(anomaly: Anomaly, history: History) -> list[Operation]:
    """Returns the witness from the last request before the contradiction on, such as a write that is lost."""
    witness, heal = history.at(anomaly.witness), history.phases.get("heal", NEVER)
    requests = (op.index for op in witness if isinstance(op.process, int) and op.index in anomaly.proof[:-1])
    first = max((index for index in requests if index < heal), default=0)
    return [op for op in witness if op.index >= first]


def _describe_disk_loss(
    anomaly: Anomaly, witness: Sequence[Operation], history: History, captured: Sequence[Event]
) -> str:
    """Names the first loss during the witness. If the anomaly accuses a node, names its last loss in that round."""
    losses = [each for each in captured if each.kind == "note" and each.content.startswith(b"the disk ")]
    if not (losses and witness):
        return ""
    first_ns, last_ns = min(op.invoke.time for op in witness), max(op.end_ns for op in witness)
    if anomaly.key in history.header.nodes:
        losses = [each for each in reversed(losses) if each.node == anomaly.key]
        settled = (op.invoke.time for op in history.nemesis if op.f == SETTLE)
        first_ns = max((each for each in settled if each < first_ns), default=0)
    if not (losses := [each for each in losses if first_ns <= each.at_ns <= last_ns]):
        return ""
    node, at_ns = losses[0].node, losses[0].at_ns
    what = b"; ".join(each.content for each in losses if (each.node, each.at_ns) == (node, at_ns))
    return f"perhaps the power loss of {node} at {seconds(at_ns)}: {what.decode(errors='replace')}"


def _describe_faults(anomaly: Anomaly, witness: Sequence[Operation], history: History) -> str:
    """Names the faults between the first and the last operation of the proof, unless the witness shows them."""
    from sunder.harness.results.report.charts import fault_spans  # loads the definitions of all faults

    faults = fault_spans.read_faults(history, history.harness_operations)
    shown = {(op.f, op.invoke.time) for op in witness}
    proof = [op for op in witness if op.index in anomaly.proof]
    active = [
        f"{each.label}, {seconds(each.start_ns)} to {until(each.healed_ns)}"
        for each in fault_spans.during(faults, proof, history.phases.get("heal", NEVER))
        if (each.fault, each.requested_ns) not in shown
    ]
    return "; ".join(active[:FAULTS_MAX]) + and_more(len(active) - FAULTS_MAX)
