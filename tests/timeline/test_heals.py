"""Which observations show that a fault has missed, has ended too early, or has outlasted its heal."""

from typing import Any

import pytest
from test_episodes import FAILED, S, call, inject, probe, start, step, tell

from sunder.checkers.health.faults import BYPASSED, faults_without_effect, find_unhealed_families
from sunder.checkers.running import run_checker
from sunder.history.op import Op


def explain(obligation: str, *steps: list[Op], **header: Any) -> str:
    """Returns why an obligation is open, or "" if it is met."""
    usual = {"world": "docker", "families": (obligation.partition(":")[2],)}
    proofs = run_checker("faults", tell(*steps, **usual | header)).proofs
    [proof] = (each for each in proofs if each.obligation == obligation)
    return "" if proof.is_met else proof.text


def saw(at: float, **state: Any) -> list[Op]:
    return probe(at, "cluster-state", state)


def impair(**how: float) -> list[Op]:
    return step(1, "impair", links=[["n1", "n2"]], **how)


def skew(at: float, node: str = "n1") -> list[Op]:
    return step(at, "skew", offsets_ns={node: S})


def drift(at: float, node: str = "n1") -> list[Op]:
    return step(at, "drift", rates_ppm={node: 1})


# Faults without an effect

CUT, CUT_OFF = step(1, "partition", takes=1, blocked=[["n1", "n2"]]), step(1, "cut-off-clients", "n1")
RECONNECT, UNUSED = step(3, "reconnect-clients"), "no client used n1 during this time"

MISSES = {
    "no packet in two seconds": (BYPASSED, CUT, step(4, "heal-partition", seen={"fired": 0})),
    "no packet in less time": ("", CUT, step(3.999, "heal-partition", takes=1, seen={"fired": 0})),
    "a client uses the node": ("", CUT_OFF, call(2), RECONNECT),
    "a client uses another node": (UNUSED, CUT_OFF, call(2, client=1), RECONNECT),
    "clients use the node at other times": (UNUSED, call(0), CUT_OFF, RECONNECT, call(4)),
    "a client uses the node after an unfinished heal": ("", CUT_OFF, RECONNECT[:1], call(4)),
    "no client uses the node after an unfinished heal": (UNUSED, CUT_OFF, RECONNECT[:1]),
    "the database refuses a change": ("refused: busy", step(1, "leave", seen=FAILED | {"after": {"refused": "busy"}})),
    "a change fails": ("refused: no peer", step(1, "leave", seen=FAILED | {"after": {"failed": "no peer"}})),
}  # fmt: skip


@pytest.mark.parametrize("name", MISSES)
def test_a_fault_without_an_effect_has_a_reason(name: str) -> None:
    reason, *steps = MISSES[name]
    assert [*faults_without_effect(tell(*steps, world="docker")).values()] == ([reason] if reason else [])


@pytest.mark.parametrize(
    ("second", "written", "named"),
    [("dead", "", ""), ("dead", "mine", "n1"), ("killed after its grace period", "", "n1, n2")],
)
def test_one_orderly_stop_is_enough_unless_the_user_has_written_the_schedule(
    second: str, written: str, named: str
) -> None:
    after = {"n1": "killed after its grace period", "n2": second}
    stop = step(1, "stop", *after, seen={"before": dict.fromkeys(after, "running"), "after": after})
    text = explain("fault:stop", stop, start(2, *after), config={"faults": written})
    assert text.partition(" was tested")[0].removeprefix("no orderly stop of ") == named


# Faults that end too early

DEAD, PAUSED = saw(5, processes={"n1": "dead"}), saw(5, processes={"n1": "paused"})
SLOW, LOST = saw(5, slow={"n1>n2": S}), saw(5, lost=["n1>n2"])
WRONG = saw(5, clocks={"n1": {"offset_ns": S}})
PAUSE = step(1, "pause", "n1")

EARLY_ENDS = {
    "a long delay": ("network", "n1>n2 was healthy again", impair(delay_ms=41), SLOW),
    "a delay that probes can miss": ("network", "", impair(delay_ms=40), SLOW),
    "a loss of all packets": ("network", "n1>n2 was healthy again", impair(loss_percent=100), LOST),
    "a loss that probes can miss": ("network", "", impair(loss_percent=99), LOST),
    "a skew": ("clock", "the clock of n1 was right again", skew(3), WRONG),
    "a skew after a skew": ("clock", "the clock of n1 was right again", skew(2), skew(3), WRONG),
    "a skew of a drifting clock": ("clock", "", drift(2), skew(3), WRONG),
    "two skews of a drifting clock": ("clock", "", drift(1), skew(2), skew(3), WRONG),
    "a skew beside a drifting clock": ("clock", "the clock of n1 was right again", drift(2, "n2"), skew(3), WRONG),
    "a skew after a drift has ended": ("clock", "the clock of n1 was right again", drift(1), step(2, "reset-clocks"), skew(3), WRONG),
    "a file error with a kill": ("file-error", "n1 ran again", step(1, "error-at-failpoint", "n1", family="file-error", kills=True), DEAD),
    "a file error without a kill": ("file-error", "", step(1, "error-at-failpoint", "n1", family="file-error", kills=False), DEAD),
    "a pause": ("pause", "n1 ran again", PAUSE, PAUSED),
    "a pause that no probe has shown": ("pause", "", PAUSE),
    "a pause and a change of the members": ("pause", "", PAUSE, PAUSED, step(6, "leave", "n2")),
    "a pause and a fault of the user": ("pause", "", PAUSE, PAUSED, step(6, "custom", "n2", family="own")),
    "a pause and a kill of its node": ("pause", "", PAUSE, PAUSED, step(6, "kill", "n1")),
    "a pause and a kill of another node": ("pause", "n1 ran again", PAUSE, PAUSED, step(6, "kill", "n2")),
    "a pause and a skew of its node": ("pause", "n1 ran again", PAUSE, PAUSED, skew(6)),
}  # fmt: skip


