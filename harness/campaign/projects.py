"""The two campaigns of `sunder.yaml`: `nightly` and `pull_request`.

Each accepts the keys of a campaign file, and all of these keys are optional.
"""

import os
import re
from collections.abc import Callable
from pathlib import Path
from subprocess import CalledProcessError
from typing import Any

from sunder.harness.campaign import config, notes, unaimed
from sunder.harness.campaign.repository import Repository
from sunder.harness.common import screen
from sunder.harness.common.build_command import git
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.project.file import ProjectFile

NIGHTLY, PULL_REQUEST = "nightly", "pull_request"

NIGHTLY_SEEDS = "10 new"
PULL_REQUEST_BUDGET, PULL_REQUEST_SEEDS = "10m", "2 new"

SAFE_DIRECTORY = re.compile(r"git config --global --add safe\.directory .*")


def find_repository(project: ProjectFile) -> Repository | None:
    """Returns the repository whose commits sunder can build, if there is one."""
    try:
        root = Path(git(project.folder, "rev-parse", "--show-toplevel", "HEAD").splitlines()[0]).resolve()
    except (OSError, CalledProcessError) as problem:
        if isinstance(problem, CalledProcessError) and (
            cure := SAFE_DIRECTORY.search(os.fsdecode(problem.stderr))
        ):
            screen.note(
                f"git refuses this repository of another user, so sunder can test no other commit: run `{cure[0]}`"
            )
        return None
    file, build = project.path.relative_to(root), project.content.build
    return Repository(root=root, build=build, folder=str(file.parent), project=str(file)) if build else None


def find_notes(project: ProjectFile) -> Path:
    """Returns the file with the decisions about bugs. Both campaigns share it."""
    return notes.file_for(project.path)


def read_header(project: ProjectFile, section: str) -> config.File:
    """Like `config.read_header`."""
    with project.locating(section):
        header = config.decode_header(_read_content(project, section), project.name, section)
        if header.build:
            raise UsageError("build cannot be here: move it to the top level of the file")
        return header


def make_plan(
    project: ProjectFile,
    section: str,
    budget: str | None,
    world: str | None,
    tell: Callable[[str], None],
    *,
    smoke_test_seconds: float = 0,
    **own: Any,
) -> config.Plan:
    """Returns the plan of a loaded project. The other arguments are those of `unaimed.make_plan`.

    If the file lists no jobs, the campaign searches. A pull request has no time to prove every family of faults, so it
    uses only the default families and the default world.
    """
    content = _read_content(project, section)
    if _is_unaimed(content):
        if "workload" in content.get("defaults", {}):
            problem = "this campaign chooses its workloads: list yours in `workloads`"
            raise project.refuse(problem, section, "defaults", "workload")
        budget = budget or content.get("budget")
        world = world or content.get("defaults", {}).get("world")
        if section == PULL_REQUEST:
            usual = configuration.defaults(None, None, project.name)
            content["defaults"] = {"nemesis": [*usual["nemesis"]], **content.get("defaults", {})}
            world = world or usual.get("world")
        plan = unaimed.make_plan(
            project.name, budget, world, tell, smoke_test_seconds=smoke_test_seconds, header=content, **own
        )
    else:
        defaults = {**content.get("defaults", {}), **({"world": world} if world else {})}
        with project.locating(section):
            plan = config.plan(content | {"defaults": defaults}, name=project.name, source=section, **own)
            if world and any(each.world != world for each in plan.configurations):
                raise UsageError(f"`{section}` chooses its own worlds: leave out --world")
    for other in {each.system for each in plan.configurations} - {project.name}:
        problem = f"`{section}` would test {other}, and not {project.name}"
        raise project.refuse(f"{problem}: remove its `presets` and `systems`", section)
    return plan.with_notes(find_notes(project))


def check_campaigns(project: ProjectFile) -> None:
    """Raises UsageError for a mistake in the campaigns of a loaded project, so that it does not show only at night."""
    for section in (each for each in (NIGHTLY, PULL_REQUEST) if getattr(project.content, each)):
        read_header(project, section)
        with project.locating(section):
            make_plan(project, section, None, None, lambda _: None)


def _read_content(project: ProjectFile, section: str) -> dict[str, Any]:
    if section == NIGHTLY:
        nightly: dict[str, Any] = {"name": project.name, **project.content.nightly}
        if not _is_unaimed(nightly):
            return {"seeds": NIGHTLY_SEEDS, **nightly}
        return nightly | {"budget": unaimed.BUDGET} if nightly.get("budget") is None else nightly
    usual = {"name": f"{project.name}-pull-request", "budget": PULL_REQUEST_BUDGET}
    usual["disk"] = project.content.nightly.get("disk", config.DISK)
    content: dict[str, Any] = usual | project.content.pull_request
    defaults = content.get("defaults")
    is_aimed = isinstance(defaults, dict) and any(key in defaults for key in ("faults", "rounds", "workload"))
    searches = _is_unaimed(content) and not is_aimed
    return content if searches else {"seeds": PULL_REQUEST_SEEDS, **content}


def _is_unaimed(content: dict[str, Any]) -> bool:
    return content.keys().isdisjoint((*config.AXES, "parts", "seeds"))
