"""One declared guarantee drives all workloads on registers, and clients are asked only for what they can send."""

from itertools import islice
from typing import Any

import pytest

import sunder
from sunder.checkers.guarantees import SESSION_KINDS
from sunder.checkers.obligations import obligations
from sunder.checkers.running import check_all
from sunder.databases import Dynamo
from sunder.harness.config.plugins import register_test
from sunder.harness.core.keys.keys import can_retire, choose_lifetime
from sunder.harness.core.spec.declaration import list_workloads
from sunder.harness.core.spec.guarantees import collect
from sunder.harness.core.spec.validation import find_problems
from sunder.harness.judging.verdicts import select_needed_checkers
from sunder.history.generator import draws, sequence
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.workloads import WORKLOADS

OTHERS = ("deletes", "sessions", "set", "cart")
NAMED = {"deletes": "resurrection", "sessions": "sessions", "set": "set_full", "cart": "cart"}


class Plain(sunder.Client):
    def read(self, key: str) -> Any: ...

    def write(self, key: str, value: Any) -> None: ...


class Comparing(Plain):
    def delete(self, key: str) -> None: ...

    def cas(self, key: str, old: Any, new: Any) -> None: ...


class Keeping(sunder.Client):
    def read(self, key: str) -> Any: ...

    def write(self, key: str, value: Any, context: Any) -> None: ...

    def delete(self, key: str, context: Any) -> None: ...


class Asking(sunder.Client):
    def read(self, key: str, r: int = 2) -> Any: ...

    def write(self, key: str, value: Any, context: Any, w: int = 2, ttl_seconds: int = 0) -> None: ...

    def delete(self, key: str, context: Any) -> None: ...


def make_test(client: type[sunder.Client], workload: str, **levels: Any) -> sunder.Test:
    system: Any = type("Toy", (sunder.Database,), {"client": client, "guarantees": levels})
    return sunder.Test(database=system(), world=sunder.Docker(nodes=3), workload=WORKLOADS[workload])


def judged(client: type[sunder.Client], workload: str, **levels: Any) -> dict[str, Any]:
    """Returns the guarantees that become obligations of a run."""
    test = make_test(client, workload, **levels)
    header = Header(system="toy", workload=workload, guarantees=collect(test.database, test.workload))
    names = obligations(header, select_needed_checkers(History(header, [])))
    return {name: each for name, each in header.guarantees.items() if name in names}


@pytest.mark.parametrize("workload", OTHERS)
@pytest.mark.parametrize(
    ("client", "level"),
    [
        (Keeping, "eventual within 5 s, read your writes"),
        (Comparing, "no lost writes, converges within 5 s, monotonic reads"),
        (Comparing, "eventual within 5 s, causal"),
        (Comparing, "linearizable"),
    ],
)
def test_the_guarantee_of_a_register_holds_for_the_other_workloads(
    client: type[sunder.Client], level: str, workload: str
) -> None:
    found = judged(client, workload, register=level)
    usual = judged(client, "register", register=level)
    assert found | usual == found | {"availability": True}
    assert NAMED[workload] in found


@pytest.mark.parametrize("workload", OTHERS)
def test_a_workload_may_have_its_own_level(workload: str) -> None:
    found = judged(
        Keeping, workload, register="eventual within 5 s", **{workload: "eventual within 9 s, session"}
    )
    assert (found["convergence"]["seconds_max"], found["sessions"]) == (9, {"kinds": [*SESSION_KINDS]})


def test_the_level_of_a_set_replaces_that_of_its_register_but_keeps_the_limit() -> None:
    found = judged(Comparing, "set", register="linearizable, converges within 5 s", set="serializable")
    assert (found["set_full"]["consistency"], found["convergence"]["seconds_max"]) == ("serializable", 5)
    assert "linearizability" not in found


@pytest.mark.parametrize(
    ("client", "workload", "level", "advice"),
    [
        (Plain, "deletes", "eventual", "needs the method `delete(key)`"),
        (Plain, "cart", "eventual", "cannot run the workload cart"),
        (Comparing, "deletes", "converges", "a delete may lose against any value"),
        (Comparing, "sessions", "regular", "names no session guarantee"),
        (Keeping, "sessions", "eventual", "names no session guarantee"),
        (Keeping, "deletes", "session", "guarantee `eventual` too"),
        (Keeping, "cart", "no lost writes", "guarantee `eventual` too"),
    ],
)
def test_a_workload_that_cannot_judge_what_it_is_named_for_is_refused(
    client: type[sunder.Client], workload: str, level: str, advice: str
) -> None:
    assert advice in next(find_problems(make_test(client, workload, register=level)))


class Led(Comparing):
    def leader(self) -> Any: ...


class Weighted(Keeping):
    load = {"read": 3, "write": 1}  # noqa: RUF012


