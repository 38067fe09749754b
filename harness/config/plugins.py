"""Loads plugins: Python files or modules with databases, faults, workloads, checkers and more (docs/guides/extending.md).

A client in another language is a plugin too (program_plugins.py), and so is `sunder.yaml` (project/). Only the user chooses
which plugins are loaded. A history, schedule, capsule or settings file can never load code.
"""

import ast
import hashlib
import importlib
import importlib.util
import os
import re
import sys
import traceback
from collections.abc import Callable, Collection, Iterable, MutableMapping
from dataclasses import fields
from functools import cache
from importlib.metadata import entry_points, packages_distributions, version
from pathlib import Path
from types import ModuleType
from typing import Any, cast
from urllib.parse import unquote

import click

from sunder.checkers.models import MODELS, Model
from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Checker
from sunder.harness.common import masking, secret_hashes
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import options_of
from sunder.harness.common.paths import find_copy
from sunder.harness.config import modelled, own_files, program_plugins
from sunder.harness.config.commands import COMMANDS
from sunder.harness.config.fault_text import SERIES
from sunder.harness.config.objects import list_own_options
from sunder.harness.config.project.database import make_database, read_defaults
from sunder.harness.config.project.file import ProjectFile, read_project
from sunder.harness.config.project.place import FILE, find_file, is_project_file, is_trusted
from sunder.harness.config.registry import DATABASES, DEFAULTS, WORLDS, databases_in
from sunder.harness.config.settings import Declarations, Settings
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Client, describe
from sunder.harness.core.spec.database import Database, own_classes
from sunder.harness.core.spec.fault import CUSTOM_FAULTS, Fault, add_fault
from sunder.harness.core.spec.parts import Choices
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import World
from sunder.history.formats.catalog import FORMATS
from sunder.history.formats.data_types import DATA_TYPES, describe_users_model
from sunder.history.formats.events import Format
from sunder.nemeses.base import Family
from sunder.workloads import WORKLOADS
from sunder.workloads.several import Several, parts_of
from sunder.workloads.workload import Workload

ENTRY_POINTS = "sunder.plugins"
VARIABLE = "SUNDER_PLUGINS"
"""The environment variable that names the plugins to load. Worker processes inherit it."""

NAME = re.compile(r"[a-z][a-z0-9]*([_-][a-z0-9]+)*")

OF_COMMANDS = (
    "set",
    "assignments",
    "plugin",
    "client",
    "config",
    "json",
    "list",
    "help",
    "dry_run",
    "budget",
    "times",
    "workers",
    "resume",
)
"""Options of commands that are no settings. A world cannot have these names."""

_READ: dict[Path, set[Path]] = {}
"""The files that each plugin opened while it was loaded."""


KINDS: dict[str, tuple[type[Any], MutableMapping[str, Any]]] = {
    "checker": (Checker, CHECKERS),
    "workload": (Workload, WORKLOADS),
    "world": (World, WORLDS),
    "system": (Database, DATABASES),
}
"""The base class and the registry of each kind of extension. Workloads name checkers, and databases name workloads."""


def add(module: ModuleType, *, replaces: bool = False, with_databases: bool = True) -> None:
    """Adds the classes and the models that a module defines. Raises UsageError if one of them is wrong."""
    source = Path(module.__file__).name if module.__file__ else module.__name__
    models = {name: thing for name, thing in vars(module).items() if isinstance(thing, Model)}
    for name, model in models.items():
        add_model(name, model, source)
        for client in own_classes(module, Client):
            WORKLOADS[name] = modelled.workload(name, client)
    classes = [each for base in (Fault, Checker, Workload, World) for each in own_classes(module, base)]
    classes = [each for each in classes if each.__name__[0] != "_"] + databases_in(module)
    formats = [each for each in vars(module).values() if isinstance(each, Format)]
    commands = [each for each in vars(module).values() if _is_own_command(each, module)]
    if not (classes or models or commands or formats):
        raise UsageError(
            f"{source} contains no client and no extension: write a class derived from sunder.Client to test a database, or one "
            "derived from sunder.Fault, sunder.Workload, sunder.Checker or sunder.World"
        )
    for each in classes:
        if with_databases or not issubclass(each, Database):
            register(each, source, replaces=replaces)
    for command in commands:
        if command.name in COMMANDS.places:
            raise UsageError(f"{source}: the command {command.name!r} exists already: choose another name")
        COMMANDS[str(command.name)] = command
    if formats:
        FORMATS[f"plugin {module.__name__}"] = formats


