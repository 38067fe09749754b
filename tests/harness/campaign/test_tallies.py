"""A campaign's page leads with what happened to the data, and a planted bug can make the campaign red."""

import json
from pathlib import Path

import pytest
from commands import ROOT, command, refused

SHORT = "workloads: set\nnemeses: [[partition]]\ndefaults: {time: 2s, rate: 50}\nseeds: 2\nworkers: 1\n"


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("campaign.yaml").write_text(SHORT)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("more", "folder", "code"),
    [("", "campaign", 0), ("--plant lww-wall-clock --no-shrink", "campaign-with-lww-wall-clock", 1)],
)
def test_the_page_leads_with_writes_siblings_and_convergence_times(more: str, folder: str, code: int) -> None:
    assert command(["campaign", "campaign.yaml", *more.split()])[0] == code
    tally = json.loads(Path("runs", folder, "summary.json").read_text())["tallies"]["dynamo"]
    assert tally["acknowledged writes"] > 50 and bool(tally["lost writes"]) == bool(code)
    page = Path("runs", folder, "index.html").read_text()
    assert 'class="bug ' not in page.partition("Longest convergence time")[0]
    writes = page.index(f"{tally['acknowledged writes']} acknowledged, {tally['lost writes']} lost")
    assert (
        writes
        < page.index(" left unresolved by mistake; ")
        < page.index("within which the replicas agreed")
        < page.index("What was tested")
    )


def test_a_bug_of_another_database_cannot_be_planted() -> None:
    assert "unknown planted bug" in refused(["campaign", "campaign.yaml", "--plant", "nothing"])


def test_the_campaign_of_the_store_in_containers_has_its_three_faults() -> None:
    listed = command(["campaign", str(ROOT / "examples/dynamo-campaign.yaml"), "--dry-run"])[1]
    assert "partition,kill,clock" in listed and "docker" in listed
