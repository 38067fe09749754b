"""A fault counts if it hit the database and lasted until its heal. A heal counts if it ended the fault."""

from typing import Any

import msgspec
import pytest

from sunder.checkers.health.availability import Availability
from sunder.checkers.health.faults import Faults
from sunder.harness.worlds.nodes.program import VERSION, Program
from sunder.history.history import History
from sunder.history.op import NEMESIS, PROBE, Header, Op
from sunder.history.text import parse
from sunder.nemeses.fault import FAULTS, Heal

Step = tuple[str, Any, Any]
"""The name of a fault or of an observation, its description, and its evidence."""


def did(f: str, about: Any = None, **evidence: Any) -> Step:
    return f, about or {}, {"verified": True, **evidence}


def saw(**state: Any) -> Step:
    return "cluster-state", None, state


def open_ones(family: str, *steps: Step, world: str = "docker", written: bool = False) -> dict[str, str]:
    """Returns the open obligations with their reasons. The steps are 3 s apart."""
    events: list[Op] = []
    for number, (f, about, seen) in enumerate(steps):
        process, meta = NEMESIS, {"family": family, "heal": issubclass(FAULTS.get(f, object), Heal)}
        if f == "cluster-state":
            process, meta = PROBE, {"when": "now"}
        time = number * 3_000_000_000
        events += [Op(process, "invoke", f, None, about, meta=meta, time=time)]
        events += [Op(process, "ok", f, None, seen, time=time)]
    header = Header(
        world=world,
        restarts_nodes=world == "kubernetes",
        families=(family,),
        config={"faults": "mine" * written},
    )
    return {p.obligation: p.text for p in Faults().check(History(header, events)).proofs if not p.is_met}


def cut(link: str, **evidence: Any) -> Step:
    return did("partition", {"blocked": [link.split(">")]}, **evidence)


N1 = {"nodes": ["n1"]}
CUT = saw(lost=["n1>n2"])
HEALED = did("heal-partition", fired=9)


def test_a_partition_must_stop_packets_of_the_database() -> None:
    missed = cut("n1>n2"), did("heal-partition", fired=0)
    assert "it hit no packet of the database" in open_ones("partition", *missed)["fault:partition"]
    assert not open_ones("partition", cut("n1>n2"), HEALED)
    assert not open_ones("partition", *missed, world="sim"), "simulated nodes have no other path"


def test_a_database_need_not_use_every_link() -> None:
    steps = cut("n2>n3"), cut("n1>n2", fired=0), HEALED
    assert not open_ones("partition", *steps)
    assert (
        "1 fault of the schedule had no effect"
        in open_ones("partition", *steps, written=True)["fault:partition"]
    )
    dead = cut("n2>n3"), saw(processes={"n2": "dead"}, lost=["n2>n3"]), *steps[1:]
    assert not open_ones("partition", *dead, written=True), "a dead node sends nothing"


SLOW = did("impair", {"links": [["n1", "n2"]], "delay_ms": 100})
SKEW = did("skew", {"offsets_ns": {"n1": 10**9}})


@pytest.mark.parametrize(
    ("family", "fault", "during", "heal", "text"),
    [
        ("partition", cut("n1>n2"), CUT, HEALED, "the partition ended at 6 s without a heal: n1>n2 carried"),
        ("network", SLOW, saw(slow={"n1>n2": 10**8}), did("restore-links", fired=9), "the impair ended at 6 s"),
        ("pause", did("pause", N1), saw(processes={"n1": "paused"}), did("resume", N1), "the pause ended at 6 s"),
        ("kill", did("kill", N1), saw(processes={"n1": "dead"}), did("restart", N1), "the kill ended at 6 s"),
        ("clock", SKEW, saw(clocks={"n1": {"offset_ns": 10**9}}), did("reset-clocks"), "the skew ended at 6 s"),
    ],
)  # fmt: skip
def test_a_fault_must_last_until_its_heal(
    family: str, fault: Step, during: Step, heal: Step, text: str
) -> None:
    assert open_ones(family, fault, during, saw(), heal)[f"fault:{family}"].startswith(text)
    assert not open_ones(family, fault, during, during, heal, saw())
    assert not open_ones(family, fault, during, saw(), during, heal), "one observation can be wrong"


def test_kubernetes_may_start_a_killed_node() -> None:
    steps = did("kill", N1), saw(processes={"n1": "dead"}), saw(), saw(), did("restart", N1)
    assert not open_ones("kill", *steps, world="kubernetes")


OWN = did("custom", N1, before={"n1": "0"}, after={"n1": "1"})


