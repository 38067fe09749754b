"""Each golden history gets the verdict that its file name begins with: `ok-`, `bad-` or `unknown-`.

Comments of the form `# name: JSON` contain parts of the header (`guarantees`, `families`, `nodes`) and of the expected
verdict: `anomalies` as [kind, key, witness], some of the `evidence`, the `reason`, and `not_judged`.
"""

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from sunder.checkers.isolation_levels import LEVELS, Guarantee, forbidden
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Valid
from sunder.checkers.witness import minimal_witness
from sunder.checkers.witness.explanation import witness_lines
from sunder.history.excerpt import Excerpt
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

GOLDEN = Path(__file__).parent / "golden"
FILES = sorted(GOLDEN.glob("*/*.txt"))
NEVER_JUDGED = ("staleness",)
VERDICTS = {"ok": Valid.VALID, "bad": Valid.INVALID, "unknown": Valid.UNKNOWN}


def told(text: str) -> dict[str, Any]:
    return {
        name: msgspec.json.decode(value) for name, value in re.findall(r"^# (\w+): ([\[{\"].*)$", text, re.M)
    }


def read_golden(file: Path) -> History:
    expected = told(text := file.read_text())
    families, nodes = (tuple(expected.get(name, ())) for name in ("families", "nodes"))
    others = {name: expected[name] for name in ("world", "system", "guarantees") if name in expected}
    return parse(text, Header(families=families, nodes=nodes, **others))


@pytest.mark.parametrize(
    "checker",
    [
        name
        for name, each in CHECKERS.items()
        if each.proves_early() or (each.early_kinds and each.subject != "run")
    ],
)
def test_no_beginning_of_a_valid_history_is_invalid(checker: str) -> None:
    """`--fail-fast` judges a history while operations are open."""
    files = [*GOLDEN.glob(f"{checker}/ok-*.txt")]
    for file in files:
        history = read_golden(file)
        for end in range(len(history)):
            beginning = Excerpt(history.header, history.events[:end])
            assert run_checker(checker, beginning).valid is not Valid.INVALID, (file.name, end)
    assert files


@pytest.mark.parametrize("file", FILES, ids=lambda f: f"{f.parent.name}/{f.stem}")
def test_a_golden_history_gets_the_verdict_in_its_name(file: Path) -> None:
    expected, history = told(file.read_text()), read_golden(file)
    verdict = run_checker(file.parent.name, history)
    assert verdict.checker == file.parent.name
    assert verdict.valid is VERDICTS[file.stem.partition("-")[0]], verdict
    assert verdict.judged is (verdict.checker not in NEVER_JUDGED)
    [examined] = minimal_witness.minimise_witnesses(history, [verdict], [CHECKERS[file.parent.name]()])
    assert [[a.kind, a.key, list(a.witness)] for a in examined.anomalies] == expected.get("anomalies", [])
    assert file.parent.name == "counter" or not [a.unproven for a in examined.anomalies if a.unproven]
    assert {name: verdict.evidence[name] for name in expected.get("evidence", {})} == expected.get(
        "evidence", {}
    )
    assert verdict.not_judged == expected.get("not_judged", verdict.not_judged)
    if verdict.valid is Valid.UNKNOWN:
        assert verdict.reason == expected["reason"]
    for a in examined.anomalies:
        assert all(witness_lines(a, history))
    msgspec.json.encode(verdict)


def test_every_checker_has_golden_histories_of_every_kind() -> None:
    kinds = {(f.parent.name, f.stem.partition("-")[0]) for f in FILES}
    wanted = {(name, kind) for name in CHECKERS for kind in VERDICTS} - {
        ("faults", "bad"),
        ("formation", "bad"),
    }
    wanted -= {(name, "bad") for name in NEVER_JUDGED}
    assert kinds == wanted


def test_every_anomaly_and_isolation_level_of_transactions_has_golden_histories() -> None:
    told_by = {f.name: told(f.read_text()) for f in FILES if f.parent.name == "transactions"}
    anomalies = {kind for header in told_by.values() for kind, *_ in header.get("anomalies", [])}
    assert anomalies == frozenset({"lost-commit"}).union(*map(forbidden, LEVELS))
    for verdict in ("ok", "bad"):
        guaranteed = [
            told_by[name]["guarantees"]["transactions"] for name in told_by if name.startswith(verdict)
        ]
        levels = {level for level in guaranteed if isinstance(level, str)}
        assert levels | {Guarantee().level} == LEVELS.keys()


@pytest.mark.parametrize(
    ("guarantees", "basis"),
    [({"durability": {"w": 2}}, "W=3, but"), ({}, "W=3 (which this system does not guarantee), but")],
)
def test_copies_without_a_guarantee_are_not_called_guaranteed(guarantees: dict[str, Any], basis: str) -> None:
    text = (GOLDEN / "durability/bad-the-put-asked-for-more.txt").read_text()
    [anomaly] = CHECKERS["durability"]().check(parse(text, Header(guarantees=guarantees))).anomalies
    assert basis in anomaly.message
