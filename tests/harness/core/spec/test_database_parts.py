"""`sunder.Database` is small. Optional objects describe the rest, and sunder overlooks none of their names."""

from typing import Any

import pytest
from building import guarantees_of, problems_of, program_of

import sunder


class Client(sunder.Client):
    def read(self, key: str) -> None: ...

    def write(self, key: str, value: int) -> None: ...


class Shop(sunder.Database):
    packages = ("shop",)
    port = 80
    timing = sunder.Timing(start_seconds=7, restart_seconds=8)

    def command(self, node: Any, nodes: Any) -> str:
        return "shop"


def test_a_name_that_belongs_elsewhere_is_refused() -> None:
    for name in ("replicas", "restart_seconds", "join", "workloads", "options"):
        for value in (1, lambda _: 1, sunder.option("mine", 1)):
            with pytest.raises(sunder.UsageError, match=f"Mine has `{name}`, which sunder never reads: "):
                type("Mine", (Shop,), {name: value})
    with pytest.raises(sunder.UsageError, match=r"use `replicas` of `sunder\.Replication`"):
        Shop().replicas = 3  # pyright: ignore[reportAttributeAccessIssue]


def test_a_misspelt_name_in_an_optional_object_is_refused() -> None:
    with pytest.raises(sunder.UsageError, match="'replica_agree': did you mean 'replicas_agree'"):
        sunder.Replication(replica_agree=True)
    with pytest.raises(sunder.UsageError, match="Mine has an unknown name 'joind': did you mean 'joined'"):
        type("Mine", (sunder.Membership,), {"joind": lambda *_: None})
    with pytest.raises(sunder.UsageError, match="unknown name 'replicas_agree'"):
        sunder.Timing(replicas_agree=True)
    type("Mine", (sunder.Membership,), {"_helper": lambda _: None})


def test_an_optional_object_in_the_wrong_place_is_refused() -> None:
    agree = sunder.Replication(replicas_agree=True)
    for mistake in (sunder.Replication, property(lambda _: agree)):
        with pytest.raises(sunder.UsageError, match="`replication` of Mine must be an object"):
            type("Mine", (Shop,), {"replication": mistake})
    with pytest.raises(sunder.UsageError, match="assign it in the class Shop"):
        Shop().replication = agree  # pyright: ignore[reportAttributeAccessIssue]
    with pytest.raises(sunder.UsageError, match="never reads `replication` in a client"):
        type("Mine", (Shop,), {"client": type("Own", (Client,), {"replication": agree})})()


@pytest.mark.parametrize(
    "value", [(sunder.Replication(replicas_agree=True),), {"replicas_agree": True}, None]
)
def test_a_value_that_only_looks_like_an_optional_object_is_refused(value: Any) -> None:
    with pytest.raises(sunder.UsageError, match="sunder never reads"):
        type("Careless", (Shop,), {"replication": value})


def test_an_optional_object_counts_under_any_name() -> None:
    class Agreeing(Shop):
        replicaton = sunder.Replication(replicas_agree=True)

    assert not guarantees_of(Shop())["convergence"]
    assert guarantees_of(Agreeing())["convergence"]


def test_a_derived_part_keeps_what_it_does_not_name() -> None:
    class Led(sunder.Replication):
        standbys_serve = True

        def find_leader(self, cluster: Any) -> str:
            return "n2"

    class Counted(sunder.Replication):
        copies_min = 3

    class Agreeing(Shop):
        replication = sunder.Replication(replicas_agree=True, standbys_serve=False)

    class WithLeader(Agreeing):
        replication = Led()

    class WithCopies(WithLeader):
        replication = Counted()

    assert guarantees_of(WithLeader())["convergence"]
    part: Any = WithCopies().replication
    assert (part.replicas_agree, part.standbys_serve) == (True, True)
    assert (part.find_leader(None), part.copies_min) == ("n2", 3)


def test_a_value_replaces_an_inherited_property() -> None:
    computed = type("Computed", (sunder.Timing,), {"restart_seconds": property(lambda _: 5)})
    base = type("Base", (Shop,), {"timing": computed()})
    slow = type("Slow", (base,), {"timing": sunder.Timing(restart_seconds=90)})
    assert program_of(slow(), "n1", {"n1": "10.0.0.1"}).restart_seconds == 90


def test_the_options_for_releases_need_no_object() -> None:
    assert program_of(Shop(arguments="--fast"), "n1", {"n1": "10.0.0.1"}).command == "shop --fast"
    assert "there is no folder nowhere for the option release" in problems_of(Shop(release="nowhere"))[0]
