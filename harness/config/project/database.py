"""Makes a `sunder.Database` from `sunder.yaml`. Every mistake is refused with its line."""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from inspect import getfile
from pathlib import Path
from typing import Any, Literal, get_type_hints

import msgspec

from sunder.harness.common.decoding import convert, decode
from sunder.harness.common.errors import UsageError, positive_seconds, refuse_unknown
from sunder.harness.common.options import option
from sunder.harness.common.paths import find_copy
from sunder.harness.common.shell_commands import sh
from sunder.harness.common.yaml_text import read_text
from sunder.harness.config import configuration
from sunder.harness.config.project import variables
from sunder.harness.config.project.file import SECTIONS, Command, Content, ProjectFile
from sunder.harness.config.project.variables import OF_CLUSTER, OF_NODE, list_variables, substitute
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import ELSEWHERE, Database, defines
from sunder.harness.core.spec.maintenance import maintenance
from sunder.harness.core.spec.parts import Deployment
from sunder.harness.worlds.nodes.program import SERVED
from sunder.workloads import WORKLOADS

NODES = 3
"""The number of nodes, if the file does not say it."""

JOIN_ELECTIONS = 3
"""Nodes wait this many election timeouts before they join, so that the cluster has a leader, and the node before has joined."""

OF_ONE_NODE = ("image", "packages", "command", "files", "templates", "environment", "nodes", "join")
"""The keys that a compose file replaces."""

ONLY_IN_PYTHON = ("database", "inspector", "variables", "sizes", "nodes_min", "nodes_max")
FOLLOW_OPTIONS = ("election", "repair", "hint_window", "grace")
"""The times that may contain variables."""

NO_DEFAULTS = ("system", "preset", "planted_bug", "sabotage", "seed", "faults")
TAKEN = (*OF_NODE, *OF_CLUSTER, "JOIN", "PATH", "HOME", "TEST", "RELEASE", "ARGUMENTS")
"""The variables that no option may have."""


class Maintenance(msgspec.Struct):
    command: Command
    on: Literal["any", "leader", "follower"] = "any"


def make_database(project: ProjectFile, base: type[Database], module: str) -> type[Database]:
    """Returns the class that the file describes. `base` comes from the client's file. Raises UsageError for a mistake."""
    content = project.content
    _check_nodes(project, base)
    _check_variables(project)
    _check_guarantees(project, base)
    members: dict[str, Any] = {
        "__module__": module,
        "__doc__": f"The database of {project.path.name}.",
        "name": project.name,
        "client": base.client,
        "port": content.port,
        "guarantees": {**base.guarantees, **content.guarantees} if content.guarantees else None,
        "compose": content.compose or (base.compose and str(Path(getfile(base)).parent / base.compose)),
        "packages": tuple(content.packages),
        "data": content.data,
        **_describe_nodes(project),
        **dict(_make_options(project, base)),
        **dict(_make_hooks(project, base)),
        **dict(_make_parts(project)),
    }
    with project.locating():
        return type(project.name, (base,), {name: each for name, each in members.items() if each})


def read_defaults(project: ProjectFile) -> dict[str, Any]:
    """Returns the settings that replace sunder's defaults for this database. Raises UsageError for a mistake."""
    with project.locating("defaults"):
        configuration.check_keys(project.content.defaults, NO_DEFAULTS)
        found = configuration.read(project.content.defaults)
        for key in found:
            if key in ("nodes", "compose"):
                raise UsageError(f"{key} cannot be a default: move it to the top level of the file")
            if not (each := configuration.list_options()[key]).by_file or key in NO_DEFAULTS:
                raise UsageError(f"{key} cannot be a default: add {each.usage} to your command instead")
    return found | ({"nodes": sizes[0]} if (sizes := _list_sizes(project.content)) else {})


def _list_sizes(content: Content) -> tuple[int, ...]:
    """Returns the possible numbers of nodes, the default first. Returns nothing if another file describes the nodes."""
    if isinstance(content.nodes, list):
        return tuple(content.nodes)
    return (content.nodes or NODES,) if content.nodes or content.command or content.image else ()


