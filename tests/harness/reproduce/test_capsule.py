"""Tests that capsules are reproducible, complete and safe to unpack."""

import json
import zipfile
from datetime import UTC, datetime
from pathlib import Path

import pytest
from commands import command, printed, python, refused

from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import sources
from sunder.harness.reproduce import capsule, inputs
from sunder.harness.results.recording import create_folder


def test_a_capsule_is_judged_replayed_and_opened_like_its_run(calm: Path) -> None:
    assert call(["capsule", str(calm), "-o", "a.sunder"]) == 0
    (calm / "history.jsonl.gz").unlink()  # from now on everything is read from the capsule
    assert call(["check", "a.sunder"]) == 0
    assert "REPRODUCED  byte for byte" in printed(["replay", "a.sunder"]).out
    out = printed(["report", "a.sunder"]).out
    assert Path(out.splitlines()[-1]).is_file()
    assert len(list(Path("runs/capsules").iterdir())) == 1


def test_a_capsule_is_named_after_its_run_and_written_to_the_current_directory(calm: Path) -> None:
    assert call(["capsule", "runs/latest"]) == 0
    [file] = Path().glob("*.sunder")
    assert file.name == f"quiet-{calm.name}.sunder"
    assert f"{file} is a capsule already" in refused(["capsule", str(file)])


def test_the_printed_commands_name_a_capsule_with_a_space(calm: Path) -> None:
    out = printed(["capsule", str(calm), "-o", "my run.sunder"]).out
    assert all(f"sunder {name} 'my run.sunder'" in out for name in ("report", "check", "replay")), out


def test_an_unwritable_capsule_is_a_usage_error(calm: Path) -> None:
    with pytest.raises(UsageError, match=r"cannot write .*: choose another --output"):
        capsule.pack(calm, calm / "nowhere" / "it.sunder")


