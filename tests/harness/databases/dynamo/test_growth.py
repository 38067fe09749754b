"""Simulated runs and the checkers of the built-in store cost in proportion to the length of a run.

These tests count bytes, because time depends on the machine.
"""

import random
import tracemalloc

import msgspec
import pytest

import sunder
from sunder.checkers.registers import version_graph
from sunder.checkers.running import check_all
from sunder.history import compiled
from sunder.history.history import History
from sunder.history.op import Header, Op


@pytest.mark.slow
def test_late_operations_of_a_long_run_are_as_small_as_early_ones_and_every_cart_is_judged() -> None:
    result = sunder.run(time="32s", nemesis="none", nodes=3, rate=60, seed=1)
    assert result.verdict == "valid"
    reads = [op for op in result.history.select("read") if isinstance(op.process, int)]
    sizes = [len(msgspec.json.encode(op.value)) for op in reads]
    half = len(sizes) // 2
    assert sum(sizes[half:]) < 1.8 * sum(sizes[:half])  # later items have longer numbers
    used = {op.key for op in result.history.select("add")}
    assert used <= {op.key for op in result.history.select("read") if op.meta.get("final")}


def perform(events: list[Op], f: str, id: int, context: list[int]) -> None:
    asked = Op(0, "invoke", f, "x", id, meta={"context": context})
    events += [asked, asked.complete_as("ok", id, returned=[id] if f == "put" else [])]


def written_and_deleted(rounds: int) -> History:
    """Returns a history in which a client writes a key twice, deletes it, and starts again."""
    events: list[Op] = []
    for id in range(1, 3 * rounds, 3):
        perform(events, "put", id, [])
        perform(events, "put", id + 1, [id])
        perform(events, "delete", id + 2, [id + 1])
    read = Op("reader", "invoke", "get", "x", meta={"final": True})
    return History(Header(), [*events, read, read.complete_as("ok", [])])


@pytest.mark.slow
def test_the_memory_of_the_checkers_grows_in_proportion_to_the_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Only the long history would look for compiled kernels. That costs 8 MB once, whatever its length.
    monkeypatch.setattr(compiled, "worthwhile", lambda events: False)

    def measure_peak(history: History) -> int:
        _ = history.client
        tracemalloc.start()
        try:
            verdicts = check_all(history, ["lost_writes", "siblings", "convergence"])
            assert [verdict.valid for verdict in verdicts[:2]] == ["valid", "valid"]
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    _, short, long = (measure_peak(written_and_deleted(rounds)) for rounds in (1, 2_000, 8_000))
    assert long < 5 * short


@pytest.mark.parametrize("seed", range(6))
def test_cut_masks_give_the_same_answers_as_a_search(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(version_graph, "DEPTH", 2)
    draw, events = random.Random(seed), list[Op]()
    for id in range(80):
        earlier = range(max(0, id - draw.choice([1, 3, 80])), id)
        perform(events, "put", id, draw.sample(earlier, min(len(earlier), draw.randint(seed % 2, 3))))
    graph = version_graph.version_graphs(History(Header(), events))["x"]
    for distance in range(1, 80):
        for first in range(80 - distance):
            ids = [first, draw.randint(first, first + distance), first + distance]
            replaced = graph.closure(v for id in ids for v in graph.contexts[id])
            assert graph.descent.find_replaced(ids, ids) == [id for id in ids if id in replaced]
