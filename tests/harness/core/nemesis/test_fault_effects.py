"""What the nemesis remembers of its faults: which are active, which nodes are away, and when they have ended."""

from itertools import product

import pytest

from sunder.harness.core.nemesis.effects import Effects
from sunder.history.op import MAINTENANCE
from sunder.nemeses import fault as f
from sunder.nemeses.disk import HANGS

NODES = ("n1", "n2", "n3", "n4")
N1, N2, BOTH = NODES[:1], NODES[1:2], NODES[:2]


def cut(*side: str) -> f.Partition:
    return f.Partition("", tuple((a, b) for a in side for b in NODES if b not in side))


def after(*steps: f.Action, missed: f.Action | None = None) -> Effects:
    """Step N, counted from 1, is injected at the time 10 * N, and proved at 10 * N + 1."""
    effects = Effects(NODES)
    for n, step in enumerate(steps, 1):
        effects.note_attempt(step, 0)
        effects.note_evidence(step, f.Evidence(step is not missed, "", 10 * n, 10 * n + 1))
    return effects


# Each row: a fault, its name while it stands, what it makes of n1, and when it ends if its heal is the second step.
FAULTS: list[tuple[f.Disruption, str, str, int]] = [
    (f.Kill(N1), "kill", "dead", 21),
    (f.PowerLoss(N1), "power-loss", "dead", 21),
    (f.KillAtFailpoint(N1), "kill-at-failpoint", "dead", 21),
    (f.ErrorAtFailpoint(N1, kills=False), "error-at-failpoint", "", 21),
    (f.Pause(N1), "pause", "separated", 20),
    (f.Throttle(N1, 5), "throttle", "", 20),
    (f.SlowFsync(N1, HANGS), "slow-fsync", "separated", 21),
    (f.SlowFsync(N1, HANGS - 1), "slow-fsync", "", 21),
    (cut("n1"), "partition", "separated", 20),
    (f.Skew({"n1": 5}), "skew", "", 20),
    (f.Leave("n1"), "leave", "", 21),
    (f.Custom(N1, "quota"), "quota", "", 21),
]


@pytest.mark.parametrize(("fault", "name", "state", "ended_ns"), FAULTS)
def test_a_fault_stands_until_its_own_heal(fault: f.Disruption, name: str, state: str, ended_ns: int) -> None:
    heal = f.undo(fault)
    for effects in (after(fault), after(fault, f.RestoreLinks(), f.EndCustom(N1, "other"))):
        assert (effects.standing, effects.ended_ns) == ({name: type(heal)}, 0)
        assert effects.list_active_families() == {fault.family}
        assert effects.find_broken(heal) == {*getattr(heal, "nodes", ())}
        assert effects.list_away() == (["n1"] if state else [])
        assert effects.list_separated() == (["n1"] if state == "separated" else [])
        assert [*filter(effects.is_dead, NODES)] == (["n1"] if state == "dead" else [])
        assert effects.last_victims == {None: "n1", fault.family: "n1"}
    healed = after(fault, heal, heal)
    assert (healed.standing, healed.list_away(), healed.find_broken(heal)) == ({}, [], None)
    assert (healed.ended_ns, healed.all_dead_ns) == (ended_ns, 0)


@pytest.mark.parametrize("fault", [row[0] for row in FAULTS])
def test_a_heal_is_still_needed_if_it_or_its_fault_was_not_proved(fault: f.Disruption) -> None:
    heal = f.undo(fault)
    missed, unhealed = after(fault, missed=fault), after(fault, heal, missed=heal)
    assert missed.standing == {}
    assert missed.find_broken(heal) == unhealed.find_broken(heal) == {*getattr(heal, "nodes", ())}
    assert [*unhealed.standing] == (["quota"] if isinstance(fault, f.Custom) else [])
    assert not (isinstance(fault, f.KillAtFailpoint) and missed.list_away())


