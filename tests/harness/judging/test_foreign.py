"""Tests that histories of other tools are recognised and judged by the right model, and that invalid ones give a
short message.
"""

import re
import shlex
from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import TESTS, command, printed

from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.harness.common import exits
from sunder.history.formats import catalog
from sunder.history.formats.edn import Keyword, text_of
from sunder.history.history import Malformed

FORMATS = TESTS / "history" / "formats"
PORCUPINE: dict[str, str] = msgspec.json.decode((FORMATS / "porcupine" / "verdicts.json").read_bytes())
GOLDEN = sorted((FORMATS / "golden").iterdir())
CODES = {"valid": exits.VALID, "invalid": exits.INVALID, "unknown": exits.UNKNOWN}


def check(*words: str) -> tuple[int, list[dict[str, Any]], str]:
    """Returns the exit code, the result of each history, and the error messages."""
    code, out, err = command(["check", "--json", *words])
    return code, [msgspec.json.decode(line) for line in out.splitlines()], err


def complaint(*words: str) -> str:
    """Returns why the only history was refused."""
    code, (judged,), _ = check(*words)
    assert (code, judged["verdict"]) == (exits.USAGE, None)
    return judged["error"]


GOLDEN_SET = """
{:process 0 :type :invoke :f :add :value 1}
{:process 0 :type :ok :f :add :value 1}
{:process 0 :type :invoke :f :read :value nil}
{:process 0 :type :ok :f :read :value [1]}
"""


@pytest.mark.parametrize("name", PORCUPINE)
def test_porcupines_samples_get_their_published_verdicts(name: str) -> None:
    code, (judged,), _ = check(str(FORMATS / "porcupine" / name))
    assert judged["verdict"] == PORCUPINE[name]
    assert code == CODES[PORCUPINE[name]]
    assert judged["format"] == ("porcupine-kv" if name.startswith("kv") else "porcupine-etcd")
    assert judged["model"] == ("kv" if name.startswith("kv") else "cas-register")


@pytest.mark.parametrize("file", GOLDEN, ids=lambda f: f.name)
def test_each_golden_history_gets_the_model_and_verdict_that_it_declares(file: Path) -> None:
    said = dict(re.findall(r"^(?:;|//|#) (\w+): ?(.*)$", file.read_text(), re.M))
    code, (judged,), err = check(*shlex.split(said.get("options", "")), str(file))
    assert err == ""
    assert judged["verdict"] == said["verdict"], judged
    assert code == CODES[said["verdict"]]
    assert judged["model"] == said["model"]
    assert judged["format"] == said.get("format", "jepsen-edn")
    assert said.get("message", "") in judged["took"]
    assert said.get("reason", "") in judged["message"]


@pytest.mark.parametrize("odd", ["NaN", "-Infinity", "1e999"])
@pytest.mark.parametrize("array", [True, False])
def test_json_may_contain_numbers_that_only_some_programs_know(
    tmp_path: Path, odd: str, *, array: bool
) -> None:
    answers = [("write", "1"), ("read", "1"), ("read", odd)]
    lines = [
        f'{{"process": 0, "type": "{kind}", "f": "{f}", "value": {value}}}'
        for f, value in answers
        for kind, value in (("invoke", value if f == "write" else "null"), ("ok", value))
    ]
    file = tmp_path / "history.json"
    file.write_text(f"[{','.join(lines)}]" if array else "\n".join(lines))
    code, (judged,), _ = check(str(file))
    assert code == exits.INVALID
    assert "Phantom value" in judged["message"]


@pytest.mark.parametrize(("start", "line_end"), [("\ufeff", "\r\n"), ("", "\r")])
def test_a_comment_ends_with_any_line_end(tmp_path: Path, start: str, line_end: str) -> None:
    lines = [
        "{:type :invoke :f :write :value 1 :process 0} ; first",
        "{:type :ok :f :write :value 1 :process 0}",
    ]
    lines += ["{:type :invoke :f :read :process 0}", "{:type :ok :f :read :value 2 :process 0}"]
    (file := tmp_path / "history.edn").write_bytes((start + line_end.join(lines)).encode())
    assert check(str(file))[0] == exits.INVALID


