"""Decides whether a command uses `sunder.yaml`, then builds and loads its database."""

import fcntl
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from sunder.harness.common import screen
from sunder.harness.common.build_command import run_build
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import configuration, plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.project import place
from sunder.harness.config.project.file import ProjectFile, read_project
from sunder.harness.config.registry import DATABASES, DEFAULTS
from sunder.harness.core.spec.validation import find_mistakes

_FOR_ONE_TEST: set[str] = set()
"""The loaded projects that the user has not named for the whole process. The next test looks for its own."""


def find_project(
    system: str | None = None, *, has_input: bool, named: Iterable[str] = ()
) -> ProjectFile | None:
    """Returns the file that describes `system`, or any database if that is None. Runs nothing.

    `named` has plugins that are not loaded yet. `has_input` says that the command was given files, which may come from a
    stranger, or that it only shows something. Raises UsageError if `sunder.yaml` may then come from there too.
    """
    if system in DATABASES and system not in DEFAULTS:
        return None
    if system is None and _FOR_ONE_TEST:
        plugins.forget(_FOR_ONE_TEST - {str(place.find_file())})
    explicit = [Path(each) for each in (*plugins.list_plugins(), *named) if place.is_project_file(each)]
    for path in reversed(explicit or [*filter(None, [place.find_file()])]):
        if system not in (None, (project := read_project(path)).name):
            continue
        if not (explicit or has_input):
            place.trust(path)
        elif not (explicit or place.is_trusted(path)):
            raise UsageError(
                f"{project} runs commands, and you have not used it on this machine yet: if you trust it, run `sunder try` "
                f"once, or add {sh(t'--plugin {str(project)}')}"
            )
        return project
    return None


def choose_system(chosen: Mapping[str, Any], *, has_input: bool = False) -> dict[str, str]:
    """Loads the project, unless the `chosen` settings are for another database. Returns the setting that selects it."""
    system = chosen.get("system")
    if not isinstance(system, str) and any(chosen.get(key) for key in ("system", "preset", "planted_bug")):
        return {}
    if (project := find_project(system, has_input=has_input)) is None:
        return {}
    if str(project.path) not in plugins.list_plugins() or project.name not in DEFAULTS:
        load(str(project.path), is_default=project.path != place.find_file())
    return {"system": project.name}


def load(name: str, *, builds: bool = True, is_default: bool = True) -> None:
    """Loads a plugin that the user has named. Builds a project first, and checks it. Raises UsageError if this fails.

    If a project `is_default`, all later tests of this process use it, unless they name a database.
    """
    project = read_project(Path(name)) if place.is_project_file(name) else None
    if project and builds:
        _build_once(project)
    plugins.load(name)
    if project:
        (_FOR_ONE_TEST.discard if is_default else _FOR_ONE_TEST.add)(str(project.path))
        _check(project)


@cache
def _build_once(project: ProjectFile) -> None:
    if command := project.content.build.strip():
        screen.note(f"building: {command}")
        with project.path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # each worker of pytest builds
            run_build(command, project.folder)


def _check(project: ProjectFile) -> None:
    """Finds the mistakes that only a whole test shows, such as an unknown level of consistency, while their line is known."""
    with project.locating("defaults"):
        usual = configuration.complete_settings({"system": project.name})
        configuration.check_names(configuration.settings_of(usual))
    quiet = {"system": project.name, "world": usual["world"], "nemesis": (), "seed": 1}
    for workload in (*project.content.guarantees, usual["workload"]):
        test = make_test(configuration.settings_of(quiet | {"workload": workload}))
        with project.locating():
            for problem in find_mistakes(test):
                is_of_level = problem.startswith("what") and workload in project.content.guarantees
                raise project.refuse(problem, *(("guarantees", workload) if is_of_level else ()))