@pytest.mark.parametrize(
    ("before", "after", "wanted"),
    [
        ("1", "0", {}),
        ("1", "1", {"heal:mine": "the fault mine is still active on n1"}),
        ("1", "2", {"heal:mine": "the fault mine may still be active on n1"}),
        ("0", "0", {"fault:mine": "the fault mine ended on n1 before its heal at 3 s"}),
    ],
)
def test_observe_proves_a_fault_of_the_user_and_its_heal(
    before: str, after: str, wanted: dict[str, str]
) -> None:
    found = open_ones("mine", OWN, did("end-custom", N1, before={"n1": before}, after={"n1": after}))
    assert {name: text.partition(":")[0] for name, text in found.items()} == wanted


@pytest.mark.parametrize(
    ("values", "is_healed"),
    [
        (("rw, term 3", "ro, term 3", "ro, term 4", "rw, term 5"), True),
        (("rw, term 3", "ro, term 4", "ro, term 4", "ro, term 5"), False),
        (({"ro": 0, "n": 1}, {"ro": 1, "n": 1}, {"ro": 1, "n": 1}, {"ro": 0, "n": 2}), True),
        (({"ro": 0, "n": 1}, {"ro": 1, "n": 1}, {"ro": 1, "n": 1}, {"ro": 1, "n": 0}), False),
        (("", "flag", "flag other", "other"), True),
        (("", "flag a", "flag a", "flag a b"), False),
        (("", "1", "1", "2"), False),
    ],
)
def test_a_heal_must_undo_a_change_of_its_fault_but_counters_may_move_on(
    values: tuple[Any, ...], is_healed: bool
) -> None:
    usual, during, before, after = ({"n1": each} for each in values)
    steps = did("custom", N1, before=usual, after=during), did("end-custom", N1, before=before, after=after)
    assert [*open_ones("mine", *steps)] == (["heal:mine"] if not is_healed else [])


def test_only_a_method_of_a_momentary_fault_can_do_without_observe() -> None:
    lasting = did("custom", N1, after={"n1": "OK"}), did("end-custom", N1)
    assert "give it an `observe`" in open_ones("mine", *lasting)["fault:mine"]
    once = {**N1, "instant": True}
    assert open_ones("mine", did("custom", once, after={"n1": "OK", "printed": True}))
    assert not open_ones("mine", did("custom", once, after={"n1": "n2 leads now"}))
    assert not open_ones("mine", OWN, did("end-custom", N1)), (
        "with `reverts = False`, the heal is not observed"
    )


LEAK = """
    nemesis invoke partition {"blocked":BLOCKED} family=partition
    nemesis ok     partition {"verified":true}
    0 invoke put 7 key=x node=n1
    0 ok     put 7 key=x node=n1
    1 invoke get key=x node=n3
    1 ok     get [READ] key=x node=n3
    nemesis invoke heal-partition family=partition heal=true
    nemesis ok     heal-partition {"verified":true,"fired":9}
    probe invoke connections
    probe ok     connections {"direct":DIRECT}
"""


@pytest.mark.parametrize(
    ("blocked", "read", "direct", "crosses"),
    [
        ('[["n1","n3"],["n2","n3"]]', "7", "true", True),
        ('[["n1","n3"],["n2","n3"]]', "6", "true", False),
        ('[["n1","n3"],["n2","n3"]]', "7", "false", False),
        ('[["n1","n3"]]', "7", "true", False),
        ('[["n3","n1"],["n3","n2"]]', "7", "true", False),
    ],
    ids=["crosses", "old value", "driver chooses its nodes", "through n2", "other direction"],
)
def test_no_data_may_cross_a_partition(blocked: str, read: str, direct: str, crosses: bool) -> None:
    text = LEAK.replace("BLOCKED", blocked).replace("READ", read).replace("DIRECT", direct)
    verdict = Faults().check(parse(text, Header(nodes=("n1", "n2", "n3"), families=("partition",))))
    assert ("did not stop the data" in verdict.reason, bool(verdict.reason)) == (crosses, crosses)


PARTLY = did("heal-partition", verified=False, fired=9, after={"lost": ["n1>n2"]})
STILL_SLOW = did("restore-links", verified=False, fired=9), did("restore-links")


