"""The variables that a compose file takes from the user's shell and from `.env`, and the secrets of its project."""

import os
import re
from pathlib import Path

from sunder.harness.common import masking, secret_files
from sunder.harness.worlds.containers.compose import Project, unescape
from sunder.harness.worlds.containers.named_files import list_named_files

_VARIABLE = re.compile(r"\$(?:\$|\{?(\w+))")
_OF_SECRET = re.compile(r"""environment["']?:[ \t]*["']?(\w+)["' \t}]*(?:[,#\r\n]|\Z)""")
"""A secret or a config of the project may name the variable with its content."""


def list_variables(file: Path) -> dict[str, str]:
    """Returns each variable that the file uses. One without a value has an empty text."""
    text = masking.read_settings(file)
    values = secret_files.list_assignments(masking.read_settings(file.parent / ".env")) | os.environ
    names = {*filter(None, _VARIABLE.findall(text)), *_OF_SECRET.findall(text), "COMPOSE_PROFILES"}
    return {name: values.get(name, "") for name in sorted(names)}


def list_chosen(file: Path) -> dict[str, str]:
    """Returns the variables of the user's shell that the file uses, such as the version of an image, without secrets."""
    chosen = {name: value for name, value in list_variables(file).items() if name in os.environ}
    return {
        name: value
        for name, value in chosen.items()
        if not masking.has_secret(name, value) and masking.mask(value) == value
    }


def add_secrets(file: Path, project: Project) -> None:
    """Masks the secrets of a project from now on. Compose has already replaced its variables, and read each `env_file`."""
    masking.add_env_files(file.parent)
    for each in (file, *sorted(list_named_files(file))):
        masking.add_file(each)
    for name, service in project.services.items():
        masking.add_public((name, service.get("image", "")))
        masking.add_data(unescape(service))
    for name, each in project.secrets.items():
        stored = masking.read_settings(Path(each["file"])) if "file" in each else each.get("content", "")
        value = list_variables(file).get(each.get("environment", ""), stored)
        masking.add([(name, value), *masking.find_in_file(each.get("file", name), value)])
    for name, each in project.configs.items():
        masking.add_file(Path(each.get("file", name)), each.get("content"))
