"""Members must report a common digest. The latest answer of each member says where it stands."""

from itertools import product
from typing import Any

import msgspec
from replica_scenes import Events, judge, probe, put, subsets

from sunder.checkers.health.digests import Catchup, Digest, find_common_digest
from sunder.checkers.verdict import Valid, Verdict


def answer(node: str, digest: str = "", **said: Any) -> Events:
    return probe("member-digest", {"digest": digest, **said}, node, stage="after")


def check(*answers: Events) -> Verdict:
    before = probe("member-digest", {"digest": "empty"}, "n1", stage="before")
    return judge(
        "digests", before, put(1), *answers, guarantee={"seconds_max": 0.5}, nodes=("n1", "n2", "n3")
    )


def list_progress(verdict: Verdict, node: str) -> list[Catchup]:
    return msgspec.convert(verdict.evidence["progress"][node], list[Catchup])


def test_the_common_digest_is_the_latest_that_every_node_has_reported() -> None:
    digests = [Digest(digest=each) for each in "ab"]
    for first, second, third in product(subsets(digests), repeat=3):
        common = [each for each in first if each in second and each in third]
        found = find_common_digest({"n1": first, "n2": second, "n3": third})
        assert found == (common[-1] if common else None)


def test_only_the_last_answer_says_whether_a_member_is_away() -> None:
    agreed = answer("n1", "a"), answer("n2", "a")
    away, odd = answer("n3", away="it has left"), answer("n3", "b")
    assert check(*agreed, odd, away).valid is Valid.VALID
    assert check(*agreed, away, odd).valid is not Valid.VALID


def test_a_member_without_a_digest_is_named_with_its_last_error() -> None:
    errors = answer("n3", "b"), answer("n3", error="busy"), answer("n3", error="gone")
    verdict = check(answer("n1", "a"), answer("n2", "a"), *errors)
    assert "n3 gave no digest after the recovery (gone)" in verdict.reason


def test_a_member_that_was_never_asked_is_named() -> None:
    verdict = check(answer("n1", "a"), answer("n2", "a"))
    assert "n3 gave no digest after the recovery (it was not asked)" in verdict.reason


def test_the_member_that_differs_from_the_majority_in_the_end_is_blamed() -> None:
    nodes = ("n1", "n2", "n3")
    for odd in nodes:
        early = [answer(node, f"old {node}", position=1) for node in nodes]
        late = [answer(node, "b" if node == odd else "a", position=2) for node in nodes]
        assert [each.key for each in check(*early, *late, *late).anomalies] == [odd]


def test_the_progress_of_a_member_runs_from_its_first_answer_to_its_last() -> None:
    """The answers are 2 s apart, and the first comes at 5 s."""
    verdict = check(
        answer("n3", "old", position=1),
        answer("n1", "new", position=9),
        answer("n2", "new", position=9),
        answer("n3", "newer", position=5),
        answer("n3", "new", position=9),
    )
    assert list_progress(verdict, "n1") == [Catchup(5, 0, 9, 9, waited_seconds=8)]
    assert list_progress(verdict, "n3") == [Catchup(5, 8, 1, 9, waited_seconds=8)]


def test_without_agreement_only_the_members_furthest_ahead_in_the_end_have_caught_up() -> None:
    early = [answer(node, f"old {node}", position=at) for at, node in enumerate(("n1", "n2", "n3"))]
    verdict = check(
        *early, answer("n1", "a", position=9), answer("n2", "b", position=5), answer("n3", "b", position=5)
    )
    assert [list_progress(verdict, node)[0].seconds for node in ("n1", "n2", "n3")] == [6, None, None]


def test_a_member_has_stood_still_since_its_last_change() -> None:
    others = [answer(node, "a") for node in ("n1", "n2")] * 2
    [differs] = check(*others, *(answer("n3", each) for each in "xyzzz")).anomalies
    assert "The answer of n3 did not change for 4 s" in differs.message


def test_the_evidence_has_the_last_digest_of_each_member() -> None:
    early = [answer(node, "old") for node in ("n1", "n2")]
    verdict = check(*early, answer("n1", "new"), answer("n2", "new"))
    assert verdict.evidence["digests"] == {"n1": "new", "n2": "new"}


def test_a_member_that_differs_after_an_error_is_blamed() -> None:
    others = [answer(node, "a") for node in ("n1", "n2")] * 2
    verdict = check(*others, answer("n3", error="busy"), answer("n3", "b"), answer("n3", "b"))
    assert [each.key for each in verdict.anomalies] == ["n3"]
