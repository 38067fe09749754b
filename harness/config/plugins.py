"""Loads plugins: Python files or modules that add workloads, nemeses, checkers and systems (docs/guides/extending.md).

Only plugins that the user has named or installed are loaded. A history, schedule, capsule or settings file can never
load code.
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
from contextlib import suppress
from importlib.metadata import entry_points, packages_distributions, version
from pathlib import Path
from types import ModuleType
from typing import Any, cast

import msgspec

from sunder.checkers.models import MODELS, Model
from sunder.checkers.registry import CHECKERS
from sunder.harness.common.errors import PLUGGABLE, UsageError, unknown
from sunder.harness.config.settings import Settings
from sunder.harness.config import own_files
from sunder.harness.core.plan import node_names
from sunder.harness.core import database as custom
from sunder.harness.core.cluster import custom_faults as faults
from sunder.harness.config import modelled
from sunder.harness.core.client import Client
from sunder.harness.config.registry import SYSTEMS
from sunder.history.formats import models as formats
from sunder.harness.common.errors import PLUGGABLE, UsageError, unknown
from sunder.harness.config.settings import Settings
from sunder.harness.config import own_files
from sunder.harness.core.plan import node_names
from sunder.harness.core import database as custom
from sunder.harness.core.cluster import custom_faults as faults
from sunder.harness.config import modelled
from sunder.harness.core.client import Client
from sunder.harness.config.registry import SYSTEMS
from sunder.history.formats.data_types import DATA_TYPES, describe_users_model
from sunder.nemeses.fault import FAMILIES
from sunder.nemeses.nemesis import NEMESES
from sunder.workloads import WORKLOADS

ENTRY_POINTS = "sunder.plugins"
VARIABLE = "SUNDER_PLUGINS"
"""The environment variable that names the plugins to load. Worker processes inherit it."""

NAME = re.compile(r"[a-z][a-z0-9]*([_-][a-z0-9]+)*")

COPY_BYTES_MAX = 1_000_000
"""The maximum size of a file for the nodes that a run folder keeps a copy of."""

_READ: dict[Path, set[Path]] = {}
"""The files that each plugin opened while it was loaded."""


class Kind(msgspec.Struct, frozen=True):
    """A kind of object that plugins can add, such as a workload."""

    noun: str
    listed: str
    """The name of the list in the plugin's module, such as `WORKLOADS`."""
    registry: MutableMapping[str, Any]
    needs: tuple[str, ...]
    names: tuple[str, Collection[str], str] = ("", (), "")
    """Describes an attribute that must name objects of another kind, such as the attribute `checkers` of a workload.

    The three values are the name of the attribute, the names that it may contain, and what to do if it is empty.
    """
    classes: bool = False
    """Whether the list contains classes instead of objects."""


# The order matters: workloads name checkers, and systems name workloads.
KINDS = (
    Kind("checker", "CHECKERS", CHECKERS, ("check",), classes=True),
    Kind(
        "nemesis",
        "NEMESES",
        NEMESES,
        ("description", "families", "steps"),
        (
            "families",
            [family for family in FAMILIES if family != "membership"],
            "list the families of its faults",
        ),
    ),
    Kind(
        "workload",
        "WORKLOADS",
        cast("dict[str, Any]", WORKLOADS),
        ("description", "checkers", "operations", "final_f", "keys", "generator", "client"),
        ("checkers", CHECKERS, "list the checkers that judge it"),
    ),
    Kind(
        "system",
        "SYSTEMS",
        SYSTEMS,
        (
            "description",
            "packages",
            "workloads",
            "excluded_faults",
            "program",
            "build_guarantees",
            "connection",
        ),
        ("workloads", WORKLOADS, "add methods such as `read` and `write` to its client"),
        classes=True,
    ),
)


def add(module: ModuleType) -> None:
    """Adds everything that the module lists. Raises UsageError if an entry is wrong."""
    source = Path(module.__file__).name if module.__file__ else module.__name__
    things = [(kind, thing) for kind in KINDS for thing in _things(module, kind)]
    models = {name: thing for name, thing in vars(module).items() if isinstance(thing, Model)}
    for name, model in models.items():
        add_model(name, model, source)
        for client in custom.own_classes(module, Client):
            WORKLOADS[name] = modelled.workload(name, client)
    own_faults = custom.own_classes(module, faults.Fault)
    for fault in own_faults:
        faults.add(fault, source)
    if not (things or models or own_faults):
        lists = ", ".join(kind.listed for kind in KINDS)
        raise UsageError(
            f"{source} contains no client and no extension: write a class derived from sunder.Client to test a database, or list your own "
            f"extensions in one of {lists}, such as WORKLOADS = (Mine(),)"
        )
    for kind, thing in things:
        _register(kind, thing, source)


