"""`sunder fixed` compares two builds by how often they fail, and calls nothing fixed without proof."""

import json
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from itertools import pairwise
from math import comb
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from commands import printed, refused
from failures import make_failure
from msgspec.structs import replace

import sunder
from sunder.checkers.obligations import Status
from sunder.harness.campaign import hashes
from sunder.harness.campaign.build_parts import read_part
from sunder.harness.common import exits
from sunder.harness.config.configuration import resolve, screen_settings
from sunder.harness.judging.failure import list_failures
from sunder.harness.reproduce import inputs, series, variations
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
    Branch,
    NewSeed,
    Variation,
    list_new_seeds,
)
from sunder.harness.reproduce.attempts import Attempt, Original, Outcome, Repeater
from sunder.harness.reproduce.confidence import CERTAINTY_MIN, CHECKPOINTS, Rate
from sunder.harness.reproduce.executor import Build, NoAnswer
from sunder.nemeses.pins import Pins
from sunder.nemeses.schedule import Schedule

LETTERS: dict[str, Outcome] = {
    "F": "failed",
    "D": "failed differently",
    "M": "failed",  # only with a milder symptom
    ".": "passed",
    "?": "unknown",
    "E": "error",
}
DIVERGED = make_failure("dynamo", "convergence", "diverged")
BUILDS = ("--before", "V=old", "--after", "V=new")

Script = Callable[..., list[AttemptId]]


@pytest.fixture(scope="module")
def failure(tmp_path_factory: pytest.TempPathFactory) -> Path:
    runs = tmp_path_factory.mktemp("runs")
    words = "run --plant lww-wall-clock --workload cart --nemesis none --time 1s --keys 1 --nodes 3 --seed 1 --runs"
    printed([*words.split(), str(runs)], 1)
    return (runs / "latest").resolve()


@pytest.fixture
def run(failure: Path, tmp_path: Path) -> str:
    return str(shutil.copytree(failure, tmp_path / "run"))


def play(letters: str, numbers: Sequence[AttemptId]) -> Generator[Attempt]:
    """The first letter is the outcome of the original seed. The others repeat. Those after a blank are for variations."""
    repeats, _, varied = letters.partition(" ")
    for each in numbers:
        n = getattr(each, "number", 0)
        turns = (varied or ".") if isinstance(each, Variation) else repeats[1:] if n else repeats[0]
        letter = turns[(n - 1) % len(turns)]
        yield Attempt(each, LETTERS[letter], f"reason {n}", (DIVERGED,) if letter in "MD" else ())


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Script:
    def set_outcomes(**builds: str) -> list[AttemptId]:
        made: list[AttemptId] = []

        def repeat(
            _: Repeater, build: Build, _own: object, numbers: Sequence[AttemptId]
        ) -> Generator[Attempt]:
            made.extend(numbers)
            return play(builds[build.variables.get("V", "new")], numbers)

        monkeypatch.setattr(Repeater, "repeat", repeat)
        return made

    return set_outcomes


def ask(run: str, code: int, *words: str) -> Any:
    return json.loads(printed(["fixed", run, "--json", *words], code).out)


@pytest.mark.nightly
def test_a_planted_bug_is_fixed_in_the_real_store(run: str) -> None:
    said = printed(["fixed", run, "--times", "5"]).out
    assert said.startswith("FIXED") and "failed in 0 of 30 variations" in said
    assert "with lww-wall-clock: failed in 5 of 5" in said and "failed in 0 of 5" in said


