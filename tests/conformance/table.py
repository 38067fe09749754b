"""Lists the tests that show the effect of each fault. Run as a program, it writes docs/reference/conformance.md."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import NamedTuple, get_args

from sunder.harness.config.registry import WORLDS
from sunder.nemeses.fault import FAMILIES, FAMILY_OF, Action

HERE = Path(__file__).parent
PAGE = HERE.parents[1] / "docs" / "reference" / "conformance.md"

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
)
"""Faults that the simulated world does not inject itself. They have tests in tests/harness/."""


class Scene(NamedTuple):
    """A test that runs in every world."""

    file: str
    name: str
    proves: tuple[str, ...]

    @property
    def message(self) -> str:
        return self.name.removeprefix("test_").replace("_", " ")


def scenes() -> list[Scene]:
    found: list[Scene] = []
    for path in sorted(HERE.glob("test_*.py")):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.AsyncFunctionDef):
                tags = [tag for decorator in node.decorator_list for tag in _proven(decorator)]
                found.append(Scene(path.name, node.name, tuple(tags)))
    return found


def _proven(decorator: ast.expr) -> list[str]:
    if isinstance(decorator, ast.Call) and ast.unparse(decorator.func) == "pytest.mark.proves":
        return [ast.literal_eval(argument) for argument in decorator.args]
    return []


def tags() -> list[str]:
    """All faults that worlds can inject, ordered by family."""
    union = [str(each.__struct_config__.tag) for each in get_args(Action)]
    return sorted((tag for tag in union if tag not in OTHERS), key=lambda tag: _rank(tag, union))


def _rank(tag: str, union: list[str]) -> tuple[int, int]:
    return FAMILIES.index(FAMILY_OF[tag]), union.index(tag)


def page() -> str:
    told = scenes()
    rows = [
        f"| {FAMILY_OF[tag]} | `{tag}` | {' | '.join('yes' for _ in TESTED)} | "
        + "<br>".join(f"{scene.message} (`{scene.file}`)" for scene in told if tag in scene.proves)
        + " |"
        for tag in tags()
    ]
    return "\n".join(
        [
            "# Conformance",
            "",
            "The effect of a fault must not depend on the world that injects it. Each test in `tests/conformance/` with the",
            "decorator `everywhere` runs in the simulator, in containers and in lockstep. The marker `proves` names the faults of a test.",
            "The test also fails if the world has no evidence that these faults had an effect.",
            "`tests/conformance/test_complete.py` fails if a supported fault has no such test.",
            "Hosts inject faults with the same code as containers, so only the tests below also run over SSH.",
            "",
            "```sh tests",
            "pytest tests/conformance                              # the simulator",
            "pytest -m 'docker and not ssh' tests/conformance      # containers",
            "pytest -m ssh tests/conformance                       # SSH to containers that run sshd",
            "pytest -m nightly tests/conformance/test_inside_lockstep.py  # lockstep, with pytest itself inside",
            "```",
            "",
            "`python tests/conformance/table.py` writes this page.",
            "",
            f"| family | fault | {' | '.join(TESTED)} | tests |",
            f"|---|---|{'---|' * len(TESTED)}---|",
            *rows,
            "",
            "A schedule can also contain `quiesce`, faults on clients, faults at failpoints, new addresses, and your own faults.",
            "They have their own tests.",
            "",
        ]
    )


if __name__ == "__main__":
    PAGE.write_text(page(), "utf-8")
