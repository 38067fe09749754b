"""Every fault declares its traits, and its roles in plans follow from them, for the faults of users too."""

import pkgutil
import signal
from collections.abc import Iterator
from importlib import import_module
from itertools import pairwise
from typing import Any

import pytest

import sunder
from sunder import nemeses
from sunder.harness.core.nemesis.effects import Effects
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.fault import CUSTOM_FAULTS, add_fault
from sunder.harness.explain.run import fault_spans
from sunder.machine.draws import Draws
from sunder.nemeses import fault as f
from sunder.nemeses.base import Base
from sunder.nemeses.dense import LENGTH, DenseInjections, plan_last_crash
from sunder.nemeses.harm import Harm
from sunder.nemeses.plan import Injections, Scope, plan_parts
from sunder.nemeses.process import Crash
from sunder.nemeses.schedule import SERIES_MAX, TimedFault

SECOND = 10**9
NODES = ("a", "b", "c", "d", "e")


def list_leaves(kind: type) -> Iterator[Any]:
    for each in kind.__subclasses__():
        yield from list_leaves(each) if each.__subclasses__() else [each]


def test_every_declared_step_is_known() -> None:
    for module in pkgutil.iter_modules(nemeses.__path__):
        import_module(f"sunder.nemeses.{module.name}")
    assert {*list_leaves(Base)} == {*f.FAULTS.values()}, (
        "give it a tag, and name its file in nemeses/fault.py"
    )


@pytest.mark.parametrize("kind", f.BUILT_IN, ids=f.tag_of)
def test_a_fault_has_all_traits(kind: Any) -> None:
    for trait in (
        "__doc__",
        "family",
        "harm",
        "heal",
        "effect",
        *(["signal"] if issubclass(kind, Crash) else []),
    ):
        assert getattr(kind, trait, None), f"{kind.__name__} must declare `{trait}` (nemeses/base.py)"
    if issubclass(kind, Crash):
        assert f"SIG{kind.signal}" in signal.Signals.__members__, "name the signal without `SIG`"
    assert kind.ends_like in ("", *f.FAMILIES)
    for milder in kind.milder:
        assert f.FAULTS[milder] is not kind
        assert {*getattr(f.FAULTS[milder], "milder")} < {*kind.milder}  # noqa: B009  so that shrinking ends


@pytest.mark.parametrize("name", f.FAMILIES)
def test_a_family_has_all_traits(name: str) -> None:
    family = getattr(nemeses, name.upper().replace("-", "_"))
    assert family.description
    assert family.color in fault_spans.FAMILIES, f"{name} must declare a `color` that charts have"
    if family.keeps_away and name != "partition":
        assert family.hit(NODES[:2], Draws(1), 1).nodes == NODES[:2]


def test_every_heal_has_a_proof_and_its_own_turn() -> None:
    assert all(each.proof for each in f.HEALS)
    assert all(first.turn < second.turn for first, second in pairwise(f.HEALS))


def test_the_roles_of_the_built_in_families() -> None:
    def select(role: str) -> tuple[str, ...]:
        known = (
            "partition",
            "network",
            "kill",
            "stop",
            "pause",
            "power",
            "new-address",
            "throttle",
            "wipe",
            "failpoint",
        )
        return f.select_families(lambda family: getattr(family, role), known)

    assert select("separates") == ("partition", "pause")
    assert select("crashes") == ("kill", "stop", "power", "new-address")
    assert select("crashes_hard") == ("kill", "power", "new-address")


def test_a_database_that_excludes_kills_excludes_the_crashes_that_end_like_them() -> None:
    class Fragile(sunder.Database):
        tolerance = sunder.Tolerance(excluded_faults={"kill": "it needs an operator"})

    refused = list_refused_faults(Fragile)
    assert refused["new-address"] == "it needs an operator"
    assert "stop" not in refused


@pytest.fixture
def declare() -> Iterator[Any]:
    """Declares a user's fault with the name `own`."""

    def add(*harm: str, lasts: bool = True) -> None:
        traits = {"inject": "true", "harm": harm, **({"heal": "true"} if lasts else {})}
        add_fault(type("Own", (sunder.Fault,), traits), "a test")

    yield add
    del CUSTOM_FAULTS["own"], f.FAMILY["own"]


def plan_densely(family: str) -> list[list[TimedFault]]:
    """Returns the steps of each injection, for a store whose only period is a minute."""
    scope = Scope(nodes=NODES, periods_ns=(60 * SECOND,))
    injections = DenseInjections([family], scope, Draws(1), election_ns=SECOND, failover_ns=0)
    found: dict[int, list[TimedFault]] = {}
    for step in plan_parts(injections, [(0, 3_000 * SECOND)], SECOND):
        found.setdefault(step.order // SERIES_MAX, []).append(step)
    return [*found.values()]


def count_roles(family: str) -> tuple[int, int]:
    """Counts long absences and rotations."""
    injections = plan_densely(family)
    long = [own for own in injections if own[-1].time - own[0].time > 10 * max(LENGTH) * SECOND]
    return len(long), sum(sum(isinstance(each.fault, f.Disruption) for each in own) > 5 for own in injections)


@pytest.mark.parametrize("name", f.select_families(lambda family: family.keeps_away))
def test_a_built_in_absence_gets_long_and_rotates(name: str) -> None:
    assert all(count_roles(name))


@pytest.mark.parametrize("harm", ["down", "frozen", "cut"])
def test_an_absence_of_a_user_gets_long_and_rotates(declare: Any, harm: str) -> None:
    declare(harm)
    assert all(count_roles("own"))


@pytest.mark.parametrize(
    ("harm", "lasts"), [((), True), (("refusing",), True), (("down",), False), (("down", "wiped"), True)]
)
def test_other_faults_of_users_do_not(declare: Any, harm: tuple[str, ...], lasts: bool) -> None:
    declare(*harm, lasts=lasts)
    assert count_roles("own") == (0, 0)


def test_the_crash_of_a_user_hits_only_minorities_and_only_its_own_heal_ends_it(declare: Any) -> None:
    declare("down")
    rounds = plan_parts(
        Injections(["own"], Scope(nodes=NODES), Draws(1), in_rounds=True), [(0, 99 * SECOND)], SECOND
    )
    steps: list[Any] = [
        each.fault for own in (rounds, *plan_densely("own")) for each in own if each.fault.family
    ]
    assert {type(each) for each in steps} == {f.Custom, f.EndCustom}
    assert max(len(each.nodes) for each in steps) == 2
    assert not any(plan_last_crash(["own"], NODES, rounds[-1], Draws(seed), SECOND) for seed in range(9))


@pytest.mark.parametrize(("harm", "separated"), [("frozen", ["a"]), ("down", [])])
def test_a_node_is_away_until_the_fault_of_a_user_ends(declare: Any, harm: str, separated: list[str]) -> None:
    declare(harm)
    effects, fault = Effects(NODES), f.Custom(("a",), "own")
    assert f.find_harm(fault) == Harm[harm.upper()]
    effects.note_evidence(fault, f.Evidence(False, "", 0, 0))
    assert effects.list_away() == []
    effects.note_evidence(fault, f.Evidence(True, "", 0, 0))
    effects.note_attempt(f.EndCustom(("a",), "another"), 0)
    assert (effects.list_away(), effects.list_separated()) == (["a"], separated)
    effects.note_attempt(f.undo(fault), 0)
    assert effects.list_away() == []