@pytest.mark.parametrize(
    ("old", "new", "answer", "code", "times"),
    [
        ("FF", "..", "fixed", 0, 10),
        ("FF....", "..", "fixed", 0, 40),
        ("FF?", "..?", "fixed", 0, 20),
        ("FF", "..........F", "not fixed", 1, 10),
        ("FF", "F.", "not fixed", 1, 0),
        ("FF", "..D", "fails differently", 1, 2),
        ("F.", "..", "undecided", 2, 20),
        ("FM", "..", "undecided", 2, 20),
        ("FF", "..M", "fails differently", 1, 2),
        ("FF", "?? ?", "undecided", 2, 5),
        ("FF", "EE E", "undecided", 2, 0),
        ("FF.", ".?.", "undecided", 2, 160),
        ("FF", ".. " + 29 * "." + "F", "not fixed", 1, 10),
        ("FF", ".. .D", "fails differently", 1, 0),
        ("FF", ".. ?..", "fixed", 0, 10),
        ("FF", ".. .??", "undecided", 2, 10),
        ("F. .F.", "..", "fixed", 0, 20),
    ],
)
def test_the_answer_follows_from_new_seeds_with_a_verdict(
    run: str, script: Script, old: str, new: str, answer: str, code: int, times: int
) -> None:
    script(old=old, new=new)
    found = ask(run, code, *BUILDS)
    assert (found["answer"], found["after"]["times"]) == (answer, times)


@pytest.mark.parametrize("pinned_s", [0, 2], ids=["without pins", "with pins"])
@pytest.mark.parametrize(
    ("common_s", "answer", "code"), [(3, "fixed", 0), (1, "undecided", 2), (0, "undecided", 2)]
)
def test_a_rare_failure_is_fixed_only_by_a_build_that_meets_its_choices(
    run: str, monkeypatch: pytest.MonkeyPatch, pinned_s: int, common_s: int, answer: str, code: int
) -> None:
    """The failure needs the choices of its first two seconds. The new build never fails, and leaves its course at `common_s`."""

    def repeat(_: Repeater, build: Build, _own: object, numbers: Sequence[AttemptId]) -> Generator[Attempt]:
        for number in numbers:
            kept_s = (
                number.pinned_ms / 1000
                if isinstance(number, Branch)
                else pinned_s * isinstance(number, NewSeed)
            )
            outcome = "failed" if build.variables["V"] == "old" and kept_s >= 2 else "passed"
            yield Attempt(number, outcome, pinned_ns=pinned_s * 10**9, common_ns=common_s * 10**9)

    monkeypatch.setattr(Repeater, "repeat", repeat)
    assert ask(run, code, *BUILDS)["answer"] == answer


def test_variations_of_a_pinned_failure_have_seeds_of_their_own(failure: Path) -> None:
    source = inputs.read(failure)
    varied = [
        variations.vary(source.settings, replace(source.schedule, pins=Pins()), Variation(n)) for n in (2, 5)
    ]
    assert len({source.schedule.seed, *(settings.seed for settings, _ in varied)}) == 3


def test_a_failure_of_both_builds_is_listed_apart(run: str, script: Script) -> None:
    script(old="FF .......D", new=".. .D....")
    found = ask(run, 0, *BUILDS)
    other = found["others"][0]
    assert (other["fingerprint"], other["before"], other["after"]) == ("convergence/diverged", True, True)
    said = printed(["fixed", run, *BUILDS]).out
    assert "other    convergence/diverged: " in said and "seen on both builds" in said
    assert "one bug can have several symptoms" in said and "also invalid" not in said


def test_only_the_user_can_say_that_a_new_failure_is_unrelated(run: str, script: Script) -> None:
    script(old="FF", new=".. .D....")
    assert ask(run, 0, *BUILDS, *ask(run, 1, *BUILDS)["next"].split()[-2:])["others"][0]["is_ignored"]


