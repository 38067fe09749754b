"""Lists the tests that show the effect of each fault."""

import ast
from pathlib import Path
from typing import NamedTuple, get_args

from sunder.harness.config.registry import WORLDS
from sunder.nemeses.fault import Action

HERE = Path(__file__).parent

TESTED = tuple(world for world in WORLDS if world != "kubernetes")
"""The worlds in which the tests run. The others inject faults with the same code as `docker`."""

OTHERS = (
    "quiesce",
    "settle",
    "pause-clients",
    "kill-clients",
    "resume-clients",
    "cut-off-clients",
    "reconnect-clients",
    "custom",
    "end-custom",
    "damage",
    "new-address",
    "hold-at-failpoint",
    "kill-at-failpoint",
    "power-loss-at-failpoint",
    "stop-at-failpoint",
    "error-at-failpoint",
    "kill-in-first-start",
    "power-loss-in-first-start",
)
"""Faults that the simulated world does not inject itself. They have tests in tests/harness/."""


class Scene(NamedTuple):
    """A test that can run in every world."""

    file: str
    name: str
    proves: tuple[str, ...]
    worlds: tuple[str, ...]

    @property
    def message(self) -> str:
        return self.name.removeprefix("test_").replace("_", " ")


def scenes() -> list[Scene]:
    found: list[Scene] = []
    for path in sorted(HERE.glob("test_*.py")):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.AsyncFunctionDef):
                worlds = ("sim", *_read_marker(node, "also_in"))
                found.append(Scene(path.name, node.name, _read_marker(node, "proves"), worlds))
    return found


def _read_marker(test: ast.AsyncFunctionDef, name: str) -> tuple[str, ...]:
    for decorator in test.decorator_list:
        if isinstance(decorator, ast.Call) and ast.unparse(decorator.func) == f"pytest.mark.{name}":
            return tuple(map(ast.literal_eval, decorator.args))
    return ()


def tags() -> list[str]:
    """All faults that worlds can inject."""
    union = [str(each.__struct_config__.tag) for each in get_args(Action)]
    return [tag for tag in union if tag not in OTHERS]
