"""Compares every checker with its simple definition, on thousands of small histories."""

import re
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

import oracles
import pytest
from causal_histories import COUNTERS, LOGS
from hypothesis import HealthCheck, given, settings
from oracles import Expected
from smallest import told
from tiny_histories import ELEMENTS, FAULTS, REGISTERS, SINGLE_VALUES, Tiny

from examples import FEW
from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import ANOMALIES_MAX, OPERATIONS_MAX, Checker, Valid, Verdict, conclude
from sunder.checkers.witness.explanation import witness_lines
from sunder.history.history import History, Undecidable

DRAWN = 600
"""The number of random histories for each checker. Every verdict and every kind of anomaly must occur among them."""

SHARE_MIN = 0.02


def lost_writes(verdict: Verdict, history: History, expected: Expected) -> None:
    kinds = ("vanished", "rolled-back", "clobbered", "clobbered-in-order")
    lost: set[Any] = {id for kind, _, id in expected.found if kind in kinds}
    assert set(verdict.evidence.get("lost", ())) == lost


def set_full(verdict: Verdict, history: History, expected: Expected) -> None:
    assert set(verdict.evidence["lost"]) == {v for kind, _, v in expected.found if kind == "lost"}
    keys = {o.key for o in history.client}
    assert verdict.evidence["stale"] == sum(len(oracles.stale(history, key)) for key in keys)


def cart(verdict: Verdict, history: History, expected: Expected) -> None:
    assert set(verdict.evidence["came_back"]) == {v for kind, _, v in expected.found if kind == "came-back"}


def counter(verdict: Verdict, history: History, expected: Expected) -> None:
    reads = {
        int(event) for a in verdict.anomalies for event in re.findall(r"\(event (\d+)\) returned", a.message)
    }
    assert reads == {event for _, _, event in expected.found}


def nothing(verdict: Verdict, history: History, expected: Expected) -> None:
    """Checks nothing more."""


class Proof(NamedTuple):
    """How to test a checker: a simple definition of its verdict, and the histories for which both must agree."""

    definition: Callable[[History], Expected]
    of: Tiny = REGISTERS
    evidence: Callable[[Verdict, History, Expected], None] = nothing
    kinds: tuple[str, ...] = ()
    """Every kind of anomaly that these histories show."""
    never: tuple[Valid, ...] = ()
    """The verdicts that the checker must not give for any of these histories."""


PROOFS = {
    "lost_writes": Proof(
        oracles.lost_writes,
        evidence=lost_writes,
        kinds=("phantom", "failed-but-visible", "vanished", "rolled-back", "clobbered", "clobbered-in-order"),
    ),
    "siblings": Proof(oracles.siblings, kinds=("duplicate", "false-concurrency", "unresolved")),
    "resurrection": Proof(oracles.resurrection, kinds=("resurrected",)),
    "convergence": Proof(
        oracles.convergence, kinds=("hint-lost", "undelivered", "diverged", "ring-unsettled", "restless")
    ),
    "durability": Proof(oracles.durability, kinds=("too-few-copies",)),
    "sessions": Proof(
        oracles.sessions,
        kinds=(
            "read-your-writes",
            "monotonic-reads",
            "monotonic-writes",
            "writes-follow-reads",
            "stale-read",
        ),
    ),
    "linearizability": Proof(
        oracles.linearizability,
        SINGLE_VALUES,
        kinds=("siblings", "phantom", "failed-but-visible", "stale-read"),
    ),
    "counter": Proof(oracles.counter, COUNTERS, counter, ("too-low", "too-high", "no-sum")),
    "set_full": Proof(
        oracles.set_full,
        ELEMENTS,
        set_full,
        ("lost", "duplicate", "phantom", "failed-but-visible"),
    ),
    "cart": Proof(
        oracles.cart,
        ELEMENTS,
        cart,
        ("lost", "came-back", "duplicate", "phantom", "failed-but-visible"),
    ),
    "availability": Proof(oracles.availability, ELEMENTS, kinds=("unavailable-after-heal",)),
    "logs": Proof(oracles.logs, LOGS, kinds=("assertion", "crash", "traceback", "disk")),
    "faults": Proof(oracles.faults, FAULTS, never=(Valid.INVALID,)),
}
WITHOUT = {
    "sequential": "tests/checkers/test_levels.py compares it with a search of all orders",
    "causal": "test_causal.py compares it with a definition of its own",
    "transactions": "test_isolation.py compares it with an oracle of its own",
    "api": "its definition is the search for an order; tests/harness/plugins/test_api_workload.py runs it on defects",
    "bank": "its definition is the sum of each read",
    "queue": "test_fifo_queue.py compares it with a search for an order",
    "partitioned_log": "its golden histories have every kind of anomaly",
    "watch": "test_watch.py compares it with a search for a log that explains all answers",
    "lock": "test_lock.py compares it with a search for an order",
    "write_skew": "its definition is a comparison of two inserts",
    "unique_ids": "its definition is a comparison of two ids",
    "invariants": "the simulator has already judged each invariant",
    "restarts": "its definition is a comparison of two observations; test_single_replicas.py has each excuse",
    "replicas": "test_single_replicas.py has each excuse, and a model of correct replicas",
    "copies": "test_single_replicas.py has each excuse",
    "formation": "tests/harness/core/cluster/test_formation.py and tests/fooling have every case",
    "restore": "test_restore.py and tests/fooling have every case",
    "concerns": "whatever records a concern has already judged it",
    "preload": "its definition is a comparison of what was written and what was read",
    "resources": "its definition is a comparison with a limit; tests/harness/core/monitoring/test_resources.py has shapes of growth",
    "digests": "tests/harness/core/replicas/test_digests.py has every case",
    "crashes": "its golden histories have every case",
    "properties": "its golden histories have every case",
    "outages": "its golden histories have every case",
    "staleness": "it has no verdict; its distributions are held to their definition in test_staleness.py",
}


