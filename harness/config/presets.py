"""Reads the standard presets of workload, faults and options (presets.yaml)."""

from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common.yaml_text import read_yaml


class Preset(msgspec.Struct, frozen=True):
    """A named group of settings. `description` says what the group tests.

    `settings` are written as in a settings file.
    """

    description: str
    settings: dict[str, Any]


def _read() -> dict[str, Preset]:
    content = read_yaml(Path(__file__).with_suffix(".yaml"))
    defaults = content.pop("defaults")
    return {name: Preset(own.pop("description"), {**defaults, **own}) for name, own in content.items()}


PRESETS = _read()
