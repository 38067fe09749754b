"""Translates the words in files that earlier versions of sunder have saved. No other code knows these words."""

from collections.abc import Mapping
from typing import Any

_KEYS = {"mutant": "planted_bug"}


def translate_settings(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Translates the settings or the environment of a run.

    >>> translate_settings({"mutant": "no-dots", "seed": 1})
    {'planted_bug': 'no-dots', 'seed': 1}
    """
    return {_KEYS.get(key, key): value for key, value in saved.items()}