@pytest.mark.parametrize(
    ("body", "complaint"),
    [
        (
            b"{:type :invoke, :f :read}\n{:type :ok, :f :read, :process 0}\n",
            "line 1: an operation has no :process, but others have one",
        ),
        (
            b"{:type :invoke :f :read}\n{:type :invoke :f :read}\n{:type :ok :f :read :value 1}\n",
            "line 3: several operations were running, and it is unclear which one ended; add :process",
        ),
        (b"{:type :invoke, :process 0}\n", "line 1: an operation has no :f"),
        (
            b"{:type :begin, :f :read, :process 0}\n",
            "line 1: unknown :type 'begin'; it must be one of invoke, ok, fail, info",
        ),
        (b"{:type :invoke, :f :read, :process 0.5}\n", "line 1: a :process must be a number or a name"),
        (
            b"{:type :invoke :f :read :process 0}\n\n{:type :invoke :f :read :process 0}\n",
            "line 3: process 0 invokes :read while its :read (line 1) is still running; use an intact copy",
        ),
        (
            b"{:type :ok :f :read :process 0 :value 1}\n",
            "line 1: process 0 completes :read, which it has not invoked",
        ),
        (
            b"{:type :invoke :f :read :process 0}\n{:type :ok :f :write :process 0 :value 1}\n",
            "line 2: process 0 completes :write, but it invoked :read (line 1)",
        ),
        (
            b"[{:type :invoke :f :read :process 0}\n",
            "line 2: '[' (line 1) is never closed; add the missing bracket",
        ),
        (b"[{:type :invoke :f :read :process 0}]\n7", "line 2: there is text after the end of the history"),
        (b"{:type :invoke :f :cas :process 0 :value 7}", "line 1: a :cas needs [old new]"),
        (b"{:type :invoke :f :read :process 0}\n{:type :ok :f", "line 2: '{' is never closed"),
        (b"{:type :invoke :f :read :process 0}\n\xff\xfe\n", "line 2: this is not valid UTF-8"),
        (
            b'[{"type":"invoke","f":"read","process":0},\n{"type":"ok","f":"read"}]',
            "line 2: an operation has no :process, but others have one",
        ),
        (b'{"type":"invoke","f":"read","process":0}\n{"type":', "line 2: this is not an operation"),
        (b'[{"type":"invoke"' + b"[" * 100_000, "this is not an array of operations"),
        (b"INFO  jepsen.util - 0\t:invoke\t:cas\t[1\n", "line 1: '[' is never closed"),
        (b"0\t:invoke\t:read\tnil\nwhat is this\n", "line 2: this is not an operation"),
        ("{:type :invoke :f :read :process 0}".encode("utf-16"), "line 1: this is not valid UTF-8"),
        (b"; a test\n\x1b[32m{:type :invoke :f :read :process 0}\x1b[0m", "line 2 has the colour codes"),
        (b"{:type :invoke :f :read :process 0}\n\x1b[32m{:type :ok}\x1b[0m", "line 2 has the colour codes"),
        (b"[{:type " + b"[" * 100_000, "more than 200 nested brackets"),
    ],
)
def test_a_damaged_file_is_refused_with_the_line_and_a_remedy(
    tmp_path: Path, body: bytes, complaint: str
) -> None:
    file = tmp_path / "damaged"
    file.write_bytes(body)
    code, (judged,), err = check(str(file))
    assert code == exits.USAGE
    assert judged["verdict"] is None
    assert complaint in judged["error"]
    assert err.count("\n") == 1
    assert str(file) in err


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("register-ok.edn", exits.VALID),
        ("cas-bad.edn", exits.VALID),
        ("register-bad-stale.edn", exits.UNKNOWN),
    ],
)
def test_a_truncated_file_is_judged_only_on_request(tmp_path: Path, name: str, verdict: int) -> None:
    whole = (FORMATS / "golden" / name).read_bytes().rstrip()
    file = tmp_path / "cut.edn"
    file.write_bytes(whole[:-10])
    assert check(str(file))[0] == exits.USAGE
    code, (judged,), _ = check("--partial", str(file))
    assert code == verdict
    assert "its incomplete last line was ignored" in judged["took"]


