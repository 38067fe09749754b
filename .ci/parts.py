"""What runs where: the parts of `.ci/run`, `.ci/night` and `.ci/measure`.

A test belongs to the first part that selects it. tests/ci/test_parts.py fails if there is none.
"""

from __future__ import annotations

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
    """The MARKERS of these tests: they have all of them, and no others. `|` separates alternatives."""
    path: str = "tests"
    options: str = ""
    """Options of pytest. Tests on real nodes wait more than they work, so they get more workers than there are cores."""
    prefix: str = ""
    """Shell words before `pytest`, such as variables."""

    def selects(self, file: str, markers: Collection[str]) -> bool:
        """Whether a test with these markers, in a file relative to the repository, is one of these tests."""
        alternatives = [set(each.split()) for each in self.markers.split("|")]
        return set(markers) & set(MARKERS) in alternatives and Path(file).is_relative_to(self.path)


@dataclass(frozen=True)
class Part:
    """Tests or shell commands that run together under one name."""

    name: str
    description: str
    work: Suite | tuple[str, ...]
    needs: str = ""
    """Arguments for `.ci/install`."""
    minutes_max: int = 20
    """A part that still runs after this time hangs. It is interrupted, and has not passed."""


def benchmarks(*words: str) -> tuple[str, ...]:
    return tuple(f"python tests/benchmarks/{each}" for each in words)


RUN = (
    Part(
        "install",
        "install sunder as the README says, a browser and Docker",
        (".ci/install compose browser engine",),
    ),
    Part("fast", "the README's test command", Suite(), "compose"),
    Part(
        "lint",
        "linters",
        ("ruff check .", "ruff format --check .", "lint-imports .ci/imports.toml", "deptry ."),
        "tools",
    ),
    Part("types", "pyright", ("pyright --threads $(nproc)",), "tools"),
    Part(
        "slow",
        "slower tests without containers",
        Suite("slow", options="--dist worksteal"),
        "compose tools gdb",
        minutes_max=40,
    ),
    Part("browser", "the site and the reports in a browser", Suite("browser"), "browser tools site"),
    Part("containers", "faults and runs in containers", Suite("docker", options="-n 3"), "compose image"),
    Part(
        "alone",
        "tests that need the Docker engine for themselves",
        Suite("docker alone", options="-n 0"),
        "image",
    ),
)

