"""The alert rules and the dashboard use only metrics that a node exports."""

import json
import re
from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import Any

import promql_parser
import pytest
import yaml
from cluster import SECOND, Cluster
from planted import Nodes

MONITORING = files("sunder.store") / "monitoring"


@cache
def exported() -> dict[str, str]:
    """Name -> type of every exported metric."""
    pages: list[bytes | None] = []

    async def scene(c: Cluster) -> None:
        await c.world.sleep(SECOND)
        pages.append(await c.world.scrape("n1"))

    Nodes().play(scene)
    found: dict[str, str] = {}
    for line in (pages[0] or b"").decode().splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            found[name] = kind
            if kind == "summary":
                found |= {f"{name}_count": "counter", f"{name}_sum": "counter"}
    return found


def rules() -> list[dict[str, Any]]:
    content: Any = yaml.safe_load((MONITORING / "rules.yaml").read_text())
    return [rule for group in content["groups"] for rule in group["rules"]]


def expressions() -> list[str]:
    dashboard: Any = json.loads((MONITORING / "dashboard.json").read_text())
    return [
        *(target["expr"] for panel in dashboard["panels"] for target in panel["targets"]),
        *(rule["expr"] for rule in rules()),
    ]


@pytest.mark.parametrize("expression", expressions())
def test_rules_and_dashboard_use_only_exported_metrics(expression: str) -> None:
    kinds = exported()
    rated = set(re.findall(r"(?:rate|increase)\((\w+)", expression))
    named = set(re.findall(r"\bdynamo_\w+", expression))
    assert named
    assert named <= kinds.keys()
    assert {
        name for name in named if kinds[name] == "counter" and name != "dynamo_bad_records_total"
    } == rated - {"dynamo_bad_records_total"}
    promql_parser.parse(expression)  # raises ValueError for a wrong expression


def test_every_metric_and_every_alert_is_documented() -> None:
    text = (Path(__file__).parents[2] / "docs" / "reference" / "store.md").read_text()
    names = [name for name in exported() if not name.endswith(("_sum", "_count"))]
    names += [rule["alert"] for rule in rules()]
    assert [name for name in names if not re.search(rf"`{name}[`{{]", text)] == []
