"""Lets the controller import the user's classes that a test has, also those that no plugin defines."""

import importlib.util
import sys
from collections.abc import Iterator
from typing import Any

from sunder.harness.core.spec.test import Test
from sunder.workloads.several import parts_of


def find(test: Test) -> Iterator[tuple[str, str, str]]:
    """Yields the module, the file and the name of each class that is at the top level of its file."""
    things: tuple[Any, ...] = (*test.checkers, *test.faults, *parts_of(test.workload), test.database)
    for thing in things:
        kind: Any = thing if isinstance(thing, type) else type(thing)
        module = sys.modules.get(kind.__module__)
        file = getattr(module, "__file__", None)
        if (
            file
            and not kind.__module__.startswith("sunder.")
            and getattr(module, kind.__name__, None) is kind
        ):
            yield kind.__module__, file, kind.__name__


def load(module: str, file: str, name: str) -> Any:
    """Returns such a class. A script is imported under another name, so that its main part does not run."""
    module = "__script__" if module == "__main__" else module
    if module not in sys.modules:
        spec = importlib.util.spec_from_file_location(module, file)
        assert spec is not None and spec.loader is not None, file
        sys.modules[module] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[module])
    return getattr(sys.modules[module], name)