NIGHT = (
    Part(
        "random-settings",
        "the store with new random settings, for an hour",
        Suite("nightly", path="tests/harness/config/test_any_settings.py", options="-n 0"),
        minutes_max=70,
    ),
    Part(
        "fresh-examples",
        "the property tests with new examples, and ten times as many",
        (
            "CI_EXAMPLES=fresh pytest -q --dist load -m '' $(grep -rl '^from examples import' tests --include='test_*.py')",
        ),
        minutes_max=60,
    ),
    Part(
        "fooling",
        "all attempts to fool sunder, in lockstep or in containers",
        Suite("nightly | nightly docker", path="tests/fooling", options="--dist load"),
        "image",
        minutes_max=90,
    ),
    Part(
        "simulation",
        "long tests without containers, such as all planted bugs",
        Suite("nightly", options="--dist load"),
        "actionlint compose tools drivers debuggers",
        minutes_max=120,
    ),
    Part("ssh", "hosts over SSH", Suite("nightly docker ssh", options="-n 3"), "image", minutes_max=40),
    Part(
        "cloudnative-pg",
        "a published bug of a Kubernetes operator",
        Suite(
            "nightly docker", path="tests/harness/plugins/kubernetes/test_cloudnative_pg.py", options="-n 0"
        ),
        "kubernetes",
        minutes_max=60,
    ),
    Part(
        "kubernetes",
        "pods in a real cluster",
        Suite(
            "nightly docker",
            path="tests/harness/plugins/kubernetes",
            options="-n 0",
            prefix='.ci/kubernetes "$CI_CACHE/kubernetes" with',
        ),
        "kubernetes",
        minutes_max=30,
    ),
    Part(
        "published-bugs",
        "the table of docs/guides/bugs.md, on the releases that it names",
        Suite(
            "nightly docker",
            path="tests/harness/databases/test_published_bugs.py",
            options="-n 2 --dist load",
            prefix='SUNDER_RELEASES="$CI_CACHE/releases"',
        ),
        "image drivers releases",
        minutes_max=90,
    ),
    Part(
        "databases",
        "the known answers of the shipped databases",
        Suite("nightly docker", path="tests/harness/databases", options="-n 0"),
        "image drivers",
        minutes_max=120,
    ),
    Part(
        "tutorial",
        "the commands of the tutorial",
        Suite("nightly docker", path="tests/harness/cli/test_tutorial.py", options="-n 0"),
        "image",
        minutes_max=40,
    ),
    Part(
        "more-containers",
        "the long tests in containers",
        Suite("nightly docker", options="-n 3"),
        "compose image",
        minutes_max=60,
    ),
    Part(
        "more-alone",
        "the long tests that need the Docker engine for themselves",
        Suite("nightly docker alone", options="-n 0"),
        "image",
        minutes_max=30,
    ),
    Part(
        "repeats",
        "the shipped databases give the same run twice in lockstep",
        benchmarks(
            "bench_repeats.py dynamo etcd nats redis zookeeper patroni",
            "bench_repeats.py kafka rabbitmq galera cassandra --seeds 1",
        ),
        "drivers",
        minutes_max=90,
    ),
    Part(
        "suites",
        "the tests of Go and CPython pass in lockstep as on Linux",
        ('python .ci/suites.py "$CI_FOLDER/suites"',),
        minutes_max=90,
    ),
)

MEASURE = (
    Part(
        "benchmarks",
        "the benchmarks that take minutes",
        benchmarks(
            "compare.py",
            "bench_campaign.py",
            "bench_disk.py 1",
            "bench_docker.py 1",
            "bench_faults.py",
            "bench_faults.py 60 1 lockstep",
            "bench_http.py",
            "bench_linearizability.py",
            "bench_memory.py --keys 200000",
            "bench_merkle.py",
            "bench_monitoring.py",
            "bench_rate.py 20",
            "bench_reaper.py",
            "bench_report.py",
            "bench_ssh.py 1",
            "bench_traffic.py",
            "bench_transactions.py 100000",
        ),
        "browser image",
        minutes_max=60,
    ),
    Part(
        "long-benchmarks",
        "the benchmarks that take a quarter of an hour or more",
        benchmarks(
            "bench_first_bug.py",
            "bench_growth.py run",
            "bench_growth.py check",
            'bench_guilty_commit.py "$(mktemp -d "$CI_FOLDER/guilty-commit.XXX")"',
            "bench_pull_request.py",
            "bench_soak.py",
        ),
        "compose image drivers",
        minutes_max=240,
    ),
    Part(
        "score",
        "the planted and the published bugs that sunder finds; rewrites the scores in README.md and docs/",
        (
            "python tests/support/scores.py",
            *benchmarks(
                "bench_from_outside.py",
                'bench_search.py "$CI_FOLDER/search"',
                'bench_fixed.py "$CI_FOLDER/fixed" read-unconfirmed "$CI_FOLDER/search/read-unconfirmed-1/runs/kv/latest"',
                'bench_hold.py runs/kv/latest --project "$CI_FOLDER/search/late-answer-confirms-1" '
                "--verbose verbose=1 --rebuild --shrink 180",
                'bench_unaimed.py "$CI_FOLDER/score"',
            ),
        ),
        "image drivers",
        minutes_max=480,
    ),
)

PARTS = {part.name: part for part in (*RUN, *NIGHT, *MEASURE)}


def find_part(file: str, markers: Collection[str]) -> Part | None:
    """Returns the part that runs a test with these markers, in a file relative to the repository."""
    found = (p for p in PARTS.values() if isinstance(p.work, Suite) and p.work.selects(file, markers))
    return next(found, None)
