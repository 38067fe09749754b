"""Reads `sunder.yaml`, and keeps the line of everything in it for error messages."""

import os
import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from string import Template
from typing import Annotated, Any, NamedTuple, cast, get_origin

import msgspec
import yaml

from sunder.harness.common import masking
from sunder.harness.common.decoding import convert
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import format_value
from sunder.harness.common.paths import list_few_files
from sunder.harness.common.secret_files import CODE_SUFFIXES
from sunder.harness.common.secret_texts import split_words
from sunder.harness.common.yaml_text import document, read_text
from sunder.harness.config.project.place import CLIENT_FOLDER
from sunder.harness.core.spec.parts import Deployment, Diagnostics, Replication, Timing, Tolerance

Value = bool | int | float | str
Command = str | list[Value]
"""A shell command, or a list of words that needs no shell."""
Count = Annotated[int, msgspec.Meta(ge=1, le=1000)]
SOME = msgspec.Meta(min_length=1)

TODO = "TODO"
"""Marks what `sunder init` cannot guess."""

TEXT = "tag:yaml.org,2002:str"
FOR_NODES = ("command", "environment", "set_up", "maintenance", "options")
"""The keys whose values reach the nodes as they are written."""

RECORDED = ("defaults", "nightly", "pull_request")
"""The keys whose values become the settings of runs."""

SECTIONS = {each.__name__.lower(): each for each in (Deployment, Timing, Replication, Tolerance, Diagnostics)}
"""The keys that stand for the parts of a `sunder.Database`."""


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """The keys of the file. Paths are relative to its folder."""

    name: str = ""
    build: str = ""
    client: str = ""
    plugins: list[str] = []
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)] = 0
    guarantees: dict[str, Any] = {}

    compose: str = ""
    image: str = ""
    packages: list[str] = []
    command: Command = ""
    files: list[str] = []
    templates: list[str] = []
    environment: dict[str, Value] = {}
    nodes: Count | Annotated[list[Count], SOME] = 0
    join: str = ""
    peer: str = "$ADDRESS:$PORT"
    separator: str = ","
    data: str = ""

    set_up: Command = ""
    maintenance: dict[str, Command | dict[str, Any]] = {}
    options: dict[str, Value | Annotated[list[Value], SOME]] = {}
    secrets: list[str] = []

    deployment: dict[str, Any] = {}
    timing: dict[str, Any] = {}
    replication: dict[str, Any] = {}
    tolerance: dict[str, Any] = {}
    diagnostics: dict[str, Any] = {}

    defaults: dict[str, Any] = {}
    nightly: dict[str, Any] = {}
    pull_request: dict[str, Any] = {}


class Word(NamedTuple):
    """A key or a value of the file."""

    keys: tuple[str, ...]
    """The keys that lead to it. For a key, it is the last of them."""
    text: str
    line: int


class Mistake(UsageError):
    """A mistake in the file. The message names its line."""


@dataclass(eq=False)
class ProjectFile:
    path: Path
    words: tuple[Word, ...]
    content: Content = Content()  # noqa: RUF009  it is frozen

    @property
    def name(self) -> str:
        """The name of the database."""
        return self.content.name

    @property
    def folder(self) -> Path:
        return self.path.parent

    def __str__(self) -> str:
        return os.path.relpath(self.path)

    def list_sources(self) -> dict[str, str]:
        """Maps the local files that describe or fill the nodes, as the user wrote them, to the keys that name them."""
        content = self.content
        entries = {"compose": [content.compose], "files": content.files, "templates": content.templates}
        return {each.partition(":")[0]: key for key, named in entries.items() for each in named if each}

    def list_client_sources(self) -> list[Path]:
        """Returns the code of a client program: in its own folder, beside the program, or where `build` names a client."""
        if self.content.client.endswith(".py") and " " not in self.content.client:
            return []
        words = (*split_words(self.content.client), *split_words(self.content.build.replace("\n", " ")))
        program = Path(words[0])
        named = [each for each in words if "client" in each.lower() or Path(each).stem == program.stem]
        paths = [self.folder / each for each in (CLIENT_FOLDER, f"{CLIENT_FOLDER}/src", *named)]
        paths += [self.folder / f"{program}{suffix}" for suffix in CODE_SUFFIXES]
        files = (file for path in paths if path.is_relative_to(self.folder) for file in list_few_files(path))
        return sorted({each for each in files if each.suffix in CODE_SUFFIXES})

    def refuse(self, message: object, *keys: str) -> Mistake:
        """Returns the error for a mistake below these keys. If the message quotes a word there, it gets that word's line."""
        below = [each for each in self.words if each.keys[: len(keys)] == keys]
        quoted = re.search(r"'([^']+)'", text := str(message))
        exact = [each for each in below if text.startswith((f"{each.text} cannot", f"{each.text}:"))]
        exact += [
            each for each in below if quoted and quoted[1] in (each.text, *re.split(r"[,\s]+", each.text))
        ]
        line = next((f", line {each.line}" for each in (exact + below if keys else exact)), "")
        return Mistake(f"{self}{line}: {text}")

    @contextmanager
    def locating(self, *keys: str) -> Generator[None]:
        """Adds the file and the line to each UsageError of the `with` block."""
        try:
            yield
        except Mistake:
            raise
        except UsageError as problem:
            raise self.refuse(str(problem).removeprefix(f"{keys[0]}: " if keys else ""), *keys) from None


