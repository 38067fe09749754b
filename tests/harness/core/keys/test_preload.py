"""The setting `preload` fills the database before the test."""

from dataclasses import replace
from typing import Any, ClassVar

import pytest
from building import open_cluster, open_run
from timed_histories import NODES, probe, tell
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.health.preload import Preload
from sunder.harness.common.errors import NodeProblem
from sunder.harness.config.registry import database_of
from sunder.harness.core.keys import preload
from sunder.harness.core.spec.progress import Progress
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header
from sunder.history.recorder import Recorder


class Store(sunder.Client):
    """A database that refuses every value once, and that has room for 25 of them."""

    values: ClassVar[dict[str, str]] = {}
    asked: ClassVar[set[str]] = set()
    on_n2: ClassVar[dict[str, str | None]] = {}
    """What n2 returns in place of the stored values."""

    # All methods are `async`, because simulated time cannot wait for a thread.
    async def open(self, node: sunder.Node) -> None:
        self.node = node.name

    async def write(self, key: str, value: str) -> None:
        is_new = key not in self.asked
        self.asked.add(key)
        if is_new or len(self.values) == 25:
            raise ConnectionError("no space left")
        self.values[key] = value

    async def read(self, key: str) -> str | None:
        return self.on_n2.get(key, self.values[key]) if self.node == "n2" else self.values[key]


def filled(size_mb: int, recorder: Recorder | None = None) -> list[str]:
    """Fills an empty database. With a recorder, also reads the data back. Returns the progress messages."""
    Store.values.clear()
    Store.asked.clear()
    world = VirtualWorld()
    said: list[str] = []

    def progress(made: Progress) -> None:
        said.append(made.phase)

    cluster = open_cluster(database_of(Store)(), world, preload_mb=size_mb, concurrency=4)
    session = open_run(cluster, progress=progress).session
    session = replace(session, recorder=recorder or session.recorder)

    async def run() -> None:
        await preload.Preload(session).set_up()
        if recorder is not None:
            await preload.Preload(session).finish()

    world.run(run())
    return said


def test_the_database_gets_different_values_of_the_wanted_size() -> None:
    said = filled(2)
    assert sum(map(len, Store.values.values())) == 2_000_000
    assert len({*Store.values.values()}) == len(Store.values) == 20
    assert said[-1] == "preload 1 of 2 MB"


def test_a_full_database_ends_the_run_with_its_own_error() -> None:
    with pytest.raises(NodeProblem, match=r"cannot store 3 MB: preload\d+ failed with .*no space left"):
        filled(3)


@pytest.mark.parametrize(
    ("on_n2", "reason"),
    [
        ({}, ""),
        ({"preload3": None}, "Preloaded data is lost: at the end of the run, n2 returned nothing for 1 of 20 values (preload3)"),
        ({"preload4": "ab"}, "Preloaded data is changed: at the end of the run, n2 returned other data for 1 of 20 values (preload4)"),
    ],
)  # fmt: skip
def test_the_data_is_read_back_through_every_node(
    on_n2: dict[str, str | None], reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Store, "on_n2", on_n2)
    journal = MemoryJournal(Header(guarantees={"preload": True}))
    filled(2, Recorder(journal, lambda: 0))
    assert Preload().check(read_journal(journal.bytes())).reason == reason


UNREAD = "2 of 2 preloaded values could not be read through n2: standby"
INTACT, REFUSED = {"asked": 2, "intact": 2}, {"asked": 2, "error": "standby"}


@pytest.mark.parametrize(
    ("served", "reads", "text"),
    [
        (["n1"], {"n1": INTACT, "n2": REFUSED}, "2 values were read back through n1"),
        (NODES, {"n1": INTACT, "n2": REFUSED}, UNREAD),
        (["n1"], {"n2": REFUSED}, UNREAD),
        (NODES, {"n1": {"asked": 0}}, "the preloaded data was never read back"),
    ],
    ids=["a standby", "a node that has served", "the only node", "no key"],
)
def test_only_a_standby_may_refuse_to_read_the_data_back(
    served: Any, reads: dict[str, Any], text: str
) -> None:
    answers = [probe(9, "preload", read, node=node) for node, read in reads.items()]
    [proof] = Preload().check(tell(probe(0, "formation", {"writer": "n1", "saw": served}), *answers)).proofs
    assert (proof.is_met, proof.text) == (text.endswith("through n1"), text)
