"""What runs where: the parts of `.ci/run`, `.ci/night` and `.ci/measure`.

A test belongs to the first part that selects it. CI fails if there is none.
"""

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

MARKERS = ("slow", "browser", "docker", "alone", "ssh", "nightly")
"""The markers that decide where a test runs. pyproject.toml explains them."""


@dataclass(frozen=True)
class Suite:
    """A selection of tests, and how pytest runs them."""

    markers: str = ""
    """The MARKERS of these tests: they have all of them, and no others."""
    path: str = "tests"
    options: str = ""
    """Options of pytest."""
    prefix: str = ""
    """Shell words before `pytest`, such as variables."""
    repeats: bool = False
    """Whether these tests belong to an earlier part, and run here once more."""

    def selects(self, file: str, markers: Collection[str]) -> bool:
        """Whether a test with these markers, in a file relative to the repository, is one of these tests."""
        return set(markers) & set(MARKERS) == set(self.markers.split()) and Path(file).is_relative_to(
            self.path
        )


@dataclass(frozen=True)
class Part:
    """Tests or shell commands that run together under one name."""

    name: str
    description: str
    tests: Suite | None = None
    needs: str = ""
    """Arguments for `.ci/install`."""
    minutes_max: int = 60
    """A part that still runs after this time hangs. It is interrupted, and has not passed."""
    commands: tuple[str, ...] = ()
    """They run before the tests."""
    leaves_cpu_idle: bool = False
    """Whether the part mostly uses one core. It then runs beside the parts that use all cores."""

    @property
    def has_containers(self) -> bool:
        return "engine" in self.needs.split()

    @property
    def has_real_nodes(self) -> bool:
        """Whether the part has containers, in this machine's engine or in those of `.ci/machine`."""
        return self.has_containers or "machine" in self.needs.split()

    @property
    def lane(self) -> str:
        """The parts of one lane run one after the other."""
        return "containers" if self.has_real_nodes else "one core" if self.leaves_cpu_idle else "all cores"


def benchmarks(*words: str) -> tuple[str, ...]:
    return tuple(f"python tests/benchmarks/{each}" for each in words)


RUN = (
    Part(
        "lint",
        "linters",
        needs="tools",
        commands=("ruff check .", "ruff format --check .", "lint-imports .ci/imports.toml", "deptry ."),
    ),
    Part("types", "pyright", needs="tools", commands=("pyright",), leaves_cpu_idle=True),
    Part("fast", "the README's test command", Suite(), "compose"),
    Part(
        "slow", "whole commands, and lockstep", Suite("slow", options="--dist worksteal"), "compose tools gdb"
    ),
    Part(
        "browser",
        "the site and the reports",
        Suite("browser"),
        "browser tools",
        commands=("docs/site/build",),
        leaves_cpu_idle=True,
    ),
    Part("containers", "faults and runs in containers", Suite("docker"), "compose engine"),
    Part(
        "alone", "tests that need the engine for themselves", Suite("docker alone", options="-n 0"), "engine"
    ),
)

