"""Writes a pytest file that reproduces a minimised failure."""

from pathlib import Path
from pprint import pformat
from typing import Any

import msgspec

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.reproduce import confidence
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.replaying import find_ineffective_faults
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.results import next_steps, run_folder
from sunder.nemeses.schedule import Schedule

TEST = '''\
"""{message}

Found {world} by {title}, seed {seed}{planted}.
Minimised by `sunder shrink` to {left} of {total} operations and faults in {attempts} executions.
{rate}{patch}"""

from sunder.harness.reproduce.regression import replay_in_test

SCHEDULE = {schedule}
{inputs}

def test_{slug}() -> None:
    result = replay_in_test(SCHEDULE{arguments})
    assert not result.failures, result.message
'''

RATE = """\
This failure appears only on real nodes: in {rate}.
With times={times}, this test misses the bug in about {overlooked:.0%} of its runs.
"""

INPUTS = """
# The schedule's seed gives the failing run only with these files. If one has changed, the test tries several seeds.
INPUTS = {inputs}
"""

PATCH = """
Keep the bug next to this test, so that CI can show that the test fails with it. Before you commit the fix, run:

    git diff -R -- store workloads > {file}
"""


class _Name(str):
    """An argument that is written as a name, without quotes."""

    __repr__ = str.__str__


def write_test(source: Input, settings: Settings, shrunk: Shrunk, file: Path) -> Path | None:
    """Writes a test that repeats the shrunk schedule. `source` is the original run, and `settings` are those of `shrunk`.

    Returns the file, or None if it could not be written.
    """
    result, wanted, rate = shrunk.result, shrunk.failure, shrunk.rate
    assert result is not None, shrunk
    content: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(_bare(shrunk.schedule)))
    shown = [(v.checker, a) for v in result.checks for a in v.anomalies if v.judged]
    # Prefer an anomaly on the wanted key. On real nodes, the failure may appear on another key.
    alike = [a for checker, a in shown if (checker, a.kind) == wanted[:2]]
    alike.sort(key=lambda a: a.key != wanted[2])
    message = alike[0].message if alike else result.message
    planted = f", with the planted bug {source.settings.mutant}" if source.settings.mutant else ""
    idle = tuple(find_ineffective_faults(result))
    arguments: dict[str, Any] = {"ineffective": idle} if idle else {}
    reliability = ""
    if settings.world != Settings().world:
        arguments["world"] = settings.world
        arguments |= configuration.own_settings(settings)
    if not find_world(settings.world).deterministic:
        times = confidence.attempts_needed(rate.likely)
        arguments["times"] = times
        if rate.times:
            reliability = RATE.format(rate=rate, times=times, overlooked=(1 - rate.likely) ** times)
    if inputs := result.recorded.environment.get("inputs"):
        arguments["inputs"] = _Name("INPUTS")
    if used := tuple(plugins.words()[1::2]):
        arguments["plugins"] = used
    text = TEST.format(
        message=in_docstring(message),
        world=in_docstring(find_world(source.settings.world).where),
        title=in_docstring(source.settings.title),
        seed=source.settings.seed,
        planted=in_docstring(planted),
        left=len(shrunk.schedule.events),
        total=len(source.schedule.events),
        attempts=shrunk.attempts,
        schedule=pformat(content, width=110, sort_dicts=False),
        inputs=INPUTS.format(inputs=pformat(inputs, width=110)) if inputs else "",
        slug=next_steps.test_name(source.settings),
        arguments="".join(f", {name}={value!r}" for name, value in arguments.items()),
        rate=reliability,
        patch=PATCH.format(file=in_docstring(f"{next_steps.REGRESSIONS}/{file.stem}.patch"))
        if settings.system == BUILT_IN
        else "",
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
    plain = "".join(c if c.isprintable() else " " for c in text)
    return plain.replace("\\", "\\\\").replace('"', '\\"' if '""' in plain else '"')


def _bare(schedule: Schedule) -> Schedule:
    """Removes what a replay does not need, such as settings that equal the defaults."""
    usual = configuration.encode_settings(Settings())
    return msgspec.structs.replace(
        schedule,
        config={k: v for k, v in schedule.config.items() if k not in usual or v != usual[k]},
        ops=tuple(
            msgspec.structs.replace(o, meta={k: v for k, v in o.meta.items() if k != "context"})
            for o in schedule.ops
        ),
    )
