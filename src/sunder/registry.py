"""Things by name, such as checkers and commands. Each is imported when it is first used, so that sunder starts quickly.

A registry has the entries of the core, and those of the plugins that ship with sunder. Each folder in `harness/plugins`
is such a plugin, and lists what it brings in `PROVIDES`. No other code names these folders.
"""

import ast
from collections import UserDict
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import iter_modules, resolve_name
from typing import Any

SHIPPED = "sunder.harness.plugins"


class Registry[T](UserDict[str, T]):
    """The things of one kind by name. An entry is the thing, or its place as in `package.module:Class`."""

    def __init__(self, kind: str, own: Mapping[str, T | str] = {}) -> None:
        super().__init__()
        self.places: dict[str, str] = {}
        """The entries that were given as places."""
        for name, entry in {**own, **_list_shipped().get(kind, {})}.items():
            self.data[name] = entry  # pyright: ignore[reportArgumentType]  __getitem__ replaces a place
            if isinstance(entry, str):
                self.places[name] = entry

    def __getitem__(self, key: str) -> T:
        if isinstance(self.data[key], str):
            self.data[key] = self.load(key)
        return self.data[key]

    def load(self, name: str) -> T:
        module, _, attribute = self.places[name].partition(":")
        return resolve_name(f"{module}:{attribute}")  # without the colon, it would hide a failed import

    def read_summary(self, name: str) -> str:
        """Returns the first line of the docstring of an entry that has a place. Does not import it."""
        module, _, attribute = self.places[name].partition(":")
        spec = find_spec(module)
        assert spec and spec.origin, module
        tree: Any = ast.parse(Path(spec.origin).read_bytes())
        described = next((each for each in tree.body if getattr(each, "name", None) == attribute), tree)
        return (ast.get_docstring(described) or ast.get_docstring(tree) or name).partition("\n")[0]


@cache
def _list_shipped() -> dict[str, dict[str, str]]:
    """Returns the places of all things that the shipped plugins provide, by kind and name."""
    found: dict[str, dict[str, str]] = {}
    for _, plugin, _ in iter_modules(import_module(SHIPPED).__path__, f"{SHIPPED}."):
        for kind, places in import_module(plugin).PROVIDES.items():
            found.setdefault(kind, {}).update({name: f"{plugin}.{place}" for name, place in places.items()})
    return found
