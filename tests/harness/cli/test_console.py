"""The console says little about a run, and the report begins with the same."""

import re
from pathlib import Path

import pytest
from commands import count_lines, printed
from pages import read_tiles

from sunder.checkers.figures.convergence import refute
from sunder.checkers.figures.counts import Figures, SiblingCounts, WriteCounts
from sunder.checkers.verdict import Valid
from sunder.harness.cli.console import print_result
from sunder.harness.judging.result import Result


def test_a_green_run_has_eight_lines_and_leads_with_its_data(workdir: Path) -> None:
    out, err = printed(["run", "--seed", "1", "--time", "1s", "--rate", "30", "--nemesis", "none"])
    assert count_lines(f"{err.splitlines()[0]}\n{out}") <= 8
    assert re.search(
        r"\ndata     lost writes: 0 of \d+ judged elements; unresolved siblings: 0; convergence: within", out
    )
    first = Path("runs/latest/report.html").read_text().partition('id="next"')[0]
    assert [*read_tiles(first)] == ["Lost writes", "Unresolved siblings", "Convergence"]


@pytest.mark.parametrize(("more", "shown"), [("port: 80\ndefaults: {time: 7s}", "7s"), ("port: TODO", "60s")])
def test_help_has_the_defaults_of_the_project(workdir: Path, more: str, shown: str) -> None:
    Path("sunder.yaml").write_text(f"name: kv\nbuild: touch built\nclient: ./client\ncommand: ./kv\n{more}")
    defaults = re.findall(r"\[default:\s+(\S+)]", printed(["run", "--help"]).out)
    assert shown in defaults and not {"dynamo", "cart", "sim", "5"} & {*defaults}
    assert not Path("built").exists()


def test_the_figures_are_never_shortened(capsys: pytest.CaptureFixture[str]) -> None:
    writes, siblings = WriteCounts(kept=10**6, not_judged=10**6), SiblingCounts(excused=10**6, answers=1)
    figures = Figures(writes=writes, siblings=siblings, convergence=refute(None, "they differ on k1"))
    print_result(Result(verdict=Valid.VALID, message="long " * 100, figures=figures), {}, verbose=False)
    said = " ".join(capsys.readouterr().out.split())
    assert "truncated clocks); convergence: never agreed (they differ on k1)" in said
