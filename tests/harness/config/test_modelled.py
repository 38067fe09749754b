"""A client file with a model tests an object that sunder does not know."""

import asyncio
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
from building import declared_by

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.settings import Settings
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.trials import smoke_test
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options

STACK = """
import sunder

class Client(sunder.Client):
    port = 1
    items = []

    def push(self, key, value):
        self.items.append(value)

    def pop(self, key):
        return self.items.pop({end}) if self.items else None

def step(items, f, value):
    if f == "push":
        return [*items, value], None
    return items[:-1], items[-1] if items else None

{name} = sunder.Model([], step)
"""


REGISTERS = """
import sunder

class Client(sunder.Client):
    port = 1
    values = {}

    def read(self, key):
        return self.values.get(key)

    def write(self, key, value):
        self.values[key] = value

    def cas(self, key, old, new):
        return False
"""
GUARANTEES = """
class Store(sunder.Database):
    client = Client
    guarantees = {"register": "linearizable"}
"""


@pytest.mark.parametrize(
    ("text", "workload", "problem"),
    [
        (STACK.format(end="", name="tried"), "tried", ""),
        (STACK.format(end="0", name="tried_first"), "tried_first", "returned 2, but only 3"),
        (REGISTERS, "register", ""),
        (REGISTERS, "cas-register", "cas never succeeded"),
        (REGISTERS.replace("get(key)", "get(key, '')"), "register", "never written returned ''"),
        (REGISTERS.replace(".get(key)", "[key]"), "register", "never written failed.*KeyError"),
        (REGISTERS.replace("return False", "return"), "cas-register", "did not hold `old` succeeded"),
        (REGISTERS + GUARANTEES, "set", "add never succeeded: `cas` with `old` = None must store"),
    ],
)
def test_try_performs_some_operations_of_each_workload(
    text: str, workload: str, problem: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUNDER_PLUGINS", "")
    file = tmp_path / f"my_{tmp_path.name}.py"
    file.write_text(text)
    system = plugins.system_in(str(file))
    settings = Settings(workload=workload, system=system, keys=1)
    connection = DriverConnection(
        sys.modules[file.stem].Client, lambda _: sunder.Node("n1", "here", 1), workload=workload
    )
    with pytest.raises(ValueError, match=problem) if problem else nullcontext():
        asyncio.run(
            smoke_test.perform(
                lambda _: connection, WORKLOADS[workload], Options(keys=1), declared_by(settings)
            )
        )


def test_a_method_with_other_arguments_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "my_wide_stack.py"
    file.write_text(
        STACK.replace("{end}", "").replace("{name}", "wide").replace("self, key, value", "self, key, a, b")
    )
    with pytest.raises(UsageError, match="`push` takes 3 arguments: for the model wide, it must take a key"):
        plugins.load(str(file))