@pytest.mark.parametrize("before", ["", "INFO  jepsen.util - "])
def test_a_log_that_ends_inside_a_value_is_judged_only_on_request(tmp_path: Path, before: str) -> None:
    read = ("0 :invoke :read nil", "0 :ok :read 45")
    lines = ("0 :invoke :write 45", "0 :ok :write 45", *read, *read)
    file = tmp_path / "history.txt"
    file.write_text("\n".join(before + line for line in lines))
    assert "line 6: the last line may be incomplete" in complaint(str(file))
    code, (judged,), _ = check("--partial", str(file))
    assert code == exits.VALID
    assert "its incomplete last line was ignored" in judged["took"]


@pytest.mark.parametrize("last", ["0 :ok :read nil", "0 :ok :read [4]", "0 :ok :read 45\n"])
def test_a_log_may_end_without_a_line_break(last: str) -> None:
    log = f"0 :invoke :write 45\n0 :ok :write 45\n0 :invoke :read nil\n{last}"
    assert len(catalog.parse_history(log.encode()).history) == 4


@pytest.mark.parametrize(
    "written",
    [
        b'[{"process":0,"type":"invoke","f":"read"}, {"process":0,"type":"ok","f":"read","value":{"a":[1',
        b'\xef\xbb\xbf[{:process 0 :type :invoke :f :read} {:process 0 :type :ok :f :read :value "}',
        b"\xef\xbb\xbf[{:process 0 :type :invoke :f :read}\n{:process 0 :type :ok",
    ],
)
def test_a_truncated_file_keeps_its_complete_operations(tmp_path: Path, written: bytes) -> None:
    file = tmp_path / "cut"
    file.write_bytes(written)
    found = catalog.load_history(file, partial=True)
    assert (len(found.history), "ignored" in found.message) == (1, True)


def test_an_unclosed_vector_is_judged_completely(tmp_path: Path) -> None:
    file = tmp_path / "cut.edn"
    file.write_bytes((FORMATS / "golden" / "cas-bad.edn").read_bytes().rstrip().removesuffix(b"]"))
    code, (judged,), _ = check("--partial", str(file))
    assert code == exits.INVALID
    assert "all its operations were judged" in judged["took"]


@pytest.mark.parametrize(
    ("body", "told"),
    [
        (b"INFO  jepsen.util - 0\t:invoke\t:read\tnil" + b" " * 300_000, "of a register"),
        (
            b"jepsen.util - " * 30_000 + b"\nINFO  jepsen.util - 0\t:invoke\t:read\tnil\n",
            "not a history in a known format",
        ),
        (
            b"{:type :info :f :x :process :nemesis}" + b" ,;\n" * 100_000,
            "without successful client operations",
        ),
        (
            b"{:type :info :f :x :process 0 :value " + b"[1 " * 150 + b"]" * 150 + b"}\n",
            "sunder cannot judge",
        ),
        (
            b"".join(b"{:type :info :f :x :process 0 :k%d 1}\n" % i for i in range(5_000)),
            "sunder cannot judge",
        ),
        (b"{:type :info :f :x :process 0 :value " + b"9" * 300_000, "more than 400 digits"),
        (b'{:type :info :f :x :process 0 :value "' + b"a\\" * 300_000, "a string that is never closed"),
    ],
    ids=["spaces", "repeated", "separators", "nested", "every-map-another-shape", "digits", "open-text"],
)
def test_hostile_files_end_at_once(body: bytes, told: str) -> None:
    try:
        found = catalog.parse_history(body)
        assert told in found.message
    except Malformed as problem:
        assert told in str(problem)