def test_the_same_run_gives_the_same_bytes(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    capsule.pack(calm, Path("b.sunder"))
    assert Path("a.sunder").read_bytes() == Path("b.sunder").read_bytes()
    with pytest.raises(UsageError, match="exists: choose another file"):
        capsule.pack(calm, Path("a.sunder"))


def rewritten(change: dict[str, bytes]) -> Path:
    """Replaces or adds parts of a.sunder."""
    with zipfile.ZipFile("a.sunder") as archive:
        parts = {name: archive.read(name) for name in archive.namelist()} | change
    with zipfile.ZipFile("bad.sunder", "w") as archive:
        for name, content in parts.items():
            archive.writestr(name, content)
    return Path("bad.sunder")


def test_only_files_of_a_run_are_unpacked(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    names = ("../outside", "nodes/../../outside.log", "/tmp/outside.log", "nodes/\x1b[2J.log", "outside.py")
    folder = sources.open_source(rewritten(dict.fromkeys(names, b"x")))
    assert sorted(path.name for path in folder.iterdir()) == [
        "environment.json",
        "history.jsonl.gz",
        "metrics.jsonl",
        "nodes",
        "results.json",
        "settings.json",
    ]
    assert [*Path.cwd().rglob("outside*"), *Path.cwd().parent.glob("outside*")] == []


def test_a_capsule_cannot_choose_the_runs_directory(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    theirs = {**json.loads((calm / "settings.json").read_bytes()), "runs": "/home/somebody/runs"}
    sent = inputs.read(rewritten({"settings.json": json.dumps(theirs).encode()}))
    assert sent.settings.runs == "runs"
    with pytest.raises(UsageError, match="a run cannot be named"):
        create_folder(Path("runs"), "../outside-small", 1, datetime.now(UTC))
    assert not Path("outside-small").exists()


def test_a_capsule_that_was_cut_off_is_damaged(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    Path("cut.sunder").write_bytes(Path("a.sunder").read_bytes()[:-40])
    with pytest.raises(UsageError, match=r"cut\.sunder is damaged"):
        sources.open_source(Path("cut.sunder"))


@pytest.mark.slow
def test_a_flipped_byte_in_a_capsule_is_reported_in_one_sentence(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    whole = Path("a.sunder").read_bytes()
    for at in range(0, len(whole), len(whole) // 25):
        Path("bad.sunder").write_bytes(whole[:at] + bytes([whole[at] ^ 0x55]) + whole[at + 1 :])
        code, _, err = command(["explain", "bad.sunder"])
        assert code in (0, 254), at  # some bytes do not matter, such as the date of a file
        assert err.count("\n") == (code == 254), err


def test_a_link_in_a_capsule_becomes_a_plain_file(calm: Path) -> None:
    capsule.pack(calm, Path("a.sunder"))
    with zipfile.ZipFile("a.sunder", "a") as archive:
        entry = zipfile.ZipInfo("nodes/n9.log")
        entry.external_attr = 0o120777 << 16
        archive.writestr(entry, b"/etc/passwd")
    file = sources.open_source(Path("a.sunder")) / "nodes" / "n9.log"
    assert not file.is_symlink() and file.read_text() == "/etc/passwd"


@pytest.mark.parametrize("name", ["environment.json", "report.html", "nodes/n1.log", "nodes/n9.log"])
def test_a_link_in_a_run_never_brings_a_private_file_into_a_capsule_or_report(calm: Path, name: str) -> None:
    Path("private").write_text('{"password": 1}')
    (calm / name).unlink(missing_ok=True)
    (calm / name).symlink_to(Path("private").resolve())
    for words in (["capsule", str(calm)], ["report", str(calm)]):
        assert "is a symbolic link, but a run may contain only files" in refused(words)


def test_no_command_reads_a_history_through_a_link_in_a_run(calm: Path) -> None:
    (calm / "history.jsonl.gz").rename("private")
    (calm / "history.jsonl.gz").symlink_to(Path("private").resolve())
    for name in ("check", "explain", "export --edn", "report", "replay", "shrink", "capsule"):
        for path in (calm, calm / "history.jsonl.gz"):
            assert "is a symbolic link" in " ".join(refused([*name.split(), str(path)]).split()), name


def test_links_in_the_folders_of_other_tools_are_not_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("private").write_text("{:type :ok :process 0 :f :read :value :secret}")
    for name in ("store/test/history.edn", "store/other.edn"):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).symlink_to(Path("private").resolve())
    code, _, err = command(["check", "store"])
    said = " ".join(err.split())
    assert code == 254
    assert "history.edn is a symbolic link" in said and "skipped 1 symbolic link;" in said


CLIENT = """
from pathlib import Path
import sunder

HERE = Path(__file__).parent
SERVER = (HERE / "server.py").read_text()

class Client(sunder.Client):
    def open(self, node): ...
    def read(self, key): ...
    def write(self, key, value): ...

class Mine(sunder.Database):
    port = 1
    def command(self, node, nodes):
        return "serve --password " + (HERE / "password").read_text()
    def files(self, node, nodes):
        return {"server.py": SERVER, **{name: HERE / name for name in ("conf/db.toml", ".key", "large")}}
"""

BEGIN = """
from sunder.harness.results.recording import Recording
from sunder.harness.config import configuration, plugins
Recording.begin(configuration.resolve({"system": plugins.system_in("mine.py"), "seed": 1}))
"""


@pytest.mark.slow
def test_a_capsule_has_the_users_files_only_on_request_and_then_all_of_them(calm: Path) -> None:
    def pack(name: str, *words: str) -> str:
        done = python("-m", "sunder", "capsule", str(calm), "-o", name, *words, at=Path.cwd())
        return " ".join((done.stdout + done.stderr).split())

    def read_copies(name: str) -> dict[str, str]:
        client = sources.open_source(Path(name)) / "client"
        return {str(file.relative_to(client))[:-4]: file.read_text() for file in client.rglob("*.txt")}

    Path("conf").mkdir()
    own = {"server.py": "serve()", "conf/db.toml": "a = 1", "password": "zq1-zq1", "large": "x" * 2_000}
    for name, text in (own := {**own, ".key": "BEGIN PRIVATE KEY", "mine.py": CLIENT}).items():
        Path(name).write_text(text)
    done = python("-c", BEGIN, at=Path.cwd())  # a real run would need containers
    assert done.returncode == 0, done.stderr
    assert not Path("runs/latest/client").exists()
    for name in ("settings.json", "environment.json"):
        Path("runs/latest", name).replace(calm / name)

    assert "none of your files" in pack("a.sunder") and read_copies("a.sunder") == {}
    request = "--files", "--plugin=mine.py"
    assert f"unmasked: {' '.join(sorted(own))}" in pack("b.sunder", *request)
    assert read_copies("b.sunder") == own
    Path("conf/db.toml").write_text("a = 2")
    assert "conf/db.toml was changed since this run" in pack("c.sunder", *request)
    assert not Path("c.sunder").exists()


@pytest.mark.nightly
def test_a_capsule_may_contain_the_users_client_but_does_not_run_it(tmp_path: Path) -> None:
    def sunder(*words: str, at: Path) -> str:
        done = python("-P", "-m", "sunder", *words, at=at)
        return done.stdout + done.stderr

    (colleague := tmp_path / "colleague").mkdir()
    sunder("new", "workload", "mine", at=tmp_path)
    plugin = ("--plugin", "mine.py")
    sunder("run", *plugin, "--workload", "mine", "--time", "1s", "--nemesis", "none", at=tmp_path)
    sunder("capsule", "runs/latest", "-o", "colleague/bare.sunder", at=tmp_path)
    asked = " ".join(sunder("replay", "bare.sunder", at=colleague).split())
    assert (
        "needs mine.py, which it does not contain: add --plugin mine.py in a checkout of the project" in asked
    )
    sunder("capsule", "runs/latest", "-o", "colleague/a.sunder", "--files", *plugin, at=tmp_path)
    refused = sunder("replay", "a.sunder", at=colleague)
    [copy] = colleague.rglob("mine.py.txt")
    assert f"needs the code in {copy.relative_to(colleague)}: read it, save it as mine.py" in " ".join(
        refused.split()
    )
    copy.rename(colleague / "mine.py")
    assert "REPRODUCED  byte for byte" in sunder("replay", "a.sunder", *plugin, at=colleague)
    (colleague / "mine.py").write_text((colleague / "mine.py").read_text() + "# changed\n")
    assert "mine.py was changed since this run" in sunder("replay", "a.sunder", *plugin, at=colleague)
