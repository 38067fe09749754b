"""The data of the charts: packed operations, swimlanes, faults, observations of the probe, and log lines."""

import base64
import json
import re
import zlib
from collections.abc import Iterable
from itertools import accumulate
from typing import Any

import pytest
import sample_runs

from sunder.checkers.verdict import Anomaly, Edge
from sunder.checkers.witness.explanation import EDGE_MEANING, WitnessText
from sunder.harness.core.logs import log_lines
from sunder.harness.explain.run import client_operations, fault_spans
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.results.report.charts import witness_diagram
from sunder.harness.results.report.page import render
from sunder.harness.results.report.widgets import asset
from sunder.history.history import NEVER, History
from sunder.history.op import Header, Op
from sunder.history.text import parse

SECOND = 1_000_000_000


def unpack(page: str) -> dict[str, Any]:
    """Reads the data of a page, in the same way as assets/common.js."""
    found = re.search(r'<script type="application/octet-stream" id="data">([^<]*)</script>', page)
    assert found is not None
    return json.loads(zlib.decompress(base64.b64decode(found[1])))


def page_of(history: History) -> str:
    return render(history, sample_runs.results(), {}, title="t", command="c")


def test_packed_operations_can_be_unpacked() -> None:
    history = sample_runs.history(seconds=14)
    clients = sorted(history.client, key=lambda o: o.invoke.time)
    run = unpack(page_of(history))
    assert run["count"] == len(clients)
    assert list(accumulate(run["start"])) == [o.invoke.time // 1_000 for o in clients]
    took = [(o.complete.time - o.invoke.time) // 1_000 if o.complete else 0 for o in clients]
    assert all(abs(a - b) <= 1 for a, b in zip(run["took"], took, strict=True))
    assert [client_operations.TYPES[t] for t in run["type"]] == [o.type for o in clients]
    for name in ("f", "key", "node"):
        assert [run["words"][name][code] for code in run[name]] == [getattr(o, name) for o in clients]
    assert [run["processes"][code] for code in run["process"]] == [o.process for o in clients]
    assert list(accumulate(run["line"])) == [o.index for o in clients]
    asked = [run["texts"][i][0] for i in range(len(clients))]
    assert asked == ["" if o.invoke.value is None else json.dumps(o.invoke.value) for o in clients]


def test_the_successor_of_a_process_after_info_uses_the_same_swimlane() -> None:
    history = parse("""
        0 invoke put 1
        1 invoke put 2
        0 info   put 1
        2 invoke put 3
        1 ok     put 2
        2 ok     put 3
    """)
    swimlanes = client_operations.swimlanes(client_operations.read_client_operations(history))
    assert swimlanes.of == {0: 0, 1: 1, 2: 0}
    assert swimlanes.names == ("client 0 …", "client 1")


def test_sunders_own_readers_share_swimlanes() -> None:
    processes = [0, "auditor-1", "auditor-12", "reader-n1", "reader-n1/2", "reader-n2/1"]
    events = [Op(process, kind, "get", "k") for process in processes for kind in ("invoke", "ok")]
    history = History(Header(), events)
    swimlanes = client_operations.swimlanes(client_operations.read_client_operations(history))
    assert swimlanes.names == ("client 0", "auditors", "reader-n1", "reader-n2")
    assert [swimlanes.of[process] for process in processes] == [0, 1, 1, 2, 2, 3]


def found(text: str, nodes: tuple[str, ...] = ("n1", "n2", "n3")) -> list[fault_spans.FaultSpan]:
    history = parse(text, Header(nodes=nodes))
    return fault_spans.read_faults(history, history.operations)


def test_a_kill_lasts_until_all_its_nodes_run_again() -> None:
    (band,) = found("""
        nemesis invoke kill {"nodes":["n1","n2"]}
        nemesis ok     kill {"verified":true,"mechanism":"kill-9","injected_ns":500000,"verified_ns":600000}
        nemesis invoke restart {"nodes":["n1"]}
        nemesis ok     restart {"verified":true}
        nemesis invoke restart {"nodes":["n2"]}
        nemesis ok     restart {"verified":true,"fired":7}
    """)
    assert (band.family, band.start_ns, band.healed_ns, band.hits) == ("kill", 500_000, 5_000_000, 7)
    assert band.effects == {"n1": "killed", "n2": "killed"}
    assert band.verified


def test_a_pause_ends_when_the_process_resumes_not_when_this_was_confirmed() -> None:
    (band,) = found("""
        nemesis invoke pause  {"nodes":["n1"]}
        nemesis ok     pause  {"verified":true,"injected_ns":500000}
        nemesis invoke resume {"nodes":["n1"]} heal=true
        0       invoke get key=x node=n1
        0       ok     get [] key=x node=n1
        nemesis ok     resume {"verified":true,"injected_ns":2500000,"verified_ns":2600000} heal=true
    """)
    assert (band.start_ns, band.healed_ns, band.end) == (500_000, 2_500_000, 3)


def test_a_partition_ends_when_the_next_one_replaces_it() -> None:
    first, second = found("""
        nemesis invoke partition {"shape":"isolate","blocked":[["n1","n2"],["n2","n1"],["n1","n3"],["n3","n1"]]}
        nemesis ok     partition {"verified":true}
        nemesis invoke partition {"shape":"one-way","blocked":[["n2","n1"],["n2","n3"]],"mode":"reject"}
        nemesis ok     partition {"verified":false}
    """)
    assert first.label == "partition (n1 is cut off from n2 and n3)"
    assert first.effects == {"n1": "cut from n2 n3", "n2": "cut from n1", "n3": "cut from n1"}
    assert first.healed_ns == 3_000_000
    assert second.label == "one-way partition (n2 cannot reach n1 and n3; connections are refused)"
    assert second.effects == {
        "n1": "not reached by n2",
        "n2": "cannot reach n1 n3",
        "n3": "not reached by n2",
    }
    assert (second.healed_ns, second.end, second.verified) == (None, NEVER, False)


def test_a_membership_change_lasts_until_the_ring_is_settled() -> None:
    replace, leave = found("""
        nemesis invoke replace {"dead":"n1","node":"n3"}
        nemesis ok     replace {"verified":true}
        nemesis invoke leave {"node":"n2"}
        nemesis ok     leave {"verified":false,"before":{"n2":{"phase":"joint"}},"after":{"refused":"one-change-at-a-time"}}
        nemesis invoke settle-ring {} heal=true
        nemesis ok     settle-ring {"verified":true,"before":{"n2":{"phase":"joint"}}}
    """)
    assert (replace.label, replace.healed_ns) == ("replace n1 by n3", 5_000_000)
    assert replace.effects == {"n1": "replaced by n3", "n3": "replaces n1"}
    assert (leave.label, leave.verified, leave.doubt) == ("leave n2", False, "refused: one-change-at-a-time")
    assert leave.end < replace.end


def test_simulated_logs_have_times_since_the_start() -> None:
    logs = log_lines.read(
        {"n1": "-0.049177 serving: start 1\n+6.910997 n1 serving: start 2\n  a second line of it\n"}
    )
    assert [(line.at_ns, line.text) for line in logs.lines] == [
        (-49_177_000, "serving: start 1"),
        (6_910_997_000, "serving: start 2"),
        (6_910_997_000, "  a second line of it"),
    ]
    assert [line.text for line in logs.between(0, SECOND)] == []


def test_real_logs_are_aligned_with_the_start_of_the_last_node() -> None:
    logs = log_lines.read(
        {
            "n1": "2026-01-01T00:00:10.250Z n1 listening: clients on 8000\n2026-01-01T00:00:13Z n1 3.5 is no time\n",
            "n2": "2026-01-01T00:00:11.000Z n2 listening: clients on 8000\n2026-13-41T99:00:00Z nonsense\n",
        }
    )
    assert [(line.at_ns, line.node, line.text) for line in logs.lines] == [
        (-750_000_000, "n1", "listening: clients on 8000"),
        (0, "n2", "listening: clients on 8000"),
        (0, "n2", "2026-13-41T99:00:00Z nonsense"),
        (2 * SECOND, "n1", "3.5 is no time"),
    ]


@pytest.mark.parametrize(
    ("line", "rest"),
    [
        ("2026-11-25T23:25:48.250Z [INFO]  agent: joined", "[INFO]  agent: joined"),  # Consul
        ("2026-11-25 23:25:48.250 UTC [745] LOG:  ready", "UTC [745] LOG:  ready"),  # PostgreSQL
        ("[2026-11-25 23:25:48,250] INFO started", "INFO started"),  # Kafka
        ("INFO  [main] 2026-11-25 23:25:48,250 Gossiper.java", "INFO  [main] Gossiper.java"),  # Cassandra
        ("[1] 2026/11/25 23:25:48.250000 [INF] ready", "[1] [INF] ready"),  # NATS
        ("[2026/11/26 01:25:48.250 +02:00] [INFO] ready", "[INFO] ready"),  # TiDB
        ("2026.11.25 23:25:48.250000 [ 1 ] ready", "[ 1 ] ready"),  # ClickHouse
        ('{"t":{"$date":"2026-11-25T23:25:48.250+00:00"},"s":"I"}', None),  # MongoDB
        ("2026-11-25 23:25:48.250000+00:00 [info] <0.9.0> ready", "[info] <0.9.0> ready"),  # RabbitMQ
    ],
)
def test_the_time_is_found_in_the_logs_of_many_databases(line: str, rest: str | None) -> None:
    assert log_lines.moment(line) == (1_795_649_148_250_000_000, True, rest or line)


@pytest.mark.parametrize(
    "time",
    [
        "Nov 25, 2026 11:25:48 PM",  # java.util.logging
        "Nov 25, 2026 11:25:48\u202fPM",  # the same since Java 20
        "25-Nov-2026 23:25:48.000",  # Tomcat
        "I261125 23:25:48.000000",  # CockroachDB
        "Wed Nov 25 23:25:48 2026",  # ctime
    ],
)
def test_the_time_is_found_in_other_formats(time: str) -> None:
    assert log_lines.moment(f"{time} node started") == (1_795_649_148_000_000_000, True, "node started")


def say(key: object, values: Iterable[object]) -> str:
    return ", ".join(map(str, values)) or "nothing"


def drawn(history: History, anomaly: Anomaly) -> str:
    by_line = {o.index: o for o in history.operations}
    by_line |= {o.complete.index: o for o in history.operations if o.complete is not None}
    return witness_diagram.draw_witness(anomaly, by_line, [], "a1", say)


def test_the_diagram_distinguishes_ok_fail_and_info() -> None:
    history = parse("""
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        1 invoke put 2 key=x
        1 fail   put 2 key=x
        2 invoke put 3 key=x
        3 invoke get key=x
        3 ok     get [1] key=x
    """)
    svg = drawn(
        history,
        Anomaly(kind="k", key="x", message="s", witness=(0, 2, 4, 5), edges=(Edge(0, 5, "read-from"),)),
    )
    assert re.search(r'<rect [^>]*class="bar ok"', svg)
    assert re.search(r'<rect [^>]*class="bar fail"', svg)
    # The bar has no right edge, because the operation has no end.
    assert re.search(r'<path d="M[^"]* H[^"]* V[^"]* H[^"]*" class="bar info"', svg)
    assert svg.count('class="edge read-from"') == 1
    assert "4, client 3, get → 1" in svg
    assert [svg.index(f"client {p}</text>") for p in range(4)] == sorted(
        svg.index(f"client {p}</text>") for p in range(4)
    )


def test_without_a_relevant_key_the_diagram_counts_hints() -> None:
    history = parse("""
        nemesis invoke restart {"fault":"restart","nodes":["n3"]}
        nemesis ok     restart {"verified":true}
        probe invoke hints node=n1
        probe ok     hints [["n3","x",[7,8]],["n3","y",[9]]] node=n1
    """)
    restart, hints = history.operations
    assert [witness_diagram.brief(o, None, say) for o in (restart, hints)] == [
        "restart n3",
        "hints → 2 for n3",
    ]
    anomaly = Anomaly(kind="hint-lost", message="", witness=(hints.index,))
    assert WitnessText(history, anomaly).describe(hints).endswith("-> 2 for n3")


def test_every_fault_family_has_a_pattern_and_a_colour_in_both_schemes() -> None:
    style, drawing = asset("base.css"), asset("definitions.svg")
    for family in fault_spans.FAMILIES:
        assert f'<pattern id="pattern-{family}"' in drawing
        assert f"  --{family}: light-dark(" in style, f"{family} needs a light and a dark colour"


def test_every_kind_of_arrow_has_a_head() -> None:
    for edge in EDGE_MEANING:
        assert f'<marker id="head-{edge}"' in asset("definitions.svg")


def test_transactions_are_not_filtered_by_the_key_of_their_anomaly() -> None:
    """Transactions have no field `key`: their keys are in their values."""
    history = parse("""
        0 invoke txn [["r","x",null]]
        0 ok txn [["r","x",1]]
        1 invoke get key=x
        1 ok get [1] key=x
    """)
    cycle, stale = (Anomaly(kind="bad", key="x", message="", witness=witness) for witness in ((0,), (2,)))
    run = RunData(history, (cycle, stale))
    assert (run.key(cycle), run.key(stale)) == (None, "x")
