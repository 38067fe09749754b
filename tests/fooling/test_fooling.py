"""Tries to fool sunder: no defect may be valid, and no correct variant invalid, whichever features the run uses.

CI runs all rows of the correct database, and the first row of most defects. These are the others:

    pytest -n 4 --dist load -m nightly tests/fooling
"""

import json
import re
import shutil
from pathlib import Path

import pytest
from commands import python
from rows import FEATURES, VARIANTS, Row, pairs, possible, rows

from sunder.harness.worlds.containers.engine import RUN_LABEL, open_engine
from sunder.harness.worlds.containers.reap import reap_containers

HERE = Path(__file__).parent

CLIENT = """\
from database import *


class Client({bases}):
    pass


class Fooling(Database):
    guarantees = {guarantees!r}
"""

SMALL = "--nodes 3 --time 7s --rate 80 --concurrency 6 --keys 3 --seed 1 --recovery-time 6s"


def cases() -> list:
    return [
        pytest.param(
            row,
            id="-".join([name, *(value for value in row[1].values() if value != "no")]),
            marks=pytest.mark.docker
            if (i == 0 and not variant.is_nightly) or variant.verdict == "valid"
            else pytest.mark.nightly,
        )
        for name, variant in VARIANTS.items()
        for i, row in enumerate(rows(name))
    ]


def sunder(folder: Path, *words: str) -> dict:
    ended = python("-m", "sunder", *words, "--json", at=folder)
    assert ended.stdout, ended.stderr
    return json.loads(ended.stdout)


def run(row: Row, folder: Path, more: str = "") -> dict:
    name, chosen = row
    variant, parts = VARIANTS[name], [FEATURES[feature][value] for feature, value in chosen.items()]
    bases = ", ".join(filter(None, [variant.client, *(part.client for part in reversed(parts))]))
    guarantees = {"register": "".join(part.guarantee for part in parts) or "linearizable"}
    for file in ("server.py", "database.py", "own_faults.py"):
        shutil.copy(HERE / file, folder)
    (folder / "client.py").write_text(CLIENT.format(bases=bases, guarantees=guarantees))
    faults = [*(fault for part in parts for fault in part.faults), *variant.faults]
    (folder / "faults.yaml").write_text("".join(f"- {{{fault}}}\n" for fault in faults))
    flags = [SMALL, "--faults faults.yaml" if faults else "--nemesis none", variant.flags]
    flags += [f"--option defect={name}", *(part.flags for part in parts), more]
    return sunder(
        folder, "run", "--client", "client.py", "--plugin", "own_faults.py", *" ".join(flags).split()
    )


@pytest.mark.parametrize("row", cases())
def test_sunder_is_not_fooled(row: Row, tmp_path: Path) -> None:
    variant, ended = VARIANTS[row[0]], run(row, tmp_path)
    expected = ("invalid", "unknown") if variant.verdict == "not valid" else (variant.verdict,)
    assert ended["verdict"] in expected, ended["message"]
    status = {"invalid": ("broken",), "unknown": ("open",)}.get(variant.verdict, ("broken", "open"))
    named = [each["name"] for each in ended["obligations"] if each["status"] in status]
    assert variant.verdict == "valid" or any(re.fullmatch(variant.obligation, name) for name in named), named
    # The saved history alone gives the same verdict, without the client and its faults.
    checked = sunder(tmp_path, "check", ended["path"])
    assert (checked["message"], checked["obligations"]) == (ended["message"], ended["obligations"])


@pytest.mark.docker
def test_fail_fast_keeps_the_containers_of_an_invalid_run_until_they_are_reaped(tmp_path: Path) -> None:
    _, chosen = next(row for row in rows("none-in-windows") if row[1]["level"] == "linearizable")
    ended = run(("garbles-values", chosen), tmp_path, "--fail-fast --time 1h")
    folder = tmp_path / ended["path"]
    run_id = json.loads((folder / "environment.json").read_text())["run_id"]
    with open_engine() as client:
        try:
            assert ended["verdict"] == "invalid" and len(ended["addresses"]) == 3
            assert not reap_containers(client, all=False, run=run_id).removed
            assert len(client.containers.list(filters={"label": f"{RUN_LABEL}={run_id}"})) == 3
            (folder / "kept").unlink()  # as if sunder had been killed before it found the anomaly
            reap_containers(client, all=False, run=run_id)
            assert not client.containers.list(all=True, filters={"label": f"{RUN_LABEL}={run_id}"})
        finally:
            reap_containers(client, run=run_id)


@pytest.mark.parametrize("name", VARIANTS)
def test_the_rows_of_a_variant_cover_all_its_pairs(name: str) -> None:
    assert set().union(*map(pairs, rows(name))) == set().union(*map(pairs, possible(name)))
