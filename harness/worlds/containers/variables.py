"""The variables that a compose file takes from the user's shell and from `.env`, and the secrets of its project."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

from sunder.harness.common import masking, secret_names
from sunder.harness.worlds.containers.compose import Project, unescape

_VARIABLE = re.compile(r"\$(?:\$|\{?(\w+))")
_OF_SECRET = re.compile(r"""environment["']?:[ \t]*["']?(\w+)["' \t}]*(?:[,#\r\n]|\Z)""")
"""A secret or a config of the project may name the variable with its content."""


def list_variables(file: Path) -> dict[str, str]:
    """Returns each variable that the file uses. One without a value has an empty text."""
    text = masking.read_settings(file)
    values = secret_names.list_assignments(masking.read_settings(file.parent / ".env")) | os.environ
    names = {*filter(None, _VARIABLE.findall(text)), *_OF_SECRET.findall(text), "COMPOSE_PROFILES"}
    return {name: values.get(name, "") for name in sorted(names)}


def list_chosen(file: Path) -> dict[str, str]:
    """Returns the variables of the user's shell that the file uses, such as the version of an image, without secrets."""
    chosen = {name: value for name, value in list_variables(file).items() if name in os.environ}
    return {name: value for name, value in chosen.items() if not masking.has_secret(name, value)}


def add_secrets(file: Path, project: Project) -> None:
    """Masks the secrets of a project from now on. Compose has already replaced its variables, and read each `env_file`."""
    masking.add_env_files(file.parent)
    masking.add_file(masking.read_settings(file))
    for name, service in project.services.items():
        masking.add_public((name, service.get("image", "")))
        _add_texts(unescape(service))
    for name, each in project.secrets.items():
        stored = masking.read_settings(Path(each["file"])) if "file" in each else each.get("content", "")
        value = list_variables(file).get(each.get("environment", ""), stored)
        if secret_names.is_settings_file(each.get("file", "")):
            masking.add_file(value)
        masking.add([(name, value)])
    for each in project.configs.values():
        masking.add_file(
            masking.read_settings(Path(each["file"])) if "file" in each else each.get("content", "")
        )


def _add_texts(part: Any) -> None:
    """Looks at the environment, the arguments of the build, and all commands."""
    for key, value in _list_items(part):
        if key in ("environment", "args") and isinstance(value, dict):
            masking.add_variables(cast("dict[str, Any]", value))
        elif key in ("command", "entrypoint", "test") and value:
            masking.add_command(value)
        else:
            _add_texts(value)


def _list_items(part: Any) -> Iterator[tuple[object, Any]]:
    if isinstance(part, dict):
        yield from cast("dict[str, Any]", part).items()
    elif isinstance(part, list):
        yield from enumerate(cast("list[Any]", part))
