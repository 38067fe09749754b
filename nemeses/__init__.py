"""Faults as plain values, and the plans that decide when they happen. base.py says how a fault is declared.

This module exports each family for `Test.faults` under its name in capitals, such as `KILL` or `DISK_FULL`.
"""

from sunder.nemeses.base import Family
from sunder.nemeses.fault import FAMILIES, FAMILY

_EXPORTED = {name.upper().replace("-", "_"): FAMILY[name] for name in FAMILIES}
__all__ = [*_EXPORTED]  # noqa: PLE0604  # pyright: ignore[reportUnsupportedDunderAll]


def __getattr__(name: str) -> Family:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _EXPORTED[name]