def _is_own_command(thing: Any, module: ModuleType) -> bool:
    """Whether this is a command of Click that the module defines. It may have imported others to call them."""
    return isinstance(thing, click.Command) and thing.callback.__module__ == module.__name__


def add_model(name: str, model: Model, source: str) -> None:
    """Adds a user's model under this name. Raises UsageError if sunder has another model with this name."""
    if (name in DATA_TYPES or name in WORKLOADS) and name not in MODELS:
        raise UsageError(f"{source}: the model {name!r} exists already: choose another name")
    MODELS[name] = model
    DATA_TYPES[name] = describe_users_model(name)


def register(thing: Any, source: str = "", *, replaces: bool = False) -> str:
    """Makes a class or an object known by its name, and returns the name. Raises UsageError if something is wrong with it.

    With `replaces`, it may take the name of another extension. The names of sunder's own things are never free.
    """
    kind = _class_of(thing)
    source = source or kind.__module__
    if kind is Family:
        return cast("Family", thing).name
    if issubclass(kind, Fault):
        if CUSTOM_FAULTS.get(kind.name) is not kind:
            add_fault(kind, source, (*SERIES,))
        return kind.name
    if issubclass(kind, Checker) and CHECKERS.get(getattr(kind, "name", "")) is kind:
        return kind.name
    noun = next((noun for noun, (base, _) in KINDS.items() if base in kind.__mro__), "")
    if not noun:
        raise UsageError(
            f"{source}: {kind.__name__} is no extension: derive it from sunder.Database, sunder.Fault, sunder.Workload, "
            "sunder.Checker or sunder.World (see `sunder docs extending`)"
        )
    entry: Any = thing if noun == "workload" else kind  # only workloads are kept as objects
    if noun == "workload" and thing is kind:
        entry = kind()
    if problem := _problem(noun, entry):
        raise UsageError(f"{source}: {noun} {kind.__name__}: {problem} (see `sunder docs extending`)")
    registry = KINDS[noun][1]
    try:
        known = registry.get(entry.name)
    except UsageError:  # one of sunder's own databases has this name, but its driver is not installed
        known = Database
    is_variant = noun == "workload" and kind is not Several and not entry.has_model and known != entry
    is_taken = known is not None and (
        _origin(known) != _origin(entry) or (is_variant and kind.__module__.startswith("sunder."))
    )
    if is_taken and (not replaces or _origin(known)[0].startswith("sunder.")):
        raise UsageError(f"{source}: the {noun} {entry.name!r} exists already: choose another name")
    if kind is not Several:  # its name is that of its parts
        registry[entry.name] = entry
    if noun == "system" and known is not entry:
        DEFAULTS.pop(entry.name, None)
    return entry.name


NEEDS = {
    "checker": ("name", "check"),
    "workload": ("name", "description", "checkers", "operations", "final_f", "keys", "generator", "invoker"),
    "world": ("name",),
    "system": (),
}
"""The attributes that each kind of extension must have."""


def _problem(noun: str, thing: Any) -> str:
    """Returns what is wrong with a new extension. Returns "" if nothing is wrong."""
    kind, base = _class_of(thing), KINDS[noun][0]
    for each in NEEDS[noun]:
        if not hasattr(thing, each) or getattr(kind, each, thing) is getattr(base, each, None):
            return f"it has no {each}: give it one"
    if not all(map(NAME.fullmatch, str(thing.name).split(",") if kind is Several else [str(thing.name)])):
        return f"its name is {thing.name!r}: use lower-case letters, digits, - and _"
    if noun == "workload" and thing.final_f not in thing.operations:
        return str(refuse_unknown("final_f", thing.final_f, thing.operations))
    if noun == "workload":
        return _wrong_names("checkers", thing.checkers, CHECKERS, "list the checkers that judge it")
    if noun == "world":
        return _check_options(thing)
    if noun == "system":
        return _wrong_names(
            "workloads",
            declaration.list_workloads(thing),
            WORKLOADS,
            "add methods such as `read` and `write` to its client",
        )
    return ""


