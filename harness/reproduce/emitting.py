"""Writes a pytest file that reproduces a minimised failure."""

import time
from collections.abc import Generator, Sequence
from contextlib import suppress
from pathlib import Path
from pprint import pformat
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.project.place import FILE, find_file
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.reproduce import races, series, variations
from sunder.harness.reproduce.attempt_ids import (
    AttemptId,
)
from sunder.harness.reproduce.attempts import Attempt, Maker, Original
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.inputs import Input, Replay
from sunder.harness.reproduce.replaying import Runner
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.results import next_steps, run_folder
from sunder.history.limits import printable
from sunder.nemeses.schedule import Schedule

TEST = '''\
"""{message}

Found {world} by {title}, seed {seed}{planted}.
Minimised by `sunder shrink` {shrunk}.
{rate}{patch}"""

from sunder.harness.reproduce.regression import replay_in_test

SCHEDULE = {schedule}


def test_{slug}() -> None:
    result = replay_in_test(SCHEDULE{arguments})
    assert not result.failures, result.message
'''

RATE = """\
With the bug, it failed in {rate}.
This test makes {times} attempts, which miss the bug in about {overlooked:.0%} of its runs. Then it tries variations.
"""

PINNED = """\
New seeds often miss the bug, so the schedule fixes the random choices that cause it (`pins`). That stops working when
the timing of the database changes. A pass then proves less, although the test also makes {times} attempts without pins.
"""

PATCH = """
Keep the bug next to this test, so that CI can show that the test fails with it. Before you commit the fix, run:

    git diff -R -- store workloads > {file}
"""


def measure(settings: Settings, shrunk: Shrunk, folder: Path, seconds: float) -> Rate:
    """Returns how often a shrunk run fails with new seeds. Saves the attempts in its folder, for `sunder fixed`."""
    assert shrunk.result is not None, shrunk
    original = Original.of(shrunk.result, [shrunk.wanted] if shrunk.wanted else [], is_shrunk=True)
    end = time.monotonic() + seconds
    schedule = races.multiply(shrunk.schedule, find_world(settings.world))
    source = Input(name=str(folder), settings=settings, schedule=schedule)
    maker = Maker(original, Runner(Replay(source, settings)))

    def make_in_time(ids: Sequence[AttemptId]) -> Generator[Attempt]:
        return (maker.make(each)[0] for each in ids if time.monotonic() < end)

    attempts = series.Series("the build that was shrunk", make_in_time, folder)
    with suppress(KeyboardInterrupt):  # the test is still worth writing
        attempts.measure(series.TEST_ATTEMPTS_MAX)
    return attempts.rate()


def write_test(
    source: Input, settings: Settings, shrunk: Shrunk, file: Path, rate: Rate | None = None
) -> Path | None:
    """Writes a test that repeats the shrunk schedule. `source` is the original run, `settings` are those of `shrunk`, and
    `rate` is the result of `measure`.

    Returns the file, or None if it could not be written.
    """
    result, anomaly, rate = shrunk.result, shrunk.anomaly, rate or Rate()
    assert result and anomaly, shrunk
    content: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(_bare(shrunk.schedule)))
    message = anomaly.message
    planted = f", with the planted bug {source.settings.planted_bug}" if source.settings.planted_bug else ""
    original = Original.of(result, (), is_shrunk=True)
    counts = {"failed": rate.matched, "times": rate.times, "void": rate.void}
    facts = counts | {"ineffective": original.ineffective, "broken": original.broken}
    arguments: dict[str, Any] = {name: each for name, each in facts.items() if each}
    arguments |= {"unproved": original.unproved, "variations": variations.COUNT}
    if original.ineffective is None:  # the default would demand an effect of every fault
        arguments["ineffective"] = None
    reliability = ""
    if settings.world != Settings().world:
        arguments |= {"world": settings.world, "scheduling": find_world(settings.world).scheduling}
    arguments |= configuration.own_settings(settings)
    if rate.times:
        times = series.count_test_attempts(rate)
        reliability = RATE.format(rate=rate, times=times, overlooked=(1 - rate.likely) ** times)
    if shrunk.schedule.pins:
        reliability += PINNED.format(times=series.TEST_ATTEMPTS_MAX)
    if used := plugins.list_names():
        arguments["plugins"] = tuple(FILE if Path(each).resolve() == find_file() else each for each in used)
    patch = f"{next_steps.REGRESSIONS}/{file.stem}.patch"
    text = TEST.format(
        message=in_docstring(message),
        world=in_docstring(find_world(source.settings.world).where),
        title=in_docstring(source.settings.title),
        seed=source.settings.seed,
        planted=in_docstring(planted),
        shrunk=shrunk.summarize(len(source.schedule.events)),
        schedule=pformat(content, width=110, sort_dicts=False),
        slug=next_steps.test_name(source.settings),
        arguments="".join(f", {name}={value!r}" for name, value in arguments.items()),
        rate=reliability,
        patch=PATCH.format(file=in_docstring(patch)) if settings.system == BUILT_IN else "",
    )
    try:
        run_folder.write_file(file, text)
    except OSError as problem:
        screen.note(f"the test {file} was not written: {problem.strerror}")
        return None
    return file


def check_writable(file: Path) -> None:
    """Raises UsageError if the test file cannot be written."""
    if file.exists():
        raise UsageError(f"--emit {file} exists already: choose another file, or remove it")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
    except OSError as problem:
        raise UsageError(f"cannot write --emit {file}: {problem.strerror}: choose another file") from None


def in_docstring(text: str) -> str:
    """Escapes text for a docstring, so that it cannot end the docstring and run as code."""
    plain = printable(text)
    return plain.replace("\\", "\\\\").replace('"', '\\"' if '""' in plain else '"')


def _bare(schedule: Schedule) -> Schedule:
    """Removes what a replay does not need, such as settings that equal the defaults."""
    usual = configuration.encode_settings(Settings())
    config = {k: v for k, v in schedule.config.items() if k not in usual or v != usual[k]}
    ops = (replace(o, meta={k: v for k, v in o.meta.items() if k != "context"}) for o in schedule.ops)
    return replace(schedule, config=config, ops=tuple(ops))