def _describe_nodes(project: ProjectFile) -> dict[str, Any]:
    content = project.content

    def image(database: Database) -> str:
        return substitute(content.image, variables.list_options(content, database))

    def command(database: Database, node: Node, nodes: Sequence[Node]) -> str | list[str]:
        values = list_variables(content, database, node, nodes)
        if isinstance(content.command, str):
            values["JOIN"] = (
                "" if node == nodes[0] else _join_once(substitute(content.join, values), database)
            )
            return substitute(content.command.strip(), values)
        words = [substitute(each, values) for each in content.command]
        return words if database.image else sh(t"{words}")

    def environment(database: Database, node: Node, nodes: Sequence[Node]) -> dict[str, str]:
        values = list_variables(content, database, node, nodes)
        return {name: substitute(each, values) for name, each in content.environment.items()}

    def files(database: Database, node: Node, nodes: Sequence[Node]) -> dict[str, str | Path]:
        values = list_variables(content, database, node, nodes)
        templates = _place_files(project, content.templates).items()
        filled = {target: substitute(read_text(source), values) for target, source in templates}
        return {**_place_files(project, content.files), **filled}

    return {
        "image": content.image and property(image),
        "command": content.command and command,
        "environment": content.environment and environment,
        "files": (content.files or content.templates) and files,
    }


def _join_once(arguments: str, database: Database) -> str:
    """Returns shell code that gives these arguments to each start of a node, until it has served."""
    return f"$([ -e {SERVED} ] || {{ sleep {JOIN_ELECTIONS * database.test.election_ns / 1e9:g}; printf '%s ' {arguments}; }})"


def _place_files(project: ProjectFile, entries: Sequence[str]) -> dict[str, Path]:
    """Maps the path on a node to the local path. An entry is a path for both, or SOURCE:TARGET."""
    pairs = (each.partition(":") for each in entries)
    return {target or source: find_copy(project.folder / source) for source, _, target in pairs}


def _make_options(project: ProjectFile, base: type[Database]) -> Iterator[tuple[str, Any]]:
    for name, declared in project.content.options.items():
        default, *others = declared if isinstance(declared, list) else [declared]
        with project.locating("options", name):
            if not re.fullmatch("[a-z][a-z0-9_]*", name):
                raise UsageError(f"an option cannot be called {name!r}: use lower-case letters, digits and _")
            if name.upper() in TAKEN or name in ELSEWHERE or hasattr(base, name):
                raise UsageError(f"sunder uses the name {name!r} itself: choose another, such as my_{name}")
            if project.content.compose and name.upper() in os.environ:
                raise UsageError(
                    f"this option would hide your variable {name.upper()}: unset it, and choose the option, as in {name}=VALUE"
                )
            if any(type(each) is not type(default) for each in others):
                raise UsageError(f"the values of {name} have different types: put all of them in quotes")
            yield name, option(f"the variable ${name.upper()}", default, varies=others)


def _make_hooks(project: ProjectFile, base: type[Database]) -> Iterator[tuple[str, Any]]:
    content = project.content

    def make_method(command: Command) -> Callable[..., Any]:
        async def run(database: Database, cluster: Cluster, node: Node | None = None) -> None:
            node = node or cluster.nodes[0]
            values = list_variables(content, database, node, cluster.nodes)
            words = ["sh", "-ec", command] if isinstance(command, str) else command
            await cluster.run(node, *(substitute(each, values) for each in words))

        return run

    if content.set_up:
        yield "set_up", make_method(content.set_up)
    for name, each in _read_maintenance(project).items():
        attribute = name.replace("-", "_")
        is_taken = hasattr(base, attribute) or attribute in (*ELSEWHERE, *content.options, "test")
        if is_taken or hasattr(base.client, attribute) or not re.fullmatch("[a-z][a-z0-9_]*", attribute):
            raise project.refuse(
                f"an operation cannot be called {name!r}: choose another name", "maintenance"
            )
        yield attribute, maintenance(make_method(each.command), on=each.on)


def _read_maintenance(project: ProjectFile) -> dict[str, Maintenance]:
    found: dict[str, Maintenance] = {}
    for name, each in project.content.maintenance.items():
        with project.locating("maintenance", name):
            found[name] = decode(each if isinstance(each, dict) else {"command": each}, Maintenance, name)
            if not found[name].command:
                raise UsageError(f"{name} has no command: write one, or remove it")
    return found


