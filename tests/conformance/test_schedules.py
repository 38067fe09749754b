"""Complete runs with a written schedule."""

import re
from pathlib import Path
from typing import Any

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.judging.result import Result
from sunder.history.history import Operation

DOCS = Path(__file__).parents[2] / "docs" / "reference"


def execute(folder: Path, **more: Any) -> Result:
    said = {"world": "sim", "workload": "register", "time": "10s", "rate": 50, "seed": 5}
    return run_settings(resolve({**said, **more}), folder=folder)


def evidence(op: Operation) -> dict[str, Any]:
    assert op.complete is not None
    assert op.complete.type == "ok", op.complete.error
    return op.complete.value


def test_all_faults_of_the_documented_schedule_have_an_effect(tmp_path: Path) -> None:
    found = re.search(r"```yaml\n(- at: .*?)```", (DOCS / "faults.md").read_text(), re.DOTALL)
    assert found is not None
    outcome = execute(tmp_path, faults=found[1], workload="cart", time="18s")
    assert outcome.verdict is Valid.VALID, outcome.message
    disruptions = [o for o in outcome.history.nemesis if not o.invoke.meta.get("heal")]
    assert [o.f for o in disruptions] == ["partition", "partition", "kill", "pause", "skew", *["stop"] * 5]
    assert all(evidence(o)["verified"] for o in disruptions)
    primaries = next(o.value for o in outcome.history.select_observations("primaries") if o.type == "ok")
    assert set(disruptions[2].invoke.value["nodes"]) == set(primaries["cart0"])


QUIESCED = """
- {at: 1s, fault: wipe, nodes: n2, for: 1s}
- {at: 3s, fault: quiesce}
- {at: 4s, fault: wipe, nodes: n4, for: 1s}
"""


def test_a_second_node_is_destroyed_only_after_the_replicas_agree(tmp_path: Path) -> None:
    outcome = execute(tmp_path, faults=QUIESCED, options={"anti_entropy_interval": "500ms"})
    assert outcome.verdict is Valid.VALID, outcome.message
    first, second = (o for o in outcome.history.nemesis if o.f == "wipe")
    (quiesce,) = (o for o in outcome.history.nemesis if o.f == "quiesce")
    assert evidence(quiesce)["verified"]
    assert evidence(first)["verified"]
    assert evidence(second)["verified"]
    assert first.index < quiesce.index < second.index