@pytest.mark.parametrize(
    ("client", "level", "listed"),
    [
        (Keeping, "eventual", "register deletes sessions cart set"),
        (Plain, "eventual", "register sessions"),
        (Comparing, "eventual", "register set cas-register deletes sessions"),
        (Comparing, "linearizable", "register set cas-register"),
        (Led, "eventual", "register set cas-register"),
        (Weighted, "eventual", "register"),
    ],
)
def test_only_a_store_without_a_leader_gets_further_workloads(
    client: type[sunder.Client], level: str, listed: str
) -> None:
    assert list_workloads(make_test(client, "register", register=level).database) == (*listed.split(),)


def test_a_period_that_follows_an_option_shows_that_there_is_no_leader() -> None:
    timing = type("Own", (sunder.Timing,), {"grace_seconds": property(lambda part: part.database.grace)})()
    assert "deletes" in list_workloads(
        type("Toy", (sunder.Database,), {"client": Comparing, "timing": timing})
    )


def test_a_request_asks_fewer_replicas_only_if_the_guarantee_describes_quorums() -> None:
    def list_quorums(level: Any) -> set[int]:
        test = make_test(Asking, "sessions", sessions=level)
        asks = islice(sequence(test.workload.generator(test.workload_options), draws(1)), 100)
        return {ask.meta[name] for ask in asks for name in ("r", "w") if name in ask.meta}

    assert list_quorums("session") == {3}
    assert list_quorums({"n": 3, "r": 2, "w": 2, "strict": True}) == {1, 3}


def test_the_methods_of_a_client_decide_what_its_requests_carry() -> None:
    class Expiring(Comparing):
        def write(self, key: str, value: Any, w: int = 2, ttl_seconds: int = 0) -> None: ...

    def find_keywords(client: type[sunder.Client]) -> Any:
        return make_test(client, "deletes").workload_options.requests.keywords

    assert find_keywords(Asking) == {"get": ("r",), "put": ("w", "ttl_seconds"), "delete": ()}
    assert find_keywords(Expiring)["put"] == ("w",)


def test_the_keys_of_deletes_retire_unless_their_values_expire() -> None:
    assert can_retire(make_test(Keeping, "deletes").workload)
    assert not can_retire(make_test(Asking, "deletes").workload)


def test_a_run_of_deletes_proves_nothing_if_no_remove_has_found_a_value() -> None:
    events: list[Op] = []
    for f, key, value in (("put", "x", 1), ("remove", "y", 2), ("get", "x", [1])):
        asked = Op(0, "invoke", f, key, None if f == "get" else value, meta={"final": f == "get"})
        events += [asked, asked.complete_as("ok", value)]
    history = History(Header(guarantees=judged(Keeping, "deletes")), events)
    assert "no delete was sent" in str(check_all(history, ["availability"])[0].proofs)


@pytest.mark.parametrize("level", ["eventual, at most 5 siblings", "At most 5 siblings"])
def test_a_database_can_limit_its_siblings(level: str) -> None:
    found = judged(Keeping, "cart", register=level)
    assert found["siblings"] == {"siblings_max": 5} and "convergence" in found
    assert "keeps none" in " ".join(find_problems(make_test(Plain, "register", register=level)))


@pytest.mark.parametrize("workloads", ["register,cart", "cart,register"])
def test_workloads_that_run_together_get_the_widest_limits(workloads: str) -> None:
    levels = {"register": "eventual within 20 s", "cart": "eventual within 2 s, at most 3 siblings"}
    found = judged(Keeping, workloads, **levels)
    assert (found["convergence"]["seconds_max"], found["siblings"]) == (20, True)


def test_a_workload_that_is_adapted_to_its_client_is_still_the_known_one() -> None:
    test = make_test(Keeping, "deletes")
    assert test.workload != WORKLOADS["deletes"]
    register_test(test)
    assert WORKLOADS["deletes"].generation_operations_max == 0


def test_keys_with_siblings_live_long_enough_for_clients_to_write_them_in_turn() -> None:
    tests = (make_test(client, "register", register="eventual") for client in (Plain, Keeping))
    assert [choose_lifetime(each, list, is_judged_live=False).operations_min for each in tests] == [40, 200]


@pytest.mark.parametrize(("seconds", "retires"), [(30, False), (60, True)])
def test_a_long_run_retires_keys_before_their_vector_clocks_grow(seconds: int, retires: bool) -> None:
    test = sunder.Test(
        database=Dynamo(),
        world=sunder.Simulator(),
        workload=WORKLOADS["register"],
        time_seconds=seconds,
        rate=50,
    )
    lifetime = choose_lifetime(test, list, is_judged_live=False)
    assert (lifetime and lifetime.operations_max) == (400 if retires else None)