def test_an_error_message_is_one_printable_line_whatever_the_file_contains() -> None:
    body = b'{:type :ok :f :read :process "a\\nb\x1b[31m" :value 1}\n'
    with pytest.raises(Malformed, match=r"process a b\\x1b\[31m completes :read"):
        catalog.parse_history(body)
    found = catalog.parse_history(b"{:type :info :f :a\x1bc :process 0}\n")
    assert r"(:a\x1bc)" in found.message


def test_an_unknown_format_is_refused_in_one_sentence(tmp_path: Path) -> None:
    file = tmp_path / "letter.txt"
    file.write_text("Dear Sir or Madam,\n")
    told = complaint(str(file))
    assert told == f"{file}: this is not a history in a known format; `sunder docs foreign` lists the formats"


def test_a_named_format_is_not_guessed() -> None:
    file = str(FORMATS / "golden" / "register-ok.edn")
    assert check("--format", "jepsen-edn", file)[0] == exits.VALID
    assert "line 1" in complaint("--format", "jepsen-json", file)
    assert "not a history written by sunder" in check("--format", "sunder", file)[1][0]["error"]


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["--format", "jepsen-end"], "unknown format 'jepsen-end': did you mean 'jepsen-edn'?"),
        (["--model", "registr"], "unknown model 'registr': did you mean 'register'?"),
        (["--initial", "1 2"], "--initial takes one value"),
        (["--initial", "["], "--initial takes one value"),
    ],
)
def test_a_mistaken_option_is_one_sentence(words: list[str], complaint: str) -> None:
    out, err = printed(["check", *words, str(GOLDEN[0])], exits.USAGE)
    assert complaint in err
    assert out == ""


def test_a_model_that_does_not_fit_is_refused_with_the_operation() -> None:
    told = complaint("--model", "lock", str(FORMATS / "golden" / "register-ok.edn"))
    assert "line 5: a lock has no operation :write, only acquire, release; choose another model" in told


def test_a_named_model_replaces_the_guessed_one() -> None:
    file = str(FORMATS / "golden" / "set-ok-what-failed-may-be-there.edn")
    assert check(file)[0] == exits.VALID
    code, (judged,), _ = check("--model", "set-full", file)
    assert code == exits.INVALID
    assert judged["model"] == "set-full"
    assert "Failed add is visible" in judged["message"]


@pytest.mark.parametrize(
    ("file", "why"),
    [
        ("bank-ok.edn", "has no initial value"),
        ("set-bad-lost.edn", "--initial cannot name the elements of sets"),
        ("transactions-bad-lost-append.edn", "--initial cannot name the elements of lists"),
    ],
)
def test_an_initial_value_is_refused_for_models_without_one(file: str, why: str) -> None:
    assert why in complaint("--initial", "0", str(FORMATS / "golden" / file))


def test_a_counter_may_begin_with_a_whole_number_only() -> None:
    file = str(FORMATS / "golden" / "counter-ok-begins-with-100.edn")
    _, (judged,), _ = check("--initial", "nil", file)
    assert "a counter begins with a whole number; correct --initial" in judged["error"]
    _, (judged,), _ = check("--initial", "101", file)
    assert "returned 100, but the initial value 101 and all adds acknowledged" in judged["message"]


def test_a_keyword_is_not_recognised_by_its_beginning_alone() -> None:
    first, second = "{:process 0 :type :info :f :read}\n", "{:process:7 1 :process:0 :type :info :f :read}\n"
    with pytest.raises(Malformed, match="line 2: "):
        catalog.parse_history((first + second).encode())
    with pytest.raises(Malformed, match="line 2: "):
        catalog.parse_history((first + first.replace(":process 0", ":process:0")).encode())


def test_a_nil_key_counts_as_no_key(tmp_path: Path) -> None:
    said = ("invoke", "write", "1"), ("ok", "write", "1"), ("invoke", "read", "nil"), ("ok", "read", "1")
    file = tmp_path / "history.edn"
    file.write_bytes(keyed(*said).replace(b"}", b" :key nil}"))
    assert check(str(file))[0] == exits.VALID


def keyed(*values: tuple[str, str, str]) -> bytes:
    return "".join(
        f"{{:process 0 :type :{kind} :f :{f} :value {value}}}\n" for kind, f, value in values
    ).encode()


