"""Laws of `decide`, which turns the verdicts of checkers into that of a run."""

from itertools import combinations, product
from typing import Any

import pytest
from failures import make_anomaly
from msgspec.structs import replace

from sunder.checkers.health.formation import NEVER_FORMED
from sunder.checkers.obligations import HARNESS, PROGRESS, decide, obligations, sort_open, waiver_of
from sunder.checkers.registry import CHECKERS
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Valid, Verdict, mark_met, mark_unmet
from sunder.history.op import Header


def met(checker: str, name: str = "") -> Verdict:
    return Verdict(
        checker=checker, valid=Valid.VALID, proofs=(mark_met(name or checker, "seen", Scope(1, "keys")),)
    )


def unmet(checker: str, name: str = "") -> Verdict:
    return Verdict(
        checker=checker,
        valid=Valid.UNKNOWN,
        reason="unseen",
        obligation=name or checker,
        proofs=(mark_unmet(name or checker, "unseen"),),
    )


def broken(checker: str, *kinds: str, **more: Any) -> Verdict:
    found = tuple(make_anomaly(checker, kind=each, message=each, **more) for each in kinds or ("wrong",))
    return Verdict(checker=checker, valid=Valid.INVALID, reason=found[0].message, anomalies=found)


def rejected(checker: str) -> Verdict:
    """An invalid verdict without any anomaly, as a user's checker may give."""
    return Verdict(checker=checker, valid=Valid.INVALID, reason="no")


def crashed(checker: str) -> Verdict:
    return Verdict(checker=checker, valid=Valid.HARNESS_ERROR, reason="it crashed")


STATUSES = {met: "met", unmet: "open", broken: "broken", rejected: "broken", crashed: "open"}


def test_the_worst_obligation_that_is_not_waived_decides() -> None:
    names = "cart", "sessions"
    for makers, waived in product(product(STATUSES, repeat=2), ((), names[:1], names)):
        makes = dict(zip(names, makers, strict=True))
        decision = decide(names, [make(name) for name, make in makes.items()], dict.fromkeys(waived, ""))
        statuses = ["waived" if name in waived else STATUSES[make] for name, make in makes.items()]
        applies = {
            "invalid": "broken" in statuses,
            "harness-error": crashed in makers,
            "unknown": "open" in statuses or "met" not in statuses,
        }
        assert decision.verdict == next(filter(applies.get, applies), "valid"), (makes, waived)
        assert [(o.status, bool(o.scope)) for o in decision.obligations] == [
            (s, s == "met") for s in statuses
        ]
        assert {v.checker: v.judged for v in decision.checks} == {
            n: n not in waived or makes[n] is crashed for n in names
        }


def test_a_checker_adds_obligations_only_if_it_is_judged() -> None:
    for verdict, name in [
        (broken("sessions"), "sessions"),
        (broken("crashes", obligation="node:n1"), "node:n1"),
        (unmet("crashes", "node:n2"), "node:n2"),
    ]:
        assert [each.name for each in decide([], [verdict]).obligations] == [name]
        assert decide(["cart"], [met("cart"), replace(verdict, judged=False)]).verdict == "valid"
    assert [each.name for each in decide(["node:n1"], [broken("crashes")]).obligations] == ["node:n1"]


def test_an_open_obligation_does_not_open_the_others_of_its_checker() -> None:
    verdict = unmet("crashes", "node:n1")
    verdict = replace(verdict, proofs=verdict.proofs + met("crashes", "node:n2").proofs)
    assert [each.status for each in decide([], [verdict]).obligations] == ["open", "met"]


@pytest.mark.parametrize(
    ("verdict", "status", "text"),
    [
        (met("cart"), "met", "seen"),
        (broken("cart", "late"), "open", "sunder failed, which may explain this: late"),
        (rejected("cart"), "open", "sunder failed, which may explain this: no"),
        (broken("cart", "late", "wrong"), "broken", "wrong"),
        (broken("cart", "late", trace=("main",)), "broken", "late"),
    ],
)
def test_an_error_of_sunder_hides_only_what_it_may_explain(verdict: Verdict, status: str, text: str) -> None:
    decision = decide(["cart"], [verdict, crashed(HARNESS)], failure=lambda anomaly: anomaly.kind == "late")
    assert [(each.status, each.text) for each in decision.obligations] == [(status, text)]
    assert decision.message == (
        f"invalid: cart: {text}" if status == "broken" else "harness-error: harness: it crashed"
    )
    assert [(v.checker, v.judged) for v in decision.checks] == [(HARNESS, True), ("cart", status == "broken")]


def test_no_anomaly_counts_in_a_cluster_that_never_formed() -> None:
    split = replace(unmet("formation"), evidence={NEVER_FORMED: True})
    assert decide([], [broken("cart"), split]).message == "unknown: formation: unseen"
    assert decide([], [broken("cart"), split], {"formation": "known"}).verdict == "invalid"
    assert decide([], [broken("cart"), unmet("formation")]).verdict == "invalid"


def test_an_open_heal_explains_only_what_needs_a_recovery() -> None:
    for checker, make, step, proof in product(
        ("convergence", "cart"), (met, broken), ("heal:kill", "fault:kill"), (met, unmet)
    ):
        is_explained = (checker, make, step, proof) == ("convergence", broken, "heal:kill", unmet)
        first, _ = decide([], [make(checker), proof("faults", step)]).obligations
        assert first.status == ("open" if is_explained else STATUSES[make])


def test_causes_come_before_their_consequences() -> None:
    worst_first = (
        broken("crashes", "crash"),
        broken("logs", "race"),
        broken("queue", "lost"),
        broken("digests", "diverged"),
        broken("watch", "lost"),
    )
    for worse, other in combinations(worst_first, 2):
        assert (
            decide([], [other, worse]).message
            == f"invalid: {worse.checker}: {worse.reason}; also invalid: {other.checker}"
        )
    assert decide([], [broken("siblings"), broken("convergence", "diverged")]).subject == "siblings"
    assert decide([], [met("cart"), met("crashes")]).checks[0].checker == "cart"
    found = sort_open(decide(["cart", "restore", "heal:kill", "formation", PROGRESS], []).obligations)
    assert [each.name for each in found] == [PROGRESS, "restore", "heal:kill", "formation", "cart"]
    assert (found[0].claim, found[-1].claim) == (
        "the nodes let the simulated time pass",
        CHECKERS["cart"].claim,
    )


def test_a_checker_has_an_obligation_if_its_guarantee_is_declared_or_it_needs_none() -> None:
    header = Header(
        nodes=("n1",), guarantees={"cart": True, "siblings": True, "sessions": False, "crashes": True}
    )
    assert obligations(header, ["cart", "sessions", "own"]) == ("cart", "own", "node:n1", "load")
    assert obligations(Header(), ["cart"], is_run=False) == ()


def test_the_waiver_of_one_obligation_comes_before_that_of_its_kind() -> None:
    waived = {"node": "all", "node:n1": "one"}
    assert decide(["node:n1"], [], waived).obligations[0].text == "one"
    assert [waiver_of(each, waived) for each in ("node:n1", "node:n2", "log:n1")] == ["one", "all", None]
