"""An exit is a crash unless sunder caused it, or the system expects it at that time and with that text in the log."""

from typing import Any

import pytest
from failures import make_anomaly
from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.core.logs.alarms import scan
from sunder.harness.core.spec.running_world import Output
from sunder.harness.judging.failure import list_failures
from sunder.harness.judging.migrations import migrate_verdicts
from sunder.harness.judging.result import build_result
from sunder.harness.judging.verdicts import judge
from sunder.harness.results.report.page import render
from sunder.history.alarms import (
    ENDLESS_LOOP,
    LEFT_CLUSTER,
    LOOPED,
    MANAGED,
    PEERS_READY,
    PEERS_STARTING,
    REPLACED,
    RESTARTED,
    STARTING_CLUSTER,
    VANISHED,
    Child,
    Exit,
    Frame,
    Match,
    Processes,
)
from sunder.history.cluster_state import EXITED
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder

SECOND = 10**9
FULL = {"expected": [{"fault": "disk-full", "log": "no space left"}]}

Fault = tuple[int, str, str, dict[str, Any]]
"""The second, the name and the family of a fault on n1, and its evidence."""

FILLED: list[Fault] = [(2, "fill-disk", "disk-full", {}), (4, "mend-disk", "disk-full", {})]
RESTARTS: list[Fault] = [
    (second, "restart", "kill", {"before": {"n1": "dead"}, "after": {"n1": "answers"}}) for second in (10, 20)
]


def ended(second: float, status: int = 2, cause: str = "", node: str = "n1") -> Exit:
    at_ns = round(second * SECOND)
    return Exit(node=node, how=f"exit status {status}", running_ns=at_ns - 1, at_ns=at_ns, cause=cause)


def logged(second: float, text: str, kind: Any = "crash", origin: str = "") -> Match:
    at_ns = round(second * SECOND)
    return Match(1, kind, text, at_ns, (at_ns, at_ns), where=origin, origin=origin, trace=(text, origin))


def run(
    exits: list[Exit],
    lines: list[Match] | None = None,
    faults: list[Fault] | None = None,
    terms: Any = True,
    **more: Any,
) -> History:
    """Returns a history in which each fault takes one second. `lines` are in the log of the first node that exits."""
    nodes, now = ("n1", "n2"), [0]
    journal = MemoryJournal(
        Header(
            system="db",
            nodes=nodes,
            others=more.pop("others", ()),
            guarantees={"crashes": terms, "logs": True},
        )
    )
    recorder = Recorder(journal, lambda: now[0])
    recorder.complete(recorder.invoke(Op(0, "invoke", "get", "x")).complete_as("ok", []))
    for second, f, family, seen in faults or ():
        now[0] = second * SECOND
        meta = {"family": family, "heal": f in ("mend-disk", "restart", "resume")}
        invoked = recorder.invoke(Op(NEMESIS, "invoke", f, None, {"nodes": ["n1"]}, meta=meta))
        now[0] += SECOND
        recorder.complete(invoked.complete_as("ok", {"verified": True, **seen}))
    at_end = {name: more.pop(name) for name in ("down", "up", "children") if name in more}
    recorder.observe("processes", Processes(tuple(exits), **at_end))
    recorder.observe("logs", {"n1": [], "n2": [], exits[0].node if exits else "n1": lines or []}, **more)
    return read_journal(journal.bytes())


def verdicts(history: History) -> tuple[Verdict, Verdict]:
    return run_checker("crashes", history), run_checker("logs", history)


@pytest.mark.parametrize(
    ("second", "node", "text", "is_expected"),
    [
        (3, "n1", "panic: No space left on device", True),
        (10.5, "n1", "panic: No space left on device", True),
        (3, "n1", "panic: index out of range", False),
        (3, "n2", "panic: No space left on device", False),
        (1, "n1", "panic: No space left on device", False),
        (7, "n1", "panic: No space left on device", False),
        (20.5, "n1", "panic: No space left on device", False),
    ],
    ids=["during", "next start", "other text", "other node", "before", "after", "later start"],
)
def test_an_expected_exit_needs_its_fault_its_time_and_its_text(
    second: float, node: str, text: str, is_expected: bool
) -> None:
    history = run([ended(second, node=node)], [logged(second, text)], FILLED + RESTARTS, FULL)
    for verdict in verdicts(history):
        assert verdict.valid is (Valid.VALID if is_expected else Valid.INVALID)
        assert ("expected under disk-full" in verdict.not_judged) is is_expected


