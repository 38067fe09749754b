"""Changes constants of the store so that simulated runs reach rare branches (store/knobs.py)."""

import typing
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from sunder import store
from sunder.harness.common.options import Option, form_of
from sunder.machine.draws import Draws
from sunder.store.config import Config
from sunder.store.knobs import Knob

CONFIG = "config."
"""Constants whose names have this prefix can be set in a node's configuration."""

OWN_BUCKET = "config.buckets"
"""If this is 1, the chosen settings apply only to the bucket of the test. All other buckets get different settings."""

LOG = ("config.log_segment_bytes", "config.log_merge_bytes_per_second")
"""The constants that make log merges frequent and slow."""

CHANGED_ONE_IN = 4
"""Each constant is changed in about a quarter of the runs. In all other runs, it keeps its default."""

TINY_ONE_IN = 3
"""In one dense run in so many, most limits are tiny at once. Such a run has few keys, so only then do its hash trees, pages
and batches overflow together."""

KEEPS_CLOCKS = "config.clock_entries_max"
"""This limit stays as usual even then, because a short clock excuses more old siblings."""


class Constant(NamedTuple):
    """A constant of the store. Its name consists of the file and the constant, such as `exchange.PAGE_BYTES`."""

    name: str
    default: int
    low: int
    high: int

    def draw_value(self, draws: Draws, *, is_tiny: bool = False) -> int:
        """Returns the constant's value for one seed: usually the default, otherwise a value from `low` to `high`."""
        is_limit = not self.name.lower().endswith(("_ms", "_ns")) and self.name not in (
            KEEPS_CLOCKS,
            OWN_BUCKET,
        )
        if is_tiny and is_limit and not draws.one_in(CHANGED_ONE_IN, "usual", self.name):
            return self.low
        if not draws.one_in(CHANGED_ONE_IN, "changed", self.name):
            return self.default
        # Small values find the most bugs, so the choices are `low`, 2 * `low`, 4 * `low` and so on.
        steps = [self.low]
        while (following := max(1, 2 * steps[-1])) < self.high:
            steps.append(following)
        return [*steps, self.high][draws.below(len(steps) + 1, "value", self.name)]


@cache
def constants() -> dict[str, Constant]:
    """Returns all constants that may vary, by name."""
    found: dict[str, Constant] = {}
    for name, module in _modules().items():
        owner: Any = Config if module.__name__ == Config.__module__ else module
        for field, hint in typing.get_type_hints(owner, include_extras=True).items():
            for knob in getattr(hint, "__metadata__", ()):
                if isinstance(knob, Knob):
                    default = getattr(_DEFAULTS if owner is Config else module, field)
                    found[f"{name}.{field}"] = Constant(f"{name}.{field}", default, *knob)
    return {**found, OWN_BUCKET: Constant(OWN_BUCKET, 0, 0, 1)}


_DEFAULTS = Config(node="", peers={})


def _modules() -> dict[str, ModuleType]:
    """Returns the modules of the store that run in the simulator."""
    names = (path.stem for path in sorted(Path(store.__path__[0]).glob("*.py")))
    return {name: import_module(f"{store.__name__}.{name}") for name in names if not name.startswith("__")}


DRAWN_MIN = {"config.anti_entropy_bytes_per_second": 64 << 10, KEEPS_CLOCKS: 4}
"""The lowest random values of these constants.

With a lower rate, repairs could take longer than the recovery time, so correct replicas would seem to diverge. Shorter
clocks are truncated so often that a run proves nothing about siblings.
"""


def draw_constants(seed: int, *, is_dense: bool = False) -> dict[str, int]:
    """Returns the constants that this seed changes."""
    draws = Draws(seed, "constants")
    is_tiny = is_dense and draws.one_in(TINY_ONE_IN, "tiny")
    values = {
        name: max(constant.draw_value(draws, is_tiny=is_tiny), DRAWN_MIN.get(name, 0))
        for name, constant in constants().items()
    }
    return {name: value for name, value in values.items() if value != constants()[name].default}


def constants_in_config(values: Mapping[str, int]) -> dict[str, int]:
    """Returns the changed constants that belong to a node's configuration. The keys are fields of `Config`."""
    names = (name for name in values if name.startswith(CONFIG) and name != OWN_BUCKET)
    return {name.removeprefix(CONFIG): values[name] for name in names}


def constants_among(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are constants of the store. Only names of constants contain a dot."""
    return {name: value for name, value in options.items() if "." in name}


def constant_options() -> dict[str, Option]:
    """Returns an option for each constant of the store. On real nodes, only constants in `Config` can be set."""
    return {
        c.name: Option(
            description="",
            name=c.name,
            field=c.name,
            form=form_of(int),
            default=c.default,
            low=c.low,
            high=max(c.high, c.default),
            by_file=True,
            is_tuning=True,
            only_in="" if c.name.startswith(CONFIG) else "simulator",
        )
        for c in constants().values()
    }


@contextmanager
def changed_constants(values: Mapping[str, int]) -> Generator[None]:
    """Changes constants in the store's modules for the duration of a run. Does not change the nodes' configuration."""
    modules = _modules()
    places = {name: name.split(".") for name in values if not name.startswith(CONFIG)}
    try:
        for name, (module, constant) in places.items():
            setattr(modules[module], constant, values[name])
        yield
    finally:
        for name, (module, constant) in places.items():
            setattr(modules[module], constant, constants()[name].default)
