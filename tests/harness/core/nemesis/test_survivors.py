"""A node that survives an error of its disk must answer after the heal."""

from itertools import product
from types import SimpleNamespace

import pytest
from building import open_cluster
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.cluster.canaries import Canary
from sunder.harness.core.nemesis.survivors import Survivors
from sunder.history.generator import Ask
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import Evidence, FillDisk, MendDisk, Restart
from sunder.nemeses.harm import Harm
from sunder.timeline.formation import Formed
from sunder.timeline.observations import SILENCE

N1, N2 = ("n1",), ("n2",)
PROVED, FORMED = Evidence(True, "", 0, 0), Formed(standbys=("n2",), silent={"n3": "timeout"})
ANSWERS = {
    ".": Op(0, "ok", ""),
    "R": Op(0, "fail", "", error="connection refused"),
    "T": Op(0, "info", "", error="timed out"),
    "C": Op(0, "info", "", error="busy", error_class="timeout"),
    "N": Op(0, "info", ""),
}


class Store(sunder.Client):
    def read(self, key: str) -> None: ...
    def write(self, key: str, value: object) -> None: ...


class Toy(sunder.Database):
    client = Store
    tolerance = sunder.Tolerance(needs_restart=("disk-full",))


def test_a_survivor_has_met_a_file_error_or_a_declared_harm_and_has_not_gone_down() -> None:
    harms = (Harm.FILE_ERROR, Harm.DISK_FULL, Harm.DISK_ERROR, Harm.FILE_ERROR | Harm.DOWN)
    cluster = open_cluster(Toy(), VirtualWorld())
    for harm, verified, state in product(harms, (True, False), ("running", "dead")):
        survivors, is_hit = Survivors(cluster, Recorder(None, int)), verified and harm in harms[:2]
        for nodes in (N1, N2):
            assert survivors.follow(FillDisk(nodes), harm, Evidence(verified, "", 0, 0)) == {}
        assert survivors.follow(Restart(N1), Harm(0), PROVED) == {}
        for (node,) in (N1, N2):
            assert (survivors.concerns(MendDisk(N1)), survivors.concerns(Restart(N1))) == (is_hit, False)
            healed = survivors.follow(MendDisk((node,)), Harm(0), Evidence(True, "", 0, 0, {node: state}))
            assert healed == ({node: harm} if is_hit and state == "running" else {})
        assert not survivors.concerns(MendDisk(N1))
        assert survivors.needs_restart(harm) is (harm == Harm.DISK_FULL)


@pytest.mark.parametrize(
    ("node", "formed", "answers", "requests", "error"),
    [
        ("n1", FORMED, ".", "g", ""),
        ("n1", FORMED, "R", "g", ""),
        ("n1", FORMED, "T.", "gp", ""),
        ("n1", FORMED, "C.", "gp", ""),
        ("n1", FORMED, "NR", "gp", ""),
        ("n1", FORMED, "TT.", "gpg", ""),
        ("n1", FORMED, "NTTT", "gpgp", "timed out"),
        ("n1", FORMED, "TNTT", "gpgp", "no answer"),
        ("n1", FORMED, "TTD", "gp", ""),
        ("n1", Formed(canary_error="timed out"), "", "", ""),
        ("n1", Formed(saw=("n1",), standbys=("n2",)), "F", "", ""),
        ("n2", FORMED, "", "", ""),
        ("n3", FORMED, "", "", ""),
        ("n1", None, "", "", ""),
    ],
)
def test_a_node_that_used_to_answer_is_silent_if_all_requests_time_out_until_it_should_have_recovered(
    monkeypatch: pytest.MonkeyPatch, node: str, formed: Formed | None, answers: str, requests: str, error: str
) -> None:
    """Each letter of `requests` is a get or a put of 1.5 s, and each letter of `answers` is its answer.

    At D, the node is dead. At F, it follows another leader.
    """
    world, journal, asked = VirtualWorld(), MemoryJournal(Header()), list[str]()
    cluster = open_cluster(Toy(), world, recovery_time_seconds=0.5)
    cluster.formation.first = formed

    async def perform(_: Canary, through: str, ask: Ask) -> Op:
        assert through == node
        asked.append(ask.f[0])
        await world.sleep(1_500_000_000)
        return ANSWERS[answers[len(asked) - 1]]

    async def state() -> str:
        return "dead" if answers[len(asked) :] == "D" else "running"

    monkeypatch.setattr(Canary, "perform", perform)
    monkeypatch.setattr(world, "node", lambda _: SimpleNamespace(state=state))
    monkeypatch.setattr(cluster.leaders, "follows", lambda _: answers == "F")
    world.run(Survivors(cluster, Recorder(journal, world.now_ns)).ask(node))
    seen = [(op.f, op.value) for op in read_journal(journal.bytes()).events if op.type == "ok"]
    assert "".join(asked) == requests and world.now_ns() <= 5 * 10**9
    assert seen == ([(SILENCE, {"node": node, "seconds": 5, "error": error})] if error else [])
