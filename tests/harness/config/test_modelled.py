"""A client file with a model tests an object that sunder does not know."""

import asyncio
import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from building import declared_by

import sunder
from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core import smoke_test
from sunder.harness.core.cluster.connection import DriverConnection
from sunder.harness.core.spec import declaration
from sunder.harness.judging.verdicts import judge
from sunder.history.history import History
from sunder.history.op import Header, Op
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


@pytest.mark.parametrize(("end", "verdict"), [("", Valid.VALID), ("0", Valid.INVALID)])
def test_a_client_file_with_a_model_tests_an_object_of_its_own(
    end: str, verdict: Valid, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUNDER_PLUGINS", "")
    name = f"stack{end or '_last'}"
    file = tmp_path / f"my_{name}.py"
    file.write_text(STACK.replace("{end}", end).replace("{name}", name))
    chosen = DATABASES[plugins.system_in(str(file))]
    assert name in declaration.list_workloads(chosen)
    settings = Settings(workload=name, system=chosen.name, keys=1)
    recorder: Any = None  # clients with a model do not use the recorder
    events: list[Op] = []

    async def operate() -> None:
        connection = DriverConnection(sys.modules[file.stem].Client, lambda _: sunder.Node("n1", "here", 1))
        client = WORKLOADS[name].invoker(connection, 0, Options())
        for i in range(40):
            asked = client.prepare(
                Op(0, "invoke", "push", "k0", i) if i % 3 else Op(0, "invoke", "pop", "k0")
            )
            events.extend([asked, await client.invoke(asked, recorder)])

    asyncio.run(operate())
    history = History(Header(workload=name, guarantees=declared_by(settings)), events)
    assert next(v.valid for v in judge(history).checks if v.checker == "linearizability") is verdict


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
        (
            STACK.format(end="0", name="tried_first"),
            "tried_first",
            r"pop .* returned 2, but only 3 was possible",
        ),
        (REGISTERS, "register", ""),
        (REGISTERS, "cas-register", "cas never succeeded"),
        (
            REGISTERS.replace("get(key)", "get(key, '')"),
            "register",
            "never written returned '', but should return no value",
        ),
        (
            REGISTERS.replace(".get(key)", "[key]"),
            "register",
            "never written failed, but should return no value .*: KeyError",
        ),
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
