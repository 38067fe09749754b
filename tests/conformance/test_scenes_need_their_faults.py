"""Each test that shows the effect of a fault must fail without the fault.

The tests run twice in the simulator. The first run records the evidence of all faults. In the second run, the fault is left out,
and the world returns the recorded evidence.
"""

from collections.abc import Awaitable, Callable
from importlib import import_module
from itertools import product
from typing import Any

import pytest
import simulated
from cluster import Cluster
from table import scenes
from worlds import NODES

from sunder.harness.databases.dynamo.membership import RingOperator
from sunder.nemeses.fault import Action, Evidence

Scene = Callable[[Cluster], Awaitable[None]]

PASS_WITHOUT = {
    "impair in each kind of impairment is verified and the store works, reordering": (
        "TCP restores the order of packets so fast that the store does not notice"
    ),
}
"""Tests that pass without their fault, with the reason."""


class WitnessText:
    """Records the world's answers to faults in the first run, and repeats them in the second."""

    def __init__(self, forged: str) -> None:
        self._forged = forged
        """The fault that is left out in the second run. All other faults are injected. All evidence comes from the first run."""
        self._heard: dict[str, list[Evidence]] = {}
        self._told: dict[str, int] | None = None

    def lie(self) -> None:
        self._told = dict.fromkeys(self._heard, 0)

    async def inject(self, make: Callable[[Any], Awaitable[Evidence]], fault: Action) -> Evidence:
        tag = str(type(fault).__struct_config__.tag)
        if self._told is None:
            evidence = await make(fault)
            self._heard.setdefault(tag, []).append(evidence)
            return evidence
        if tag != self._forged:
            await make(fault)
        heard = self._heard[tag]
        self._told[tag] += 1
        return heard[min(self._told[tag], len(heard)) - 1]


def play(scene: Scene, teller: WitnessText, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = simulated.Scene(NODES)
    made_by_world, made_by_ring = cluster.world.inject, RingOperator.inject
    with monkeypatch.context() as patch:
        patch.setattr(cluster.world, "inject", lambda fault, *_: teller.inject(made_by_world, fault))
        patch.setattr(
            RingOperator, "inject", lambda ring, fault: teller.inject(lambda f: made_by_ring(ring, f), fault)
        )
        cluster.play(scene)


def claims() -> list[Any]:
    """Every fault of every test, with its parameters."""
    found: list[Any] = []
    for scene in scenes():
        if scene.proves:
            function = getattr(import_module(scene.file.removesuffix(".py")), scene.name)
            forms = [mark.args for mark in function.pytestmark if mark.name == "parametrize"]
            for values in product(*(values for _, values in forms)):
                chosen = {name: value for (name, _), value in zip(forms, values, strict=True)}
                told = ", ".join([scene.message, *(str(getattr(value, "kind", value)) for value in values)])
                found += [
                    pytest.param(function, chosen, tag, id=f"{tag} in {told}")
                    for tag in dict.fromkeys(scene.proves)
                ]
    return found


@pytest.mark.slow
@pytest.mark.parametrize(("function", "chosen", "tag"), claims())
def test_a_test_fails_without_its_fault(
    function: Callable[..., None],
    chosen: dict[str, Any],
    tag: str,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    teller = WitnessText(tag)
    function(play=lambda scene: play(scene, teller, monkeypatch), **chosen)
    teller.lie()
    try:
        function(play=lambda scene: play(scene, teller, monkeypatch), **chosen)
    except Exception, pytest.fail.Exception:
        passed = False
    else:
        passed = True
    assert passed == (request.node.callspec.id in PASS_WITHOUT)
