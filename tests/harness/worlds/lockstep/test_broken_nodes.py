"""`--set replace_broken_nodes=true`: a run goes on after a node that does not start again."""

from pathlib import Path

import pytest
from commands import python

from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import make_test
from sunder.history.journal import read_journal

RUN = (
    "run --client store.py --world lockstep --nodes 3 --concurrency 3 --keys 2 --rate 20 --seed 1 --time 3s "
    "--recovery-time 2s --faults faults.yaml --set replace_broken_nodes=true"
)

FAULTS = """
- {at: 0.5s, fault: kill, nodes: BROKEN, for: 0.1s}
- {at: 1s, fault: settle}
- {at: 2s, fault: pause, nodes: n3, for: 0.1s}
"""

STARTS_ONCE = """
    if os.path.exists(f"{data}/log"):
        sys.exit("the log is unreadable")
"""

MEMBERSHIP = """
    class Members(sunder.Membership):
        def leave(self, cluster, node): ...
        def join(self, cluster, node): ...

    Tiny.membership = Members()
"""
SURVIVES_WIPES = """
    Tiny.tolerance = sunder.Tolerance(survives=("wipe",))
"""
EXPECTS_EXIT = """
    Tiny.tolerance = sunder.Tolerance(expected_exits=(sunder.ExpectedExit("kill", "unreadable", after_seconds=9),))
"""


def run_store(place: Path, declared: str, broken: str = "n2", code: int = 1) -> str:
    """Runs a store whose nodes start only on an empty disk."""
    serve = "def serve(primary, data, syncs):"
    store = Path(__file__).with_name("tiny_store.py").read_text().replace(serve, serve + STARTS_ONCE)
    (place / "store.py").write_text(store + declared)
    (place / "faults.yaml").write_text(FAULTS.replace("BROKEN", broken))
    return sunder(RUN, place, code)


def sunder(words: str, at: Path, code: int) -> str:
    done = python("-m", "sunder", *words.split(), at=at, COLUMNS="500")
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def list_faults(place: Path) -> list[str]:
    [file] = (place / "runs/latest").glob("history.jsonl*")
    return [op.f for op in read_journal(file).nemesis if not op.invoke.meta.get("heal")]


@pytest.mark.slow
def test_a_run_goes_on_with_a_new_member_and_its_replay_does_too(tmp_path: Path) -> None:
    assert "the log is unreadable" in run_store(tmp_path, MEMBERSHIP)
    assert list_faults(tmp_path) == ["kill", "replace", "pause"]
    assert "byte for byte" in sunder("replay runs/latest --plugin store.py", tmp_path, 0)
    assert list_faults(tmp_path) == ["kill", "replace", "pause"]


@pytest.mark.nightly
def test_a_database_without_membership_is_wiped_if_it_survives_that(tmp_path: Path) -> None:
    run_store(tmp_path, SURVIVES_WIPES)
    assert list_faults(tmp_path) == ["kill", "wipe", "pause"]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("declared", "broken"),
    [(MEMBERSHIP, "[n2, n3]"), (SURVIVES_WIPES, "[n2, n3]")],
    ids=["two-members", "two-wipes"],
)
def test_no_node_is_replaced_if_that_could_lose_data(tmp_path: Path, declared: str, broken: str) -> None:
    run_store(tmp_path, declared, broken)
    assert {"replace", "wipe"}.isdisjoint(list_faults(tmp_path))


@pytest.mark.nightly
def test_a_run_ends_if_the_new_member_cannot_join(tmp_path: Path) -> None:
    run_store(tmp_path, MEMBERSHIP + "    Members.join = lambda *_: 1 / 0")
    assert list_faults(tmp_path) == ["kill", "replace"]


@pytest.mark.slow
def test_a_replacement_does_not_make_a_run_valid_if_the_exit_was_expected(tmp_path: Path) -> None:
    assert "n2 did not start again, so sunder replaced it" in run_store(
        tmp_path, MEMBERSHIP + EXPECTS_EXIT, code=2
    )


@pytest.mark.parametrize(
    ("changed", "is_possible"),
    [
        ({}, True),
        ({"nodes": 2}, False),
        ({"rounds": 1}, False),
        ({"system": "dynamo", "world": "sim"}, False),
    ],
)
def test_settings_say_whether_a_node_can_be_replaced(changed: dict[str, object], is_possible: bool) -> None:
    settings = resolve({"system": "etcd", "world": "lockstep", "nodes": 3, "nemesis": ("kill",), **changed})
    assert make_test(settings).can_replace_nodes == is_possible
