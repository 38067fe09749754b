"""Errors in the logs of nodes are found and recorded in the history."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from other_process import run_one

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.core.logs import alarms
from sunder.harness.core.logs.assertions import read_assertions
from sunder.harness.core.spec.declared_lines import Declared
from sunder.harness.core.spec.running_world import Output, Written
from sunder.history.alarms import Exit, Match

SIMULATED = """\
+0.000100 serving: start 1, 0 keys, 0 hints, 0 bytes of torn tail cut, 0 damaged records skipped
+1.500000 task handoff-n2 failed:
Traceback (most recent call last):
  File "/somewhere/else/store/hints.py", line 200, in _drain
    self._pending[target]
    ~~~~~~~~~~~~~^^^^^^^^
KeyError: 'n2'
+2.000000 ends itself: the log is broken: cannot fsync: Input/output error
+3.000000 serving: start 2, 7 keys, 0 hints, 0 bytes of torn tail cut, 3 damaged records skipped
"""

REAL = """\
2026-01-02T03:04:05.000Z n1 listening: clients on 0.0.0.0:80, peers on 0.0.0.0:81
2026-01-02T03:04:06.500Z n1 bug in answering GET /kv/a: Traceback (most recent call last):
  File "/opt/store/api.py", line 3, in handle
    raise Wrong
store.api.Wrong: <Node at 0x7f00aa12>

The above exception was the direct cause of the following exception:

Traceback (most recent call last):
  File "/opt/store/api.py", line 9, in answer
    assert held, key
AssertionError: b'a'
2026-01-02T03:04:07.000Z n1 connected to n2 at 10.0.0.2:81
"""


SAMPLES = Path(__file__).parent / "alarms"
"""What small programs with one bug each have printed."""

FOUND = {
    "c-address": ("sanitizer", "read_entry, main"),
    "c-assert": ("assertion", "main"),
    "c-leak": ("sanitizer", "main"),
    "c-thread": ("race", "bump, main"),
    "c-undefined": ("sanitizer", "a.c:8"),
    "cpp-terminate": ("crash", ""),
    "go-fatal": ("crash", "main.main.func1, main.main"),
    "go-grpc": ("recovered", "main.(*Log).At, main.(*Log).Apply"),
    "go-http": ("recovered", "main.(*Log).At, main.(*Log).Apply"),
    "go-nil": ("crash", "main.(*Log).At, main.(*Log).Apply"),
    "go-panic": ("crash", "main.(*Log).At, main.(*Log).Apply"),
    "go-race": ("race", "main.main, main.main.func4"),
    "java-thread": ("thread", "A.apply"),
    "node-assert": ("assertion", "apply, Object.<anonymous>"),
    "python-special-method": ("thread", "__setitem__, main"),
    "python-thread": ("thread", "apply"),
    "rust-backtrace": ("thread", "a.rs:1"),
    "rust-thread": ("thread", "a.rs:1"),
}

WRAPPERS: dict[str, Callable[[str], str]] = {
    "plain": str,
    "time": lambda line: f"2026-01-02T03:04:05.123Z {line}",
    "compose": lambda line: f"db-1  | {line}",
    "syslog": lambda line: f"Jan  2 03:04:05 host db[71]: {line}",
    "json": lambda line: json.dumps({"log": f"{line}\n", "stream": "stderr"}),
}

HARMLESS = """\
2026-01-02 03:04:05,000 [myid:1] - WARN  Exception when following the leader
java.net.SocketException: Connection reset
\tat java.base/sun.nio.ch.NioSocketImpl.implRead(NioSocketImpl.java:328)
\tat org.example.Follower.follow(Follower.java:125)
JVM arguments: [-XX:+HeapDumpOnOutOfMemoryError, -XX:OnOutOfMemoryError=kill -9 %p, -ea]
Exception occurred during processing of request from ('10.0.0.1', 4000)
Traceback (most recent call last):
  File "/usr/lib/python3.11/socketserver.py", line 834, in write
    self._sock.sendall(b)
BrokenPipeError: [Errno 32] Broken pipe
Exception in thread Thread-9 (serve):
Traceback (most recent call last):
  File "/src/server.py", line 8, in serve
