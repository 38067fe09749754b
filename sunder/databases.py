"""The databases that come with sunder, such as `from sunder.databases import Etcd` (docs/reference/systems.md).

A database is loaded when it is first used, because it may need a driver.
"""

from sunder.harness.config.registry import DATABASES
from sunder.harness.core.database import Database


def __getattr__(name: str) -> type[Database]:
    if name[:1].isupper() and name.lower() in DATABASES:
        return DATABASES[name.lower()]
    raise AttributeError(f"sunder has no database {name!r}: `sunder run --list` shows all of them")
