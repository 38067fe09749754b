"""The benchmark of the search counts hits, finds and CPU time correctly, and its intervals hold what they promise."""

import subprocess
import sys
from math import inf
from pathlib import Path
from random import Random

import pytest
from bench_yield import describe
from yields import ring
from yields.campaigns import Campaign, Job
from yields.checkouts import ALWAYS, EARLY_SYNC, LEDGER, RAFT, TOP, Side, apply_edit
from yields.cpu import find_own_cgroup, start_counted
from yields.intervals import Sample, compare_finds, compare_yields, compute_yield
from yields.known_bugs import PATCHES
from yields.tripwires import TRIPWIRES, count_hits, read_samples

# n1 leads, and commits an entry with n2 alone.
COMMITTED = """\
0 n1 boot 3 0 0 0 0 0
0 n2 boot 3 0 0 0 0 0
0 n3 boot 3 0 0 0 0 0
1000 n1 got-vote 1 2 1 false
1000 n1 lead 1
1000 n1 propose 1 1 0 /k
2000 n2 append 1 1 1 1
3000 n1 commit 1 1 2
"""


def lose_power(at_us: int, *, then_votes: int) -> str:
    """n2 loses its power, and is then elected with the vote of another node."""
    steps = ("disk cut-power", "SIGKILL", "disk lose-unsynced", "boot 3 1 1 0 1 1")
    return "".join(f"{at_us} n2 {each}\n" for each in (*steps, f"got-vote 2 {then_votes} 2 false", "lead 2"))


@pytest.mark.parametrize(
    ("at_us", "voter", "hits"),
    [(5000, 3, {"follower-acks-early": 1}), (50_000, 3, {}), (5000, 1, {})],
    ids=["the entry would be lost", "the late sync was in time", "a voter still has the entry"],
)
def test_a_tripwire_is_hit_only_if_its_mistake_would_have_mattered(
    at_us: int, voter: int, hits: dict[str, int]
) -> None:
    assert count_hits((COMMITTED + lose_power(at_us, then_votes=voter)).splitlines()) == hits


def test_a_second_run_of_a_seed_costs_time_but_adds_no_hits(tmp_path: Path) -> None:
    began = {"1-7": 2.0, "2-7": 10.0, "3-8": 18.0}
    for name in began:
        (tmp_path / name).write_text(COMMITTED + lose_power(5000, then_votes=3) * (name != "3-8") + "9000 n")
    assert [*read_samples(tmp_path, began, 25)] == [Sample(18, {"follower-acks-early": 1}), Sample(7, {})]


def test_a_trial_before_a_job_does_not_hide_its_hits(tmp_path: Path) -> None:
    (tmp_path / "1-7").write_text(COMMITTED)
    (tmp_path / "2-7").write_text(COMMITTED + lose_power(5000, then_votes=3))
    assert [*read_samples(tmp_path, {"1-7": 1.0, "2-7": 3.0}, 20)] == [Sample(20, {"follower-acks-early": 1})]


def test_a_rare_tripwire_counts_as_much_as_a_frequent_one() -> None:
    def measure(**hits: int) -> float:
        return compute_yield([Sample(60, hits)], ["rare", "frequent"])

    assert measure(rare=0, frequent=2) == pytest.approx(0.75)
    assert measure(rare=20, frequent=1000) == pytest.approx(measure(rare=10, frequent=2000), rel=0.01)


def test_the_interval_of_a_yield_tells_twice_the_speed_from_chance() -> None:
    random = Random(1)

    def draw(seconds: float) -> list[Sample]:
        return [Sample(seconds, {"a": random.randrange(9), "b": random.randrange(3)}) for _ in range(40)]

    same, faster = (compare_yields(draw(10), draw(seconds), "ab") for seconds in (10, 5))
    assert same.low < 1 < same.high < faster.low < 2 < faster.high
    assert compare_yields(draw(10)[:2], draw(5), "ab")[1:] == (0, inf)