def _check_options(world: type[World]) -> str:
    """Says what keeps a saved run from storing the fields of a world, or returns ""."""
    own, names = list_own_options(world), [each.name for each in fields(world)]
    for name in {*own} - {*names}:
        return f"its option {name} is no field: add a type to it, and `@dataclass(frozen=True, kw_only=True)` to the class"
    general = {each.name for known in WORLDS.values() for each in fields(known)} & {
        *Settings.__struct_fields__
    }
    for name in {*names} - {*own} - general:
        return f"a saved run cannot keep its field {name}: declare it with `sunder.option`, or make it a ClassVar"
    taken = {each.key for each in options_of(Declarations)} | {
        *Settings.__struct_fields__,
        *OF_COMMANDS,
    }
    for other in WORLDS.values():
        inherited = issubclass(world, other) or other.name == world.name
        taken |= set() if inherited else {each.key for each in list_own_options(other).values()}
    return next(
        (
            f"the option --{each.name} exists already: choose another name"
            for each in own.values()
            if each.key in taken
        ),
        "",
    )


def _wrong_names(field: str, names: Collection[str], possible: Collection[str], remedy: str) -> str:
    wrong = (
        str(refuse_unknown(f"name in {field}", name, possible)) for name in names if name not in possible
    )
    return next(wrong, "") if names else f"it has no {field}: {remedy}"


def _class_of(thing: Any) -> type[Any]:
    return cast("type[Any]", thing if isinstance(thing, type) else type(thing))


def _origin(thing: Any) -> tuple[str, str]:
    """Returns the module and the name of the object's class, which stay the same if the class is loaded again."""
    kind = _class_of(thing)
    return kind.__module__, kind.__qualname__


def register_test(test: Test) -> None:
    """Makes the user's own classes in a test known by their names, because the history names them.

    Raises UsageError if a replay could not make the same database from its name and its options.
    """
    kind = type(test.database)
    try:
        kind(**Choices.of(test.database).chosen)
    except TypeError as problem:
        raise UsageError(
            f"a replay could not create {kind.__name__} again ({problem}): remove its constructor, and declare each "
            "argument with `sunder.option`"
        ) from None
    requests, parts = test.workload_options.requests, parts_of(test.workload)
    # A test has adapted its workload to its client, and a replay will adapt the known workload in the same way.
    new = [
        part for part in parts if part.name not in WORKLOADS or WORKLOADS[part.name].adapt(requests) != part
    ]
    for each in (*test.checkers, *test.faults, *new, test.world, test.database):
        register(each, replaces=True)


def load(name: str, *, replaces: bool = False) -> ModuleType:
    """Loads a plugin from a file, a module or a client program. Raises UsageError if it cannot be loaded.

    With `replaces`, it takes the place of earlier plugins whose files or classes have the same names.
    """
    entry = _make_absolute(name, Path.cwd())
    if is_project_file(name):
        module = _add_project(read_project(Path(name)))
    else:
        add(
            module := _import(entry if program_plugins.is_program(name) else name, replaces=replaces),
            replaces=replaces,
        )
    # Use absolute paths, since worker processes may run in other directories.
    known = dict.fromkeys(entry if each == name else each for each in list_plugins())
    # A program replaces an earlier one with the same name, as its database does.
    kept = [each for each in known if each == entry or not program_plugins.have_same_name(each, entry)]
    for database in databases_in(module) if replaces else ():
        kept = [each for each in kept if each == entry or not _describes(each, database.name)]
    _set_plugins(dict.fromkeys([*kept, entry]))
    return module


def _make_absolute(name: str, folder: Path) -> str:
    """Returns a name that loads the same plugin in every directory."""
    if program_plugins.is_program(name) and not (name.endswith(".py") and (folder / name).is_file()):
        return program_plugins.make_absolute(name, folder)
    return str(find_copy(folder / name).resolve()) if name.endswith(".py") or is_project_file(name) else name


