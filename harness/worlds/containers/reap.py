"""Removes containers, networks, volumes and images that dead runs left in the engine."""

import time
from concurrent.futures import wait
from contextlib import suppress
from typing import Any, NamedTuple

import docker.errors
import msgspec

from sunder.harness.common import limits, scratch
from sunder.harness.common.own_processes import is_alive
from sunder.harness.worlds.containers.compose import BUILT
from sunder.harness.worlds.containers.engine import (
    OWNER_LABEL,
    RUN_LABEL,
    Engine,
    is_kept,
)
from sunder.harness.worlds.containers.guards import GUARDS_LABEL, NotRestored, end_guard, start_guard
from sunder.harness.worlds.nodes.agents.guard import TRY_REPAIR

REMOVAL_S = 30.0


class Reaped(msgspec.Struct, frozen=True):
    """The result of `reap_containers`. `removed` has the kind and the name of everything that was removed."""

    removed: tuple[tuple[str, str], ...] = ()
    left: tuple[str, ...] = ()
    """What could not be removed. In some cases, the engine must be restarted first."""
    unrepaired: tuple[str, ...] = ()
    """A sentence for each container of the user that may still have a fault."""
    living: int = 0
    """The number of runs that still use the engine. Their containers and networks are kept."""


class Leftover(NamedTuple):
    """A container, network or volume that belongs to a run or a build."""

    kind: str
    id: str
    name: str
    labels: dict[str, str]
    unrepaired: str = ""
    """For a helper, why the container that it guards may still have a fault."""


def reap_containers(
    client: Engine, all: bool = True, *, dry_run: bool = False, run: str = "", wait_seconds: float = REMOVAL_S
) -> Reaped:
    """Removes the containers, networks and volumes of dead runs, and the images of deleted copies.

    With `all`, also removes containers that were meant to keep running after their run. With `dry_run`, removes
    nothing, and returns what would be removed. `wait_seconds` is the maximum time to spend on the leftovers of each
    run. With the id of a `run`, looks only at this one.
    """
    found = _find_labelled(client, f"{RUN_LABEL}={run}" if run else RUN_LABEL)
    dead: set[str] = set()
    living: set[str] = set()
    for part in found:
        # A user's container may have inherited an empty label from its image. Skip such containers.
        if owner := part.labels[RUN_LABEL]:
            if OWNER_LABEL in part.labels and is_alive(part.labels[OWNER_LABEL]):
                living.add(owner)
            elif all or not is_kept(part.labels):
                dead.add(owner)
    dead -= living
    parts = [part for part in found if part.labels[RUN_LABEL] in dead]
    left: list[Leftover] = []
    if not dry_run:
        left = [part for each in sorted(dead) for part in remove(client, each, wait_seconds=wait_seconds)]
    removed = {(part.kind, part.name) for part in parts if part.id not in {each.id for each in left}}
    for tag in () if run else _list_images_of_deleted_copies(client):
        with suppress(docker.errors.APIError):  # a container still uses it
            if not dry_run:
                client.api.remove_image(tag)
            removed.add(("image", tag))
    stuck = tuple(f"{part.kind} {part.id[:12]}" for part in left if not part.unrepaired)
    unrepaired = tuple(part.unrepaired for part in left if part.unrepaired)
    return Reaped(tuple(sorted(removed)), stuck, unrepaired, len(living))


def remove(
    client: Engine, run: str, *, wait_seconds: float = REMOVAL_S, has_faults: bool = True
) -> list[Leftover]:
    """Removes the containers, networks and volumes of one run. Returns those that could not be removed.

    Tries for up to `wait_seconds`. It is safe to remove the same run from several processes at the same time.
    If `has_faults` is True, the containers of a user may still have faults, so these faults are ended first. If that
    fails, their helpers stay.
    """
    deadline = time.monotonic() + wait_seconds
    is_first, unrepaired = True, dict[str, str]()
    while True:
        found = _find_labelled(client, f"{RUN_LABEL}={run}")
        due = [part for part in found if part.id not in unrepaired]
        if not (due and (is_first or time.monotonic() < deadline)):
            return [part._replace(unrepaired=unrepaired.get(part.id, "")) for part in found]
        is_first = False
        # Networks and volumes can be removed only after their containers.
        for of_containers in (True, False):
            parts = [part for part in due if (part.kind == "container") == of_containers]
            removals = {limits.start_thread(_remove, client, part, has_faults): part for part in parts}
            for done in wait(removals, max(0.0, deadline - time.monotonic())).done:
                if isinstance(problem := done.exception(), NotRestored):
                    unrepaired[removals[done].id] = str(problem)


def _list_images_of_deleted_copies(client: Engine) -> list[str]:
    """Other commits and the jobs of a cluster are built in temporary copies. Each copy has tags of its own."""
    tags: list[str] = [tag for each in client.api.images(f"{BUILT}*") for tag in each["RepoTags"] or ()]
    return [tag for tag in tags if (name := scratch.find_name(tag)) and scratch.is_gone(name)]


def _find_labelled(client: Engine, label: str) -> list[Leftover]:
    """Returns all containers, networks and volumes with this label."""
    wanted = {"label": label}
    api: Any = client.api
    volumes_found: list[Any] = api.volumes(filters=wanted)["Volumes"] or []
    containers = [
        # A container that was only partly removed has no name.
        Leftover(
            "container", each["Id"], str([*each["Names"], each["Id"][:12]][0]).lstrip("/"), each["Labels"]
        )
        for each in api.containers(all=True, filters=wanted)
    ]
    networks = [
        Leftover("network", each["Id"], each["Name"], each["Labels"]) for each in api.networks(filters=wanted)
    ]
    volumes = [Leftover("volume", each["Name"], each["Name"], each["Labels"]) for each in volumes_found]
    return [*containers, *networks, *volumes]


def _remove(client: Engine, part: Leftover, has_faults: bool) -> None:
    """Tries to remove a container, network or volume. The engine refuses, for example, if a volume is in use."""
    api: Any = client.api
    try:
        match part.kind:
            case "container":
                _remove_container(client, part.id, has_faults)
            case "network":
                api.remove_network(part.id)
            case _:
                api.remove_volume(part.id)
    except docker.errors.NotFound:
        pass
    except docker.errors.APIError:
        time.sleep(0.05)  # wait a moment, because the caller tries again


def _remove_container(client: Engine, reference: str, has_faults: bool) -> None:
    api: Any = client.api
    container = api.inspect_container(reference)
    if container["State"].get("Paused"):
        # Resume the container first, because older engines cannot kill paused containers.
        api.unpause(reference)
    guarded = container["Config"]["Labels"].get(GUARDS_LABEL)
    # A helper that never ran has injected nothing. One that has stopped, as after a reboot, has not finished its repair.
    if has_faults and guarded and container["State"]["Status"] not in ("created", "removing", "dead"):
        api.start(reference)
        end_guard(client, reference, start_guard(client, reference, guarded), TRY_REPAIR)
    api.remove_container(reference, force=True, v=True)
