"""Files crafted by an attacker who has read the source lead to a verdict or to one short error message."""

import os
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import command, printed, refused
from many_runs import one

from sunder.harness.cli.main import call
from sunder.harness.common import exits
from sunder.harness.judging.resource_limits import at_most
from sunder.history.op import NEMESIS, Header, Op

READ, OK = (
    "{:process %s, :type :invoke, :f :read, :value nil}",
    "{:process %s, :type :ok, :f :read, :value %s}",
)


# A time limit can interrupt a destructor, where Python ignores exceptions. The limit then rings again.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


def edn(value: str, process: str = "0") -> str:
    return f"{READ % process}\n{OK % (process, value)}\n"


def ours(*events: Op, **header: Any) -> bytes:
    return msgspec.json.Encoder().encode_lines([Header(**header), *events])


DEEP: Any = 1
for _ in range(900):
    DEEP = [DEEP]
PAIR = (Op(0, "invoke", "put", "x", DEEP, index=0), Op(0, "ok", "put", "x", DEEP, index=1))

HISTORIES: dict[str, bytes] = {
    "huge-process.edn": edn("1", "9999999999999999999").encode(),
    "huge-process-name.edn": edn("1", ":" + "p" * 100_000).encode(),
    "huge-number.edn": edn("9" * 5_000).encode(),
    "huge-number-in-base-36.edn": edn("36r" + "z" * 5_000).encode(),
    "huge-ratio.edn": edn(f"1/{'9' * 4_000}").encode(),
    "half-a-character.edn": edn('"\\ud800"').encode(),
    "half-a-character-alone.edn": edn("\\ud800").encode(),
    "huge-time.edn": edn("1").replace(":f", f":time {'9' * 30} :f").encode(),
    "control-characters.edn": edn('"\x1b[2J\\u001b[32mVALID\\u009b2J"').encode(),
    "a\x1b[2J\nVALID.edn": edn("1").encode(),
    "deep.jsonl": ours(*PAIR),
    "deep.json": b'{"process":0,"type":"invoke","f":"read","value":' + b"[" * 990 + b"]" * 990 + b"}",
    "huge-integer.jsonl": ours(
        Op(2**80, "invoke", "get", "x", index=0), Op(2**80, "ok", "get", "x", 2**70, index=1)
    ),
    "strange-guarantees.jsonl": ours(
        guarantees={"lost_writes": {"n": "\x1b"}, "linearizability": [1], "\x1b": {}}
    ),
    "strange-config.jsonl": ours(config={"concurrency": 10**18, "nodes": -1}, nodes=("n1",) * 1_000),
    "strange-evidence.jsonl": ours(
        Op(NEMESIS, "info", "phase", value="heal", index=0),
        *(
            Op(NEMESIS, type, f, value=value, index=1 + 2 * i + (type == "ok"))
            for i, (f, value) in enumerate(
                [("heal-partition", [1]), ("restore-links", "x"), ("settle-ring", 7)]
            )
            for type in ("invoke", "ok")
        ),
        guarantees={"availability": True, "convergence": {"after": "anti-entropy"}},
        families=("partition",),
        nodes=("n1", "n2"),
    ),
    "no-spaces.log": b"jepsen.util" * 20_000,
    "many-spaces.log": b"jepsen.util" + b" " * 200_000 + b"x",
    "many-quotes.edn": edn("[" + '"" ' * 10_000).encode(),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_a_crafted_history_ends_in_a_verdict_or_one_sentence(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path(name).write_bytes(HISTORIES[name])
    for words in (["check"], ["check", "--json"], ["explain"], ["report"], ["export", "--edn"], ["replay"]):
        began = time.process_time()
        code, out, err = command([*words, name])
        assert code in (0, 1, 2, 254), f"{words}: {err}"
        assert all(c.isprintable() or c == "\n" for c in out + err), words
        assert code != 254 or (err.count("\n") == 1 and len(err) < 2_500), err
        assert time.process_time() - began < 5, words


SCHEDULE: dict[str, Any] = {
    "format": "sunder-schedule", "version": 1, "workload": "register", "concurrency": 1,
    "config": {"workload": "register", "nemesis": ["kill"], "time": "1s", "recovery_time": "1s", "keys": 1},
    "ops": [{"time": 0, "thread": 0, "f": "get", "key": "k0"}],
}  # fmt: skip


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"concurrency": 10**9}, "choose 1 to 10000 clients"),
        ({"end": 10**18}, "at most 2.592e+06 s are possible"),
        (
            {"ops": [{"time": 10**18, "thread": 0, "f": "get", "key": "k0"}]},
            "at most 2.592e+06 s are possible",
        ),
        ({"config": {**SCHEDULE["config"], "nodes": 10**7}}, "nodes cannot be 10000000: choose at most 1000"),
        (
            {"config": {**SCHEDULE["config"], "options": {"value_bytes": 10**12}}},
            "value_bytes cannot be 1000000000000: choose at most",
        ),
        (
            {"config": {**SCHEDULE["config"], "store_path": "/tmp/out"}},
            "unknown key in its config 'store_path'",
        ),
        ({"end": 10**15}, "was stopped after 1 s, so it has no verdict: raise --time"),
    ],
)
def test_a_crafted_schedule_cannot_use_up_the_machine(
    change: dict[str, Any], message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("s.json").write_bytes(msgspec.json.encode(SCHEDULE | change))
    out, err = printed(["replay", "--time", "1s", "s.json"], exits.USAGE)
    assert not out and message in err.splitlines()[-1]
    assert err.count("\n") == 1 or "end" in change, "only a schedule that starts may print its progress"


@pytest.mark.parametrize(
    "text",
    [
        f"defaults: {{time: '{'9' * 100_000}'}}",
        f"budget: '{'9' * 100_000}'",
        f"seeds: '{'9' * 5_000}..{'9' * 5_000}'",
        f"seeds: '{'9' * 5_000} new'",
        f"name: {'x' * 100_000}",
        f"workloads: ['{'x' * 100_000}']",
        "parts:\n" + "- {presets: standard, workloads: [cart, set, register, sessions]}\n" * 500,
        "until: ['\x1b[2J']",
    ],
)
def test_a_crafted_campaign_is_refused_quickly(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("campaign.yaml").write_text(text)
    began = time.process_time()
    assert len(refused(["campaign", "--dry-run", "campaign.yaml"])) < 2_500
    assert time.process_time() - began < 5


def test_a_pipe_in_a_folder_of_runs_blocks_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A command that opened the pipe would block. An alarm would then end the test."""
    monkeypatch.chdir(tmp_path)
    for number, name in enumerate(("settings.json", "results.json", "environment.json", "history.jsonl.gz")):
        folder = one(Path("runs"), number)
        (folder / name).unlink()
        os.mkfifo(folder / name)
    os.mkfifo("runs/strange.edn")
    with at_most(20):
        assert call(["check", "runs"]) == 254
        assert call(["prune", "runs"]) == 0


@pytest.mark.parametrize(
    "key",
    ["spares", "nodes", "keys", "concurrency", "rate", "time", "recovery_time", "value_bytes", "n", "seed"],
)
def test_a_huge_setting_is_refused_before_anything_starts(key: str, tmp_path: Path) -> None:
    (tmp_path / "s.yaml").write_text(f"{key}: 18446744073709551616")
    refused(["run", "--config", str(tmp_path / "s.yaml"), "--runs", str(tmp_path / "runs")])
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize(
    "environment",
    [
        {"plugins": [[]]},
        {"plugins": {"a.py": 1}},
        {"planted_bug": "no-dots"},
        {"revision": ["\x1b[2J"]},
        [],
    ],
    ids=str,
)
@pytest.mark.parametrize("command", ["report", "replay", "explain"])
def test_a_run_with_a_crafted_environment_is_refused(command: str, environment: Any, tmp_path: Path) -> None:
    run = one(tmp_path, 1)
    (run / "environment.json").write_bytes(msgspec.json.encode(environment))
    assert "environment.json cannot be read" in refused([command, str(run)])


@pytest.mark.parametrize("verb", ["check", "explain", "report", "replay", "shrink", "capsule", "export"])
@pytest.mark.parametrize("name", ["history.jsonl.gz", "schedule.json", "settings.json", "nodes/n1.log"])
@pytest.mark.parametrize("kind", ["pipe", "device", "private"])
def test_a_run_with_a_pipe_or_a_link_is_never_read_from_it(
    verb: str, name: str, kind: str, calm: Path
) -> None:
    """The folder of a run may come from a tar archive, which can contain pipes and links. Reading a pipe blocks, and
    /dev/zero has no end."""
    (calm / name).parent.mkdir(exist_ok=True)
    (calm / name).unlink(missing_ok=True)
    if kind == "pipe":
        os.mkfifo(calm / name)
    else:
        (calm / name).symlink_to("/dev/zero" if kind == "device" else "/etc/passwd")
    with at_most(20):
        code, out, err = command([verb, str(calm)])
    assert "root:" not in out + err
    assert code in ((254,) if name == "history.jsonl.gz" or verb in ("replay", "shrink") else (0, 1, 2, 254))


@pytest.mark.parametrize("command", ["report", "explain", "check"])
def test_every_command_that_judges_a_file_has_limits(command: str, tmp_path: Path) -> None:
    """400 concurrent operations have so many possible orders that the search must stop at its limit."""
    asked = [f"{{:process {i}, :type :invoke, :f :write, :value {i % 7}}}" for i in range(400)]
    reads = [edn(str(i % 7), str(i + 400)) for i in range(60)]
    (tmp_path / "hard.edn").write_text("\n".join([*asked, *reads]))
    with at_most(60):
        assert call([command, "--time", "1s", "--memory", "1GB", str(tmp_path / "hard.edn")]) in (0, 2)


def test_saved_settings_may_name_a_folder_that_cannot_exist(workdir: Path) -> None:
    (folder := one(workdir / "runs", 1)).joinpath("settings.json").write_text('{"runs": "a\\u0000"}')
    assert command(["capsule", str(folder)])[0] == 0