def _import(name: str, *, replaces: bool, folder: Path | None = None) -> ModuleType:
    if program_plugins.is_program(name):
        for file in program_plugins.list_files(name):
            masking.add_file(file)
        return program_plugins.load(name, folder)
    if name.endswith(".py"):
        return _run(name, lambda: _from_file(Path(name), replaces=replaces))
    return _run(name, lambda: importlib.import_module(name))


def _list_code(project: ProjectFile) -> list[str]:
    """Returns the plugins that a project names. Its client is the last one."""
    client = project.content.client
    client = client if re.search(r"[ /:]|\.py$", client) else f"./{client}"
    with project.locating("client"):
        return [_make_absolute(each, project.folder) for each in (*project.content.plugins, client)]


def load_extensions(project: ProjectFile) -> None:
    """Adds the checkers, models, faults and workloads of a project. This needs no build."""
    *others, client = _list_code(project)
    for name in (*others, *filter(_is_python_file, [client])):
        with project.locating("client" if name == client else "plugins"):
            add(_import(name, replaces=True), with_databases=name != client)


def _add_project(project: ProjectFile) -> ModuleType:
    load_extensions(project)
    module = _make_module(project)
    sys.modules[module.__name__] = module
    with project.locating("name"):
        register(module.Database, "name", replaces=True)
    DEFAULTS[project.name] = read_defaults(project)
    return module


@cache
def _make_module(project: ProjectFile) -> ModuleType:
    module = ModuleType(f"projects.{project.name}")
    module.__file__ = str(project.path)
    with project.locating("client"):
        base = _find_database(
            _import(_list_code(project)[-1], replaces=True, folder=project.folder), project.content.client
        )
    vars(module)["Database"] = make_database(project, base, module.__name__)
    return module


def system_in(name: str, *, replaces: bool = False) -> str:
    """Loads a plugin that describes one database, and returns the name for `--system`."""
    return _find_database(load(name, replaces=replaces), name).name


def _find_database(module: ModuleType, name: str) -> type[Database]:
    found = databases_in(module)
    if len(found) != 1:
        raise UsageError(
            f"{name} describes {len(found)} databases: write one class derived from sunder.Client"
        )
    return found[0]


def _from_file(path: Path, *, replaces: bool) -> ModuleType:
    if not path.is_file():
        raise UsageError(f"there is no plugin {path}: give a Python file, or the name of a module")
    path = path.resolve()
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))  # the plugin may import modules from its directory
    importlib.invalidate_caches()
    for name in sorted(_list_own_modules(path)):
        _claim_module(name, path, replaces=replaces)
    found = importlib.util.find_spec(path.stem)
    if found is None or Path(found.origin or "").resolve() != path:
        raise UsageError(
            f"{path.name} has the same name as the module {path.stem}, so Python cannot load both: rename the file, "
            f"for example to my_{path.name}"
        )
    for file in follow_imports([path]):
        masking.add_file(file)
    if path.stem in sys.modules:
        return sys.modules[path.stem]
    try:
        with own_files.watch_opens(_READ.setdefault(path, set())):
            return importlib.import_module(path.stem)
    finally:
        for file in own_files.name_files(_READ[path], [path]):
            if "site-packages" not in file.parts:
                masking.add_file(file)


def _list_own_modules(plugin: Path) -> set[str]:
    """Returns the names of the modules in a plugin's folder that it needs, including its own."""
    return {file.relative_to(plugin.parent).parts[0].removesuffix(".py") for file in follow_imports([plugin])}


def _claim_module(name: str, plugin: Path, *, replaces: bool) -> None:
    """Makes Python import a module from this plugin's folder, and not from another folder of the user.

    Raises UsageError if a loaded plugin needs the other module, unless this one `replaces` it.
    """
    found = importlib.util.find_spec(name) if "." not in name else None
    places = [*(found.submodule_search_locations or [found.origin or ""])] if found else []
    if not places or name in sys.stdlib_module_names:
        return
    other = Path(places[0]).parent.resolve()
    entries = [i for i, each in enumerate(sys.path) if Path(each).resolve() == other]
    is_installed = other.name in ("site-packages", "dist-packages") or name == "sunder"
    if other == plugin.parent or is_installed:
        return
    for each in filter(_is_python_file, list_plugins()):
        if Path(each).resolve().parent == other and name in _list_own_modules(Path(each)):
            if not replaces:
                raise UsageError(
                    f"{plugin} and {each} each need their own module {name}, but Python can load only one: rename one of them"
                )
            _set_plugins(kept for kept in list_plugins() if kept != each)
    for loaded in [each for each in sys.modules if each.partition(".")[0] == name]:
        del sys.modules[loaded]
    if entries and sys.path.index(str(plugin.parent)) > entries[0]:
        sys.path.remove(str(plugin.parent))
        sys.path.insert(entries[0], str(plugin.parent))