def _make_parts(project: ProjectFile) -> Iterator[tuple[str, Any]]:
    content = project.content
    for section, topic in SECTIONS.items():
        kinds = {name: each for name, each in get_type_hints(topic).items() if name not in ONLY_IN_PYTHON}
        names = {name.removesuffix("_seconds"): name for name in kinds}
        members: dict[str, Any] = {}
        for key, value in getattr(content, section).items():
            with project.locating(section, key):
                if key not in names:
                    raise refuse_unknown(f"key in {section}", key, names)
                name = names[key]
                members[name] = (
                    convert(value, kinds[name], key) if name == key else _read_time(content, key, value)
                )
        if topic is Deployment:
            members["variables"] = property(lambda part: variables.list_options(content, part.database))
            members = ({"start_order": "one-by-one"} if content.join else {}) | members
            members |= {"sizes": sizes} if (sizes := _list_sizes(content)) else {}
        yield f"_{section}", type(topic.__name__, (topic,), members)()


def _read_time(content: Content, key: str, written: Any) -> float | property:
    """Returns a duration in seconds. It may follow an option, as in `${GRACE}ms`."""
    if key not in FOLLOW_OPTIONS or "$" not in str(written):
        return positive_seconds(key, str(written))
    return property(
        lambda part: positive_seconds(
            key, substitute(written, variables.list_options(content, part.database))
        )
    )


def _check_nodes(project: ProjectFile, base: type[Database]) -> None:
    content = project.content
    for key in (each for each in OF_ONE_NODE if content.compose and getattr(content, each)):
        raise project.refuse(
            f"{content.compose} describes the nodes, so `{key}` has no effect: remove one of them", key
        )
    for name, key in project.list_sources().items():
        if not find_copy(project.folder / name).exists():
            raise project.refuse(f"there is no file {name!r}: correct its path, or let `build` make it", key)
    for key in ("command", "environment", "files", "templates", "set_up"):
        if getattr(content, key) and defines(base, method := key.replace("templates", "files")):
            raise project.refuse(
                f"`{key}` would replace the method `{method}` of {base.__name__}: remove one of them", key
            )
    if not (content.port or base.port or base.client.port):
        raise project.refuse("`port` is missing: add the port for clients, as in `port: 8000`")
    if content.data and not content.data.startswith("/"):
        raise project.refuse("data must be a full path on the nodes, such as /data", "data")


def _check_variables(project: ProjectFile) -> None:
    """Refuses unknown variables. Also refuses an option that nothing uses, because campaigns would seem to vary it."""
    content = project.content
    options = [name.upper() for name in content.options]
    everything = (*OF_NODE, *OF_CLUSTER, *options)
    texts: list[tuple[tuple[str, ...], Command, Sequence[str]]] = [
        (("image",), content.image, options),
        (("peer",), content.peer, (*OF_NODE, *options)),
        (("command",), content.command, (*everything, *(["JOIN"] if content.join else []))),
        (("join",), content.join, everything),
        (("set_up",), content.set_up, everything),
        *((("environment", name), str(each), everything) for name, each in content.environment.items()),
        *(
            (("maintenance", name), each.command, everything)
            for name, each in _read_maintenance(project).items()
        ),
        *(
            (("templates",), read_text(each), everything)
            for each in _place_files(project, content.templates).values()
        ),
    ]
    used: set[str] = set()
    for keys, text, known in texts:
        with project.locating(*keys):
            used |= (found := variables.find_variables(text, known))
            if "DATA" in found and (content.image or content.compose) and not content.data:
                raise UsageError(
                    "$DATA has no value: name the directory with a node's files, as in `data: /data`"
                )
    if content.join and ("JOIN" not in used or content.image or isinstance(content.command, list)):
        raise project.refuse(
            "`join` needs a `command` for bash, without an image: write $JOIN where the arguments belong",
            "join",
        )
    if content.compose:
        without_comments = re.sub(r"(?m)(^|\s)#.*|\$\$", "", read_text(project.folder / content.compose))
        used |= set(re.findall(r"\$\{?(\w+)", without_comments))
    for name in (each for each in content.options if each.upper() not in used and each.isidentifier()):
        place = content.compose or "`command`"
        raise project.refuse(
            f"nothing uses the option {name!r}: write ${name.upper()} into {place}", "options"
        )


def _check_guarantees(project: ProjectFile, base: type[Database]) -> None:
    own: Mapping[str, Any] = base.client.guarantees
    for name in project.content.guarantees:
        with project.locating("guarantees", name):
            if name not in WORKLOADS:
                raise refuse_unknown("workload of the client", name, declaration.list_workloads(base))
            if name in own:
                raise UsageError(f"the client also says what {name} guarantees: remove it there")
