"""Shrinking tries parts that keep the leaders of the original run."""

from pathlib import Path
from unittest.mock import Mock

from sunder.checkers.verdict import Anomaly
from sunder.harness.config import plugins
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce import needs, on_nodes
from sunder.nemeses.fault import Pause, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

CLIENT = """
import sunder

class Client(sunder.Client):
    follow_leader = "half"
    def read(self, key): ...
    def write(self, key, value): ...
    def leader(self): ...
"""


def test_the_round_of_a_lost_write_is_also_tried_with_the_earlier_ones() -> None:
    ops = tuple(TimedOp(time, 0, "put", "k", time, order=time) for time in (1, 3, 5))
    schedule = Schedule(ops=ops, faults=tuple(TimedFault(time, Settle(), time) for time in (2, 4, 6)), end=6)
    attempts = Mock(repeat=lambda part, complete: part if {1, 3} <= {o.value for o in part.ops} else None)
    search = needs.Search(attempts, Settings(), schedule)
    assert search.keep_rounds(Anomaly(kind="lost", message="", witness=(3, 99)))
    assert [o.value for o in search.best.ops] == [1, 3]


def test_a_read_of_a_replaced_leader_gets_a_client_that_stays_there(at_home: Path) -> None:
    (at_home / "own_raft.py").write_text(CLIENT)
    settings = Settings(system=plugins.system_in("own_raft.py"), workload="register", world="docker", nodes=3)
    ops = (TimedOp(2, 7, "put", "k", 1, order=2), TimedOp(3, 6, "get", "k", order=3))
    schedule = Schedule(ops=ops, faults=(TimedFault(1, Pause(("n1",)), 1),), end=4)
    history = Mock(at=lambda _: [Mock(index=2, node="n2"), Mock(index=3, node="n1")])
    anomaly = Anomaly(kind="stale-read", message="", witness=(2, 3))
    [part] = on_nodes._on_same_node(Mock(read_history=lambda: history), settings, schedule, anomaly)
    assert [o.thread for o in part.ops] == [7, 3] and part.faults == schedule.faults
