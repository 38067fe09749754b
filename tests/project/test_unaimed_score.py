"""The benchmark of published bugs counts a red run only for the bug whose signs it has."""

import shutil
from collections import Counter
from pathlib import Path

from yields.etcd import Run, write_page

TOP = Path(__file__).parents[2]


def test_the_page_counts_the_campaigns_that_found_each_bug_and_says_what_the_others_lack(
    tmp_path: Path,
) -> None:
    (tmp_path / "docs/reference").mkdir(parents=True)
    shutil.copy(TOP / "docs/reference/score.md", tmp_path / "docs/reference")
    runs = [
        Run(release="etcd-3.5.2", verdict="invalid", campaign=number, signs=frozenset(signs.split()))
        for number, signs in (
            (1, "member-behind failpoint audit_lag"),  # another bug explains this too
            (1, "member-behind failpoint stray-file"),  # its files point to another cause
            (2, "member-behind kill"),
            (2, "member-behind failpoint"),
        )
    ]
    write_page(runs, {"etcd-3.5.2": Counter(campaigns=5, minutes=50, fault=4000)}, tmp_path)
    page = (tmp_path / "docs/reference/score.md").read_text()
    assert "found 1 of the 13 bugs" in page
    assert "| a member skips a write | 1 of 5 on 3.5.2 |" in page
    assert (
        "| a single node loses a write | no crash came at the right moment, so it needs more runs |" in page
    )
    assert "| etcd 3.5.2 | 50 | 4,000 | 0 | 4 | 0 | 4 | 2 | 0 |" in page
