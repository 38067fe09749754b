"""The health checkers sort operations by their kind, their client, and the node that has refused them."""

from typing import Any

import pytest
from test_episodes import NODES, call, inject, probe, tell

from sunder.checkers.running import run_checker
from sunder.history.op import Header
from sunder.timeline.operations import identify_client, is_write, kind_of

READ, WRITE = ["r", "x", None], ["w", "x", 1]


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ([READ, tuple(READ)], "txn that only reads"),
        ([WRITE], "txn that writes"),
        ([READ, WRITE], "txn with several steps that writes"),
        (["rename"], "txn that writes"),
        ([7], "txn that writes"),
        (None, "txn"),
        ("r", "txn"),
    ],
)
def test_a_transaction_writes_unless_all_of_its_steps_are_known_to_read(value: Any, kind: str) -> None:
    [op] = tell(call(1, "txn", value=value)).client
    assert (kind_of(op), is_write(op)) == (kind, kind != "txn that only reads")


@pytest.mark.parametrize(
    ("process", "concurrency", "client"),
    [(7, 3, 1), (7, 1, 0), (7, 0, 7), (7, None, 7), ("reader", 3, "reader")],
)
def test_a_client_continues_under_a_new_number_if_the_number_of_clients_is_known(
    process: Any, concurrency: Any, client: Any
) -> None:
    assert identify_client(Header(config={"concurrency": concurrency}), process) == client


@pytest.mark.parametrize(
    ("killed", "direct", "read_only", "is_excused"),
    [(0, True, {}, True), (1, True, {}, False), (1, False, {}, True), (1, True, {"n3": "replica"}, True)],
)
def test_a_kill_closes_only_its_own_port_if_clients_talk_directly_to_equal_nodes(
    killed: int, direct: bool, read_only: Any, is_excused: bool
) -> None:
    history = tell(
        probe(0, "formation", {"writer": "n1", "saw": NODES, "read_only": read_only}),
        call(1, "get"),
        inject("kill", 2, number=killed),
        call(3, "get", "connection refused"),
        probe(9, "connections", {"direct": direct}),
        world="docker",
    )
    excuses = run_checker("availability", history).evidence.get("excuses", ())
    assert [each["excuse"] for each in excuses] == (["closed-port"] if is_excused else [])
