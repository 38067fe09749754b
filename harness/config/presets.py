"""Reads the standard presets of workload, faults and options (presets.yaml)."""

from pathlib import Path
from typing import Any

import msgspec
import yaml

from sunder.harness.common import yaml_text


class Preset(msgspec.Struct, frozen=True):
    """A named group of settings. `description` says what the group tests.

    `settings` are written as in a settings file.
    """

    description: str
    settings: dict[str, Any]


def _read() -> dict[str, Preset]:
    content = yaml.load(Path(__file__).with_suffix(".yaml").read_text("utf-8"), yaml_text.LOADER)
    defaults = content.pop("defaults")
    return {name: Preset(own.pop("description"), {**defaults, **own}) for name, own in content.items()}


PRESETS = _read()