def _run(name: str, make: Callable[[], ModuleType]) -> ModuleType:
    """Runs the plugin's code. Raises UsageError if the code fails."""
    try:
        return make()
    except UsageError:
        raise
    except Exception as problem:
        frames = traceback.extract_tb(problem.__traceback__)
        own = [f" (line {frame.lineno})" for frame in frames if frame.filename.endswith(name)]
        where = own[-1] if own else ""
        if (
            isinstance(problem, ModuleNotFoundError)
            and problem.name
            and not f"{name}.".startswith(f"{problem.name}.")
        ):
            raise UsageError(f"cannot load the plugin {name}{where}: {describe(problem)}") from problem
        raise UsageError(
            f"cannot load the plugin {name}: {type(problem).__name__}: {problem}{where}"
        ) from problem


def list_plugins() -> list[str]:
    """Returns the names of the loaded plugins, with absolute paths."""
    return [unquote(name) for name in os.environ.get(VARIABLE, "").split(os.pathsep) if name]


def list_names() -> tuple[str, ...]:
    """Like `list_plugins`, but paths in the current directory are relative."""
    return tuple(_short(name, Path.cwd()) for name in list_plugins())


def _expand(names: Iterable[str]) -> list[str]:
    """Adds the plugins that projects name."""
    return [
        each
        for name in names
        for each in (name, *(_list_code(read_project(Path(name))) if is_project_file(name) else ()))
    ]


def _list_files(name: str) -> list[Path]:
    """Returns the local files of a plugin, without those that it imports."""
    if program_plugins.is_program(name):
        return program_plugins.list_files(name)
    return [Path(name)] if name.endswith(".py") or is_project_file(name) else []


def list_projects() -> list[ProjectFile]:
    """Returns the loaded projects."""
    return [read_project(Path(name)) for name in list_plugins() if is_project_file(name)]


def encode_names(names: Iterable[str]) -> str:
    """Returns the value of VARIABLE that names these plugins."""
    return os.pathsep.join(each.replace("%", "%25").replace(os.pathsep, "%3A") for each in names)


def _set_plugins(names: Iterable[str]) -> None:
    os.environ[VARIABLE] = encode_names(names)


def _is_python_file(name: str) -> bool:
    return name.endswith(".py") and not program_plugins.is_program(name)


def load_all(*, with_projects: bool = True) -> None:
    """Loads the installed plugins and those in SUNDER_PLUGINS. Raises UsageError if one cannot be loaded."""
    for point in entry_points(group=ENTRY_POINTS):
        add(_run(point.value, lambda point=point: importlib.import_module(point.module)))
    for name in list_plugins():
        if with_projects or not is_project_file(name):
            load(name)


def forget(names: Collection[str]) -> None:
    """Keeps these plugins out of later runs and their processes."""
    _set_plugins(each for each in list_plugins() if each not in names)


def words(system: str = "") -> list[str]:
    """Returns the flags that load the same plugins in a new command.

    The flag is `--plugin`, or `--client` for a file that describes only `system`. `--client` also chooses this system.
    The project of the current directory needs no flag.
    """
    here, found = Path.cwd(), find_file()
    flags = {path: "--client" if _describes(path, system) else "--plugin" for path in list_plugins()}
    if found and is_trusted(found):
        flags.pop(str(found), None)
    return [word for path, flag in flags.items() for word in (flag, _short(path, here))]


def _describes(name: str, system: str) -> bool:
    if program_plugins.is_program(name):
        return program_plugins.name_database(name) == system
    module = sys.modules.get(Path(name).stem) if name.endswith(".py") else None
    return module is not None and [each.name for each in databases_in(module)] == [system]