@pytest.mark.parametrize(
    ("family", "steps", "text"),
    [
        ("partition", (cut("n1>n2"),), "the partition at 0 s was never healed"),
        ("partition", (cut("n1>n2"), PARTLY, CUT), "the partition is only partly healed (n1>n2 still cut)"),
        ("partition", (cut("n1>n2"), PARTLY, saw()), None),
        ("partition", (cut("n1>n2"), PARTLY, HEALED), None),
        ("network", (SLOW, *STILL_SLOW, saw(slow={"n1>n2": 10**8})), "restore-links had no visible effect"),
        ("network", (SLOW, *STILL_SLOW, saw()), None),
        ("pause", (did("pause", N1), did("resume", N1, verified=False)), "resume had no visible effect: n1 is still paused"),
        ("clock", (SKEW, did("reset-clocks", verified=False)), "reset-clocks had no visible effect"),
        ("disk-full", (did("fill-disk", N1), did("mend-disk", N1, after={"problem": "full"})), "full"),
        ("membership", (did("leave"), did("settle-ring", verified=False, after={"refused": "no"})),
         "a change of the members was never completed: no"),
        ("kill", (did("kill", N1), did("restart", N1, verified=False)), None),  # this is the node's obligation
    ],
)  # fmt: skip
def test_a_heal_must_end_its_fault(family: str, steps: tuple[Step, ...], text: str | None) -> None:
    assert open_ones(family, *steps).get(f"heal:{family}") == text


def timed(text: str, **config: Any) -> str:
    """Returns why a pause of n1 is not proved. The events are 1 ms apart."""
    header = Header(world="docker", families=("pause",), config=config)
    return Faults().check(parse(text, header)).reason


PAUSE = """
    nemesis invoke pause {"nodes":["n1"]} family=pause
    nemesis ok     pause {"verified":true}
    probe invoke cluster-state when=now
    probe ok     cluster-state {"processes":{"n1":"paused"}}
    CLIENT
    nemesis invoke resume {"nodes":["n1"]} family=pause heal=true
    probe invoke cluster-state when=now
    probe ok     cluster-state STATE
    nemesis ok     resume {"verified":true,"injected_ns":99000000}
    nemesis info phase heal
"""


def test_an_observation_for_which_the_heal_waited_can_show_an_early_end() -> None:
    assert "n1 ran again" in timed(PAUSE.replace("CLIENT", "").replace("STATE", "{}"))


def test_a_fault_that_is_injected_after_the_clients_have_stopped_does_not_count() -> None:
    paused = PAUSE.replace("STATE", '{"processes":{"n1":"paused"}}')
    assert "only after the clients had stopped" in timed(paused.replace("CLIENT", ""), time="0s")
    assert not timed(paused.replace("CLIENT", "0 invoke get key=x"), time="0s")
    assert not timed(paused.replace("CLIENT", ""), time="1s")


def test_a_late_fault_is_not_blamed_on_the_database() -> None:
    text = """
        0 invoke get key=x
        0 ok     get 1 key=x
        nemesis invoke pause {"nodes":["n1"]} family=pause
        nemesis ok     pause {"verified":true}
        nemesis info phase heal
        reader invoke get key=x final=true
        reader ok     get 1 key=x final=true
    """
    late, punctual = (
        Availability().check(parse(text, Header(world="docker", config={"time": time}))).reason
        for time in ("0s", "1s")
    )
    assert "to inject, and it was injected only after the clients had stopped: make the run longer" in late
    assert "no operation both began and succeeded while a fault was active" in punctual


def test_a_change_of_members_needs_the_word_of_the_database() -> None:
    left = did("leave", {"node": "n1"}, after={"unconfirmed": "add a method `members`"})
    assert "add a method `members`" in open_ones("membership", left, did("settle-ring"))["fault:membership"]


def test_an_upgrade_must_start_another_program() -> None:
    same = did("restart", {**N1, "upgraded": True}, after={"unconfirmed": "the same program"})
    assert open_ones("stop", did("stop", N1), same) == {"fault:stop": "the same program"}
    old = Program(port=1, ready=print, command="db", environment={VERSION: "1"})  # type: ignore[arg-type]
    assert msgspec.structs.replace(old, environment={VERSION: "2"}).is_like(old)
    assert not msgspec.structs.replace(old, command="db2").is_like(old)


def test_clients_are_not_cut_off_from_a_node_that_they_do_not_use() -> None:
    found = open_ones("client", did("cut-off-clients", N1), did("reconnect-clients"))
    assert "no client used n1" in found["fault:client"]


def test_a_written_fault_must_hit_the_leader_that_it_names() -> None:
    asked = {"family": "pause", "aim": "leader, which was unknown"}
    events = [
        Op(NEMESIS, "invoke", "pause", None, N1, meta=asked),
        Op(NEMESIS, "ok", "pause", None, {"verified": True}),
    ]
    for written in ("mine", ""):
        history = History(Header(families=("pause",), config={"faults": written}), events)
        assert ("it was meant for the leader" in Faults().check(history).reason) == bool(written)
