"""The databases that come with sunder, such as `from sunder.databases import Etcd` (docs/reference/systems.md).

A database is loaded when it is first used, because it may need a driver.
"""

from importlib import import_module
from typing import Any

from sunder.harness.config.registry import DATABASES, SHIPPED, MissingDriver
from sunder.harness.core.spec.client import describe

APIS = {"EtcdApi": "etcd", "RedisApi": "redis", "S3Api": "s3", "S3LockApi": "s3"}
"""Clients for the workload `api` that work with every compatible server, and their modules."""


def __getattr__(name: str) -> Any:
    if name in APIS:
        try:
            return getattr(import_module(f"{SHIPPED}.apis.{APIS[name]}"), name)
        except ModuleNotFoundError as missing:
            raise MissingDriver(f"{name} needs a driver. {describe(missing)}") from None
    if name[:1].isupper() and name.lower() in DATABASES:
        return DATABASES[name.lower()]
    raise AttributeError(f"sunder has no database {name!r}: `sunder run --list` shows all of them")