def add_model(name: str, model: Model, source: str) -> None:
    """Adds a user's model under this name. Raises UsageError if sunder has another model with this name."""
    if (name in DATA_TYPES or name in WORKLOADS) and name not in MODELS:
        raise UsageError(f"{source}: the model {name!r} exists already: choose another name")
    MODELS[name] = model
    DATA_TYPES[name] = describe_users_model(name)


def _things(module: ModuleType, kind: Kind) -> Iterable[Any]:
    """Returns the objects of this kind that the module lists. Finds databases even if they are not listed."""
    return getattr(module, kind.listed, custom.systems_in(module) if kind.noun == "system" else ())


def _register(kind: Kind, thing: Any, source: str) -> None:
    """Adds an object to its registry. Raises UsageError if it is wrong, or if its name is already taken."""
    if problem := _problem(kind, thing):
        shown = getattr(thing, "__name__", type(thing).__name__)
        raise UsageError(f"{source}: {kind.noun} {shown}: {problem} (see `sunder docs extending`)")
    try:
        known = kind.registry.get(thing.name)
    except UsageError:
        # One of sunder's own databases has this name, but its driver is not installed.
        known = thing.name
    if known is not None and _origin(known) != _origin(thing):
        raise UsageError(f"{source}: the {kind.noun} {thing.name!r} exists already: choose another name")
    kind.registry[thing.name] = thing


def _problem(kind: Kind, thing: Any) -> str:
    """Returns what is wrong with a new object. Returns "" if nothing is wrong."""
    if isinstance(thing, type) != kind.classes:
        return f"list {'the class itself' if kind.classes else 'an object of this class'} in {kind.listed}"
    if missing := [each for each in ("name", *kind.needs) if not hasattr(thing, each)]:
        return f"it has no {missing[0]}: give it one"
    if not NAME.fullmatch(str(thing.name)):
        return f"its name is {thing.name!r}: use lower-case letters, digits, - and _"
    if kind.noun == "workload" and thing.final_f not in thing.operations:
        return str(unknown("final_f", thing.final_f, thing.operations))
    field, possible, remedy = kind.names
    names = getattr(thing, field, ())
    if field and not names:
        return f"it has no {field}: {remedy}"
    return next(
        (str(unknown(f"name in {field}", name, possible)) for name in names if name not in possible), ""
    )


def _origin(thing: Any) -> tuple[str, str]:
    """Returns the module and the name of the object's class, which stay the same if the class is loaded again."""
    kind = cast("type[Any]", thing if isinstance(thing, type) else type(thing))
    return kind.__module__, kind.__qualname__


def names(option: str, given: Any) -> Any:
    """Returns the names for an option of `sunder.run`, such as `workload`. The user can give names or objects.

    Registers the objects. Raises UsageError if one of them is not valid.
    """
    if isinstance(given, str):
        return given
    if isinstance(given, list | tuple):
        return tuple(names(option, each) for each in cast("list[Any]", given))
    if isinstance(given, type) and issubclass(own := cast("type[Any]", given), faults.Fault):
        faults.add(own, own.__module__)
        return faults.CUSTOM_FAULTS[own.name].name
    kind = next(kind for kind in KINDS if PLUGGABLE[kind.noun] == option)
    thing: Any = given
    _register(kind, thing, _origin(thing)[0])
    return thing.name


def load(name: str) -> ModuleType:
    """Loads a plugin from a file or module. Raises UsageError if it cannot be loaded."""
    path = Path(name)
    if path.suffix == ".py":
        module = _run(name, lambda: _from_file(path))
        entry = str(path.resolve())
    else:
        module = _run(name, lambda: importlib.import_module(name))
        entry = name
    add(module)
    # Use absolute paths, since worker processes may run in other directories.
    known = dict.fromkeys(entry if each == name else each for each in _named())
    os.environ[VARIABLE] = os.pathsep.join(known | {entry: None})
    return module


def system_in(name: str) -> str:
    """Loads a plugin that describes one database, and returns the name for `--system`."""
    found = custom.systems_in(load(name))
    if len(found) != 1:
        raise UsageError(
            f"{name} describes {len(found)} databases: write one class derived from sunder.Client"
        )
    return found[0].name


