"""Results follow the schema in the docs. Results of another version are refused."""

from pathlib import Path
from typing import Any

import jsonschema
import msgspec
import pytest
import results_schema as schema

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Anomaly, Edge, Valid, Verdict
from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.common.own_code import TOP
from sunder.harness.config.configuration import resolve
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Attempts, Result
from sunder.harness.results import output, run_folder
from sunder.harness.results.recording import Recording
from sunder.history import versions

DOCS = TOP / "docs" / "reference"
SCHEMA: dict[str, Any] = msgspec.json.decode((DOCS / schema.FILE).read_bytes())


def must_hold(value: Any, name: str = "Saved") -> None:
    jsonschema.Draft202012Validator({**SCHEMA, "$ref": f"#/$defs/{name}"}).validate(value)


@pytest.fixture(scope="module")
def ran(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a short run that finds a planted bug, so that its results contain anomalies."""
    runs = tmp_path_factory.mktemp("schema") / "runs"
    words = ["run", "--plant", "no-dots", "--preset", "quiet", "--seed", "1", "--time", "4s", "--json"]
    assert call([*words, "--runs", str(runs)]) == 1
    return runs / "latest"


def lines(capfd: pytest.CaptureFixture[str]) -> list[Any]:
    return [msgspec.json.decode(line) for line in capfd.readouterr().out.splitlines() if line.startswith("{")]


def test_the_schema_in_the_docs_is_up_to_date() -> None:
    assert (DOCS / schema.FILE).read_bytes() == schema.written()
    jsonschema.Draft202012Validator.check_schema(SCHEMA)


@pytest.mark.slow
def test_results_match_the_schema(ran: Path) -> None:
    written = msgspec.json.decode((ran / run_files.RESULTS).read_bytes())
    assert written["verdict"] == "invalid"
    assert any(v["anomalies"] for v in written["results"])
    must_hold(written)


@pytest.mark.slow
def test_the_output_of_check_matches_the_schema(ran: Path, capfd: pytest.CaptureFixture[str]) -> None:
    assert call(["check", "--json", str(ran), str(ran / "nothing-there")]) == 1
    judged, missing = lines(capfd)
    assert (judged["verdict"], missing["verdict"]) == ("invalid", None)
    must_hold(judged, "Check")
    must_hold(missing, "Check")


@pytest.mark.slow
def test_the_output_of_run_matches_the_schema(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    words = ["run", "--seed", "1", "--time", "2s", "--nemesis", "none", "--json"]
    call([*words, "--runs", str(tmp_path / "runs")])
    [ended] = lines(capfd)
    must_hold(ended, "Run")
    assert "planted_bug" not in ended


@pytest.mark.slow
def test_the_output_of_replay_matches_the_schema(calm: Path, capfd: pytest.CaptureFixture[str]) -> None:
    assert call(["replay", "--json", "--times", "2", str(calm)]) == 0
    replayed = lines(capfd)[-1]
    must_hold(replayed, "Replay")
    assert (replayed["reproduced"], replayed["attempts"]["matched"]) == (True, 2)


def test_every_field_is_documented() -> None:
    page = (DOCS / "results.md").read_text()
    for key in (*output.SAVED, *output.RUN, *output.CHECK, *output.REPLAY):
        assert f"`{key}`" in page, key
    for kind in (Verdict, Anomaly, Edge, Attempts):
        for field in msgspec.structs.fields(kind):
            assert f"`{field.encode_name}`" in page, (kind, field.name)
    assert f"`{output.FORMAT}`, {versions.RESULTS.version}" in page
    assert all(str(v) in page for v in Valid)
    assert CHECKERS


def saved(folder: Path, **changed: Any) -> Path:
    Recording(folder, resolve({"seed": 1})).conclude(Result(verdict=Valid.VALID, message="", seed=1))
    plain = {"format": "sunder-results", "verdict": "valid", "message": "valid", "seed": 1}
    (folder / run_files.RESULTS).write_bytes(msgspec.json.encode(plain | changed))
    return folder


def test_fields_of_later_releases_are_ignored(tmp_path: Path) -> None:
    read = run_folder.read_run(saved(tmp_path, version=2, colour="green")).result
    assert read is not None
    assert read.verdict is Valid.VALID


@pytest.mark.parametrize("version", [1, 4])
def test_results_of_another_version_are_refused_in_a_sentence(tmp_path: Path, version: int) -> None:
    with pytest.raises(UsageError) as problem:
        run_folder.read_run(saved(tmp_path, version=version))
    told = str(problem.value)
    assert f"has format version {version}, but" in told
    assert told.endswith({1: "use the build that wrote it", 4: "upgrade sunder"}[version])
