"""A client classifies its errors, in sunder's process and in one of its own."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from types import SimpleNamespace
from typing import Any

import pytest

import sunder
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.worlds.nodes.forked_clients import fork_clients
from sunder.workloads.requests import get


class DriverError(Exception):
    """Its first argument is the class that the client gives it."""


class Refusal(DriverError):
    pass


class Hangup(ConnectionError):
    pass


class Rejected(Exception):
    response = SimpleNamespace(status_code=503)


ERRORS = {
    "an exception is classified": (DriverError("lost-race"), "lost-race"),
    "a definite exception too": (Refusal("wrong-role"), "wrong-role"),
    "the client overrides the default": (DriverError("other", "timed out"), "other"),
    "the client hides no defect": (DriverError("unavailable", "the log is corrupt"), "damage"),
    "the exception names its class": (sunder.Indefinite("E17", error_class="conflict"), "conflict"),
    "the default reads the text": (sunder.Definite("not the leader"), "wrong-role"),
    "the default knows standard types": (Hangup(), "disconnected"),
    "the default knows HTTP": (Rejected(), "unavailable"),
    "nobody knows the error": (RuntimeError("E17"), "other"),
}
MISTAKES = {
    "unknown class": DriverError("harmless"),
    "class of sunder": DriverError("unchanged"),
    "unknown keyword": sunder.Definite("E17", error_class="harmless"),
    "classify raises": DriverError(),
}


class Client(sunder.Client):
    definite = (Refusal,)
    timeout_seconds = 60.0

    def read(self, key: str) -> int:
        if key in MISTAKES:
            raise MISTAKES[key]
        if key in ERRORS:
            raise ERRORS[key][0]
        return int({}.get(key))

    def classify(self, error: Exception) -> Any:
        return error.args[0] if isinstance(error, DriverError) else None


Read = Callable[[str], sunder.Op]


@pytest.fixture(scope="module", params=["here", "forked"])
def read(request: pytest.FixtureRequest) -> Iterator[Read]:
    """Reads a key, and returns the completion."""
    with ExitStack() as stack:
        client = Client
        if request.param == "forked":
            processes = stack.enter_context(closing(fork_clients(Client, {}, 1)))
            processes.launcher.begin()
            client = processes.host(Client, "load")

        async def read_once(key: str) -> sunder.Op:
            with closing(DriverConnection(client, lambda _: sunder.Node("n1", "here", 1))) as connection:
                return (await get(connection, sunder.Op(0, "invoke", "get", key), 1))[0]

        yield lambda key: asyncio.run(read_once(key))


@pytest.mark.parametrize("name", ERRORS)
def test_a_completion_has_the_class_of_its_error(name: str, read: Read) -> None:
    assert read(name).error_class == ERRORS[name][1]


def test_an_answer_that_the_client_cannot_read_has_its_own_class(read: Read) -> None:
    assert read("missing").error_class == "unreadable"


@pytest.mark.parametrize("name", MISTAKES)
def test_a_wrong_class_is_a_mistake_of_the_user(name: str, read: Read) -> None:
    with pytest.raises(sunder.UsageError):
        read(name)