ConnectionResetError: [Errno 104] Connection reset by peer
{"level":"error","msg":"lost the leader","stacktrace":"main.follow\\n\\t/src/main.go:3"}
{"level":"info","msg":"stored","value":"panic: assertion failed"}
FATAL:  terminating connection due to administrator command
LOG:  server process (PID 71) was terminated by signal 9: Killed
fatal error: the peer has closed the connection
health check failed: type assertion failed for the option panic_on_error
write error: No space left on device
self test: assertion failed count=0
INFO checked that no assertion failed
INFO will retry on java.lang.OutOfMemoryError
WARN the peer n3 reported: java.lang.OutOfMemoryError: Java heap space
{"level":"FATAL","error_severity":"FATAL","message":"the database system is starting up"}
Aborted connection 7 to db: 'test'
"""


def scan(text: str, *, strict: bool = False) -> list[Match]:
    return alarms.scan(Output(text), strict=strict).matches


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("name", FOUND)
def test_a_report_is_one_alarm_with_the_frames_of_the_program(name: str, wrapper: str) -> None:
    lines = ["serving", *(SAMPLES / f"{name}.txt").read_text().splitlines(), "serving"]
    found = scan("\n".join(map(WRAPPERS[wrapper], lines)))
    assert [(each.kind, each.origin) for each in found] == [FOUND[name]]


@pytest.mark.parametrize("wrapper", ["plain", "time", "compose"])
def test_what_healthy_databases_log_under_faults_is_no_alarm(wrapper: str) -> None:
    found = scan("\n".join(map(WRAPPERS[wrapper], HARMLESS.splitlines())))
    assert [(each.line, each.kind) for each in found] == [
        (2, "exception"),
        (7, "exception"),
        (11, "exception"),
    ]


def traceback(above: str, function: str, error: str, file: str = "server.py") -> str:
    return f'{above}\nTraceback (most recent call last):\n  File "{file}", line 3, in {function}\n{error}\n'


WORKER = "/usr/lib/python3.11/multiprocessing/process.py"
TASK = "Task exception was never retrieved\nfuture: <Task finished>"


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (traceback("ERROR:root:rejected a request", "parse", "AssertionError: no key"), "exception"),
        (traceback("ERROR:root:unhandled error", "serve", "AssertionError: no key"), "assertion"),
        (traceback("serving", "<module>", "AssertionError"), "assertion"),
        (traceback("Process compactor:", "_bootstrap", "KeyError: 1", WORKER), "thread"),
        (traceback("Process compactor:", "_bootstrap", "EOFError", WORKER), "exception"),
        (traceback(TASK, "replicate", "KeyError: 1"), "thread"),
        (traceback(TASK, "replicate", "ConnectionRefusedError: [Errno 111]"), "exception"),
        ("free(): double free detected in tcache 2\nAborted", "crash"),
        ("run.sh: line 4:    17 Aborted                 (core dumped) ./db", "crash"),
        ("2026-01-02 03:04:05,000 INFO exited: db (terminated by SIGABRT; not expected)", "crash"),
        ("INFO db: assertion failed: size > 0", "assertion"),
        ("ERROR compaction failed: java.lang.OutOfMemoryError: Java heap space", "exception"),
        (
            "java.lang.OutOfMemoryError: Java heap space\n\tat org.example.Cache.grow(Cache.java:7)",
            "exception",
        ),
        ('Exception in thread "main" java.lang.OutOfMemoryError: Java heap space', "thread"),
        ("Terminating due to java.lang.OutOfMemoryError: Java heap space", "crash"),
    ],
)
def test_an_error_is_an_alarm_only_if_the_program_did_not_handle_it(text: str, kind: str) -> None:
    assert [each.kind for each in scan(text)] == [kind]


@pytest.mark.parametrize(
    ("function", "error", "written_ns", "kind"),
    [
        ("<module>", "RuntimeError: no flush", 6, "uncaught"),
        ("<module>", "RuntimeError: no flush", 2, "exception"),
        ("<module>", "KeyboardInterrupt", 6, "exception"),
        ("close", "RuntimeError: no flush", 6, "exception"),
    ],
)
def test_an_exception_that_ends_a_process_during_sigterm_is_recorded(
    function: str, error: str, written_ns: int, kind: str
) -> None:
    ended = Exit(node="n1", how="exit status 1", running_ns=5, at_ns=7, cause="sunder sent SIGTERM")
    output = Output(traceback("stopping", function, error), [Written(0, written_ns, written_ns)])
    assert [each.kind for each in alarms.scan(output, exits=[ended]).matches] == [kind]


@pytest.mark.parametrize("gap", ["", " "])
@pytest.mark.parametrize(
    ("level", "later", "is_cause"), [("ERROR", 1, True), ("WARN", 1, False), ("ERROR", 5, False)]
)
def test_an_exit_of_java_is_named_after_the_root_cause_of_its_last_error(
    gap: str, level: str, later: int, is_cause: bool
) -> None:
    log = (
        f"[main] {level} db.Main - giving up\njava.lang.RuntimeException: cannot run\n\tat db.Main.run{gap}(Main.java:3)\n"
        f"Caused by: java.io.IOException: bad header\n\tat db.Log.open{gap}(Log.java:7)\n"
        + f"\tat db.Main.load{gap}(Main.java:9)\n" * 12
        + "[main] INFO db.Main - closing\n" * later
        + "[main] ERROR db.Main - Exiting with code 1\n"
    )
    ended = Exit(node="n1", how="exit status 1", running_ns=5, at_ns=7)
    last = alarms.scan(Output(log), exits=[ended]).matches[-1]
    assert last.text.endswith("IOException: bad header" if is_cause else "Exiting with code 1")
    assert (last.origin == "Log.open, Main.load") is is_cause


@pytest.mark.parametrize("remark", ["", " [recovered]", " [recovered, repanicked]"])
def test_a_panic_that_a_logger_announces_is_one_alarm(remark: str) -> None:
    trace = "go.uber.org/zap.(*Logger).Panic\n\t/zap/logger.go:2\na.io/db/ring.Own\n\t/db/ring.go:7"
    announced = json.dumps({"level": "panic", "msg": "no such member", "stacktrace": trace})
    [found] = scan(
        f"{announced}\npanic: no such member{remark}\n\ngoroutine 1 [running]:\nmain.f()\n\t/db/f.go:1 +0x1"
    )
    assert (found.kind, found.text, found.where) == ("crash", "no such member", "ring.go:7 in ring.Own")


def test_the_signal_after_a_failed_assertion_is_no_second_alarm() -> None:
    text = "InnoDB: Failing assertion: size > 0\n" + "a hint\n" * 10 + "[ERROR] mysqld got signal 6\n"
    assert [each.kind for each in scan(text)] == ["assertion"]


def test_in_the_log_of_the_store_every_traceback_and_disk_error_is_an_alarm() -> None:
    assert [(each.line, each.kind, each.at_ns, each.where) for each in scan(SIMULATED, strict=True)] == [
        (3, "traceback", 1_500_000_000, "hints.py:200 in _drain"),
        (8, "disk", 2_000_000_000, ""),
        (9, "disk", 3_000_000_000, ""),
    ]


def test_only_the_last_of_several_chained_exceptions_is_reported() -> None:
    [found] = scan(REAL)
    assert (found.line, found.kind, found.text) == (2, "assertion", "AssertionError: b'a'")
    assert found.where == "api.py:9 in answer"


def test_an_incomplete_traceback_ends_at_the_next_start() -> None:
    text = "+1.0 bug: Traceback (most recent call last):\n+2.0 serving: start 2\n+3.0 bug: AssertionError\n"
    assert [(each.line, each.kind) for each in scan(text, strict=True)] == [
        (1, "traceback"),
        (3, "assertion"),
    ]


def test_only_the_first_alarms_of_each_kind_are_kept() -> None:
    found = alarms.scan(Output("panic: again\n" * (alarms.MATCHES_MAX + 3) + "WARNING: DATA RACE\n"))
    assert [each.kind for each in found.matches] == ["crash"] * alarms.MATCHES_MAX + ["race"]
    assert found.left_out == 3


def test_a_line_gets_the_time_of_the_harness_if_the_clock_of_its_node_is_wrong() -> None:
    output = Output(
        "1970-01-01T00:00:05Z panic: a\n1970-01-01T00:00:01Z panic: b", [Written(0, 4 * 10**9, 6 * 10**9)]
    )
    assert [each.at_ns for each in alarms.scan(output, began_ns=0).matches] == [5 * 10**9, 6 * 10**9]


def test_the_antithesis_sdk_raises_an_alarm_only_for_assertions_that_were_hit_and_failed() -> None:
    def line(message: str, kind: str, **fields: bool) -> tuple[str, int, int]:
        said = {"message": message, "assert_type": kind, "hit": True, "condition": False, **fields}
        return json.dumps({"antithesis_assert": said}), 1, 2

    found = read_assertions(
        [
            ('{"antithesis_sdk": {}}', 1, 2),
            line("declared", "always", hit=False),
            line("holds", "always", condition=True),
            line("broken", "always"),
            line("not reached", "reachability", hit=False, must_hit=False),
            line("unreachable", "reachability", must_hit=False),
            line("reachable", "reachability", condition=True),
            line("rare", "sometimes"),
            line("common", "sometimes", condition=True),
            line("common", "sometimes"),
        ]
    )
    assert [each.text for each in found.failed] == ["not true: broken", "reached: unreachable"]
    assert found.sometimes == {"reachable": True, "rare": False, "common": True}
    assert found.always == {"declared": False, "holds": True, "broken": True}


def test_an_assertion_counts_although_its_location_has_a_null() -> None:
    place = {"file": "check.py", "function": None, "class": None, "begin_line": 2}
    said = {"message": "kept", "assert_type": "always", "hit": True, "condition": False, "location": place}
    [failed] = read_assertions([(json.dumps({"antithesis_assert": said}), 1, 2)]).failed
    assert failed.where == "check.py:2"


@pytest.mark.slow
def test_a_bug_that_only_the_log_shows_is_found() -> None:
    result = run_one(resolve({"planted_bug": "count-what-is-gone", "preset": "handoff-only", "seed": 1}))
    assert [f.split("/")[:2] for f in result.fingerprints] == [["logs", "traceback"]]


ERLANG = Path(__file__).parents[3] / "cases" / "inputs" / "erlang-process-dies"


@pytest.mark.parametrize(
    "wrap", [*WRAPPERS.values(), lambda line: f"2026-01-02 03:04:05.123456+00:00 [error] <0.79.0> {line}"]
)
def test_both_reports_of_erlang_are_one_alarm(wrap: Callable[[str], str]) -> None:
    alarm, healthy = (
        scan("\n".join(map(wrap, (ERLANG / f"{name}.txt").read_text().splitlines())))
        for name in ("alarm", "healthy")
    )
    assert [(each.kind, each.origin) for each in alarm] == [("thread", "shelf:commit, shelf:handle_cast")]
    assert [each.kind for each in healthy] == ["exception"]


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("Error in process <0.8.0> with exit value:\n{{badmatch,7},[{a,b,0,[]}]}", "thread"),
        ("Error in process <0.8.0> with exit value:\n{{badmatch,{error,closed}},[{a,b,0,[]}]}", "exception"),
        ("** Reason for termination = error:function_clause\n** Callback modules = [ra]", "thread"),
        ("** Reason for termination ==\n** {function_clause,[{a,b,[nodedown],[]}]}", "thread"),
        ("    exception exit: {timeout,{gen_server,call,[a,badarg]}}", "exception"),
        ("[error] GenServer Shelf terminating\n** (KeyError) key :a not found", "thread"),
        ('{"level":"ERROR","fields":{"message":"A panic occurred","panic.payload":"no term"}}', "recovered"),
        ('{"level":"error","msg":"handler failed","panic":"no term"}', "recovered"),
        ('{"severity":"PANIC","message":"no term"}', "crash"),
        ('2026-01-02T03:04:05.000Z\tDPANIC\tno term\t{"error": "none"}', "crash"),
        ("2026-01-02T03:04:05Z ERROR db: panicked at src/log.rs:7:9: no term", "thread"),
        ("2026-01-02T03:04:05Z ERROR raft: panic: no term", "recovered"),
        ("2026-01-02T03:04:05Z [ERROR] panic: no term", "crash"),
        ("E0102 03:04:05.000000 1 runtime.go:79] Observed a panic: no term", "recovered"),
        ('[2026/01/02 03:04:05.000 +00:00] [FATAL] [lib.rs:4] ["no term"] [backtrace="0: a"]', "crash"),
        ("state " * 300 + "assertion failed: size > 0", "assertion"),
        ("Boom\n   at Db.Apply() in /src/Db.cs:line 7\n   at Db.Run() in /src/Db.cs:line 9", "stack"),
        ('{"level":"fatal","msg":"Task compactor failed, terminating"}', "crash"),
        ("panic: Task 7 lost its log, terminating", "crash"),
        ('Exception in thread "w" a.B: Process 3 exited with reason: bad', "thread"),
        ('{"level":"fatal","msg":"no term","fields":{"level":3}}', "crash"),
        ('WARN query failed {"severity":"FATAL","message":"the system is starting up"}', ""),
        ('{"level":"warn","msg":"options","panic":"false"}', ""),
        ('{"level":"info","msg":"options","panic":false}', ""),
        ('{"level":"info","msg":"options","panic":"abort"}', ""),
        ("INFO a.go:7 ready\nINFO a.go:8 leading\nINFO a.go:9 no panic occurred", ""),
    ],
)
def test_a_death_or_a_panic_is_found_behind_a_logger(text: str, kind: str) -> None:
    assert " ".join(each.kind for each in scan(text)) == kind


@pytest.mark.parametrize("other", ["assertion failed: cache", "Segmentation fault", "lost page"])
def test_a_known_line_hides_no_alarm_that_follows_it(other: str) -> None:
    text = "assertion failed: cache is warm\n" * (alarms.MATCHES_MAX + 1) + other
    found = alarms.scan(Output(text), declared=Declared(["lost"], ["cache is warm"]))
    assert ([each.text for each in found.matches if each.is_alarm], found.left_out) == ([other], 0)


@pytest.mark.parametrize(
    ("pattern", "problem"),
    [
        ("panic", "unrelated alarms"),
        (".*", "every log line"),
        ("f(", "no regular expression"),
        (r"\d", "unrelated alarms"),
        ("(.*)*~|Segmentation", "unrelated alarms"),
        ("a{9999}", "no regular expression"),
    ],
)
def test_a_known_line_must_name_one_line(pattern: str, problem: str) -> None:
    with pytest.raises(UsageError, match=problem):
        resolve(file={"known_lines": [pattern]})


@pytest.mark.parametrize(
    "line",
    [
        '{"antithesis_assert": {"hit": tr',
        '{"antithesis_assert": {"assert_type": "always"}}',
        '{"antithesis_assert": {"assert_type": "always", "hit": true, "condition": null}}',
        '{"assert_type": "always", "hit": true, "condition": false}',
    ],
)
def test_an_assertion_that_cannot_be_read_is_a_problem(line: str) -> None:
    [problem] = read_assertions([(line, 1, 2), ("", 1, 2)]).problems
    assert line in problem


@pytest.mark.parametrize(
    ("panic", "further"), [("cannot commit", []), ("cannot save", []), ("nil map", ["panic: nil map"])]
)
def test_threads_that_fail_at_once_each_keep_their_reason(panic: str, further: list[str]) -> None:
    fields = {"level": "panic", "error": "no space", "stacktrace": "main.f\n\t/src/main.go:3"}
    lines = [json.dumps({"msg": text, **fields}) for text in ("cannot commit", "cannot save")]
    lines += [f"panic: {panic}", "", "goroutine 7 [running]:", "main.f()", "\t/src/main.go:3 +0x1d"]
    found = [each.text for each in scan("\n".join(lines))]
    assert found == ["cannot commit: no space", "cannot save: no space", *further]


@pytest.mark.parametrize(("panic", "further"), [("cannot save", []), ("nil map", ["job failed: nil map"])])
def test_a_panic_that_is_logged_again_is_one_alarm(panic: str, further: list[str]) -> None:
    fields = {"level": "panic", "stacktrace": "main.f\n\t/src/main.go:3"}
    logged = [{"msg": "cannot save", "error": "no space"}, {"msg": "job failed", "panic": panic}]
    lines = [json.dumps(each | fields) for each in logged]
    lines += [f"panic: {panic} [recovered]", "\tpanic: job failed", "", "goroutine 7 [running]:", "main.f()"]
    found = [each.text for each in scan("\n".join([*lines, "\t/src/main.go:3 +0x1d"]))]
    assert found == ["cannot save: no space", *further]


def test_two_exits_within_a_second_each_keep_their_last_words() -> None:
    """In simulated time, these words have the time of the exit."""
    log = Output(
        "disk full\nready\ndisk full\nready", [Written(line, line + 1, line + 1) for line in range(4)]
    )
    exits = [Exit(node="n1", how="exit status 1", running_ns=ns - 1, at_ns=ns) for ns in (1, 3)]
    found = alarms.scan(log, expected=["full"], exits=exits).matches
    assert {(each.kind, each.line) for each in found} == {
        ("expected", 1),
        ("last", 1),
        ("expected", 3),
        ("last", 3),
    }
