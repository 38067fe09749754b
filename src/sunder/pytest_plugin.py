"""The fixtures `sunder_run` and `sunder_seed` for pytest (docs/guides/pytest.md).

pytest loads this module at each start, so it imports the rest of sunder only when a test needs it.
"""

import os
import secrets
from collections.abc import Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal

import pytest

import sunder

_FIRST_NEW = pytest.StashKey[int]()
"""The first of the seeds that `10 new` stands for. All workers of pytest-xdist must collect the same tests."""

_RUNNER = pytest.StashKey["Runner"]()

_REPORT = "sunder_report"
"""The property of a failed test with the path of a report. JUnit files have it too."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sunder")
    seeds = (
        "seeds of each sunder test: a count, a range such as 7..9, or a count of random ones such as '5 new'"
    )
    runs = "directory for the run folders of failed tests"
    group.addoption("--sunder-seeds", metavar="SEEDS", help=seeds)
    group.addoption("--sunder-runs", metavar="DIRECTORY", default="runs", help=f"{runs} (default: runs)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "sunder_seeds(seeds): run with these seeds, such as 5, '7..9' or [3, 8]"
    )
    inherited: dict[str, int] = getattr(config, "workerinput", {})
    config.stash[_FIRST_NEW] = inherited.get("sunder_first_new", secrets.randbits(31))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["sunder_first_new"] = node.config.stash[_FIRST_NEW]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "sunder_seed" not in metafunc.fixturenames:
        return
    from sunder.harness.campaign.config import seeds_of

    written: Any = metafunc.config.getoption("sunder_seeds")
    source = "--sunder-seeds"
    if written is None:
        marker = metafunc.definition.get_closest_marker("sunder_seeds")
        arguments = [*marker.args, *marker.kwargs.values()] if marker else [1]
        written, source = arguments[0] if len(arguments) == 1 else arguments, "the marker sunder_seeds"
    try:
        seeds = seeds_of(int(written) if str(written).isdecimal() else written, source)
    except sunder.UsageError as problem:
        raise pytest.fail.Exception(str(problem), pytrace=False) from None
    first_new = metafunc.config.stash[_FIRST_NEW]
    chosen = dict.fromkeys(seed if seed >= 0 else first_new - seed for seed in seeds)
    metafunc.parametrize("sunder_seed", [*chosen], ids=lambda seed: f"seed{seed}", indirect=True)


@pytest.fixture
def sunder_seed(request: pytest.FixtureRequest) -> int:
    """The seed of this test. A test that needs it runs once for each seed."""
    return request.param


@pytest.fixture
def sunder_run(request: pytest.FixtureRequest, sunder_seed: int) -> Iterator[Runner]:
    """Runs a test as `sunder.run` does, and fails unless it is valid. Keeps the run folder if the test fails."""
    from sunder.harness.common.shell_commands import sh
    from sunder.harness.config.plugins import VARIABLE
    from sunder.harness.results.recording import discard_folder

    config = request.config
    start = config.invocation_params.dir
    test = config.cwd_relative_nodeid(request.node.nodeid)  # pyright: ignore[reportUnknownMemberType, reportUnknownArgumentType]
    repeat = sh(t"pytest {str(test)} --sunder-seeds={sunder_seed}..{sunder_seed}")
    runner = Runner(sunder_seed, start / str(config.getoption("sunder_runs")), repeat)
    request.node.stash[_RUNNER] = runner  # pyright: ignore[reportUnknownMemberType]
    with pytest.MonkeyPatch.context() as patch:
        # The next test must not inherit the clients that this one loads.
        patch.setenv(VARIABLE, os.environ.get(VARIABLE, ""))
        yield runner
    for folder in runner.folders if runner.has_passed else ():
        with suppress(OSError):  # other workers may change the link `latest` at the same time
            discard_folder(folder)


@dataclass
class Runner:
    """What the fixture `sunder_run` returns."""

    seed: int
    runs: Path
    repeat: str
    """The command that runs this test again with this seed."""
    folders: list[Path] = field(default_factory=list[Path])
    has_passed: bool = False

    def __call__(
        self,
        test: sunder.Test | None = None,
        /,
        *,
        expect: Literal["valid", "invalid"] = "valid",
        **options: Any,
    ) -> sunder.Result:
        """Takes the arguments of `sunder.run`, except `seed` and `runs`. Fails the test unless the verdict is `expect`."""
        from sunder.harness.common.errors import MachineProblem
        from sunder.harness.judging.summary import summarize
        from sunder.harness.results.report.facts import list_main

        __tracebackhide__ = True
        try:
            _check_options(options)
            if test is None:
                result = sunder.run(runs=self.runs, seed=self.seed, **options)
            else:
                result = sunder.run(replace(test, seed=self.seed), runs=self.runs, **options)
        except (sunder.UsageError, MachineProblem) as problem:
            raise pytest.fail.Exception(f"sunder: {problem}", pytrace=False) from None
        assert result.folder is not None, result
        self.folders.append(result.folder)
        if result.verdict != expect:
            expected = "" if expect == "valid" else f"expected {expect}, but the run was "
            lines = [
                expected + summarize(result, result.history, list_main(result)),
                *filter(None, [result.error]),
                f"report   {_find_report(result.folder)}",
                f"repeat   {self.repeat}",
            ]
            pytest.fail("\n".join(lines), pytrace=False)
        return result


def _check_options(options: dict[str, Any]) -> None:
    """Raises UsageError for an unknown option, and for one that the fixture sets."""
    from sunder.harness.config.configuration import check_keys
    from sunder.harness.config.installed_plugins import load_plugins

    if own := sorted(options.keys() & {"seed", "seeds", "runs"}):
        raise sunder.UsageError(f"the fixture chooses `{own[0]}`: see `sunder docs pytest`")
    load_plugins()
    check_keys(options.keys() - {"again", "client", "plant"}, ("seed", "runs", "planted_bug"))


def _find_report(folder: Path) -> Path:
    """Returns the report of a run. If it could not be written, returns the folder."""
    from sunder.harness.judging.run_files import REPORT

    return folder / REPORT if (folder / REPORT).is_file() else folder


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "call" and (runner := item.stash.get(_RUNNER, None)):
        runner.has_passed = not report.failed
        if report.failed:
            kept = [(_REPORT, str(_find_report(folder))) for folder in runner.folders]
            item.user_properties += kept
            report.user_properties += kept
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    failed = terminalreporter.getreports("failed")
    kept = [
        f"{report.nodeid}  {path}"
        for report in failed
        for name, path in getattr(report, "user_properties", ())
        if name == _REPORT
    ]
    if kept:
        terminalreporter.section("sunder reports")
        for line in kept:
            terminalreporter.line(line)
