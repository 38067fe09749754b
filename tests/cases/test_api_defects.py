"""The workload `api` takes no defect for normal behavior, and no normal behavior for a defect."""

from pathlib import Path
from typing import Any

import pytest
from case_folders import copy_case, select_obligations

import sunder
from sunder.harness.config.registry import DATABASES


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("bug", "verdicts", "reason"),
    [
        ("none", "valid", "all checks passed"),
        ("drops-additions", "unknown invalid", "count"),
        ("racy-additions", "invalid", "count"),
        ("stale-cache", "unknown invalid", "get"),
    ],
)
def test_only_the_correct_server_is_valid(tmp_path: Path, bug: str, verdicts: str, reason: str) -> None:
    line = f"run --client client.py --nemesis none --time 4s --seed 1 --option bug={bug} --world docker"
    result = copy_case(tmp_path, "api-defects").judge(line)
    assert result["verdict"] in verdicts.split() and reason in result["message"], select_obligations(
        result, "open"
    )


SHOP = """
import json

import sunder


class Server:
    def __init__(self, bug, runtime):
        self.bug, self.sleep, self.values, self.busy, self.broken, self.ids = bug, runtime.sleep, {}, [], set(), 0

    async def start(self): ...

    async def http(self, request):
        method, key, value, old = json.loads(request.partition(b"\\r\\n\\r\\n")[2])
        self.ids += 1
        number, is_busy = self.ids, key in self.busy
        self.busy.append(key)
        await self.sleep(number * 7 % 5 * 1_000_000)
        self.busy.remove(key)
        answer = {"id": number} if self.bug == "sequence" and method == "put" else {}
        if is_busy and self.bug == "corrupts":
            self.broken.add(key)
        if key in self.broken or (is_busy and self.bug == "busy" and number % 2):
            answer = {"error": "try again"}
        elif method == "get":
            is_missing = key not in self.values or (is_busy and self.bug == "misses" and number % 2)
            answer = {"error": "not found"} if is_missing else {"value": self.values[key]}
        elif method == "swap" and (key not in self.values or (self.values[key] != old and self.bug != "swaps-always")):
            answer = {"error": f"{key} has changed"}
        elif method != "delete":
            if method == "swap" and self.bug == "swaps-late":
                await self.sleep(5_000_000)
            self.values[key] = value
        elif self.bug != "keeps":
            self.values.pop(key, None)
        return b"HTTP/1.1 200 OK\\r\\n\\r\\n" + json.dumps(answer).encode()


class Client(sunder.Client):
    timeout_seconds = 0
    is_on_this_machine = False
    accepted = "accepted.yaml"

    async def open(self, node): ...

    @sunder.operation
    async def put(self, key, value):
        return await self.ask("put", key, value, None)

    @sunder.operation(old=sunder.earlier("value", of="put"))  # only `get` returns it
    async def swap(self, key, value, old):
        return await self.ask("swap", key, value, old)

    @sunder.operation
    async def delete(self, key):
        return await self.ask("delete", key, None, None)

    @sunder.operation(reads=True)
    async def get(self, key):
        return await self.ask("get", key, None, None)

    async def ask(self, *words):
        body = json.dumps(words)
        request = f"POST / HTTP/1.1\\r\\nContent-Length: {len(body)}\\r\\n\\r\\n{body}"
        answer = json.loads((await self.transport.request(request.encode(), 10**9)).partition(b"\\r\\n\\r\\n")[2])
        if "error" in answer:
            raise sunder.Definite(answer["error"])
        return answer


class SimulatedShop(sunder.Database, sunder.Simulated):
    bug = sunder.option("what is special", *"none sequence corrupts busy misses swaps-always swaps-late keeps".split())

    def simulate(self, node, nodes, runtime):
        return Server(self.bug, runtime)
"""


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    monkeypatch.setenv("SUNDER_PLUGINS", "")

    def run_shop(bug: str, accepted: str = "", **more: Any) -> sunder.Result:
        (tmp_path / "shop.py").write_text(SHOP)
        (tmp_path / "accepted.yaml").write_text(accepted)
        more |= {"world": "sim", "nodes": 1, "nemesis": "none", "time": "2s", "seed": 1}
        return sunder.run(client=tmp_path / "shop.py", options={"bug": bug}, **more)

    return run_shop


@pytest.mark.nightly
def test_errors_that_serial_orders_give_are_valid_and_calls_with_earlier_answers_are_sent(run: Any) -> None:
    result = run("none")
    assert result.verdict == "valid", result.message
    assert "it needs an earlier answer" not in str([op.value for op in result.history.client])


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("bug", "verdict", "reason"),
    [
        ("keeps", "unknown", "delete never changed what a read returned"),
        ("swaps-always", "unknown", "the condition of swap never refused"),
        ("swaps-late", "invalid", "No serial order explains"),
        ("misses", "unknown", "raised not found, and neither a serial order nor a fault"),
        ("corrupts", "invalid", "A read fails for good"),
    ],
)
def test_a_defect_is_named_also_without_the_database(run: Any, bug: str, verdict: str, reason: str) -> None:
    result = run(bug)
    assert result.verdict == verdict and reason in result.message, result.message
    assert sunder.check(result.history).message == result.message


@pytest.mark.nightly
def test_the_proposed_file_accepts_errors_and_the_run_folder_keeps_a_copy(run: Any, tmp_path: Path) -> None:
    first = run("busy", runs=tmp_path / "runs")
    assert first.verdict == "unknown" and "try again" in first.message
    proposed = (first.folder / "proposed.yaml").read_text()
    second = run("busy", proposed, runs=tmp_path / "runs")
    assert second.verdict == "valid", second.message
    assert next(second.folder.rglob("accepted.yaml*")).read_text() == proposed


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "verdict"), [("", "unknown"), ("equality", "valid"), ("rank", "invalid")])
def test_the_user_decides_whether_the_ids_of_a_sequence_are_ordered(
    run: Any, rule: str, verdict: str
) -> None:
    result = run("sequence", rule and f"put.id has the rule {rule}: the manual says so")
    assert result.verdict == verdict and (rule or "put.id has the rule rank" in result.message), (
        result.message
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "advice"), [("put.id has the rule rank:", "without a reason"), ("put.id: rank", "cannot read")]
)
def test_a_wrong_statement_is_refused(run: Any, line: str, advice: str) -> None:
    with pytest.raises(sunder.UsageError, match=advice):
        run("none", line)