@pytest.mark.parametrize("name", EARLY_ENDS)
def test_a_fault_has_ended_early_only_if_nothing_else_explains_a_healthy_cluster(name: str) -> None:
    """The cluster looks healthy at 7 s and at 8 s."""
    family, sign, *steps = EARLY_ENDS[name]
    text = explain(f"fault:{family}", *steps, saw(7), saw(8))
    assert f"ended at 7 s without a heal: {sign}. " in text if sign else not text


def test_a_change_of_the_members_may_start_a_killed_node() -> None:
    steps = step(1, "kill", "n1"), DEAD, saw(7), start(9, "n1")
    assert "n1 ran again" in explain("fault:kill", *steps)
    assert not explain("fault:kill", *steps, families=("kill", "membership"))


def own(at: float, f: str, before: Any, after: Any, **seen: Any) -> list[Op]:
    return step(at, f, "n1", family="own", seen={"before": before, "after": after, **seen})


RW, RO = {"n1": "rw"}, {"n1": "ro"}


@pytest.mark.parametrize(("killed", "is_early"), [(0, False), (1, True)])
def test_a_restart_of_its_node_may_end_a_fault_of_the_user(killed: int, is_early: bool) -> None:
    steps = own(1, "custom", RW, RO), inject("kill", 2, number=killed), own(5, "end-custom", RW, RW)
    assert (
        explain("fault:own", *steps).startswith("the fault own ended on n1 before its heal at 5 s")
        == is_early
    )


# Faults that outlast their heal

ACTIVE = "the fault own is still active on n1: "
NO_EFFECT = ACTIVE + "`heal` had no visible effect"

HEALS_OF_THE_USER = {
    "the node is dead": (RO, {}, {"n1": "dead"}, False, "the fault own could not be ended on n1, because this node is dead"),
    "the heal has returned the word dead": (RO, {}, {"n1": "dead"}, True, ""),
    "the fault has changed nothing on this node": (RW, RO, RW, True, ""),
    "nothing was observed after the heal": (RO, RO, {}, True, ""),
    "nothing was observed after the fault": ({}, RO, RO, True, ""),
    "nothing shows an effect": (RO, RO, {}, False, NO_EFFECT),
    "the heal has failed on this node": (RO, RO, {"unhealed": ["n1"]}, False, NO_EFFECT),
    "the heal has failed on another node": (RO, RO, {"unhealed": ["n2"]}, False, ""),
    "the heal has raised an error": (RO, RO, {"problem": "exit status 1"}, False, ACTIVE + "exit status 1"),
}  # fmt: skip


@pytest.mark.parametrize("name", HEALS_OF_THE_USER)
def test_a_heal_of_the_user_is_judged_by_what_was_observed_on_its_node(name: str) -> None:
    during, before, after, verified, text = HEALS_OF_THE_USER[name]
    heal = own(2, "end-custom", before, after, verified=verified)
    assert explain("heal:own", own(1, "custom", RW, during), heal) == text


@pytest.mark.parametrize(
    ("state", "is_healed"),
    [
        ({}, True),
        ({"lost": ["n2>n1"]}, True),
        ({"lost": ["n1>n2"]}, False),
        ({"unseen": ["n1>n2"]}, False),
        ({"slow": {"n1>n2": S}}, False),
        ({"lossy": {"n1>n2": [1, 2]}}, False),
    ],
)
def test_a_later_probe_proves_a_heal_only_if_the_impaired_link_is_sound(state: Any, is_healed: bool) -> None:
    text = explain("heal:network", impair(), step(2, "restore-links", seen=FAILED), saw(3, **state))
    assert text == ("" if is_healed else "restore-links had no visible effect")


@pytest.mark.parametrize(
    ("after", "why"),
    [({"refused": "busy"}, "busy"), ({"failed": "no peer"}, "no peer"), ({}, "no reason is known")],
)
def test_an_unfinished_change_of_the_members_has_a_reason(after: Any, why: str) -> None:
    steps = step(1, "leave", "n1"), step(2, "settle-ring", seen=FAILED | {"after": after})
    assert explain("heal:membership", *steps) == f"a change of the members was never completed: {why}"


def test_only_families_with_an_active_fault_are_unhealed_and_a_backup_is_no_fault() -> None:
    steps = inject("kill", 1), step(4, "pause", "n2"), step(5, "custom", "n1", family="backup")
    assert find_unhealed_families(tell(*steps, families=("kill", "pause", "backup"))) == ["pause"]


def test_a_crash_in_the_first_start_does_not_prove_that_failpoints_work_under_load() -> None:
    crash = step(0, "kill-in-first-start", "n1", family="first-start")
    assert "no such fault was injected" in explain("fault:failpoint", crash)


def test_a_short_fault_without_packets_suggests_no_proxy() -> None:
    text = explain("fault:partition", CUT, step(2.1, "heal-partition", seen={"fired": 0}))
    assert text.endswith("it hit no packet of the database)")
