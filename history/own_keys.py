"""Names the keys that sunder adds to those of a workload."""

import re
from typing import Any

AFTER_HEAL = "{}-after-heal"
"""The name of a key that is used only after the heal."""

PRELOAD = "preload{}"

FIRST_SENTINEL = 800_000_001
"""Sentinels are numbered from here. Their names look like those of canaries, which have proved that such keys work."""

FIRST_PLAYED = 880_000_001
"""The same for the keys of plays."""

_OWN = re.compile("|".join([AFTER_HEAL.format(".*"), PRELOAD.format(r"\d+"), r"k8\d{8}"]))


def is_own_key(key: Any) -> bool:
    """Whether sunder has added this key.

    >>> [is_own_key(key) for key in ("k0-after-heal", f"k{FIRST_SENTINEL}", "preload7", "k8", None)]
    [True, True, True, False, False]
    """
    return isinstance(key, str) and _OWN.fullmatch(key) is not None
