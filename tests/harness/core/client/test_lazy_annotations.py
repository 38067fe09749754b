"""A user's annotations may have names that are imported only for type checkers. Python evaluates them on request."""

import asyncio
import pydoc
from typing import TYPE_CHECKING

import pytest

import sunder
from sunder.harness.config import modelled
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.spec.client import takes
from sunder.harness.core.spec.properties import properties_of
from sunder.harness.plugins.api.signatures import find_signatures

if TYPE_CHECKING:
    from driver import Token

RELEASED: list[int] = []


class Locks(sunder.Client):
    def read(self, key: str) -> Token | None: ...

    def release(self, key: str, token: Token[int]) -> None:
        RELEASED.append(token)


def test_sunder_finds_the_parameters_of_such_methods() -> None:
    async def release() -> None:
        connection = DriverConnection(Locks, lambda _: sunder.Node("n1", "here", 1))
        await connection.perform("release", "lock0", 7)
        connection.close()

    asyncio.run(release())
    assert RELEASED == [7]
    assert takes(Locks, "release", "token") and not takes(Locks, "read", "token")
    assert modelled.workload("locks", Locks).name == "locks"


def test_a_client_may_derive_from_a_class_whose_annotations_are_strings() -> None:
    older = type("Older", (), {"__annotations__": {"port": "int"}})

    class Mixed(older, Locks):
        token: Token

    assert properties_of(Mixed) == {}


def test_an_operation_needs_only_the_hints_that_its_arguments_are_drawn_from() -> None:
    class Known(sunder.Client):
        @sunder.operation(token=[1, 2])
        def put(self, key: str, size: int, token: Token) -> Token: ...

    class Unknown(sunder.Client):
        @sunder.operation
        def put(self, key: str, tokens: list[Token]) -> None: ...

    assert [each.required for each in find_signatures(Known)] == [{"key", "size", "token"}]
    with pytest.raises(sunder.UsageError, match="`put` cannot be read: name 'Token' is not defined"):
        find_signatures(Unknown)


@pytest.mark.parametrize("name", ["run", "real_time_graph", "Database", "RealWorld"])
def test_help_shows_our_own_such_annotations(name: str) -> None:
    assert " -> " in pydoc.render_doc(getattr(sunder, name), renderer=pydoc.plaintext)