@pytest.mark.parametrize(("kind", "heal"), [(f.Kill, f.Restart), (f.Pause, f.Resume)])
def test_a_heal_of_some_nodes_leaves_the_others_away(kind: type[f.Kill], heal: type[f.Restart]) -> None:
    for healed in (N1, N2, BOTH, NODES[2:], NODES):
        effects, left = after(kind(N1), kind(N2), heal(healed)), [n for n in BOTH if n not in healed]
        assert (effects.list_away(), effects.find_broken(heal(NODES))) == (left, {*left} or None)
        assert (bool(effects.standing), bool(effects.ended_ns)) == (bool(left), len(left) < 2)


@pytest.mark.parametrize("sparing", [f.Skew({"n1": 5}), f.PauseClients((0,)), f.CutOffClients(N1)])
def test_faults_on_clocks_and_clients_hinder_no_replication(sparing: f.Disruption) -> None:
    assert not after(sparing, f.Pause(N1)).is_unhindered
    during = after(sparing, f.Pause(N1), f.Resume(N1))
    assert (during.is_unhindered, during.cuts_off_clients) == (True, isinstance(sparing, f.CutOffClients))
    later = after(sparing, f.Pause(N1), f.Resume(N1), f.undo(sparing))
    assert (later.unhindered_ns, later.ended_ns, later.cuts_off_clients) == (30, 40, False)


def test_a_fault_that_declares_no_harm_may_hinder_replication() -> None:
    assert not after(f.Custom(N1, "quota")).is_unhindered


def test_a_partition_replaces_the_last_one_and_takes_away_only_a_minority() -> None:
    assert after(cut("n1"), f.Pause(NODES[3:]), cut("n2")).list_away() == ["n4", "n2"]
    halves = f.Partition("", (("n1", "n2"), ("n2", "n1")))
    assert after(cut("n1"), halves).list_away() == []


def test_an_instant_fault_ends_with_its_proof_unless_it_is_maintenance() -> None:
    for fault, ended_ns in [
        (f.HoldAtFailpoint(N1), 11),
        (f.Custom(N1, "elect", instant=True), 11),
        (f.Custom(N1, MAINTENANCE, instant=True), 0),
    ]:
        effects = after(fault)
        assert (effects.ended_ns, effects.standing, effects.find_broken(f.undo(fault))) == (
            ended_ns,
            {},
            None,
        )


@pytest.mark.parametrize("step", [f.Resume(N1), f.HoldAtFailpoint(N2)])
def test_a_slow_proof_does_not_move_the_last_end_back(step: f.Action) -> None:
    effects = after(f.Pause(N1), f.Kill(N2), f.Restart(N2))
    effects.note_evidence(step, f.Evidence(True, "", 5, 6))
    assert effects.ended_ns == 31


def test_only_the_fault_that_leaves_no_node_running_marks_all_as_dead() -> None:
    assert after(f.Kill(NODES[1:]), f.Pause(N1)).all_dead_ns == 0
    assert after(f.Kill(NODES[1:]), f.Kill(N1), f.Skew({"n1": 5})).all_dead_ns == 21


def test_a_round_remembers_its_victims_but_no_supporting_node() -> None:
    effects = after(f.Kill(BOTH), f.Pause(("n3",)), f.Pause(N1), f.Kill(("zk",)), f.Resume(("n3",)))
    assert (effects.victims, effects.list_away()) == (["n1", "n2", "n3", "n1"], ["n1", "n2"])
    effects.end_round()
    assert (effects.victims, effects.list_away(), effects.hit_order) == ([], [], ["n2", "n3", "n1", "zk"])
    assert effects.last_victims == {None: "n1", "kill": "n1", "pause": "n1"}
    isolated = after(cut("n3"))
    assert (isolated.hit_order, {*isolated.victims}) == (["n3"], {*NODES})


def test_the_failover_time_is_the_longest_silence_right_after_a_fault_in_its_round() -> None:
    silences = (9, 5, 7, 3)
    for letters in product("FH|", repeat=4):
        effects = Effects(NODES)
        for letter, silence_ns in zip(letters, silences, strict=True):
            effects.note_attempt(f.Restart(N1) if letter == "H" else f.Kill(N1), silence_ns)
            if letter == "|":
                effects.end_round()
        counted = [silences[at + 1] for at in range(3) if letters[at] == "F"]
        assert effects.failover_ns == max(counted, default=0), letters
