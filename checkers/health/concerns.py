"""Turns each concern that sunder has recorded into an obligation, so that none ends as a footnote.

A concern is something suspicious that no operation of a client shows, such as a file that no power loss reaches. The
code that sees it records a `Concern`, and says whether it proves a bug. No checker needs a condition for it.
"""

from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, Verdict, anomaly, conclude, mark_unmet
from sunder.history.concerns import CONCERN, Concern
from sunder.history.history import History, Operation
from sunder.history.op import Header
from sunder.timeline.observations import read_observations


class Concerns(Checker):
    name = "concerns"
    claim = "nothing that sunder has seen beside the operations speaks against the run"
    subject = "run"
    guarantee = bool
    kinds = {
        "intact": "acknowledged {} come back unchanged",
        "serving": "the {} still serve clients after a large value",
        "storage": "{} keeps all its data where disk faults reach it",
        "giving-up": "{} gives up after a file error only because of this error",
        "instrument": "the client's method `{}` shows what single nodes store",
    }
    rank = (Kind("intact", "Damaged value"), Kind("serving", "Hang", category=Category.OUTAGE))
    sorts_anomalies = True

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        return []

    @classmethod
    def notices(cls, history: History) -> bool:
        return bool(history.select_observations(CONCERN))

    def check(self, history: History) -> Verdict:
        seen = list_concerns(history)
        found = [
            anomaly(each.kind, None, each.text, [(op, "sunder saw it")], obligation=each.obligation)
            for op, each in seen
            if each.is_bug
        ]
        proofs = [mark_unmet(each.obligation, each.text) for _, each in seen if not each.is_bug]
        scope = None if seen else Scope.of_run(history, 1, "runs", history.header.nodes)
        return conclude(history, self, found, judged=bool(seen) or None, proofs=proofs, scope=scope)


def list_concerns(history: History) -> list[tuple[Operation, Concern]]:
    """Returns the first concern of each obligation, with its record. One that proves a bug takes precedence."""
    first: dict[str, tuple[Operation, Concern]] = {}
    seen = read_observations(history, CONCERN, Concern)
    for op, each in sorted(seen, key=lambda pair: not pair[1].is_bug):
        first.setdefault(each.obligation, (op, each))
    return [*first.values()]
