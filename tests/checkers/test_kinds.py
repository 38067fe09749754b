"""Checkers declare what sort of failure each kind is, and nothing depends on the wording of their messages."""

import pytest
from failures import make_anomaly, make_failure
from msgspec.structs import replace
from test_golden import FILES, read_golden

import sunder
from sunder.checkers import verdict
from sunder.checkers.health.origins import identify_bug
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all, run_checker
from sunder.harness.judging.failure import Failure, Same
from sunder.history.alarms import Match
from sunder.history.text import parse


def test_a_checker_with_a_rank_declares_every_kind_that_it_reports():
    for file in (each for each in FILES if each.name.startswith("bad-")):
        name = file.parent.name
        for anomaly in run_checker(name, read_golden(file)).anomalies if CHECKERS[name].rank else ():
            assert (anomaly.checker, anomaly.kind in CHECKERS[name].list_kinds()) == (name, True), file


def test_a_word_before_every_message_changes_no_verdict(monkeypatch):
    def judge():
        for file in FILES[::3]:
            [found] = check_all(read_golden(file), [file.parent.name])
            yield found.valid, [(Failure.of("db", each), each.witness) for each in found.anomalies]

    before, readable = [*judge()], verdict.readable
    monkeypatch.setattr(verdict, "readable", lambda message: readable(f"Well, {message}"))
    assert [*judge()] == before


def test_only_lost_data_shares_its_symptom():
    lost, gone = make_failure("db", "linearizability", "lost"), make_failure("db", "lost_writes", "vanished")
    assert [lost.matches(gone, each) for each in Same] == [True, True, False]
    assert [replace(lost, log_lines=("x",)).matches(lost, each) for each in Same] == [True, False, False]
    for other in (make_failure("db", "watch", "lost"), replace(lost, system="other")):
        assert not any(lost.matches(other, each) for each in Same)


def test_a_deaf_leader_is_an_outage():
    failure = Failure.of("db", make_anomaly("availability", kind="no-failover", message="", origin="deaf"))
    assert (failure.category, failure.fingerprint) == (Category.OUTAGE, "availability/no-failover/deaf/db")


def test_a_users_checker_declares_its_own_kinds():
    class Rows(sunder.Checker):
        name, rank = "rows", ("odd", Kind("gone", "Lost row", Category.LOSS))

    found = [sunder.Anomaly(kind=each, message="") for each in ("odd", "gone")]
    worst, other = sunder.conclude(parse(""), Rows(), found).anomalies
    assert (worst.kind, worst.is_loss, other.category) == ("gone", True, Category.WRONG_ANSWER)
    assert [str(Rows.find_kind(each)) for each in ("gone", "odd")] == ["Lost row", "Odd"]


ERRORS = [
    ("panic: runtime error: index out of range [3] with length 0", "panic: runtime error: index out of range [-1] with length 17"),
    ("panic: runtime error: invalid memory address or nil pointer dereference",),
    ("panic: entry 5 of n1 is missing", "panic: entry 77 of n3 is missing"),
    ("panic: entry 5 of n1 is too old",),
    ("panic: open /data/a/wal: too many open files", "panic: open /data/b/snap: too many open files"),
    ("panic: bad message {Type:Vote To:1}", "panic: bad message {Type:Append To:2}"),
    ("KeyError: 'apple'", "KeyError: 17", "KeyError: b'pear'"),
    ("ValueError: 17",),
    ("panic: applied > committed",),
    ("panic: applied < committed",),
    ("panic: assertion failed in the apply loop of the store, because the log is not sorted",),
    ("panic: assertion failed in the apply loop of the store, because the term went back",),
    ('Exception in thread "a" java.lang.NullPointerException', 'Exception in thread "b" java.lang.NullPointerException'),
    ('Exception in thread "a" java.lang.IllegalStateException',),
    ("db: db.c:8: apply: Assertion `size > 0' failed.", "db: db.c:31: apply: Assertion `size > 0' failed."),
    ("db: db.c:8: apply: Assertion `term > 0' failed.",),
    ("thread 'a' (1) panicked at a.rs:1:32: no term", "thread 'b' (2) panicked at a.rs:1:32: no term"),
]  # fmt: skip


def test_errors_in_one_function_differ_by_their_words_and_not_by_their_values():
    names = [{identify_bug(Match(1, "crash", text, origin="db.apply")) for text in same} for same in ERRORS]
    assert [len(each) for each in names] == [1] * len(ERRORS)
    assert len(set().union(*names)) == len(ERRORS)


@pytest.mark.parametrize(
    ("text", "trace", "error"),
    [
        (
            "panic: broken",
            ("panic: broken", "    bad term 7", "", "goroutine 1:", "    a.go"),
            "broken bad term",
        ),
        (
            "AssertionError",
            ("  File x", "    assert is_sorted", "AssertionError"),
            "AssertionError assert is_sorted",
        ),
    ],
)
def test_an_error_includes_the_other_lines_that_say_what_went_wrong(text, trace, error):
    assert identify_bug(Match(1, "crash", text, origin="apply", trace=trace))[1] == error


def test_a_panic_of_rust_keeps_its_name_if_its_line_moves():
    def name(line, column):
        return identify_bug(
            Match(1, "thread", f"panicked at src/a.rs:{line}:{column}: None", origin=f"a.rs:{line}")
        )

    assert name(3, 56) == name(4, 56) == ("thread/a.rs, column 56", "None") != name(9, 17)


@pytest.mark.parametrize(("text", "error"), [("INFO shutting down", ""), ("KeyError: 7", "KeyError")])
def test_the_last_line_of_a_log_is_an_error_only_if_it_names_an_exception(text, error):
    assert identify_bug(Match(1, "last", text, origin="apply")) == ("crash/apply", error)


@pytest.mark.parametrize("name", ["logs/crash/f/KeyError/db", "logs/crash/f/db"])
def test_users_may_name_an_alarm_without_its_error(name):
    failure = make_failure("db", "logs", "crash", "f", error="KeyError")
    assert failure.is_named([name]) and not replace(failure, origin="g").is_named([name])