def files() -> dict[Path, set[str]]:
    """Returns the files of the plugins, and the files that they import from their own folders.

    Maps each file to the names of the modules that it imports.
    """
    return follow_imports([Path(name) for name in _expand(list_plugins()) if _is_python_file(name)])


def list_test_files() -> list[Path]:
    """Returns the files of `files`, the projects, and their compose files."""
    named = (
        (each.folder, name) for each in list_projects() for name in (each.path.name, each.content.compose)
    )
    return [*files(), *(folder / name for folder, name in named if name)]


def list_opened() -> set[Path]:
    """Returns the files that the plugins have opened while they were loaded."""
    return {file for plugin in files() for file in _READ.get(plugin, ())}


def follow_imports(waiting: list[Path]) -> dict[Path, set[str]]:
    """Like `files`, for these Python files."""
    found: dict[Path, set[str]] = {}
    while waiting:
        file = waiting.pop()
        if file not in found:
            found[file] = _imports(file)
            for name in found[file]:
                waiting += [*file.parent.glob(f"{name}.py"), *(file.parent / name).rglob("*.py")]
    return found


def list_folders() -> set[Path]:
    """Returns the folders that contain the files of plugins and of client programs."""
    return {
        file.parent
        for file in (*files(), *(f for each in _expand(list_plugins()) for f in _list_files(each)))
    }


def watch_nodes(test: Test) -> tuple[set[Path], set[bytes]]:
    """Returns the files that a database reads when it describes its nodes, and the content of each file for the nodes.

    The files that the workload reads count as both.
    """
    opened = {*filter(Path.is_file, test.workload.list_files(test.database.client))}
    sent = {file.read_bytes() for file in opened}
    with own_files.watch_opens(opened):
        sent.update(test.world.list_node_files(RunningCluster(test)))
    return opened, sent


def requirements() -> tuple[str, ...]:
    """Returns the installed packages that the plugins import, as pip requirements with exact versions."""
    imported = {name for names in files().values() for name in names}
    if not imported:
        return ()
    packages = packages_distributions()
    wanted = {each for name in imported for each in packages.get(name, ())}
    return tuple(sorted(f"{each}=={version(each)}" for each in wanted))


def _imports(file: Path) -> set[str]:
    """Returns the names of the modules that a Python file imports, except sunder's. Leaves out the names of submodules."""
    found: set[str] = set()
    for node in ast.walk(ast.parse(file.read_bytes(), file)):
        match node:
            case ast.Import(names=names):
                found |= {each.name.partition(".")[0] for each in names}
            case ast.ImportFrom(module=str(module), level=0):
                found.add(module.partition(".")[0])
            case _:
                pass
    return found - {"sunder"}


def missing(recorded: Iterable[str]) -> list[str]:
    """Returns the names of a saved run's plugins that are not loaded."""
    loaded = {
        *map(_label, list_plugins()),
        *([FILE] if find_file() else []),
    }  # commands load this one by themselves
    return sorted({Path(name).name for name in recorded} - loaded)


def _label(name: str) -> str:
    """Returns the name under which a saved run lists a plugin."""
    return program_plugins.label(name) if program_plugins.is_program(name) else Path(name).name


def _short(name: str, here: Path) -> str:
    if program_plugins.is_program(name):
        return program_plugins.make_relative(name, here)
    path = Path(name)
    return str(path.relative_to(here)) if path.is_absolute() and path.is_relative_to(here) else name


def list_files_by_label() -> dict[str, list[Path]]:
    """Returns the local files of each plugin, without those that it imports."""
    return {
        _label(name): [f for each in _expand([name]) for f in _list_files(each)] for name in list_plugins()
    }


def hash_plugins() -> dict[str, str]:
    """Returns the SHA-256 hash of each plugin's files, without secrets. For modules and images, the hash is empty text."""
    hashes: dict[str, str] = {}
    for label, found in list_files_by_label().items():
        content = b"".join(file.read_bytes() for file in found)
        blanked = b"".join(secret_hashes.blank(file, file.read_bytes()) for file in found)
        digest = hashlib.sha256(blanked).hexdigest() if content else ""
        hashes[label] = secret_hashes.mark(digest, is_blanked=blanked != content)
    return hashes