@pytest.mark.parametrize(
    ("fault", "was_injected", "is_expected"),
    [
        ("kill-at-failpoint", True, True),
        ("kill-at-failpoint", False, False),
        ("hold-at-failpoint", True, False),
    ],
)
def test_an_exit_that_is_expected_after_a_kill_is_expected_at_a_failpoint_only_after_a_kill(
    fault: str, was_injected: bool, is_expected: bool
) -> None:
    terms = {"expected": [{"fault": "kill", "log": "cannot register"}]}
    faults: list[Fault] = [(2, fault, "failpoint", {"verified": was_injected}), *RESTARTS]
    crashes, _ = verdicts(run([ended(10.5)], [logged(10.5, "panic: cannot register")], faults, terms))
    assert crashes.valid is (Valid.VALID if is_expected else Valid.INVALID)


@pytest.mark.parametrize(
    ("second", "text", "is_expected"),
    [
        (2.6, "panic: cannot open database (invalid database)", True),
        (2.6, "panic: runtime error: invalid memory address", True),
        (2.6, "free(): double free detected in tcache 2", True),
        (2.6, "UnboundLocalError: cannot access local variable 'size'", True),
        (2.6, "panic: close of closed channel", True),
        (2.4, "panic: cannot open database (invalid database)", False),
        (10.5, "panic: cannot open database (invalid database)", False),
    ],
)
def test_a_node_may_give_up_in_any_way_right_after_a_file_error(
    second: float, text: str, is_expected: bool
) -> None:
    seen = {"injected_ns": 5 * SECOND // 2, "after": {"reached": "before read db"}}
    faults: list[Fault] = [(2, "error-at-failpoint", "failpoint", seen), *RESTARTS]
    for verdict in verdicts(run([ended(second)], [logged(second, text)], faults)):
        assert verdict.valid is (Valid.VALID if is_expected else Valid.INVALID)


@pytest.mark.parametrize("kind", ["assertion", "crash", "thread"])
@pytest.mark.parametrize(
    ("text", "is_expected"),
    [("AssertionError: commit <= last", False), ("AssertionError: sync: Input/output error", True)],
)
def test_a_file_error_explains_a_later_assertion_only_if_that_names_it(
    kind: str, text: str, is_expected: bool
) -> None:
    seen = {"injected_ns": 5 * SECOND // 2, "after": {"reached": "before sync log"}}
    faults: list[Fault] = [(2, "error-at-failpoint", "failpoint", seen), *RESTARTS]
    for verdict in verdicts(run([ended(4)], [logged(4, text, kind)], faults)):
        assert verdict.valid is (Valid.VALID if is_expected else Valid.INVALID)


FRAMES = "\n\tat db.Log.sync(Log.java:7)" * 35


@pytest.mark.parametrize(
    "report",
    [
        *(f"Assertion failed: {'x' * length}: CAUSE in the log" for length in (210, 2000)),
        '{"msg": "Fatal assertion", "attr": {"error": "CAUSE"}}',
        f"java.lang.AssertionError: sync{FRAMES}\nCaused by: java.io.IOException: CAUSE{FRAMES}",
    ],
    ids=["long", "longer", "json", "java"],
)
@pytest.mark.parametrize(
    ("end", "valid"),
    [("no quorum", Valid.INVALID), ("Input/output error", Valid.VALID), ("errno=5", Valid.VALID)],
)
def test_a_long_assertion_must_name_the_file_error_too(report: str, end: str, valid: Valid) -> None:
    [found] = scan(Output(report.replace("CAUSE", end))).matches
    found = replace(logged(4, found.text, found.kind), trace=found.trace)
    seen = {"injected_ns": 5 * SECOND // 2, "after": {"reached": "before sync log"}}
    faults: list[Fault] = [(2, "error-at-failpoint", "failpoint", seen), *RESTARTS]
    for verdict in verdicts(run([ended(4)], [found], faults)):
        assert verdict.valid is valid


ROT: list[Fault] = [(2, "rot", "rot", {}), (4, "mend-disk", "disk-full", {})]


@pytest.mark.parametrize(
    ("faults", "second", "text", "is_excused"),
    [
        (FILLED, 3, "No space left on device", True),
        (FILLED, 1, "No space left on device", False),
        (FILLED, 7, "No space left on device", False),
        (ROT, 3, "No space left on device", False),
        (ROT, 7, "2 damaged records skipped", True),
        (ROT, 7, "the log could not be read back: No space left on device", False),
        ([*ROT, (5, "wipe", "wipe", {}), *RESTARTS], 15, "2 damaged records skipped", False),
    ],
    ids=["during", "before", "after", "other cause", "lasting damage", "no damage", "after a wipe"],
)
def test_a_disk_error_needs_an_earlier_fault_that_can_still_cause_it(
    faults: list[Fault], second: float, text: str, is_excused: bool
) -> None:
    verdict = verdicts(run([], [logged(second, text, "disk")], faults))[1]
    assert verdict.valid is (Valid.VALID if is_excused else Valid.INVALID)


@pytest.mark.parametrize(("start", "valid"), [("Caused by: ", Valid.VALID), ("Last line: ", Valid.INVALID)])
def test_the_cause_of_a_java_exception_can_have_the_expected_text(start: str, valid: Valid) -> None:
    text = 'Exception in thread "repair"'
    trace = (text, "RuntimeException: no flush", "    at Db.flush(Db.java:1)", f"{start}No space left")
    dead = replace(logged(3, text, "thread", "Db.flush"), trace=trace)
    assert verdicts(run([], [dead], FILLED, FULL))[1].valid is valid


def test_the_text_of_an_earlier_process_does_not_explain_an_exit() -> None:
    history = run([ended(2.5), ended(4.5)], [logged(2.4, "no space left", "expected")], FILLED, FULL)
    [crash] = verdicts(history)[0].anomalies
    assert "n1 exited at 4.500 s" in crash.message


@pytest.mark.parametrize(
    ("exit", "panics", "valid"),
    [
        (ended(3, 137, "sunder sent SIGKILL"), False, Valid.VALID),
        (ended(3, 1, "sunder sent SIGTERM"), False, Valid.VALID),
        (ended(3, 139, "sunder sent SIGTERM"), False, Valid.INVALID),
        (ended(3, 0, LEFT_CLUSTER), False, Valid.VALID),
        (ended(3, 2, LEFT_CLUSTER), True, Valid.INVALID),
        (ended(3, 0), False, Valid.INVALID),
        (ended(3, 137), False, Valid.UNKNOWN),
    ],
)
def test_sunder_explains_only_the_exits_that_it_can_cause(exit: Exit, panics: bool, valid: Valid) -> None:
    assert verdicts(run([exit], [logged(3, "panic: x")] * panics))[0].valid is valid


def test_a_sent_signal_excuses_no_death_by_another_fatal_signal() -> None:
    assert verdicts(run([ended(3, 139, "sunder sent SIGABRT")], []))[0].valid is Valid.INVALID


def test_the_report_of_a_fatal_signal_is_no_crash_if_sunder_has_sent_it() -> None:
    aborted, report = ended(3, 134, "sunder sent SIGABRT"), logged(3, "Fatal Python error: Aborted")
    assert [each.valid for each in verdicts(run([aborted], [report]))] == [Valid.VALID, Valid.VALID]
    assert verdicts(run([aborted], [logged(2, "panic: x"), report]))[1].valid is Valid.INVALID
    assert verdicts(run([ended(3, 134, "sunder sent SIGTERM")], [report]))[1].valid is Valid.INVALID


@pytest.mark.parametrize(
    ("line", "valid"),
    [
        ("SIGABRT: abort", Valid.VALID),
        ("mysqld got signal 6 ;", Valid.VALID),
        ("panic: runtime error: invalid memory address or nil pointer dereference", Valid.INVALID),
        ("Fatal Python error: Segmentation fault", Valid.INVALID),
    ],
)
def test_a_crash_in_the_handler_of_a_sent_signal_is_a_bug(line: str, valid: Valid) -> None:
    assert verdicts(run([ended(3, 134, "sunder sent SIGABRT")], [logged(3, line)]))[1].valid is valid


@pytest.mark.parametrize(
    ("exit", "stops", "valid"),
    [
        (ended(2.5, 137), False, Valid.VALID),
        (ended(2.5, 0), True, Valid.VALID),
        (ended(2.5, 0), False, Valid.INVALID),
        (ended(2.5, 134), True, Valid.INVALID),
        (ended(20, 0), True, Valid.INVALID),
        (ended(2.5, 0, node="n2"), True, Valid.INVALID),
    ],
)
def test_a_fault_of_the_user_explains_only_what_its_command_can_do(
    exit: Exit, stops: bool, valid: Valid
) -> None:
    terms = {"stopping_faults": ["own"]} if stops else True
    assert verdicts(run([exit], [], [(2, "custom", "own", {})], terms))[0].valid is valid


def test_a_program_may_exit_until_the_cluster_has_formed_but_a_race_still_counts() -> None:
    early = [ended(-2, cause=STARTING_CLUSTER)]
    assert [v.valid for v in verdicts(run(early, [logged(-2, "panic: no peer")]))] == [Valid.VALID] * 2
    [race] = verdicts(run(early, [logged(-2, "WARNING: DATA RACE", "race")]))[1].anomalies
    assert race.message == "Data race: n1 logged before the run: WARNING: DATA RACE"


@pytest.mark.parametrize(
    ("cause", "line", "down", "valid"),
    [
        (PEERS_READY, logged(-2, "panic: dial tcp: connection refused"), {}, "valid valid"),
        (PEERS_STARTING, logged(-2, "panic: dial tcp: connection refused"), {"n1": EXITED}, "invalid valid"),
        (PEERS_STARTING, logged(-2, "panic: bad term", origin="peer.Connect"), {}, "invalid invalid"),
        (PEERS_STARTING, logged(-2, "panic: assertion failed: timeout > 0"), {}, "invalid invalid"),
        (PEERS_STARTING, logged(-2, "KeyError: 7", "last", "apply"), {}, "unknown valid"),
        (PEERS_STARTING, logged(-2, "bye", "last"), {}, "valid valid"),
        (PEERS_READY, logged(-2, "bye", "last"), {}, "unknown valid"),
        (STARTING_CLUSTER, logged(-2, "panic: bad term"), {}, "valid valid"),
    ],
)
def test_only_a_missing_peer_and_a_restart_excuse_an_exit_before_the_run(
    cause: str, line: Match, down: dict[str, str], valid: str
) -> None:
    assert [v.valid for v in verdicts(run([ended(-2, cause=cause)], [line], down=down))] == valid.split()


@pytest.mark.parametrize(
    ("second", "status", "child", "valid"),
    [
        (3, 139, Child(0), "invalid"),
        (-1, 134, Child(0), "invalid"),
        (-1, 7, Child(3 * SECOND), "valid"),
        (1, 1, Child(9 * SECOND), "unknown"),
        (3, 1, Child(9 * SECOND), "valid"),
        (3, 7, Child(9 * SECOND), "unknown"),
        (6, 7, Child(3 * SECOND), "valid"),
        (6, 7, Child(3 * SECOND, is_server=True), "unknown"),
        (90, 7, Child(87 * SECOND), "unknown"),
    ],
)
def test_a_fault_explains_only_some_failures_of_children(
    second: int, status: int, child: Child, valid: Valid
) -> None:
    end = replace(ended(second, status), program="worker", child=child)
    assert verdicts(run([end], faults=FILLED))[0].valid == valid


def test_a_node_that_hangs_and_a_log_that_could_not_be_read_are_open() -> None:
    found = verdicts(run([], down={"n1": "no answer"}, unread={"n2": "the engine refused"}))
    assert [[p.obligation for p in v.proofs if not p.is_met] for v in found] == [["node:n1"], ["log:n2"]]


def test_a_malformed_observation_proves_nothing() -> None:
    history = run([replace(ended(1), at_ns="soon")], unread=7)
    assert [v.valid for v in verdicts(history)] == [Valid.UNKNOWN] * 2


def test_one_panic_has_one_fingerprint_on_every_node_and_for_every_checker() -> None:
    def fingerprints(history: History) -> tuple[str, ...]:
        unavailable = Verdict(
            checker="availability",
            valid=Valid.INVALID,
            anomalies=(make_anomaly("availability", kind="never-recovered", message=""),),
        )
        failures = list_failures(history.header.system, [*verdicts(history), unavailable])
        return tuple(each.fingerprint for each in failures)

    first = run([ended(3)], [logged(3, "panic: no member 8e9e", origin="ring.Own")])
    other_node = run([ended(7, node="n2")], [logged(7, "panic: no member 51c3", origin="ring.Own")])
    other_bug = run([ended(3)], [logged(3, "panic: no member 8e9e", origin="ring.Add")])
    assert fingerprints(first) == fingerprints(other_node) == ("logs/crash/ring.Own/no member/db",)
    assert fingerprints(other_bug) == ("logs/crash/ring.Add/no member/db",)
    assert "n1 exited at 3.000 s (exit status 2): panic: no member 8e9e (ring.Own)" in judge(first).message


def test_the_headline_of_the_report_names_the_panic_and_its_frame() -> None:
    history = run([ended(3)], [logged(3, "panic: no member 8e9e", origin="ring.Own")])
    page = render(history, build_result(judge(history), history), {}, title="db", command="")
    assert "panic: no member 8e9e (ring.Own)" in page.partition("<h1>")[2].partition("</h1>")[0]


@pytest.mark.parametrize(
    ("how", "last", "valid"),
    [(RESTARTED, "serving", "invalid"), (RESTARTED, "Killed", "unknown"), (REPLACED, "serving", "valid")],
)
def test_a_replaced_server_has_crashed_only_if_nothing_stopped_it(how: str, last: str, valid: Valid) -> None:
    crashes, _ = verdicts(run([replace(ended(3), how=how)], [logged(3, last, "last")]))
    assert crashes.valid == valid
    assert ("was replaced at 3.000 s" in str(crashes.not_judged)) == (how == REPLACED)


@pytest.mark.parametrize(
    ("hows", "second", "valid"),
    [
        ([VANISHED], 3, "invalid"),
        ([MANAGED], 3, "unknown"),
        ([REPLACED, MANAGED], 3, "valid"),
        ([REPLACED, LOOPED], 3, "unknown"),
        ([REPLACED], 1, "unknown"),
        ([REPLACED], 70, "unknown"),
    ],
)
def test_only_a_manager_and_a_fault_explain_the_end_of_a_daemon(
    hows: list[str], second: int, valid: Valid
) -> None:
    exits = [replace(ended(second), how=how) for how in hows]
    assert verdicts(run(exits, faults=FILLED, up={"n1": "ready", "n2": "ready"}))[0].valid == valid


@pytest.mark.parametrize(
    ("is_job", "second", "status", "valid"),
    [
        (True, 1, 0, "valid"),
        (False, 1, 0, "unknown"),
        (True, 1, 1, "invalid"),
        (True, 3, 1, "unknown"),
        (True, 3, 139, "invalid"),
        (False, 3, 1, "invalid"),
    ],
)
def test_a_service_without_faults_may_end_only_as_a_job(
    is_job: bool, second: int, status: int, valid: Valid
) -> None:
    end = replace(ended(second, status, node="init"), is_job=is_job)
    assert verdicts(run([end], faults=FILLED, others=("init",)))[0].valid == valid


def test_a_node_is_back_only_if_it_was_seen() -> None:
    assert "nothing shows that n2 was back" in verdicts(run([], up={"n1": "ready"}))[0].reason


def test_an_uncaught_exception_during_sigterm_is_a_crash() -> None:
    crashes, _ = verdicts(run([ended(3, 1, "SIGTERM")], [logged(3, "RuntimeError: no flush", "uncaught")]))
    assert [each.obligation for each in crashes.anomalies] == ["node:n1"]


@pytest.mark.parametrize(("text", "valid"), [("no space left", "valid"), ("serving", "invalid")])
def test_the_notice_of_a_shell_is_expected_if_the_exit_is(text: str, valid: Valid) -> None:
    found = verdicts(run([ended(3, 134)], [logged(3, text, "expected"), logged(3, "Aborted")], FILLED, FULL))
    assert [each.valid for each in found] == [valid, valid]


def test_an_error_status_after_sigterm_is_mentioned_but_is_no_crash() -> None:
    crashes, _ = verdicts(run([ended(3, 70, "SIGTERM")]))
    assert crashes.valid == "valid"
    assert "n1 answered SIGTERM with exit status 70" in str(crashes.not_judged)


SDK_ASSERTION = replace(logged(3, "size > 0", "assertion"), line=0)

ALARMS_BEFORE_EXITS = {
    "a panic explains a kill": ("invalid", ended(3, 137), logged(3, "panic: x")),
    "the last line does not": ("unknown", ended(3, 137), logged(3, "serving", "last")),
    "an assertion of the SDK ends no process": ("unknown", ended(3, 137), SDK_ASSERTION),
    "a panic ten seconds earlier": ("invalid", ended(13, 137), logged(3, "panic: x")),
    "a still earlier panic": ("unknown", ended(13.1, 137), logged(3, "panic: x")),
    "a later panic": ("unknown", ended(2.9, 137), logged(3, "panic: x")),
    "a panic during a stop": ("invalid", ended(3, 2, "SIGTERM"), logged(3, "panic: x")),
    "a dead thread during a stop": ("valid", ended(3, 2, "SIGTERM"), logged(3, "thread died", "thread")),
    "a panic at an unknown time before a stop": (
        "valid",
        ended(3, 2, "SIGTERM"),
        Match(1, "crash", "panic: x"),
    ),
}


@pytest.mark.parametrize("name", ALARMS_BEFORE_EXITS)
def test_only_an_alarm_that_has_ended_the_process_makes_a_kill_or_a_stop_a_crash(name: str) -> None:
    valid, end, line = ALARMS_BEFORE_EXITS[name]
    assert run_checker("crashes", run([end], [line])).valid == valid


@pytest.mark.parametrize(("kind", "valid"), [("last", "valid"), ("crash", "invalid")])
def test_a_wrapper_can_show_that_a_fault_has_killed_its_server_but_a_panic_cannot(
    kind: str, valid: Valid
) -> None:
    end, line = replace(ended(3), how=RESTARTED), logged(3, "db terminated by SIGKILL", kind)
    assert run_checker("crashes", run([end], [line], [(2, "custom", "own", {})])).valid == valid


@pytest.mark.parametrize(("origin", "name"), [("db.apply", "crash/db.apply"), ("", "")])
def test_the_last_lines_name_a_bug_only_if_they_have_frames(origin: str, name: str) -> None:
    [crash] = run_checker("crashes", run([ended(3)], [logged(3, "KeyError: 7", "last", origin)])).anomalies
    assert crash.origin == name


def before_run(status: int, cause: str = PEERS_READY, **fields: Any) -> Exit:
    return replace(ended(-2, status, cause), **fields)


NEEDLESS = "n1 exited before the run (exit status {}), and nothing shows that it lacked a peer: read its log"
GONE = f"n1 did not serve clients again after the last fault ({EXITED})"

EARLY_EXITS = {
    "a manager replaces its server": ("", [before_run(0, how=REPLACED)], ""),
    "a manager stops its server": ("", [before_run(0, how=MANAGED)], ""),
    "a job finishes": ("", [before_run(0, is_job=True)], ""),
    "a job fails": (NEEDLESS.format(1), [before_run(1, is_job=True)], ""),
    "a server finishes": (NEEDLESS.format(0), [before_run(0)], ""),
    "a server gives up silently while its peers start": ("", [before_run(1, PEERS_STARTING)], ""),
    "a fatal signal": (
        "Crash: n1 exited before the run (exit status 139, SIGSEGV), although sunder did not stop it",
        [before_run(139, PEERS_STARTING)],
        "",
    ),
    "a server never runs again": (
        "Crash: n1 exited before the run (exit status 1), although sunder did not stop it",
        [before_run(1, PEERS_STARTING)],
        "n1",
    ),
    "a killed server never runs again": (GONE, [before_run(137, PEERS_STARTING)], "n1"),
    "only a later exit is final": (GONE, [before_run(1, PEERS_STARTING), ended(3, 137, "SIGKILL")], "n1"),
    "another service never runs again": (
        "init exited before the run (exit status 1), so the set-up may be incomplete: read its log",
        [before_run(1, PEERS_STARTING, node="init")],
        "init",
    ),
}


@pytest.mark.parametrize("name", EARLY_EXITS)
def test_a_silent_exit_before_the_run_is_judged_by_its_status_and_by_what_follows(name: str) -> None:
    reason, exits, dead = EARLY_EXITS[name]
    history = run(exits, down={dead: EXITED} if dead else {}, others=("init",))
    assert run_checker("crashes", history).reason == reason


def java(*trace: str) -> Match:
    return replace(logged(-2, "IllegalStateException: start", origin="Db.start"), trace=trace)


EARLY_ALARMS = {
    "an assertion names a missing peer": ("valid", logged(-2, "AssertionError: no leader", "assertion")),
    "an assertion names none": ("invalid", logged(-2, "AssertionError: size", "assertion")),
    "a race names a missing peer": ("invalid", logged(-2, "DATA RACE in connect", "race")),
    "a thread misses a peer": ("valid", logged(-2, "no leader", "thread")),
    "a cause names a missing peer": ("valid", java("Caused by: java.net.ConnectException")),
    "only a frame names one": ("invalid", java("at Db.connect(Db.java:7)")),
    "a peer is missed as the run begins": ("valid", logged(0, "panic: no leader")),
    "a peer is missed during the run": ("invalid", logged(0.1, "panic: no leader")),
}


@pytest.mark.parametrize("name", EARLY_ALARMS)
def test_an_alarm_before_the_run_needs_a_missing_peer_and_an_exit_of_its_own_node(name: str) -> None:
    valid, line = EARLY_ALARMS[name]
    assert run_checker("logs", run([before_run(1)], [line])).valid == valid
    only_another_node = [ended(3, 137, "SIGKILL"), before_run(1, node="n2")]
    assert run_checker("logs", run(only_another_node, [line])).valid == "invalid"


@pytest.mark.parametrize(("kind", "valid"), [("last", "unknown"), ("crash", "invalid")])
def test_a_job_may_give_up_under_a_fault_but_must_not_panic(kind: str, valid: Valid) -> None:
    end = replace(ended(3, 1, node="init"), is_job=True)
    history = run([end], [logged(3, "no answer", kind)], FILLED, others=("init",))
    assert run_checker("crashes", history).valid == valid


def worker(second: float, status: int, age: float = 1) -> Exit:
    return replace(ended(second, status), program="worker", child=Child(round(age * SECOND)))


CHILDREN = {
    "one kill ends both": (False, ended(3, 137, "SIGKILL"), worker(3, 137)),
    "the child may have ended with it": (False, ended(3, 137, "SIGKILL"), worker(3 - 1e-9, 137)),
    "the parent may have ended with it": (False, ended(3 - 1e-9, 137, "SIGKILL"), worker(3, 137)),
    "the child was killed earlier": (True, ended(3, 137, "SIGKILL"), worker(2.9, 137)),
    "the child was killed later": (True, ended(3, 137, "SIGKILL"), worker(3.1, 137)),
    "the child fails as sunder kills its parent": (True, ended(3, 137, "SIGKILL"), worker(3, 7)),
    "the child fails as its parent exits": (False, ended(3, 137), worker(3, 7)),
    "the child crashes as its parent exits": (True, ended(3, 137), worker(3, 139)),
    "the child fails as a manager stops the server": (True, replace(ended(3), how=MANAGED), worker(3, 7)),
    "the child fails as a loop restarts the server": (True, replace(ended(3), how=LOOPED), worker(3, 7)),
}


@pytest.mark.parametrize("name", CHILDREN)
def test_a_child_is_judged_unless_it_has_ended_together_with_its_parent(name: str) -> None:
    is_judged, parent, child = CHILDREN[name]
    verdict = run_checker("crashes", run([parent, child], faults=FILLED))
    assert ("worker on n1" in f"{verdict.reason} {verdict.not_judged}") is is_judged


@pytest.mark.parametrize(("age", "valid"), [(3, "valid"), (3.1, "unknown")])
def test_a_child_may_fail_in_any_way_only_if_a_fault_hit_its_first_two_seconds(
    age: float, valid: Valid
) -> None:
    history = run([worker(11, 7, age)], faults=[(10, "fill-disk", "disk-full", {})])
    assert run_checker("crashes", history).valid == valid


def test_the_verdict_counts_ordinary_children_and_names_the_nodes_without_a_watch() -> None:
    verdict = run_checker("crashes", run([], children={"n1": 3}))
    assert [each.text for each in verdict.proofs] == [
        "n1 never crashed; child processes ended in an ordinary way 3 times",
        "n2 never crashed",
    ]
    assert verdict.not_judged == "child processes that end silently on n2"


@pytest.mark.parametrize(("left_out", "valid"), [({"n1": 1}, "unknown"), ({"n2": 1}, "valid")])
def test_expected_alarms_prove_nothing_if_their_log_has_more_than_were_recorded(
    left_out: dict[str, int], valid: Valid
) -> None:
    verdict = run_checker("logs", run([], [logged(3, "no space left")], FILLED, FULL, left_out=left_out))
    assert (verdict.valid, verdict.evidence["left_out"]) == (valid, 1)


def test_a_sometimes_that_never_happened_is_listed_but_breaks_nothing() -> None:
    verdict = run_checker("logs", run([], sometimes={"election": True, "snapshot": False}))
    assert verdict.valid == "valid"
    assert (verdict.evidence["happened"], verdict.evidence["never"]) == (["election"], ["snapshot"])


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (logged(3, "panic: x"), ": panic: x"),
        (logged(3, "KeyError: 7", "last", "apply"), ": KeyError: 7 (apply)"),
        (logged(3, "serving", "last"), ", although sunder did not stop it; its log says: serving"),
    ],
)
def test_a_crash_gives_a_line_as_its_reason_only_if_that_is_an_alarm_or_has_frames(
    line: Match, said: str
) -> None:
    [crash] = run_checker("crashes", run([ended(3)], [line])).anomalies
    assert crash.message == f"Crash: n1 exited at 3.000 s (exit status 2){said}"


def test_two_panics_in_one_function_are_two_failures() -> None:
    said = [
        logged(3, "panic: nil map", origin="db.Apply"),
        logged(13, "panic: bad term 7", origin="db.Apply"),
    ]
    history = run([ended(3), ended(13)], said)
    found = [each.fingerprint for each in list_failures("db", judge(history).checks)]
    assert found == ["logs/crash/db.Apply/nil map/db", "logs/crash/db.Apply/bad term/db"]


STACK = (Frame("apply", "db.c:7"),)


@pytest.mark.parametrize(
    ("exit", "said"),
    [
        (ended(3), [logged(3, "panic: index out of range (len 3): [5]", origin="main.(*Log).At")]),
        (ended(3), [logged(3, "panic: no member 8e9e (log.c:12)")]),
        (ended(3), [logged(3, "KeyError: 'k'", "last", "apply")]),
        (ended(3), [logged(3, "not true: the term grows", "assertion", "the term grows")]),
        (replace(ended(3, 139), stack=STACK), []),
        (replace(ended(3, 136), stack=STACK), [logged(3, "Floating point exception (core dumped)")]),
        (replace(ended(3, 137), stack=STACK, how=ENDLESS_LOOP), []),
    ],
)
def test_a_result_without_categories_and_errors_gets_todays(exit: Exit, said: list[Match]) -> None:
    today = [each for each in judge(run([exit], said)).checks if each.fails]
    bare = {"checker": "", "category": Category.WRONG_ANSWER, "error": ""}
    old = [replace(v, anomalies=tuple(replace(each, **bare) for each in v.anomalies)) for v in today]
    assert [*migrate_verdicts(old)] == today != []
