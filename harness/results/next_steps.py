"""The commands that lead from a failed run to a regression test."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.packages import make_install_command
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.shell_commands import sh
from sunder.harness.common.wording import clock
from sunder.harness.config import configuration, plugins
from sunder.harness.config.objects import world_settings
from sunder.harness.config.registry import WORLDS, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.explain.focus import Focus, Step
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.shrunk_runs import choose_anomaly

REGRESSIONS = "tests/regressions"

_PURPOSES = {
    "shrink": "Find the few operations and faults that cause it",
    "replay": "Repeat the same schedule",
    "explain": "Get the stack at the decisive event, and what the failure needs",
    "confirm": "Try the same schedule on real nodes, to rule out the simulation as the cause",
    "capsule": "Pack the run into one file, to send it to a colleague",
}


def after_failure(
    folder: Path | str, settings: Settings, environment: Mapping[str, object]
) -> dict[str, Step]:
    """Returns the steps after a red run by their names, the next one first. `environment` is that of its folder."""
    commands = {name: make_command(name, folder, settings) for name in ("shrink", "replay", "explain")}
    commands["capsule"] = sh(t"sunder capsule {shorten_path(folder)}")
    if other := find_world(settings.world).confirmed_in:
        commands["confirm"] = f"{make_command('replay', folder, settings, other)} --world {other} --times 3"
    first = (
        "explain"
        if environment.get("interrupted")
        else "replay"
        if environment.get("scheduled")
        else "shrink"
    )
    return {name: Step(_PURPOSES[name], commands[name]) for name in (first, *_PURPOSES) if name in commands}


def look_closer(run: run_folder.SavedRun, focus: Focus) -> list[Step]:
    """Returns the commands that look at the decisive node, at the first of the disks' losses, and at all traffic."""
    folder, world, node, steps = run.folder, find_world(run.settings.world), focus.node, list[Step]()
    debug = make_command("debug", folder, run.settings) + loading(run.plugins)

    def debug_at(node: str, at_ns: int) -> str:
        return sh(t"{debug:raw} {node}@{clock(max(0, at_ns)).replace(' ', '')}")

    if node and (world.has_debugger or world.simulated) and _is_default(run, focus.anomaly):
        steps.append(Step("Stop at the decisive event", debug))
    elif node and world.has_debugger:
        steps.append(Step("Stop just before the decisive event", debug_at(node, focus.decisive_ns)))
    if node and world.has_debugger:
        steps.append(Step(f"Set breakpoints on {node} before it goes wrong", debug_at(node, focus.begin_ns)))
        for place, lost_ns in focus.losses[:1]:
            for word, ns in (("before", lost_ns), ("after", lost_ns + 1_000)):
                steps.append(
                    Step(f"Copy the files of {place} {word} its loss", f"{debug_at(place, ns)} --files")
                )
    if (folder / run_files.CAPTURE).is_file():
        command = sh(t"sunder report {shorten_path(folder)} --pcap traffic.pcap")
        steps.append(Step("Get all messages as a file for Wireshark", command))
    return steps


def _is_default(run: run_folder.SavedRun, anomaly: Anomaly) -> bool:
    """Whether `sunder debug` chooses this anomaly."""
    found = run.result.anomalies if run.result else ()
    chosen = found[choose_anomaly(run.environment, found)] if found else None
    # `sunder explain` may have made the witness smaller.
    return chosen is not None and chosen.kind == anomaly.kind and {*anomaly.witness} <= {*chosen.witness}


def complete_explain(run: run_folder.SavedRun) -> str:
    """Returns `sunder explain` with the plugins and settings that only the user may add. Returns "" if none is missing."""
    missing, project = loading(run.plugins), plugins.find_file()
    is_unused = project and not plugins.is_trusted(project) and not plugins.words()
    if is_unused and plugins.FILE in (Path(each).name for each in run.plugins):
        missing += sh(t" --plugin {os.path.relpath(str(project))}")
    if not (missing or run.settings.withheld):
        return ""
    return make_command("explain", run.folder, run.settings) + missing


def make_command(name: str, folder: Path | str, settings: Settings, world: str | None = None) -> str:
    """Returns a command that repeats the run in `folder`. With a `world`, it has only the settings that apply there.

    >>> make_command("shrink", "runs/latest", Settings())
    'sunder shrink runs/latest'
    """
    words = ["sunder", name, shorten_path(folder), *plugins.words()]
    if name == "explain" and not find_world(settings.world).deterministic:  # it cannot repeat such a run
        return sh(t"{words}")
    own, withheld = configuration.own_settings(settings), dict(settings.withheld)
    if world:
        needed = ("options", *world_settings(WORLDS[world]))
        own = {key: each for key, each in own.items() if key in needed}
        withheld = {key: each for key, each in withheld.items() if key in needed}
    command = sh(t"{[*words, *configuration.own_flags(own)]}")
    # If the settings come from a file, the user must fill in each path and host.
    return " ".join([*run_folder.chosen_variables(settings), command, *configuration.placeholders(withheld)])


def loading(recorded: Iterable[str]) -> str:
    """Returns the flags for a saved run's plugins that are not loaded, such as ` --plugin votes.py`.

    `recorded` names the plugins that the run used. A stranger may have chosen these names, and `--plugin` also takes a
    command or an image. So everything but a plain name becomes a placeholder.
    """
    names = (name if re.fullmatch(r"[\w.+-]+", name) else "FILE" for name in plugins.missing(recorded))
    return "".join(sh(t" --plugin {name}") for name in names)


def test_commands(test: Path | str) -> Iterator[tuple[str, str]]:
    """Yields the commands that run a test file, as (name, command). If packages are missing, the first command installs
    them.
    """
    if Path("harness/results").is_dir():  # this is sunder's own repository, whose tests need more packages
        if not all(map(find_spec, ("pytest", "xdist", "hypothesis"))):
            yield "first", make_install_command(extra="test")
    elif find_spec("pytest") is None:
        yield "first", make_install_command("pytest")
    yield "test", sh(t"python -m pytest {shorten_path(test)}")


def test_name(settings: Settings) -> str:
    """Returns the name of a regression test for this run, as a valid identifier.

    >>> test_name(Settings(workload="my cart; rm -rf", seed=7)), test_name(Settings(planted_bug="no-dots"))
    ('my_cart_rm_rf_7', 'no_dots')
    """
    name = settings.planted_bug or f"{settings.title}_{settings.seed}"
    return re.sub(r"\W+", "_", name, flags=re.ASCII).strip("_").lower()
