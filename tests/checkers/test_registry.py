"""Several checkers judge one history. If one of them crashes, the others still give a verdict. Faults without effect
are always reported."""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import pytest

import sunder
from sunder.checkers.obligations import decide
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Checker, Valid, Verdict, conclude
from sunder.harness.judging.verdicts import judge
from sunder.history.history import History, Malformed
from sunder.history.op import Header, Op
from sunder.history.text import parse

LOST = """
    0 invoke put 1 key=x context=[]
    0 ok     put 1 key=x returned=[1]
    reader invoke get key=x final=true
    reader ok     get [] key=x
"""


class Crashes(Checker):
    name = "siblings"

    def check(self, history: History) -> Verdict:
        raise ZeroDivisionError(f"of {len(history)} events\nnone was right")


def test_every_checker_is_registered_under_its_own_name() -> None:
    assert all(CHECKERS[name]().name == name for name in CHECKERS)
    assert all(v.checker == name for name, v in zip(CHECKERS, check_all(parse(LOST)), strict=True))


def test_a_crashed_checker_is_a_harness_error_and_the_others_still_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    crashing: type[Checker] = Crashes
    monkeypatch.setitem(CHECKERS, "siblings", crashing)
    crashed, lost = check_all(
        parse(LOST, Header(guarantees={"lost_writes": "causal"})), ["siblings", "lost_writes"]
    )
    assert (crashed.valid, crashed.judged) == (Valid.HARNESS_ERROR, True)
    assert crashed.evidence["error"] == "none was right"
    assert crashed.evidence["at"].startswith("test_registry:")
    assert crashed.evidence["at"].endswith(" in check")
    assert lost.valid is Valid.INVALID
    assert decide((), [crashed, lost]).verdict is Valid.INVALID


