"""The workload `api`: any operations are judged against serial runs on the same database, or against a reference."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import printed, python, refused

import sunder
from sunder.harness.config.registry import DATABASES
from sunder.harness.results.report.page import render
from sunder.history.op import Header
from sunder.history.text import parse

DATABASE = '''
import asyncio, enum, itertools, json

from hypothesis import strategies as st

import sunder


class Server:
    """All nodes share one table. Like many databases, it makes up revisions, ids and times."""

    def __init__(self, database, runtime, node):
        self.db, self.clock, self.node, self.ids = database, runtime.clock, int(node[1:]), 0
        self.sleep = runtime.sleep
        self.db.term += 1
        if self.db.defect in ("forgets", "hides"):
            self.db.table.clear()

    async def start(self): ...

    async def http(self, request):
        db, (method, key, value, expected) = self.db, json.loads(request.partition(b"\\r\\n\\r\\n")[2])
        old = db.table.get(key, {"value": None, "revision": 0})
        if db.defect == "races" and method == "swap":
            await self.sleep(5_000_000)
        answer = dict(old)
        if method == "swap" and expected not in (None, old["revision"]):
            answer = {"error": "changed" if db.edition < 2 else "conflict"}
        elif method in ("put", "swap") and db.defect != "ignores":
            db.revision += 1
            # The bug gives a put the revision of one that has just happened.
            is_shared = db.defect == "shares" and old.get("node", self.node) != self.node
            db.table[key] = {"value": value, "revision": old["revision"] if is_shared else db.revision, "node": self.node}
            answer = {"revision": db.table[key]["revision"], "previous": old["value"]}
        answer.pop("node", None)
        if method == "get" and db.defect == "random":
            answer["value"] = [old["value"]] * (self.ids % 5)
        self.ids += 1
        answer |= {"id": (7 - self.node) * 10**6 + self.ids, "term": db.term, "second": self.clock.mono_ns() // 10**9 + 1}
        answer["latest"] = db.revision + 1
        if db.edition == 2 and method == "get":
            del answer["term"]
        return b"HTTP/1.1 200 OK\\r\\n\\r\\n" + json.dumps(answer).encode()


READS = itertools.count()


class Color(enum.Enum):
    RED = "red"


class Client(sunder.Client):
    timeout_seconds = 0
    defect = "none"
    accepted = {
        "*.revision has the rule rank": "all keys share a counter",
        "*.id has the rule equality": "each node has its own ids",
        "*.latest has the rule sign": "other writers raise it",
        "*.term has the rule sign": "restarts raise it",
        "*.second has the rule sign": "it is a time",
        "get fails: try again": "it may be busy",
    }

    async def open(self, node): ...

    @sunder.operation
    async def put(self, key, value):
        return await self.ask("put", key, value)

    @sunder.operation(revision=sunder.earlier("revision", of="put"))
    async def swap(self, key, value, revision=None):
        return await self.ask("swap", key, value, revision)

    @sunder.operation(reads=True, word=st.from_regex("x[a-c]", fullmatch=True))
    async def get(self, key, word, color: Color, size: int, blob: bytes, pair: tuple[Color | None, set[bool]]):
        assert isinstance(pair, tuple) and pair[0] in (Color.RED, None) and isinstance(pair[1], set)
        assert word[0] == "x" and color is Color.RED and isinstance(size, int) and isinstance(blob, bytes)
        return await self.ask("get", key)

    async def ask(self, method, key, value=None, expected=None):
        if self.defect == "refuses":
            raise sunder.Definite("no permission")
        if self.defect == "busy" and method == "get" and next(READS) % 29 == 0:
            raise sunder.Definite("try again")
        if self.defect == "throws" and value == "v3":
            raise RuntimeError("internal error")
        body = json.dumps([method, key, value, expected])
        request = f"POST / HTTP/1.1\\r\\nContent-Length: {len(body)}\\r\\n\\r\\n{body}"
        answer = json.loads((await self.transport.request(request.encode(), 300_000_000)).partition(b"\\r\\n\\r\\n")[2])
        if self.defect == "hides" and method == "get" and answer["value"] is None:
            raise sunder.Definite("not found")
        return answer["second"] if self.defect == "masked" else answer


class Table(sunder.Database, sunder.Simulated):
    replication = sunder.Replication(read_every_node=False)
    checks = sunder.Checks(waived={"formation": "all nodes share one table"})
    term = revision = 0
    defect = sunder.option("what is wrong", *"none races shares forgets ignores random refuses masked busy throws hides".split())
    edition = sunder.option("the release", 1)

    def simulate(self, node, nodes, runtime):
        vars(self).setdefault("table", {})
        return Server(self, runtime, node)
'''

SMALL = {
    "workload": "api",
    "world": "sim",
    "nodes": 3,
    "time": "2s",
    "rate": 50,
    "nemesis": "none",
    "seed": 1,
}
KILL = [{"at": "1s", "fault": "kill", "nodes": "n2", "for": "500ms"}]
WEAK = {"isolation": "read-committed", "guaranteed_isolation": "strict-serializable"}


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("api") / "table_database.py"
    path.write_text(DATABASE)
    return path


@pytest.fixture
def run(file: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    monkeypatch.setenv("SUNDER_PLUGINS", "")
    usual = {name: each for name, each in SMALL.items() if name != "nemesis"} | {"client": str(file)}

    def run_table(defect: str = "none", **more: Any) -> sunder.Result:
        return sunder.run(**usual | ({} if "faults" in more else SMALL) | more, options={"defect": defect})

    return run_table


def verdict_of(result: sunder.Result) -> sunder.Verdict:
    return next(each for each in result.checks if each.checker == "api")


def list_arguments(result: sunder.Result, name: str) -> list[Any]:
    cases = [op.invoke.value for op in result.history.client if op.f == "case"]
    calls = [call for case in cases for part in case.values() for call in part]
    return [call["arguments"][name] for call in calls if name in call["arguments"]]


@pytest.mark.nightly
def test_a_correct_database_is_valid_although_its_answers_vary(run: Any) -> None:
    result = run(faults=KILL, time="3s")
    assert result.verdict == "valid", result.message
    varying = verdict_of(result).evidence["varying"]
    assert [varying[f"put.{each}"] for each in ("revision", "id", "term")] == ["rank", "equality", "sign"]
    assert "term" in verdict_of(result).not_judged


@pytest.mark.slow
def test_every_pair_runs_at_once_and_the_report_has_their_table(run: Any, tmp_path: Path) -> None:
    result = run(runs=tmp_path, time="1s")
    assert result.verdict == "valid", result.message
    pairs = verdict_of(result).evidence["pairs"]
    assert [pair for *pair, count in pairs if count] == [
        ["get", "put"], ["get", "swap"], ["put", "put"], ["put", "swap"], ["swap", "swap"],
    ]  # fmt: skip
    page = (result.folder / "report.html").read_text()
    assert 'title="swap beside put"' in page and "put.revision" in page
    assert {*list_arguments(result, "word")} == {"xa", "xb", "xc"}
    assert {0, -1, 2**63 - 1} <= {*list_arguments(result, "size")}
    assert {each["$earlier"] for each in list_arguments(result, "revision")} == {"revision"}
    assert '"error": "changed"' in json.dumps([op.value for op in result.history.client]), "no old revision"


@pytest.mark.slow
def test_a_run_that_is_too_short_for_all_pairs_is_unknown(run: Any) -> None:
    assert "pairs of operations never ran at once" in run(time="60ms").message


@pytest.mark.nightly
def test_answers_that_no_serial_order_gives_are_invalid_also_without_the_database(run: Any) -> None:
    result = run("shares")
    assert result.verdict == "invalid"
    assert result.anomalies[0].table[0][-1] == "answer in the nearest serial order"
    assert sunder.check(result.history).anomalies == result.anomalies


@pytest.mark.nightly
def test_a_read_that_changes_after_a_restart_is_invalid(run: Any) -> None:
    result = run("forgets", faults=KILL)
    changed = next(each for each in result.anomalies if each.kind == "changed")
    assert changed.table[-1][0] == "at the end"


@pytest.mark.nightly
def test_a_read_that_is_refused_after_a_restart_is_not_valid(run: Any) -> None:
    result = run("hides", faults=KILL)
    assert result.verdict != "valid" and "not found" in str(result.obligations)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("defect", "reason"),
    [
        ("refuses", "no write changed what any read returned"),
        ("ignores", "no write changed what any read returned"),
        ("masked", "cannot be compared"),
        ("random", "in one serial run, and"),
    ],
)
def test_a_database_that_agrees_with_itself_in_vain_is_not_valid(run: Any, defect: str, reason: str) -> None:
    result = run(defect, time="400ms")
    assert result.verdict == "unknown"
    assert any(reason in each.text for each in result.obligations if each.status == "open")


@pytest.mark.slow
def test_a_dead_database_is_not_valid(run: Any) -> None:
    assert run(faults=[{"at": "0s", "fault": "kill", "nodes": "all"}], time="600ms").verdict == "unknown"


@pytest.mark.nightly
def test_a_failure_is_shrunk_to_two_calls_and_becomes_a_test(run: Any, tmp_path: Path) -> None:
    result, test = run("races", runs=tmp_path), tmp_path / "test_race.py"
    out = printed(["shrink", str(result.folder), "--runs", str(tmp_path), "--emit", str(test)], code=0).out
    assert "SHRUNK" in out and "nearest serial order" in " ".join(out.split())
    namespace: dict[str, Any] = {}
    exec(test.read_text(), namespace)
    [case] = [op["value"] for op in namespace["SCHEDULE"]["ops"]]
    assert len(case["burst"]) == 2 and sum(map(len, case.values())) <= 3
    with pytest.raises(AssertionError, match="No serial order"):
        next(each for name, each in namespace.items() if name.startswith("test_"))()


@pytest.mark.nightly
def test_a_recorded_case_can_call_only_marked_methods(run: Any) -> None:
    schedule = msgspec.json.decode(msgspec.json.encode(run(time="100ms").schedule))
    schedule["ops"][0]["value"]["burst"][0]["method"] = "ask"
    with pytest.raises(sunder.UsageError, match="no operation `ask`"):
        sunder.replay(schedule)
    schedule["ops"][0]["value"]["reference"] = [{"answers": {"99": {}}}]
    with pytest.raises(sunder.UsageError, match="a call that its case does not have"):
        sunder.replay(schedule)
    schedule["ops"][0] |= {"f": "reread", "value": None}
    assert "has not run" in str([op.complete for op in sunder.replay(schedule).history.client])


@pytest.mark.slow
def test_a_single_client_may_read_a_revision_that_later_cases_have_raised(run: Any) -> None:
    result = run(concurrency=1, time="400ms")
    assert result.verdict == "valid", result.message


@pytest.mark.slow
def test_a_rare_refusal_in_a_serial_run_specifies_nothing(run: Any) -> None:
    result = run("busy", time="600ms")
    assert result.verdict == "valid", result.message


@pytest.mark.slow
def test_a_call_that_never_gets_an_answer_does_not_keep_other_cases_from_being_judged(run: Any) -> None:
    result = run("throws", time="600ms")
    unmet = {each.name: each.text for each in result.obligations if each.status != "met"}
    assert "api" not in unmet and "internal error" in unmet["exceptions"], result.message


# A reference


@pytest.mark.nightly
def test_differences_from_a_reference_are_grouped_into_kinds_that_a_file_accepts(
    file: Path, tmp_path: Path
) -> None:
    words = ["-m", "sunder", "diff", "--client", file, "--nodes", "1", "--cases", "60", "--seed", "1"]
    words += ["--option", "edition=2", "--reference-option", "edition=1"]
    first = python(*words, at=tmp_path)
    assert first.returncode == 1, first.stdout + first.stderr
    kinds = (tmp_path / "runs/latest/differences.yaml").read_text().splitlines()
    assert [line.partition(": seen")[0].strip("'") for line in kinds] == [
        "get.term is missing",
        "swap fails: conflict",
    ]
    assert sunder.check(tmp_path / "runs/latest").verdict == "invalid"
    for accepted, code in ((kinds[:1], 1), (kinds, 0)):
        (tmp_path / "accepted.yaml").write_text("\n".join(accepted))
        assert python(*words, "--accept", "accepted.yaml", at=tmp_path).returncode == code


def report_comparison(own: str, other: str) -> str:
    """Returns the report of one read, whose long answers end with these texts."""
    mine, theirs = ({"0": {"value": {"pad": "p" * 200, "text": "x" * 200 + end}}} for end in (own, other))
    case = {"reads": [{"method": "get"}], "reference": [{"answers": theirs}]}
    values = case, mine, {"case": case, "runs": [{"answers": mine}]}
    text = "0 invoke case {} key=c0\n0 ok case {} key=c0\nprobe invoke serial\nprobe ok serial {}"
    header = Header(workload="api", guarantees={"api": {"methods": ["get"], "reads": ["get"]}})
    history = parse(text.format(*(msgspec.json.encode(each).decode() for each in values)), header)
    return render(history, sunder.check(history), {"n1": "+0.0 ready"}, title="diff", command="")


def test_the_report_marks_where_long_answers_differ() -> None:
    page = report_comparison("new", "old")
    assert all(f"<mark>text: ...{'x' * 20}{end}&quot;</mark>" in page for end in ("new", "old"))
    assert "Broken guarantee: </b>the reference answers the same" in page
    assert "{&#x27;" not in page, "a raw dict"


def test_a_comparison_needs_a_reference() -> None:
    assert "--reference" in refused(["diff", "--system", "txdb"])


# The built-in databases


@pytest.mark.slow
@pytest.mark.parametrize("system", ["dynamo", "txdb"])
def test_the_built_in_databases_are_valid_under_faults(system: str) -> None:
    result = sunder.run(
        **{**SMALL, "system": system, "nemesis": "partition,kill", "time": "12s", "rate": 20, "seed": 2}
    )
    assert result.verdict == "valid", result.message
    answers = [
        answer
        for op in result.history.client
        if op.f == "case" and op.type == "ok"
        for answer in op.value.values()
    ]
    assert any(each.get("type") == "info" for each in answers), "some calls got no answer"


@pytest.mark.slow
def test_weak_isolation_is_found_without_a_model() -> None:
    assert (
        sunder.run(**{**SMALL, "system": "txdb", "options": WEAK, "time": "5s", "rate": 100}).verdict
        == "invalid"
    )


# Mistakes


class Unhinted(sunder.Client):
    @sunder.operation
    def put(self, key: str, size): ...  # pyright: ignore


class WriteOnly(sunder.Client):
    @sunder.operation
    def put(self, key: str) -> None: ...


class Eventual(WriteOnly):
    guarantees = {"register": "eventual"}  # noqa: RUF012

    @sunder.operation(reads=True)
    def get(self, key: str) -> None: ...


@pytest.mark.parametrize(
    ("client", "advice"), [(Unhinted, "add a type hint"), (WriteOnly, "reads=True"), (Eventual, '"one node"')]
)
def test_a_client_that_cannot_be_judged_is_told_what_to_add(
    client: Any, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    database = type("Mine", (sunder.Database,), {"client": client, "packages": ("none",), "port": 1})
    with pytest.raises(sunder.UsageError, match=advice):
        sunder.run(sunder.Test(database=database(), world=sunder.Docker(), workload=sunder.workloads.API))