many = settings(
    max_examples=FEW,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)


def agree(checker: Checker, history: History, expected: Expected) -> Verdict:
    """Checks that the checker gives the expected verdict and valid witnesses. Returns the verdict."""
    try:
        verdict = checker.check(history)
    except Undecidable as problem:
        verdict = conclude(history, checker.name, undecided=str(problem))
    found = Counter((a.kind, a.key) for a in verdict.anomalies)
    wanted = Counter((kind, key) for kind, key, _ in expected.found)
    assert verdict.valid is expected.valid, (verdict, expected)
    assert wanted.total() > ANOMALIES_MAX or found == wanted, (verdict, expected)
    assert bool(verdict.reason) == (verdict.valid is not Valid.VALID)
    for a in verdict.anomalies:
        assert 1 <= len(a.witness) <= OPERATIONS_MAX
        assert list(a.witness) == sorted(set(a.witness))
        assert all(history.events[i].type == "invoke" for i in a.witness)
        assert all(a.why) and len(a.why) == len(a.witness)
        assert {e.source for e in a.edges} | {e.destination for e in a.edges} <= set(a.witness)
        assert all(witness_lines(a, history))
    return verdict


class FaultsWithoutHeals(Checker):
    """Judges only the effects of faults. test_fault_proofs.py has the scenes for heals, and for faults that end without one."""

    name = "faults"

    def check(self, history: History) -> Verdict:
        with patch("sunder.checkers.health.faults._early_ends", lambda *_: iter(())):
            found = CHECKERS[self.name]().check(history)
        effects = [each for each in found.proofs if each.obligation.startswith("fault:")]
        return conclude(history, self, undecided="" if effects else found.reason, proofs=effects)


def judge(name: str, history: History) -> Expected:
    proof = PROOFS[name]
    expected = proof.definition(history)
    verdict = agree(FaultsWithoutHeals() if name == "faults" else CHECKERS[name](), history, expected)
    if len(expected.found) <= ANOMALIES_MAX:
        proof.evidence(verdict, history, expected)
    return expected


def hold(name: str, of: Tiny) -> None:
    @many
    @given(of.histories())
    def agreed(history: History) -> None:
        told(history, partial(judge, name))

    agreed()


@pytest.mark.parametrize("name", PROOFS)
def test_a_checker_agrees_with_its_definition(name: str) -> None:
    hold(name, PROOFS[name].of)


def test_linearizability_finds_siblings_that_no_register_returns() -> None:
    hold("linearizability", REGISTERS)


def test_every_checker_has_a_definition_or_another_test() -> None:
    assert set(CHECKERS) == {*PROOFS, *WITHOUT}


@pytest.mark.parametrize("name", PROOFS)
def test_the_histories_give_every_verdict_and_every_anomaly(name: str) -> None:
    """If nearly all histories had the same verdict, the comparison would prove little."""
    proof = PROOFS[name]
    verdicts: Counter[Valid] = Counter()
    kinds: set[str] = set()
    for seed in range(DRAWN):
        expected = judge(name, proof.of.drawn(seed))
        verdicts[expected.valid] += 1
        kinds |= {kind for kind, _, _ in expected.found}
    for valid in {Valid.VALID, Valid.INVALID, Valid.UNKNOWN} - set(proof.never):
        assert verdicts[valid] >= SHARE_MIN * DRAWN, verdicts
    assert kinds >= set(proof.kinds), set(proof.kinds) - kinds