def test_finds_get_the_exact_interval_of_two_counts() -> None:
    # The interval of 5 in 10 is from 0.2224 to 0.7776. That of 3 in 3 begins at 0.05 ** (1 / 3).
    even = compare_finds(base=5, base_seconds=200, head=5, head_seconds=100)
    assert even == pytest.approx((2, 2 * 0.2224 / 0.7776, 2 * 0.7776 / 0.2224), rel=1e-3)
    only_head = compare_finds(base=0, base_seconds=1, head=3, head_seconds=1)
    assert only_head == pytest.approx((inf, 0.3684 / 0.6316, inf), rel=1e-3)
    assert compare_finds(base=0, base_seconds=1, head=0, head_seconds=1) is None


@pytest.mark.skipif(not find_own_cgroup(), reason="needs the right to create cgroups")
def test_cpu_time_includes_an_orphan_that_was_killed() -> None:
    orphan = "import os, time\nif os.fork(): os._exit(0)\nwhile time.process_time() < 0.2: pass\nos.kill(os.getpid(), 9)"
    with start_counted([sys.executable, "-c", orphan], stdout=subprocess.PIPE) as counted:
        counted.process.communicate()  # the pipe closes when the orphan dies
        assert counted.read_seconds() >= 0.2
    assert not counted.cgroup.exists()


def test_the_edits_fit_this_checkout() -> None:
    files = dict[str, str]()
    for edit in (*ALWAYS, *LEDGER, *EARLY_SYNC):
        if edit.file not in files:
            files[edit.file] = (TOP / edit.file).read_text("utf-8") if (TOP / edit.file).exists() else ""
        files[edit.file] = apply_edit(edit, files[edit.file])
    for name, text in files.items():
        compile(text, name, "exec")


def test_the_patches_fit_the_raft_store_and_each_tripwire_has_a_real_mistake() -> None:
    assert {*TRIPWIRES} <= {*PATCHES}
    for patch in (RAFT / "tripwires.patch", *PATCHES.values()):
        subprocess.run(["patch", "--silent", "--dry-run", "-p1", "-i", patch], cwd=RAFT, check=True)


def test_the_patches_fit_the_store_with_the_ring_and_name_a_mode() -> None:
    for patch in ring.RING.glob("*/*.patch"):
        command = ["patch", "--silent", "--dry-run", "--fuzz=0", "-p1", "-i", patch]
        subprocess.run(command, cwd=ring.RING, check=True)
        assert ring.read_mode(patch) in ring.MODES


def test_the_output_says_nothing_about_a_mistake_that_is_set_aside() -> None:
    campaign = Campaign(subject="01", number=2, cpu_seconds=12, jobs=[Job("invalid")], found="a lost write")
    assert describe(campaign, ring.SET_ASIDE[0]) == "01-2: 12 s, found"


def test_the_totals_of_the_ring_cover_only_the_tries_that_all_arms_have_made() -> None:
    def make(subject: str, seconds: float, found: str | None = None) -> Campaign:
        return Campaign(subject=subject, number=1, cpu_seconds=seconds, wall_seconds=seconds, found=found)

    base, head = (Side(name, Path(), Path(), "") for name in ("base", "head"))
    results = {
        base: [make("01", 40, "red"), make("02", 60), make("none-sloppy", 60)],
        head: [
            make("01", 5, "red"),
            make("02", 15, "red"),
            make("03", 1, "red"),
            make("none-sloppy", 9, "red"),
        ],
    }
    *_, of_base, of_head, ratio, alarm = ring.report(results)
    assert of_base.endswith(
        "100 CPU seconds, 0.0100 finds per CPU second; 1 of 2 mistakes found within the limit"
    )
    assert of_head.startswith("head: 2 finds in 2 tries")
    assert "head over base: 10.00 times" in ratio
    assert alarm.startswith("The correct store was red on head")
