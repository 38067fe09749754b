"""An outage proves nothing while the nodes mostly wait for a processor."""

import pytest

from sunder.checkers.kinds import Category
from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.harness.judging.verdicts import conclude
from sunder.history.generator import SECOND
from sunder.history.history import History
from sunder.history.op import PROBE, Header, Op

NODES = ("n1", "n2", "n3")


def judge(starved, seconds=range(60), running_share=0.05, **anomaly):
    """A read waits in vain from 20 s to 40 s. The `starved` nodes wait for a processor in these `seconds`."""
    events = [Op(0, "invoke", "get", "x", time=20 * SECOND), Op(0, "fail", "get", "x", time=40 * SECOND)]
    for at in range(1, 60, 5):
        for node in NODES:
            usage = {"waited_ns": (node in starved) * sum(each < at for each in seconds) * SECOND}
            usage["ran_ns"] = int(running_share * at * SECOND)
            events += (
                Op(PROBE, kind, "resources", None, usage, node=node, time=at * SECOND)
                for kind in ("invoke", "ok")
            )
    history = History(
        Header(nodes=NODES, obligations=("availability",)), sorted(events, key=lambda each: each.time)
    )
    found = Anomaly(
        **{"category": Category.OUTAGE, **anomaly},
        checker="availability",
        kind="never-recovered",
        message="no read succeeds",
        witness=(history.client[0].index,),
    )
    return conclude(
        history, [Verdict(checker="availability", valid=Valid.INVALID, reason="", anomalies=(found,))]
    )


def test_an_outage_of_starved_nodes_leaves_the_run_unknown():
    decision = judge(("n1", "n2"))
    assert decision.verdict == "unknown" and "waited for a processor" in decision.message


@pytest.mark.parametrize(
    ("starved", "more"),
    [
        (("n1",), {}),
        (NODES, {"seconds": range(20)}),
        (("n1", "n2"), {"node": "n3"}),
        (NODES, {"category": Category.LOSS}),
        (NODES, {"running_share": 0.4}),
    ],
    ids=["few nodes", "another time", "the hung node is not starved", "lost data", "the nodes spin"],
)
def test_an_overload_explains_nothing_else(starved, more):
    assert judge(starved, **more).verdict == "invalid"