WROTE_TWO_KEYS = (
    ("invoke", "write", "[1 5]"),
    ("ok", "write", "[1 5]"),
    ("invoke", "write", "[2 6]"),
    ("ok", "write", "nil"),
    ("invoke", "read", "[1 nil]"),
)


@pytest.mark.parametrize("answer", ["[1 5]", "nil"])
def test_a_nil_response_without_a_key_belongs_to_the_requested_key(answer: str) -> None:
    found = catalog.parse_history(
        keyed(*WROTE_TWO_KEYS, ("ok", "read", answer)), catalog.FormatOptions(nil_reads="anything")
    )
    assert {o.key for o in found.history.client} == {1, 2}
    assert check_all(found.history, found.judged_by)[0].valid is not Valid.INVALID


@pytest.mark.parametrize(
    "body",
    [
        keyed(*WROTE_TWO_KEYS, ("ok", "read", "[2 6]")),
        b"{:process 0 :type :invoke :f :read :key 1}\n{:process 0 :type :ok :f :read :key 2}\n",
    ],
)
def test_a_response_for_another_key_is_refused(body: bytes) -> None:
    with pytest.raises(Malformed, match="process 0 asked for key 1 but got an answer for key 2"):
        catalog.parse_history(body)


def test_a_write_may_answer_with_its_value_and_its_version() -> None:
    wrote = ("invoke", "write", "[7 1]"), ("ok", "write", "[1 1]")
    body = keyed(*wrote, ("invoke", "read", "[7 nil]"), ("ok", "read", "[7 1]"))
    assert [op.type for op in catalog.parse_history(body).history.client] == ["ok", "ok"]


def test_the_key_nil_differs_from_the_text_nil() -> None:
    said = [("write", "[nil 5]"), ("write", '["nil" 6]'), ("read", "[nil nil]")]
    body = keyed(*((kind, f, value) for f, value in said for kind in ("invoke", "ok")))
    assert len({o.key for o in catalog.parse_history(body).history.client}) == 2


@pytest.mark.parametrize("final", ["false", "nil"])
def test_counter_reads_marked_as_not_final_are_judged_too(tmp_path: Path, final: str) -> None:
    said = ("invoke", "add", "1"), ("ok", "add", "1"), ("invoke", "read", "nil"), ("ok", "read", "9")
    file = tmp_path / "history.edn"
    file.write_bytes(keyed(*said).replace(b"}", f" :final? {final}}}".encode()))
    code, (judged,), _ = check(str(file))
    assert (code, judged["model"]) == (exits.INVALID, "counter")


@pytest.mark.parametrize(("notation", "verdict"), [("json", exits.INVALID), ("edn", exits.UNKNOWN)])
def test_only_a_counter_of_maelstrom_may_be_wrong_before_the_final_reads(
    tmp_path: Path, notation: str, verdict: int
) -> None:
    file = tmp_path / "history"
    events = [("invoke", "add", -2), ("ok", "add", -2), ("invoke", "read", None), ("ok", "read", 0)]
    maps = [{"process": 0, "type": kind, "f": f, "value": value} for kind, f, value in events]
    lines = [
        msgspec.json.encode(each)
        if notation == "json"
        else text_of({Keyword(name): v for name, v in each.items()}).encode()
        for each in maps
    ]
    file.write_bytes(b"\n".join(lines))
    assert check(str(file))[0] == verdict


@pytest.mark.parametrize("name", ["register-ok.edn", "counter-ok.edn"])
def test_a_byte_order_mark_is_ignored(name: str) -> None:
    body = (FORMATS / "golden" / name).read_bytes()
    assert (
        catalog.parse_history(b"\xef\xbb\xbf" + body).history.events
        == catalog.parse_history(body).history.events
    )
    line = b'{"process":0,"type":"info","f":"read"}\n'
    assert len(catalog.parse_history(b"\xef\xbb\xbf[" + line + b"]").history) == 1