NIGHT = (
    Part(
        "published-bugs",
        "the table of docs/guides/bugs.md, on the releases that it names",
        Suite(
            "nightly docker",
            "tests/harness/databases/test_published_bugs.py",
            "--dist worksteal -rP",
        ),
        "drivers engine releases",
    ),
    Part("ssh", "hosts over SSH", Suite("nightly docker ssh"), "drivers engine"),
    Part(
        "cloudnative-pg",
        "a published bug of a Kubernetes operator",
        Suite("nightly docker", "tests/harness/plugins/kubernetes/test_cloudnative_pg.py", "-n 0"),
        "drivers engine kubernetes",
    ),
    Part(
        "kubernetes",
        "pods in a real cluster",
        Suite(
            "nightly docker",
            "tests/harness/plugins/kubernetes",
            "-n 0",
            prefix='.ci/kubernetes "$CI_CACHE/kubernetes" with',
        ),
        "engine kubernetes",
    ),
    Part(
        "databases",
        "the known answers of the shipped databases",
        Suite("nightly docker", "tests/harness/databases", "-n 0"),
        "drivers engine minio",
    ),
    Part(
        "more-containers",
        "the long tests in containers",
        Suite("nightly docker", options="--dist worksteal"),
        "compose drivers engine",
    ),
    Part(
        "more-alone",
        "the long tests that need the engine for themselves",
        Suite("nightly docker alone", options="-n 0"),
        "engine",
    ),
    Part(
        "repeats",
        "each shipped database gives the same run twice in lockstep",
        Suite("nightly", "tests/harness/databases/test_repeats.py", "--dist worksteal"),
        "drivers",
        minutes_max=90,
    ),
    Part(
        "fooling",
        "an attempt to fool sunder with each defect that lockstep can have",
        Suite("nightly", "tests/fooling", "--dist worksteal"),
    ),
    Part(
        "machines",
        "an ordinary user with newer engines, and with the lowest and newest dependencies",
        Suite("nightly", "tests/machines", "-n 0 -rP -o faulthandler_timeout=1800"),
        "machine",
        minutes_max=90,
    ),
    Part(
        "simulation",
        "long tests without containers, such as all planted bugs and the tutorial",
        Suite("nightly", options="--dist worksteal"),
        "actionlint compose tools drivers debuggers sshd",
        minutes_max=120,
    ),
    Part(
        "firefox",
        "the reports and the pages of campaigns, in Firefox",
        Suite(
            "browser and not touch",
            "tests/harness",
            prefix='PYTHONPATH="$CI_CACHE/playwright-1.64"',
            repeats=True,
        ),
        "firefox",
    ),
    Part(
        "suites",
        "tests of Go and CPython pass in lockstep as on Linux",
        needs="suites",
        commands=('python .ci/suites.py "$CI_FOLDER/suites"',),
    ),
)

YIELD = '"$CI_FOLDER/yield"'

MEASURE = (
    Part(
        "benchmarks",
        "the figures of the docs",
        needs="drivers engine",
        minutes_max=240,
        commands=benchmarks(
            "compare.py",
            'bench_campaign_page.py "$CI_FOLDER/page"',
            'bench_commands.py "$CI_FOLDER"',
            "bench_faults.py",
            "bench_faults.py 60 1 lockstep",
            "bench_http.py",
            'bench_instruments.py "$CI_FOLDER/instruments"',
            "bench_memory.py --keys 200000",
            "bench_merkle.py",
            "bench_monitoring.py",
            "bench_rate.py 20",
            'bench_regressions.py "$CI_FOLDER/regressions"',
            "bench_soak.py",
            "bench_transactions.py 10000",
            "bench_true_figures.py 300 1001",
            "bench_wrong_answers.py --mb 2 --ways invented,lost",
        ),
    ),
    Part(
        "score",
        "the planted and the published bugs that sunder finds; rewrites the scores in docs/",
        needs="drivers engine",
        minutes_max=480,
        commands=(
            "python tests/support/scores.py",
            *benchmarks(
                'bench_entries.py "$CI_FOLDER/entries"',
                'bench_entries.py "$CI_FOLDER/entries" --commits',
                "bench_from_outside.py",
                'bench_story.py "$CI_FOLDER/story"',
                *(
                    f"bench_yield.py {YIELD} {each}"
                    for each in ("tripwires", "sabotage", "mistakes", "zookeeper")
                ),
            ),
            *(
                f"PYTHONPATH={YIELD}/head/code-mistakes/src {each}"  # a run repeats only with the code that has made it
                for each in benchmarks(
                    f'bench_fixed.py "$CI_FOLDER/fixed" read-unconfirmed {YIELD}/head/read-unconfirmed-1/runs/kv/latest',
                    f"bench_hold.py runs/kv/latest --project {YIELD}/head/late-answer-confirms-1 "
                    "--verbose verbose=1 --rebuild --shrink 180",
                )
            ),
            *benchmarks(f"bench_yield.py {YIELD} etcd"),
        ),
    ),
)

TIERS = {"run": RUN, "night": NIGHT, "measure": MEASURE}
PARTS = {part.name: part for tier in TIERS.values() for part in tier}


def find_part(file: str, markers: Collection[str]) -> Part | None:
    """Returns the part that runs a test with these markers, in a file relative to the repository."""
    found = (p for p in PARTS.values() if p.tests and p.tests.selects(file, markers))
    return next(found, None)
