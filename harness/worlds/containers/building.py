"""Makes an image from another one: copies files into a container, runs a script there, and commits the container.

This needs no builder. The engine's legacy builder is deprecated, and BuildKit needs a plugin that users may lack. The
container has the labels of a run, so it is removed like any other if the build is killed.
"""

import hashlib
import json
import threading
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from string.templatelib import Template
from typing import Any, cast

import docker.errors
from docker.utils import config, proxy

from sunder.harness.common import limits, run_locks, screen
from sunder.harness.common import progress as display
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.containers.engine import (
    BUILD_S,
    OWNER_LABEL,
    RUN_LABEL,
    DockerProblem,
    Engine,
    call,
    labels,
    new_run,
    open_engine,
)
from sunder.harness.worlds.nodes.program import CODE, JRE, SITE, name_default_java
from sunder.harness.worlds.nodes.provider import pack
from sunder.history.user_folders import find_user_folder

ENVIRONMENT = {
    "PYTHONPATH": f"{SITE}:{CODE}",
    "PYTHONUNBUFFERED": "1",
    "PYTHONFAULTHANDLER": "1",
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
}

ENTRYPOINT = ["bash", "-c", "trap exit TERM; sleep infinity & wait"]
"""Bash is process 1 of the container, and reaps zombies. Process 1 ignores SIGTERM unless it has a trap for it."""

Progress = Callable[[str], None]


class NoImage(DockerProblem):
    """There is no suitable node image, or it could not be built. The message says what to do."""


@contextmanager
def taking_turn() -> Generator[Engine]:
    """Waits until no other process of this user builds an image, and yields a client that suits a build.

    Meanwhile, shows the time that has passed. Look for the image again in the block: the other process may have built it.
    """
    (turns := find_user_folder("XDG_STATE_HOME") / "building").mkdir(parents=True, exist_ok=True)
    with _showing_time(), run_locks.waiting_for(turns), open_engine(BUILD_S) as client:
        yield client


@contextmanager
def _showing_time() -> Generator[None]:
    """Updates the progress line from another thread, because the steps of a build are silent for a long time."""
    began, has_ended = time.monotonic(), threading.Event()

    def tick(show: display.Show) -> None:
        while not has_ended.wait(display.BEAT_SECONDS):
            show(lambda: f"building an image, for {screen.duration(time.monotonic() - began)}")

    with display.line() as show:
        ticking = limits.start_thread(tick, show)
        try:
            yield
        finally:
            has_ended.set()
            ticking.result()


def build(
    client: Engine,
    tag: str,
    base: str,
    script: Template,
    files: Mapping[str, Path] = {},
    marks: Mapping[str, str] = {},
) -> None:
    """Builds the image `tag`, with the labels `marks`. Raises NoImage if this fails.

    `files` maps paths in the image to local files. They are there before root runs the `script`.
    """
    repository, _, version = tag.partition(":")
    try:
        container = client.containers.create(
            base,
            entrypoint=ENTRYPOINT,
            environment=ENVIRONMENT,
            labels=labels(new_run()),
            network_mode="host",
            use_config_proxy=False,  # the image would keep these variables
        )
        try:
            container.start()
            container.put_archive("/", pack(files))
            command = ["bash", "-ec", sh(script)]
            status, printed = call(
                BUILD_S, lambda: container.exec_run(command, user="0", environment=_read_proxies())
            )
            if status:
                raise NoImage(f"{tag} could not be built: {last_line(printed.decode(errors='replace'))}")
            finished = {"Labels": {RUN_LABEL: "", OWNER_LABEL: "", **marks}}
            container.commit(repository, version, conf=finished, pause=False)
        finally:
            container.remove(force=True, v=True)
    except docker.errors.APIError as trouble:
        raise NoImage(f"The engine could not build {tag}: {trouble.explanation}") from None


def _read_proxies() -> dict[str, str]:
    """Returns the variables for the proxies that `docker build` would use."""
    usual = cast("Any", config).load_general_config().get("proxies", {}).get("default", {})
    return cast("Any", proxy).ProxyConfig.from_dict(usual).get_environment()


def write_installation(packages: Sequence[str]) -> Template:
    """Returns the shell commands that install Debian packages.

    The file policy-rc.d keeps apt-get from starting servers. The commands create /usr/share/man/man1, because Java
    packages cannot be installed without this folder. Each Debian has only a few releases of Java, so its default release
    replaces one that it lacks.
    """
    apt, options = t"DEBIAN_FRONTEND=noninteractive apt-get -qq", t"-y --no-install-recommends"
    choices = [f"{each} | {name_default_java(each)}" for each in packages if JRE.fullmatch(each)]
    java = [t"{apt} satisfy {options} {each} >/dev/null; " for each in choices]
    others = [each for each in packages if not JRE.fullmatch(each)]
    return (
        t"printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d; "
        t"mkdir -p /usr/share/man/man1; apt-get -qq update; "
        t"{java}{apt} install {options} {others} >/dev/null; rm -rf /var/lib/apt/lists/*"
    )


def exists(client: Engine, tag: str) -> bool:
    try:
        client.images.get(tag)
    except docker.errors.APIError as trouble:
        if trouble.is_client_error():  # the image does not exist, or its name is not valid
            return False
        raise
    return True


def hash_parts(*parts: object) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]


def last_line(text: str) -> str:
    lines = text.strip().splitlines()
    return lines[-1].strip() if lines else "no output"