def _from_file(path: Path) -> ModuleType:
    if not path.is_file():
        raise UsageError(f"there is no plugin {path}: give a Python file, or the name of a module")
    path = path.resolve()
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))  # the plugin may import modules from its directory
    importlib.invalidate_caches()
    found = importlib.util.find_spec(path.stem)
    if found is None or Path(found.origin or "").resolve() != path:
        raise UsageError(
            f"{path.name} has the same name as the module {path.stem}, so Python cannot load both: rename the file, "
            f"for example to my_{path.name}"
        )
    if path.stem in sys.modules:
        return sys.modules[path.stem]
    with own_files.watched(_READ.setdefault(path, set())):
        return importlib.import_module(path.stem)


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
        raise UsageError(
            f"cannot load the plugin {name}: {type(problem).__name__}: {problem}{where}"
        ) from problem


def _named() -> list[str]:
    return [name for name in os.environ.get(VARIABLE, "").split(os.pathsep) if name]


def load_all() -> None:
    """Loads the installed plugins and those in SUNDER_PLUGINS. Raises UsageError if one cannot be loaded."""
    for point in entry_points(group=ENTRY_POINTS):
        add(_run(point.value, lambda point=point: importlib.import_module(point.module)))
    for name in _named():
        load(name)


def words(system: str = "") -> list[str]:
    """Returns the flags that load the same plugins in a new command.

    The flag is `--plugin`, or `--client` for a file that describes only `system`. `--client` also chooses this system.
    """
    here = Path.cwd()
    flags = {path: "--client" if _describes(path, system) else "--plugin" for path in _named()}
    return [word for path, flag in flags.items() for word in (flag, _short(path, here))]


def _describes(name: str, system: str) -> bool:
    module = sys.modules.get(Path(name).stem) if name.endswith(".py") else None
    return module is not None and [each.name for each in custom.systems_in(module)] == [system]


def files() -> dict[Path, set[str]]:
    """Returns the files of the plugins, and the files that they import from their own folders.

    Maps each file to the names of the modules that it imports.
    """
    found: dict[Path, set[str]] = {}
    waiting = [Path(name) for name in _named() if name.endswith(".py")]
    while waiting:
        file = waiting.pop()
        if file not in found:
            found[file] = _imports(file)
            for name in found[file]:
                waiting += [*file.parent.glob(f"{name}.py"), *(file.parent / name).rglob("*.py")]
    return found


def copies(settings: Settings) -> tuple[dict[str, bytes], list[str]]:
    """Returns the user's files that somebody else needs to repeat a run, by name, and the names of those left out.

    These are the plugins, the compose file, and the small files that the client copies to the nodes. The client's other
    files are left out, because they may contain passwords.
    """
    own = [Path(name) for name in _named() if name.endswith(".py")]
    found = {name: path.read_bytes() for path, name in own_files.named(files(), own).items()}
    if settings.compose and Path(settings.compose).is_file():
        found[Path(settings.compose).name] = Path(settings.compose).read_bytes()
    opened, sent = {file for plugin in own for file in _READ.get(plugin, ())}, set[bytes]()
    if own and isinstance(system := SYSTEMS[settings.system](settings), custom.System):
        names = node_names(settings)
        with suppress(UsageError), own_files.watched(opened):  # the run itself reports this problem
            for name in names:
                sent.update(system.program(name, dict.fromkeys(names, "127.0.0.1")).files.values())
    missing: list[str] = []
    for path, name in own_files.named(opened, own).items():
        if name in found or path.suffix == ".pyc" or "site-packages" in path.parts:
            continue
        content = path.read_bytes() if path.stat().st_size <= COPY_BYTES_MAX else None
        is_hidden = any(part.startswith(".") for part in Path(name).parts)  # this includes `..`
        if content is not None and content in sent and not is_hidden and b"PRIVATE KEY" not in content:
            found[name] = content
        elif path.suffix != ".py" or content in sent:  # other Python files are installed modules
            missing.append(name)
    return found, missing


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
    for node in ast.walk(ast.parse(file.read_bytes())):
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
    loaded = {Path(name).name for name in _named()}
    return sorted({Path(name).name for name in recorded} - loaded)


def _short(name: str, here: Path) -> str:
    path = Path(name)
    return str(path.relative_to(here)) if path.is_absolute() and path.is_relative_to(here) else name


def described() -> dict[str, str]:
    """Returns the SHA-256 hash of each plugin's file. For modules, the hash is empty text."""
    return {
        Path(name).name: hashlib.sha256(Path(name).read_bytes()).hexdigest() if name.endswith(".py") else ""
        for name in _named()
    }
