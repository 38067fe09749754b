"""After the recovery, all members must report the same digest. Members that lag get time, and empty digests prove nothing."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from building import make_test, open_cluster, open_run
from timed_histories import probe, tell
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.health.digests import Catchup
from sunder.checkers.running import run_checker
from sunder.harness.core.replicas.instruments import Instruments
from sunder.harness.core.spec import guarantees
from sunder.harness.results.report import member_progress
from sunder.history.journal import read_journal
from sunder.history.op import Op

Answers = Callable[[str, float], Any]
"""Takes a node and the seconds since the recovery. Returns what `digest` returns or raises."""


def make_database(answer: Callable[[str], Any]) -> sunder.Database:
    class Client(sunder.Client):
        port = 1

        async def open(self, node: sunder.Node) -> None:
            self.node = node.name

        async def read(self, key: str) -> None: ...

        async def write(self, key: str, value: int) -> None: ...

        async def digest(self) -> Any:
            if isinstance(found := answer(self.node), Exception):
                raise found
            return found

    return type("Toy", (sunder.Database,), {"client": Client})()


def compare(answers: Answers, *, first: Any = (0, "empty"), left: tuple[str, ...] = ()) -> sunder.Verdict:
    world = VirtualWorld()
    database = make_database(
        lambda node: answers(node, world.now_ns() / 1e9) if parts.session.recorder.phase == "final" else first
    )
    parts = open_run(open_cluster(database, world))
    parts.cluster.unusable.update(left)

    async def run() -> None:
        await Instruments(parts.session, parts.inspector).set_up()
        parts.session.recorder.complete(
            parts.session.recorder.invoke(Op(0, "invoke", "put", "x", 1)).complete_as("ok", 1)
        )
        parts.session.recorder.begin("final")
        await parts.comparisons.compare_members_at_end()

    world.run(run())
    history = read_journal(parts.session.journal.bytes())
    assert "digests" in history.header.obligations
    return run_checker("digests", history)


def except_n2(odd: Any, until_seconds: float = 1e9) -> Answers:
    return lambda node, now: odd if node == "n2" and now < until_seconds else (9, "abc")


@pytest.mark.parametrize(
    "answers",
    [
        except_n2((9, "abc")),
        except_n2((4, "old"), 25),
        except_n2(ConnectionResetError(), 25),
        lambda node, now: (min(int(now), 50), "old") if node == "n2" and now < 50 else (50, "abc"),
        lambda node, now: (at := int(now) + 3 * (node == "n2"), f"hash {at}"),
        lambda node, now: 7,
    ],
    ids=["equal", "lags", "answers-late", "catches-up-slowly", "never-at-rest", "only-a-position"],
)
def test_members_that_come_to_agree_are_valid(answers: Answers) -> None:
    assert compare(answers).valid == "valid"


@pytest.mark.parametrize(
    ("answers", "kind"),
    [
        (except_n2((9, "xyz")), "diverged"),
        (except_n2((8, "xyz")), "other-position"),
        (except_n2((10, "xyz")), "other-position"),
        (lambda node, now: "xyz" if node == "n2" else "abc", "diverged"),
        (lambda node, now: (3, "old") if node == "n2" else (9 + int(now), "abc"), "other-position"),
    ],
)
def test_the_member_that_stays_different_is_named(answers: Answers, kind: str) -> None:
    [found] = compare(answers).anomalies
    assert (found.kind, found.key) == (kind, "n2")
    assert found.message.startswith("Members differ: n2 reported")


def test_a_difference_that_a_round_has_proved_is_not_awaited_again() -> None:
    world = VirtualWorld()
    parts = open_run(open_cluster(make_database(lambda node: "xyz" if node == "n2" else "abc"), world))
    comparisons = parts.comparisons

    async def run() -> None:
        assert await comparisons.compare_members(1)
        await comparisons.compare_members_at_end()

    world.run(run())
    assert run_checker("digests", read_journal(parts.session.journal.bytes())).valid == "invalid"
    assert world.now_ns() < 1.5 * parts.test.recovery_ns


def test_a_member_that_has_left_does_not_count() -> None:
    found = compare(except_n2((4, "old")), left=("n2",))
    assert (found.valid, found.not_judged) == ("valid", "the digest of n2: it had left the cluster")
    assert "only n3 was still" in compare(except_n2((4, "old")), left=("n1", "n2")).reason


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        (lambda node, now: (9, "empty"), "the same as before the clients wrote"),
        (lambda node, now: "", "n1, n2, n3 gave no digest"),
        (lambda node, now: "abc" if node == "n1" else None, "n2, n3 gave no digest"),
        (except_n2(OSError("refused")), "n2 gave no digest after the recovery (OSError: refused)"),
        (lambda node, now: f"{node} {now}", "their digests still changed"),
    ],
)
def test_digests_that_prove_nothing_are_unknown(answers: Answers, reason: str) -> None:
    found = compare(answers)
    assert found.valid == "unknown"
    assert reason in found.reason


def test_a_digest_may_be_constant_if_no_node_gave_one_before_the_run() -> None:
    assert "it may be a constant" in compare(except_n2((9, "abc")), first=OSError()).reason


@pytest.mark.parametrize(("last", "keys"), [("c", []), ("x", ["n3"])])
def test_nodes_are_compared_on_the_parts_that_they_store(last: str, keys: list[str]) -> None:
    parts = {"n1": {"a": "a", "c": "c"}, "n2": {"a": "a", "b": "b", "c": "c"}, "n3": {"b": "b", "c": last}}
    found = compare(lambda node, now: parts[node])
    assert ([each.key for each in found.anomalies], found.valid) == (keys, "invalid" if keys else "valid")


def test_a_digest_of_a_wrong_type_is_a_mistake_in_the_client() -> None:
    with pytest.raises(sunder.UsageError, match=r"should return a digest as text or a whole number"):
        compare(except_n2({"hash": [1]}))


def test_a_single_node_is_not_compared() -> None:
    database = make_database(str)
    test = make_test(database, world=sunder.Docker(nodes=1))
    assert "digests" not in guarantees.collect(test.database, test.workload)


@pytest.mark.parametrize(
    ("answers", "late", "heading"),
    [
        ({"n1": (9, "b"), "n2": (3, "a"), "n3": (3, "a")}, ["n2", "n3"], "n2 still differed"),
        ({"n1": (9, "b"), "n2": (9, "b"), "n3": (9, "x")}, ["n3"], "n3 still differed"),
        ({"n1": (9, "b"), "n2": (9, "b"), "n3": TimeoutError()}, ["n3"], "n3 gave no digest"),
    ],
)
def test_the_chart_blames_the_members_that_are_behind_or_silent(
    answers: dict[str, Any], late: list[str], heading: str
) -> None:
    members = msgspec.convert(
        compare(lambda node, _seconds: answers[node]).evidence["progress"], dict[str, list[Catchup]]
    )
    assert [node for node, [catchup] in members.items() if catchup.seconds is None] == late
    assert all(catchup.waited_seconds > 1 for [catchup] in members.values())
    assert heading in member_progress.chart(members)


def judge_answers(stage: str, **answers: list[tuple[str, int | None]]) -> sunder.Verdict:
    """Each node gives a digest and a position every 30 seconds, which is the limit."""
    probes = [
        probe(
            30 * at,
            "member-digest",
            {"digest": digest, "position": position},
            node=node,
            meta={"stage": stage},
        )
        for node, own in answers.items()
        for at, (digest, position) in enumerate(own)
    ]
    return run_checker("digests", tell(*probes, nodes=(*answers,)))


@pytest.mark.parametrize(
    ("own", "other", "kinds"), [(1, 2, ["other-position"]), (2, 2, []), (None, 2, []), (1, None, [])]
)
def test_a_member_that_stands_still_is_behind_a_changing_one_only_by_their_positions(
    own: int | None, other: int | None, kinds: list[str]
) -> None:
    verdict = judge_answers("after", n1=[("a", own), ("a", own)], n2=[("b", other), ("c", other)])
    assert [each.kind for each in verdict.anomalies] == kinds
    assert kinds or verdict.reason.startswith("n1, n2 never reported the same digest")


def test_under_load_a_member_has_caught_up_when_it_reaches_the_highest_first_position() -> None:
    verdict = judge_answers("loaded", n1=[("a", 5), ("b", 9)], n2=[("", None), ("c", 4), ("d", 5)])
    assert {node: own[0][1] for node, own in verdict.evidence["progress"].items()} == {"n1": 0, "n2": 60}


@pytest.mark.parametrize(("stage", "nodes"), [("loaded", []), ("after", ["n1", "n2"])])
def test_digests_without_positions_show_progress_only_while_the_clients_rest(
    stage: str, nodes: list[str]
) -> None:
    assert [*judge_answers(stage, n1=[("a", None)], n2=[("a", None)]).evidence["progress"]] == nodes
