"""Shrinking keeps the roles of the nodes, although a smaller run elects other leaders."""

from pathlib import Path

from sunder.checkers.verdict import Anomaly
from sunder.harness.config import plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.test import FAILOVER_ELECTIONS
from sunder.harness.reproduce.shrinking.excerpts import list_excerpts
from sunder.history.op import Header
from sunder.history.text import parse
from sunder.nemeses.fault import Pause, Resume
from sunder.nemeses.schedule import Schedule

CLIENT = """
import sunder

class Client(sunder.Client):
    follow_leader = "half"
    def read(self, key): ...
    def write(self, key, value): ...
    def leader(self): ...
"""

REPLACED_LEADER = """
0 invoke put 1 key=x node=n1
0 ok put 1 key=x
nemesis invoke pause {"fault":"pause","nodes":["n1"]} aim=leader
nemesis ok pause
nemesis invoke resume {"fault":"resume","nodes":["n1"]} heal=true
nemesis ok resume
nemesis invoke pause {"fault":"pause","nodes":["n3"]} aim=leader
nemesis ok pause
6 invoke put 2 key=x node=n2
6 ok put 2 key=x
1 invoke get key=x node=n3
nemesis invoke settle {"fault":"settle"} heal=true
1 ok get [1] key=x
nemesis ok settle
"""


def test_an_excerpt_moves_the_replaced_leader_and_its_reader_to_the_first_leader(workdir: Path) -> None:
    history = parse(REPLACED_LEADER, Header(nodes=("n1", "n2", "n3"), config={"concurrency": 6}))
    Path("own_leader.py").write_text(CLIENT)
    system = plugins.system_in("own_leader.py")
    settings = Settings(
        system=system, workload="register", world="docker", nodes=3, seed=1, nemesis_interval_seconds=0.005
    )
    test = make_test(settings)  # an election takes as long as one line of the history
    anomaly = Anomaly(kind="stale-read", key="x", message="", witness=(0, 8, 10))
    first, *others = list_excerpts(test, Schedule.from_history(history), history, anomaly)
    (pause, resume), (old, put, get) = first.faults, first.ops
    assert (pause.fault, resume.fault) == (Pause(("n1",)), Resume(("n1",)))
    assert put.thread < 3 and get.thread == 3  # the first three clients follow the leader
    assert put.thread != old.thread
    assert put.time - pause.time == FAILOVER_ELECTIONS * test.election_ns
    assert put.order in get.after and get.order not in resume.after
    assert {each.faults[0].fault for each in others if each.faults} == {Pause((n,)) for n in test.nodes}