def read_project(path: Path) -> ProjectFile:
    """Reads the file, and runs nothing. Raises UsageError if a key is unknown or missing, or a value has the wrong type."""
    return _parse(path.resolve(), read_text(path))


@cache
def _parse(path: Path, text: str) -> ProjectFile:
    masking.add_file(path, text)  # a message about a mistake may quote the file
    with document(text, os.path.relpath(path)) as (loader, root):
        if not isinstance(root, yaml.MappingNode):
            raise UsageError(f"{os.path.relpath(path)} has no keys: remove it, and run `sunder init`")
        project = ProjectFile(path, tuple(_list_words(root, ())))
        written = cast("dict[str, Any]", loader.construct_document(root))
    for word in (each for each in project.words if re.search(rf"\b{TODO}\b", each.text)):
        raise project.refuse(f"`{word.keys[-1]}` still has a {TODO}: replace it", *word.keys)
    kinds = {each.name: each.type for each in msgspec.structs.fields(Content)}
    for key, value in written.items():
        if key not in kinds:
            raise project.refuse(_explain_unknown(key), key)
        if isinstance(value, dict) and get_origin(kinds[key]) is dict:
            for name, each in cast("dict[Any, Any]", value).items():
                with project.locating(key, str(name)):
                    convert({name: each}, kinds[key], str(name))
        try:
            written[key] = None if value is None else convert(value, kinds[key], key)
        except UsageError as problem:
            raise project.refuse(problem, key) from None
    project.content = Content(**{key: value for key, value in written.items() if value is not None})
    for key, example in (("name", "mydb"), ("client", "./bin/client")):
        if not getattr(project.content, key).strip():
            raise project.refuse(f"`{key}` is missing: add a line such as `{key}: {example}`", key)
    if not re.fullmatch(r"[a-z][a-z0-9]*([_-][a-z0-9]+)*", project.name) or project.name == "latest":
        raise project.refuse(
            f"name cannot be {project.name!r}: use lower-case letters, digits, - and _", "name"
        )
    _add_secrets(project, text)
    return project


def _add_secrets(project: ProjectFile, written: str) -> None:
    masking.add_public((project.name, project.content.image, *project.list_sources()))
    masking.spare(each.text for each in project.words if each.keys[0] in RECORDED)
    masking.declare(project.content.secrets)
    masking.add_file(project.path, written)  # only now are the declared names known
    templates = (project.folder / name for name, key in project.list_sources().items() if key == "templates")
    for file in (*templates, *project.list_client_sources()):
        masking.add_file(file)
    for name, value in (*project.content.environment.items(), *project.content.options.items()):
        if isinstance(value, list):
            masking.add_choices(value)
        elif not Template(text := format_value(value)).get_identifiers():
            masking.add_variables({name: Template(text).safe_substitute()})


def _list_words(node: yaml.Node, keys: tuple[str, ...]) -> Iterator[Word]:
    """Yields all keys and values."""
    if isinstance(node, yaml.ScalarNode):
        if (
            keys[0] in FOR_NODES
            and node.value
            and not re.fullmatch(r"true|false|-?(0|[1-9]\d*)(\.\d*[1-9]|\.0)?", node.value)
        ):
            node.tag = TEXT  # YAML would change 3.10 to 3.1, 0755 to 493, and yes to true
        yield Word(keys, node.value, node.start_mark.line + 1)
    elif isinstance(node, yaml.SequenceNode):
        for each in node.value:
            yield from _list_words(each, keys)
    else:
        for key, value in node.value:
            name, line = str(key.value), key.start_mark.line + 1
            if name != "<<":
                key.tag = TEXT  # YAML would read the key `on` as true
            yield Word((*keys, name), name, line)
            yield from _list_words(value, (*keys, name))


def _explain_unknown(key: str) -> str:
    from sunder.harness.config.configuration import list_options

    places = {
        name.removesuffix("_seconds"): section for section, part in SECTIONS.items() for name in vars(part)
    }
    places |= dict.fromkeys(list_options(), "defaults") | dict.fromkeys(
        ("budget", "seeds", "nemeses"), "nightly"
    )
    if key in places:
        return f"`{key}` belongs below `{places[key]}`: write `{places[key]}: {{{key}: ...}}`"
    return str(refuse_unknown("key", key, Content.__struct_fields__))
