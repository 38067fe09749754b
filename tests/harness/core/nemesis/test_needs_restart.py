"""If a database needs a restart after a fault by design, the nemesis restarts its node after the heal."""

import pytest
from building import open_cluster
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.history.generator import draws
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import Action, Evidence, FailFsync, FillDisk, MendDisk, Pause, Resume

N1, N2 = ("n1",), ("n2",)
FILL, MEND = FillDisk(N1), MendDisk(N1)


class Toy(sunder.Database):
    client = sunder.Client
    tolerance = sunder.Tolerance(needs_restart=("disk-full",))


def perform(*steps: Action, missed: Action | None = None, state: str = "running") -> str:
    """Returns all steps that the history records, with their nodes. Probes find n1 in this `state`."""
    world = VirtualWorld(injected=lambda step: Evidence(step != missed, "", 0, 0, before={"n1": state}))
    journal = MemoryJournal(Header())
    cluster, recorder = open_cluster(Toy(), world, unrestricted=True), Recorder(journal, world.now_ns)
    nemesis = Nemesis(cluster, sunder.Inspector(cluster, recorder), recorder, draws(0), ())

    async def inject_all() -> None:
        for step in steps:
            asked = recorder.invoke(nemesis.prepare(Op(NEMESIS, "invoke", "inject", None, step)))
            recorder.complete(await nemesis.invoke(asked))

    world.run(inject_all())
    recorded = (op for op in read_journal(journal.bytes()).nemesis if op.type == "ok")
    return ", ".join(" ".join([op.f, *op.invoke.value["nodes"]]) for op in recorded)


SCENES = {
    "once after the heal": ([FILL, MEND, MEND], "fill-disk n1, mend-disk n1, kill n1, restart n1, mend-disk n1"),
    "only the node that was hit": ([FILL, MendDisk(N1 + N2)], "fill-disk n1, mend-disk n1 n2, kill n1, restart n1"),
    "not after the heal of another node": ([FILL, MendDisk(N2)], "fill-disk n1, mend-disk n2"),
    "not after another heal": ([FILL, Pause(N1), Resume(N1)], "fill-disk n1, pause n1, resume n1"),
    "not after another harm": ([FailFsync(N1), MEND], "fail-fsync n1, mend-disk n1"),
}  # fmt: skip


@pytest.mark.parametrize("name", SCENES)
def test_a_node_is_killed_and_started_after_the_heal_of_a_declared_harm(name: str) -> None:
    steps, recorded = SCENES[name]
    assert perform(*steps) == recorded


def test_a_fault_that_has_missed_needs_no_restart() -> None:
    assert perform(FILL, MEND, missed=FILL) == "fill-disk n1, mend-disk n1"


def test_a_node_that_the_heal_has_started_needs_no_second_restart() -> None:
    assert perform(FILL, MEND, state="dead") == "fill-disk n1, mend-disk n1"
