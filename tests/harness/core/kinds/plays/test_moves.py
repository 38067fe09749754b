"""The generator of plays, with three clients of one node."""

from types import SimpleNamespace as Fake

from sunder.harness.core.kinds.plays.moves import Moves
from sunder.history.generator import SECOND, Context, Pending, bit

THREADS = bit(0) | bit(1) | bit(2)


def open_moves():
    options = Fake(requests=Fake(contexts=False))
    test = Fake(concurrency=3, election_ns=SECOND, workload_options=options, world=Fake(simulated=True))
    keys = Fake(has_failed={})
    return Moves(Fake(world=Fake(nodes=["n1"]), test=test, workload=Fake(keys=lambda _: ["k0"])), keys), keys


def make_context(time=0, busy=0):
    return Context(time=time, free=THREADS & ~busy, busy=busy, count=0, draw=None)


def perform(requests, tries, failures):
    """Returns the time and the operation of each request. Those with a number among `failures` fail."""
    (moves, keys), sent, now_ns = open_moves(), [], 0
    moves.add(0, "n1", "k1", requests, tries)
    while not moves.are_over(make_context(now_ns)):
        step, _ = moves.op(make_context(now_ns))
        if isinstance(step, Pending):
            now_ns = step.until
        else:
            keys.has_failed[step.thread] = len(sent) in failures
            sent.append((now_ns / SECOND, step.f))
    return sent


def test_a_move_that_fails_begins_again_after_a_pause():
    assert perform(["get", "put"], 4, {1}) == [(0, "get"), (0, "put"), (0.25, "get"), (0.25, "put")]


def test_a_move_ends_with_its_last_try():
    assert perform(["get", "put"], 2, range(9)) == [(0, "get"), (0.25, "get")]


def test_a_move_waits_for_a_client_of_its_own_turn_but_not_for_one_of_an_earlier_turn():
    moves, _ = open_moves()
    moves.add(0, "n1", "k1", ["put"], 1)
    moves.add(0, "n1", "k1", ["get"], 1)
    assert moves.op(make_context())[0].thread == 0
    assert isinstance(moves.op(make_context(busy=bit(0)))[0], Pending)
    moves.clear()
    moves.add(0, "n1", "k1", ["get"], 1)
    assert moves.op(make_context(busy=bit(0)))[0].thread == 1
