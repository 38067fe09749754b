"""The benchmark of published bugs counts a red run only for the bug whose signs it has."""

import runpy
import shutil
from pathlib import Path

TOP = Path(__file__).parents[1]


def test_the_pages_get_the_first_find_of_each_bug_and_what_the_others_lack(tmp_path: Path) -> None:
    bench = runpy.run_path(str(TOP / "tests/benchmarks/bench_unaimed.py"))
    (tmp_path / "docs/reference").mkdir(parents=True)
    for name in ("README.md", "docs/reference/score.md"):
        shutil.copy(TOP / name, tmp_path / name)
    runs = [
        bench["Run"](release="etcd-3.5.2", verdict="invalid", seconds=seconds, signs=frozenset(signs.split()))
        for seconds, signs in (
            (60, "member-behind point audit_lag"),  # another bug explains this too
            (420, "member-behind kill"),
            (600, "member-behind point"),
        )
    ]
    bench["write_pages"](runs, tmp_path)
    readme, page = ((tmp_path / name).read_text() for name in ("README.md", "docs/reference/score.md"))
    assert "found 1 of the 13 bugs" in readme
    assert "| a member skips a write | etcd 3.5.2 | 7 min |" in readme
    assert "| a single node loses a write | no crash met its window, so it needs more runs |" in page
    assert "| etcd 3.5.2 | 3 | 0 | 3 | 1 | 0 |" in page