def test_the_answer_quotes_the_worst_failure_that_is_not_ignored(
    run: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = inputs.read(Path(run))
    result = sunder.check(run)
    attempt = Original((), (), ()).judge(ORIGINAL, result)
    monkeypatch.setattr(Repeater, "repeat", lambda *words: (replace(attempt, id=n) for n in words[-1]))
    worst, *rest = source.list_failures()
    other = next(each for each in rest if each.symptom != worst.symptom)
    for words, asked in (((), worst), (("--ignore", worst.symptom), other)):
        found = ask(run, 1, *BUILDS, *words)
        assert found["failure"] == asked.fingerprint
        assert found["message"] == list_failures("dynamo", result.checks)[asked]
        assert found["others"]


def test_the_builds_take_turns(run: str, script: Script) -> None:
    made = script(old="FF", new="..")
    ask(run, 0, *BUILDS, "--times", "40")
    assert made[:2] == [ORIGINAL, NewSeed(1)] and made[: made.index(NewSeed(6))].count(NewSeed(5)) == 2


def test_the_budget_ends_the_build_of_a_project(run: str, tmp_path: Path) -> None:
    (project := tmp_path / "sunder.yaml").write_text(
        "{name: slow, build: sleep 600, client: c, command: c, port: 1}"
    )
    Path(run, "settings.json").write_text('{"system": "slow"}')
    assert (
        "the budget was spent"
        in printed(["fixed", run, "--plugin", str(project), "--budget", "10ms"], exits.USAGE).err
    )


@pytest.mark.nightly
def test_the_files_for_ci_are_red_before_shrinking_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[str] = []

    def interrupt(*_: object) -> None:
        seen.extend(
            file.read_text() for name in ("junit.xml", "summary.md") for file in tmp_path.glob(f"*/{name}")
        )
        raise KeyboardInterrupt

    monkeypatch.setattr("sunder.harness.campaign.small_runs.plan_turn", interrupt)
    (file := tmp_path / "campaign.yaml").write_text(
        "seeds: 1\ndefaults: {workload: cart, nemesis: none, time: 1s, keys: 1, nodes: 3}"
    )
    printed(["campaign", str(file), "--plant", "lww-wall-clock", "--runs", str(tmp_path)], 1)
    assert "<failure" in seen[0] and "has not ended" in seen[1]


def test_only_resume_continues_the_attempts_and_it_repeats_errors(run: str, script: Script) -> None:
    script(old="FF", new="...E.......")
    assert "attempt 3: error: reason 3" in printed(["fixed", run, *BUILDS]).err
    made = script(old="FF", new="..")
    assert (ask(run, 0, *BUILDS, "--resume")["after"]["void"], made) == (0, [NewSeed(3)])
    script(old="FF", new="FF")
    assert ask(run, 1, *BUILDS)["answer"] == "not fixed"


@pytest.mark.parametrize(
    ("build", "has_git", "changed"),
    [
        ("true", True, "program"),
        ("true", True, "untracked"),
        ("true", False, "release/server"),
        ("", True, "release/server"),
        ("date +%N > release/server", True, "untracked"),
    ],
)
def test_attempts_are_resumed_after_a_rebuild_but_not_after_a_change(
    run: str,
    script: Script,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    build: str,
    has_git: bool,
    changed: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("program").write_text("mended")
    Path("release").mkdir()
    commit = (
        "git init -q && git add program && git -c user.name=B -c user.email=b@example.org commit -qm Begin"
    )
    if has_git:
        subprocess.run(["sh", "-c", commit], check=True)
    monkeypatch.setattr(hashes, "list_node_parts", lambda _: {"release": read_part(tmp_path / "release")})
    words = "--before", "V=old", *(("--build", build) if build else ())
    script(old="FF", new="..")
    assert ask(run, 0, *words)["answer"] == "fixed"
    script(old="FF", new="FF")
    assert ask(run, 0, *words, "--resume")["answer"] == "fixed"
    Path(changed).write_text("broken again")
    assert ask(run, 1, *words, "--resume")["answer"] == "not fixed"


def test_a_build_that_is_gone_is_known_by_its_saved_attempts(run: str, script: Script) -> None:
    for file in Path(run).glob("*.json"):
        file.write_text(file.read_text().replace('"lww-wall-clock"', "null"))
    script(new="..")
    assert "--before" in ask(run, 2)["next"]
    script(new="FF...")
    ask(run, 1)
    script(new="..")
    assert ask(run, 0)["before"]["failed"] == 10
    assert ask(shutil.copytree(run, f"{run}-of-a-stranger"), 2)["before"]["times"] == 0
    script(new=".. .D")
    assert ask(run, 1)["next"].endswith("--ignore=convergence/diverged")


def test_attempts_of_another_folder_or_world_are_made_again(run: str) -> None:
    def count(letters: str, folder: str, world: str = "") -> Rate | None:
        return series.Series(
            "", lambda numbers: play(letters, numbers), Path(folder), world=world
        ).measure_at(5)

    assert count("..", run) == count("FF", run) == Rate(0, 5)
    assert count("FF", shutil.copytree(run, f"{run}-copy")) == count("FF", run, "docker") == Rate(5, 5)
    assert series.find_baseline(Path(run), "docker") and not series.find_baseline(Path(run))


@pytest.mark.parametrize(
    ("outcome", "failpoint", "is_rarer"),
    [("passed", "sync", True), ("passed", "other", None), ("failed differently", "other", None)],
)
def test_a_build_must_reach_the_failpoints_that_all_failures_have_hit(
    outcome: Outcome, failpoint: str, is_rarer: bool | None
) -> None:
    old = series.Series(
        "", lambda ns: (Attempt(n, "failed", tested=("sync", f"rare{n.number % 2}")) for n in ns)
    )
    new = series.Series("", lambda ns: (Attempt(n, outcome, tested=(failpoint,)) for n in ns))
    assert series.is_rarer(new, old) is is_rarer


def test_one_early_failure_does_not_make_two_builds_alike() -> None:
    main = series.Series("", lambda numbers: play(".F" + "." * 99, numbers))
    assert series.is_rarer(main, series.Series("", lambda numbers: play("FFF...", numbers)))


def test_a_build_is_not_compared_with_itself(run: str) -> None:
    assert "two different builds" in refused(["fixed", run, "--before", "V=1", "--after", "V=1"])


def test_attempts_are_not_written_through_the_link_of_a_stranger(tmp_path: Path) -> None:
    (tmp_path / series.FILE).symlink_to(tmp_path / "private")
    assert series.Series("", lambda numbers: play("FF", numbers), tmp_path).measure_at(5) == Rate(5, 5)
    assert not (tmp_path / "private").exists()


@pytest.mark.parametrize(("build", "told"), [("no-such-branch", "commit no-such-branch"), ("nope=1", "nope")])
def test_an_unknown_build_is_refused(run: str, build: str, told: str) -> None:
    assert told in refused(["fixed", run, "--after", build])


@pytest.mark.parametrize(
    ("letters", "passes"),
    [("..", True), ("F.", False), (".....F", False), ("..D", False), (".?", None), ("..?", None)],
)
def test_a_regression_test_needs_the_same_proof(letters: str, passes: bool | None) -> None:
    assert series.Series("", lambda numbers: play(letters, numbers)).passes(Rate(10, 20)) is passes


def test_an_attempt_must_prove_what_the_failing_run_has_proved(failure: Path) -> None:
    full = sunder.run(workload="cart", nemesis="kill", time="2s", nodes=3, seed=1)
    empty = sunder.replay(replace(full.schedule, faults=()))
    original = Original.of(full, (), is_shrunk=True)
    assert [original.judge(NewSeed(1), each).outcome for each in (full, empty)] == ["passed", "unknown"]
    assert (
        Original([make_failure("dynamo", "other", "kind")], (), ())
        .judge(NewSeed(1), sunder.check(failure))
        .outcome
        == "failed differently"
    )

    def change(name: str, status: Status) -> sunder.Result:
        changed = (replace(o, status=status) if o.name == name else o for o in full.obligations)
        return replace(full, obligations=tuple(changed))

    for stuck in (change("node:n1", Status.OPEN), change("errors", Status.OPEN)):
        assert Original.of(stuck, (), is_shrunk=True).judge(NewSeed(1), stuck).outcome == "unknown"
    lost = Original.of(sunder.check(failure), (), is_shrunk=False)
    assert lost.judge(NewSeed(1), change("cart", Status.WAIVED)).message == "cart was not judged"
    assert original.judge(NewSeed(1), replace(full, obligations=())).outcome == "unknown"


@pytest.mark.parametrize("share", [0.2, 0.5])
def test_equal_builds_rarely_seem_to_differ_at_any_of_the_looks(share: float) -> None:
    """Follows the probability of each pair of counts through the first interim analyses, which may use their part of the risk."""
    undecided, checkpoints = {(0, 0): 1.0}, CHECKPOINTS[:4]
    for done, times in pairwise((0, *checkpoints)):
        for _ in range(2):  # each side in turn
            grown: Any = Counter()
            for (one, other), chance in undecided.items():
                for n in range((more := times - done) + 1):
                    grown[other, one + n] += chance * comb(more, n) * share**n * (1 - share) ** (more - n)
            undecided = grown
        undecided = {
            (a, b): p for (a, b), p in undecided.items() if not Rate(a, times).is_lower_than(Rate(b, times))
        }
    assert 0.001 < 1 - sum(undecided.values()) < (1 - CERTAINTY_MIN) * len(checkpoints) / len(CHECKPOINTS)


def test_two_measures_together_rarely_call_an_unchanged_build_fixed() -> None:
    needed = {n: next(k for k in range(n + 1) if Rate(0, n).is_lower_than(Rate(k, n))) for n in CHECKPOINTS}
    for p in (each / 100 for each in range(1, 100)):
        too_few = {n: sum(comb(n, k) * p**k * (1 - p) ** (n - k) for k in range(needed[n])) for n in needed}
        assert 2 * sum((1 - p) ** n * (1 - too_few[n]) for n in needed) < 1 - CERTAINTY_MIN


def test_an_option_replaces_the_drawn_one_but_not_the_release(tmp_path: Path) -> None:
    settings = screen_settings(resolve({"system": "etcd", "options": {"release": str(tmp_path)}}))
    drawn = Schedule(config={"options": {"audit_lag": 9, "snapshot_count": 5}})
    source, own = inputs.Input(name="run", settings=settings, schedule=drawn), {"options": "audit_lag=0"}
    assert inputs.override_tuning(source, own).schedule.config["options"] == {
        "audit_lag": 0,
        "snapshot_count": 5,
    }
    with pytest.raises(sunder.UsageError, match="add --option release=VALUE"):
        inputs.plan_replay(source, own, "lockstep")


@pytest.mark.parametrize(("kind", "worst"), [("lost", 1), ("stale-read", 0)])
def test_a_lost_write_is_worse_than_a_panic_but_a_stale_read_is_not(kind: str, worst: int) -> None:
    failures = (
        make_failure("etcd", "logs", "crash", "main.f"),
        make_failure("etcd", "linearizability", kind),
    )
    assert min(failures, key=lambda each: each.severity) == failures[worst]


def test_a_worker_that_hangs_is_an_error_but_one_that_was_stopped_is_no_attempt(failure: Path) -> None:
    def run_all(tasks: Any, *_: object) -> Generator[object]:
        first, hung, stopped = tasks
        yield from (
            (first, first.run()),
            (hung, NoAnswer("hung", "silent")),
            (stopped, NoAnswer("stopped", "")),
        )

    executor: Any = SimpleNamespace(run_all=run_all)
    made = Repeater(executor, failure, DIVERGED, lambda: False, print).repeat(Build(), {}, list_new_seeds(3))
    assert [*map(str, made)] == ["attempt 1: passed", "attempt 2: error: silent"]
