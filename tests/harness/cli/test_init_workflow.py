"""The workflow of `sunder init` installs this very sunder, and its shell steps work on a fresh runner."""

import json
import os
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path
from zipfile import ZipFile

import pytest
import yaml
from commands import ROOT, environment, printed

from sunder.harness.cli import installation

EXAMPLE = ROOT / "examples/go-store"
WORKFLOW = Path(".github/workflows/sunder.yml")


def test_a_wheel_of_an_installation_has_no_trace_of_its_origin(
    workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    info = "sunder_db-1.dist-info"
    packed = {
        "sunder/__init__.py": "code = 1",
        f"{info}/METADATA": "Metadata-Version: 2.4\nName: sunder-db\nVersion: 1\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    added = {
        f"{info}/direct_url.json": json.dumps({"url": "https://example.org/hush/sunder.zip"}),
        "sunder/__pycache__/__init__.cpython-314.pyc": "/home/hush",
        "../bin/sunder": "#!/home/hush/python",
    }
    record = {f"{info}/RECORD": "".join(f"{name},,\n" for name in packed | added)}
    for name, content in (packed | added | record).items():
        (file := workdir / "site" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content)
    monkeypatch.setattr(installation.own_code, "TOP", workdir / "site/sunder")
    monkeypatch.setattr(metadata, "distribution", lambda _: metadata.Distribution.at(workdir / "site" / info))
    printed(["init"])
    with ZipFile(".github/sunder_db-1-py3-none-any.whl") as wheel:
        found = {name: wheel.read(name).decode() for name in wheel.namelist()}
    assert [line.partition(",")[0] for line in found.pop(*record).splitlines()] == [*packed, *record]
    assert found == packed
    assert "hush" not in WORKFLOW.read_text()


@pytest.mark.nightly
def test_the_steps_pass_in_a_fresh_clone_and_leave_only_pages(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, webhook: tuple[str, list]
) -> None:
    """Only the dependencies of sunder and the setting that needs root come from this machine."""
    left_out = shutil.ignore_patterns("bin", "runs", ".github", "sunder.yaml")
    monkeypatch.chdir(shutil.copytree(EXAMPLE, workdir / "kv", ignore=left_out))
    printed(["init"])
    described = (EXAMPLE / "sunder.yaml").read_text().partition("nightly:")[0]
    short = "{seeds: 1, budget: 20m, defaults: {time: 3s, nemesis: kill}}"
    Path("sunder.yaml").write_text(f"{described}nightly: {short}\npull_request: {short}")
    steps = yaml.safe_load(WORKFLOW.read_text())["jobs"]["sunder"]["steps"]
    url, bodies = webhook
    script = [
        "git init -q -b main; git add .; git -c user.name=bea -c user.email=bea commit -qm Begin",
        "git clone -q . ../clone; cd ../clone",
        "sudo() { :; }",
        *(
            "".join(f"{name}={url} " for name in each.get("env", ())) + each["run"]
            for each in steps
            if "run" in each
        ),
    ]
    site, summary = str(workdir / "site"), workdir / "summary.md"
    variables = environment(
        PIP_TARGET=site,
        PIP_NO_DEPS="1",
        PIP_NO_INDEX="1",
        PYTHONPATH=site,
        PATH=f"{site}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}",
        GITHUB_BASE_REF="main",
        GITHUB_STEP_SUMMARY=str(summary),
    )
    subprocess.run(["bash", "-exc", "\n".join(script)], env=variables, check=True)
    assert "kv" in summary.read_text()
    assert [each["campaign"] for each in bodies] == ["kv"]
    assert (workdir / "clone/runs/kv/index.html").is_file()
    assert [*(workdir / "clone/runs").rglob("history.*")] == []