def test_ctrl_c_in_compiled_code_is_no_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a signal interrupts compiled code, Python raises a SystemError."""

    class Interrupted(Crashes):
        def check(self, history: History) -> Verdict:
            raise SystemError("a kernel returned a result with an exception set") from KeyboardInterrupt()

    monkeypatch.setitem(CHECKERS, "siblings", Interrupted)
    with pytest.raises(KeyboardInterrupt):
        check_all(parse(LOST), ["siblings"])


def test_a_run_whose_faults_had_no_effect_is_always_unknown() -> None:
    header = Header(guarantees={"availability": True}, families=("kill",))
    kept, inert = judge(parse(LOST, header), ["availability"]).checks
    assert (kept.checker, kept.valid) == ("availability", Valid.VALID)
    assert (inert.checker, inert.valid, inert.judged) == ("faults", Valid.UNKNOWN, True)
    assert (
        inert.reason
        == "not tested: kill (no such fault was injected: make the run longer, or the interval between faults shorter)"
    )
    assert decide((), [kept, inert]).verdict is Valid.UNKNOWN


def test_a_link_that_a_schedule_cuts_twice_counts_once() -> None:
    cut = '{"fault":"partition","shape":"one-way","blocked":[["a","b"]]}'
    told = """
        nemesis invoke partition CUT family=partition
        nemesis ok     partition {"verified":true} family=partition
        nemesis invoke partition CUT family=partition
        nemesis ok     partition {"verified":false,"before":1,"after":1} family=partition
        nemesis invoke partition OTHER family=partition
        nemesis ok     partition {"verified":false,"before":1,"after":1} family=partition
        nemesis invoke heal-partition {} family=partition heal=true
        nemesis ok     heal-partition {"verified":true}
        0 invoke get key=x
        0 ok     get [] key=x
    """
    header = Header(families=("partition",), config={"faults": "mine"})
    other = cut.replace('"b"', '"c"')
    [idle] = check_all(parse(told.replace("CUT", cut).replace("OTHER", other), header), ["faults"])
    assert idle.reason.startswith("1 fault of the schedule had no effect")
    [fine] = check_all(parse(told.replace("CUT", cut).replace("OTHER", cut), header), ["faults"])
    assert fine.valid is Valid.VALID


def test_an_operation_that_broke_the_harness_is_never_valid() -> None:
    history = parse(
        """
        0 invoke get key=x
        0 info   get key=x harness_error=true
        """,
        Header(workload="register", guarantees={"availability": True}),
    )
    assert judge(history).verdict is Valid.HARNESS_ERROR


def test_each_family_without_an_effect_is_open() -> None:
    header = Header(families=("kill", "pause", "clock"))
    [inert] = check_all(parse(LOST, header), ["faults"])
    assert inert.reason.startswith("not tested: kill (no such fault was injected")
    assert [p.obligation for p in inert.proofs if not p.is_met] == [
        "fault:kill",
        "fault:pause",
        "fault:clock",
    ]


def test_a_run_without_faults_needs_no_effects() -> None:
    assert [v.checker for v in check_all(parse(LOST), ["availability"])] == ["availability"]
    [asked] = check_all(parse(LOST), ["faults"])
    assert not asked.judged


def test_guarantees_are_judged_before_measurements() -> None:
    began: list[str] = []

    @contextmanager
    def around(name: str) -> Generator[None]:
        began.append(name)
        yield

    guaranteed = parse("0 invoke get key=x\n0 ok get [] key=x", Header(guarantees={"sessions": True}))
    verdicts = check_all(guaranteed, ["lost_writes", "sessions", "siblings"], around=around)
    assert began[:3] == ["sessions", "lost_writes", "siblings"]
    assert [v.checker for v in verdicts] == ["lost_writes", "sessions", "siblings"]


def test_a_checker_named_twice_runs_once() -> None:
    assert len(check_all(parse(LOST), ["cart", "cart"])) == 1


def test_an_unknown_checker_is_rejected_with_the_nearest_name() -> None:
    with pytest.raises(sunder.UsageError, match="'lost_write': did you mean 'lost_writes'"):
        sunder.check(parse(LOST), checkers=["lost_write"])


def test_a_malformed_history_gets_no_verdicts() -> None:
    with pytest.raises(Malformed, match="process 0 completes 'put'"):
        check_all(History(Header(), [Op(0, "ok", "put", "x", 1)]))


def test_every_checker_accepts_an_empty_history_but_none_calls_it_valid() -> None:
    verdicts = check_all(History(Header(guarantees=dict.fromkeys(CHECKERS, True)), []))
    assert {v.valid for v in verdicts} == {Valid.UNKNOWN}
    assert all(v.reason for v in verdicts)


@pytest.mark.parametrize("name", CHECKERS)
def test_no_checker_calls_a_history_valid_in_which_no_operation_succeeded(name: str) -> None:
    """If the whole cluster is dead, most checkers find no anomaly. Their verdict must still not be `valid`."""
    told = "0 invoke put 1 key=x\n0 fail put key=x\n1 invoke get key=x\n1 info get key=x\nprobe invoke logs\nprobe ok logs {}"
    [found] = check_all(parse(told, Header(guarantees={name: True})), [name])
    assert found.valid is Valid.UNKNOWN
    assert found.reason


def test_a_measurement_does_not_affect_the_verdict() -> None:
    [measured] = check_all(parse(LOST), ["lost_writes"])
    assert (measured.valid, measured.judged) == (Valid.INVALID, False)
    assert decide((), [measured]).verdict is Valid.UNKNOWN


def test_invalid_beats_a_harness_error_which_beats_unknown_which_beats_valid() -> None:
    empty = History(Header(), [])
    verdicts = [conclude(empty, "a", judged=True), conclude(empty, "b", undecided="no", judged=True)]
    assert decide((), verdicts).verdict is Valid.UNKNOWN
    verdicts.append(Verdict(checker="c", valid=Valid.HARNESS_ERROR))
    assert decide((), verdicts).verdict is Valid.HARNESS_ERROR
    verdicts.append(Verdict(checker="d", valid=Valid.INVALID))
    assert decide((), verdicts).verdict is Valid.INVALID


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        (
            {"faults": "a schedule"},
            "1 fault of the schedule had no effect: kill at 0.002 s (nothing changed)",
        ),
        ({}, ""),
    ],
)
def test_every_fault_of_a_written_schedule_needs_an_effect(config: dict[str, Any], reason: str) -> None:
    history = parse(
        """
        nemesis invoke kill {"nodes":["n1"]} family=kill
        nemesis ok     kill {"verified":true} family=kill
        nemesis invoke kill {"nodes":["n1"]} family=kill
        nemesis ok     kill {"verified":false,"before":{"n1":"gone"},"after":{"n1":"gone"}} family=kill
        nemesis invoke restart {"nodes":["n1"]} family=kill heal=true
        nemesis ok     restart {"verified":true}
        0 invoke get key=x
        0 ok     get [] key=x
        """,
        Header(families=("kill",), config=config),
    )
    [found] = check_all(history, ["faults"])
    assert found.reason == reason
    assert found.evidence["did_not_bite"] == [
        {"event": 2, "fault": "kill", "at_seconds": 0.002, "why": "nothing changed"}
    ]


@pytest.mark.parametrize("f", ["enqueue", "send", "put", "cas"])
def test_a_checker_of_a_plugin_accepts_any_values(monkeypatch: pytest.MonkeyPatch, f: str) -> None:
    class Orders(Checker):
        name = "orders"

        def check(self, history: History) -> Verdict:
            [order] = history.client
            return conclude(history, self.name, undecided=order.invoke.value["item"])

    monkeypatch.setitem(CHECKERS, "orders", Orders)
    asked = Op(0, "invoke", f, "x", {"item": "a book"})
    history = History(Header(), [asked, asked.complete_as("ok", {"id": 7})])
    assert check_all(history, ["orders", "availability"])[0].reason == "a book"
    with pytest.raises(Malformed):
        check_all(history, ["orders", "queue"])