def test_a_reformatted_history_of_sunder_is_recognised(tmp_path: Path) -> None:
    lines = ['{"format": "sunder-history", "version": 1}']
    lines += [
        '{"process": 0, "type": "invoke", "f": "put", "key": "x", "value": 1, "index": 0}',
        '{"process": 0, "type": "ok", "f": "put", "key": "x", "index": 1}',
    ]
    file = tmp_path / "spaced.jsonl"
    for mark in (b"", b"\xef\xbb\xbf"):
        file.write_bytes(mark + "\n".join(lines).encode() + b"\n")
        code, (judged,), err = check(str(file))
        assert (code, err) == (exits.UNKNOWN, "")
        assert judged["format"] == "sunder"


def test_a_maelstrom_folder_stands_for_its_history(tmp_path: Path) -> None:
    (tmp_path / "node-logs").mkdir()
    (tmp_path / "history.edn").write_bytes((FORMATS / "golden" / "cas-ok-two-keys.edn").read_bytes())
    code, (judged,), _ = check(str(tmp_path))
    assert code == exits.VALID
    assert (judged["format"], judged["model"]) == ("maelstrom", "cas-register")


def test_a_maelstrom_counter_without_marked_final_reads_is_not_accused(tmp_path: Path) -> None:
    (tmp_path / "node-logs").mkdir()
    stale = "0\t:invoke\t:add\t5\n0\t:ok\t:add\t5\n1\t:invoke\t:read\tnil\n1\t:ok\t:read\t0\n"
    (tmp_path / "history.txt").write_text(stale)
    code, (judged,), _ = check(str(tmp_path))
    assert (code, judged["message"]) == (exits.UNKNOWN, "unknown: counter: no final read succeeded")


def test_every_history_in_a_folder_is_judged_once(tmp_path: Path) -> None:
    good = (FORMATS / "golden" / "register-ok.edn").read_bytes()
    bad = (FORMATS / "golden" / "cas-bad.edn").read_bytes()
    run = tmp_path / "store" / "etcd" / "20261218T120000"
    (run / "independent" / "7").mkdir(parents=True)
    (run.parent / "latest").symlink_to(run)
    (run / "history.edn").write_bytes(good)
    (run / "history.txt").write_text("0\t:invoke\t:read\tnil\n")
    (run / "independent" / "7" / "history.edn").write_bytes(good)
    (tmp_path / "store" / "sample.of.another.name").write_bytes(bad)
    (tmp_path / "store" / "LICENSE").write_text("Do as you like.\n")
    code, judged, err = check(str(tmp_path / "store"))
    assert [(j["path"], j["verdict"]) for j in judged] == [
        (str(tmp_path / "store" / "sample.of.another.name"), "invalid"),
        (str(run), "valid"),
    ]
    assert code == exits.INVALID
    assert "skipped 1 file that contains no history" in err


def test_a_run_that_ended_before_its_first_operation_is_not_green(tmp_path: Path) -> None:
    for run, content in (("1", GOLDEN_SET), ("2", "")):
        (tmp_path / run).mkdir()
        (tmp_path / run / "jepsen.log").write_text("INFO jepsen.core Test version abc\n")
        if content:
            (tmp_path / run / "history.edn").write_text(content)
    (tmp_path / "plots").mkdir()
    for folder in ("1", "plots"):
        (tmp_path / folder / ".DS_Store").write_text("x")
    out = printed(["check", str(tmp_path)], exits.UNKNOWN).out
    assert out.count("UNKNOWN") == 1
    assert "UNKNOWN  the test ended before its first operation" in out
    assert "VALID  all checks passed (set_full)" in out


def test_a_folder_without_any_history_is_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "letter.txt").write_text("Dear Sir or Madam,\n")
    assert "holds no history.jsonl" in complaint(str(tmp_path))


def test_a_history_without_its_header_is_reported_as_damaged(tmp_path: Path) -> None:
    (tmp_path / "settings.json").write_text("{}")
    (tmp_path / "history.jsonl").write_text('{"process":0,"type":"invoke","f":"get","key":"k1"}\n')
    assert "not a history written by sunder" in complaint(str(tmp_path))
