"""The report shows faults from histories of other tools: their names, and how long they lasted."""

from pathlib import Path

import pytest

import sunder
from sunder.harness.cli.main import call
from sunder.harness.explain.run import fault_spans
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header, Op

JEPSEN = """
{:index 0 :time 0 :type :invoke :process 0 :f :write :value 1}
{:index 1 :time 5000000 :type :ok :process 0 :f :write :value 1}
{:index 2 :time 1000000000 :type :info :process :nemesis :f :start-partition :value :majority}
{:index 3 :time 1010000000 :type :info :process :nemesis :f :start-partition :value [:isolated {"n1" #{"n2"}}]}
{:index 4 :time 2000000000 :type :info :process :nemesis :f :stop-partition :value nil}
{:index 5 :time 2010000000 :type :info :process :nemesis :f :stop-partition :value :network-healed}
{:index 6 :time 2500000000 :type :info :process :nemesis :f :kill :value :one}
{:index 7 :time 2510000000 :type :info :process :nemesis :f :kill :value {"n2" :killed}}
{:index 8 :time 4000000000 :type :invoke :process 0 :f :read :value nil}
{:index 9 :time 4005000000 :type :ok :process 0 :f :read :value 1}
"""


def test_the_report_lists_the_faults_of_another_tool(tmp_path: Path) -> None:
    file = tmp_path / "history.edn"
    file.write_text(JEPSEN)
    assert call(["report", str(file)]) == 0
    page = file.with_name("history.edn.html").read_text()
    assert "</svg>partition majority<" in page
    assert "</svg>kill one<" in page
    assert "there is no evidence that any took effect" not in page


@pytest.mark.parametrize(
    ("operations", "spans"),
    [
        ("start stop", [("partition", 0, 1)]),
        ("kill start pause resume", [("kill", 0, 1), ("pause", 2, 3)]),
        ("pause kill resume start", [("pause", 0, 2), ("kill", 1, 3)]),
        ("stop start", [("kill", 0, 1)]),
        ("kill start-partition heal", [("kill", 0, None), ("partition", 1, 2)]),
        ("bump-clock check-clock-offsets reset-clock", [("clock", 0, 2)]),
        ("start-packet kill stop-packet", [("network", 0, 2), ("kill", 1, None)]),
        ("partition heal-partition partition", [("partition", 0, 1), ("partition", 2, None)]),
        ("resume stop-partition", []),
    ],
)
@pytest.mark.parametrize("events", [1, 2], ids=["one event each", "two events each"])
def test_faults_last_until_the_operation_that_ends_them(
    operations: str, spans: list[tuple[str, int, int | None]], events: int
) -> None:
    values = {("start", 1): "Cut off {n1 #{n2}}", ("stop", 1): "fully connected", ("stop", 2): "killed"}
    first = operations.split(maxsplit=1)[0]
    recorded = [
        Op(NEMESIS, "info", f, None, values.get((f, 2 if first == "stop" else 1)), time=place)
        for place, f in enumerate(operations.split())
        for _ in range(events)
    ]
    history = History(Header(world="foreign"), recorded)
    found = fault_spans.read_faults(history, history.harness_operations)
    assert [(f.family, f.start_ns, f.healed_ns) for f in found] == spans


@pytest.mark.parametrize(("is_healed", "remark"), [(False, "was never healed"), (True, "")])
def test_a_loss_names_the_partition_that_still_stood(is_healed: bool, remark: str) -> None:
    def pair(process: int | str, f: str, value: object = None) -> list[dict[str, object]]:
        kinds = ("info", "info") if process == NEMESIS else ("invoke", "ok")
        return [{"process": process, "type": kind, "f": f, "value": value} for kind in kinds]

    healed = pair(NEMESIS, "stop-partition") * is_healed
    events = [
        *pair(0, "add", 1),
        *pair(NEMESIS, "start-partition"),
        *pair(0, "add", 2),
        *healed,
        *pair(1, "read", [1]),
    ]
    result = sunder.check(events, model="set")
    assert result.verdict == "invalid" and "Lost element" in result.message
    assert remark in result.message and ("partition" in result.message) == bool(remark)
