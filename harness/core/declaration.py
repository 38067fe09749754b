"""Reads the class that a user has derived from `Database`: its name, its options, its client and its workloads."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from copy import copy
from functools import cached_property
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, Self, cast

from sunder.checkers.models import MODELS
from sunder.harness.common import options
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.core.api.operations import is_operation
from sunder.harness.core.client import METHODS, Client, check_attributes, has_leader
from sunder.harness.core.maintenance import Operation, find_operations
from sunder.workloads import API, WORKLOADS
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.core.test import Test

NEEDED = {"register": ("read", "write"), "set": ("read", "cas"), "watch": ("write", "watch")}
"""The methods that a client needs for these workloads. For any other workload, it needs one method for each operation."""

DAMAGES = ("wipe", "rollback", "rot", "fsync")
"""The fault families that destroy synced data. Most databases need an operator to repair such damage."""

DIRECTORY = "/var/lib/sunder"
"""The default data directory. In containers it is in memory."""


class _FromClient:
    """Provides the attribute `workloads` of a class: all workloads whose operations the client implements."""

    def __get__(self, _instance: object, owner: type[Declaration]) -> tuple[str, ...]:
        client = owner.client_type()
        found = [
            name
            for name, workload in WORKLOADS.items()
            if (needed := methods_of(workload))
            and all(hasattr(client, method) and not is_operation(client, method) for method in needed)
        ]
        found += [API.name] * any(is_operation(client, name) for name in dir(client))
        # The first workload is the default: the user's own model, or `register`.
        found.sort(key=lambda name: (name not in MODELS, owner.lacks_guarantee(name), name != "register"))
        return tuple(found)


class Declaration:
    """The base of `Database`. It has what sunder derives from a user's class, so that `Database` has only what users write."""

    # `Database` describes these attributes.
    name: ClassVar[str]
    image: ClassVar[str]
    compose: ClassVar[str]
    packages: ClassVar[tuple[str, ...]]
    port: ClassVar[int]
    data: ClassVar[str]
    release: str
    upgrade_to: str
    client: ClassVar[type[Client] | None]
    guarantees: ClassVar[Mapping[str, Any]]
    survives: ClassVar[tuple[str, ...]]
    excluded_faults: ClassVar[Mapping[str, str]]

    description: ClassVar[str] = ""
    """One line for `sunder run --list`. By default, the first line of the docstring."""
    workloads: ClassVar[tuple[str, ...]] = cast("tuple[str, ...]", _FromClient())
    """The names of the workloads that the database can run, the default first. They follow from the client's methods."""
    test: Test
    """The test that this copy of the database belongs to."""
    chosen: Mapping[str, Any] = {}
    """The options that differ from their defaults, by name."""

    _base: ClassVar[type[Declaration]]
    """`Database` itself."""
    _options: ClassVar[Mapping[str, Option]] = {}
    """The options that this class declares. Its client may declare more."""
    _unbound: Declaration | None = None

    def __init_subclass__(cls) -> None:
        if Declaration in cls.__bases__:
            cls._base = cls
            cls._options = {n: o for base in cls.__bases__ for n, o in options.collect_options(base).items()}
            return
        cls._options = {**cls._options, **options.collect_options(cls)}
        check_attributes(
            cls,
            cls._base,
            own=(*cls._options, *(o.attribute for o in find_operations(cls, of_client=False).values())),
        )
        if "name" not in vars(cls):
            cls.name = cls.__name__.lower()
        if "description" not in vars(cls):
            cls.description = (cls.__doc__ or cls.__name__).strip().splitlines()[0]
        if (cls.packages or cls.defines("command")) and not (cls.data or cls.image or cls.compose):
            cls.data = DIRECTORY

    def __init__(self, **chosen: Any) -> None:
        """Raises UsageError if an option is unknown, or has an impossible value."""
        known = self.options()
        values = options.read(known, chosen, f"option of {self.name}")
        self.chosen = {name: value for name, value in values.items() if value != known[name].default}
        vars(self).update((name, value) for name, value in self.chosen.items() if name in self._options)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={v!r}' for name, v in self.chosen.items())})"

    def bind(self, test: Test) -> Self:
        """Returns a new copy for a test, so that no state is left from an earlier run."""
        unbound = cast("Self", self._unbound or self)
        return unbound.replace(test=test, _unbound=unbound)

    def replace(self, **attributes: Any) -> Self:
        """Returns a copy with some attributes changed."""
        changed = copy(self)
        vars(changed).update(attributes)
        return changed

    @classmethod
    def defines(cls, method: str) -> bool:
        """Whether the user's class has its own version of a method of `Database`."""
        return getattr(cls, method) is not getattr(cls._base, method)

    @classmethod
    def options(cls) -> Mapping[str, Option]:
        """Returns the options that users can choose, by name: those of the class, and those of its client."""
        own = dict(cls._options)
        if cls.image or cls.compose:  # the options for releases do not work with images
            own = {name: each for name, each in own.items() if name not in cls._base._options}
        return {**own, **cls.client_type().options}

    @property
    def drawn(self) -> Mapping[str, Any]:
        """The options whose values the seed of `self.test` has chosen. The history records them."""
        return {}

    @property
    def releases(self) -> list[str]:
        """The local folders with unpacked releases, whose programs the nodes run."""
        return [each for each in (self.release, self.upgrade_to) if each]

    @classmethod
    def client_type(cls) -> type[Client]:
        """Returns the client class: the attribute `client` if it is set, otherwise the only client class in the same file."""
        if cls.client is not None:
            return cls.client
        found = own_classes(sys.modules[cls.__module__], Client)
        if len(found) != 1:
            count = "no class" if not found else f"{len(found)} classes"
            raise UsageError(
                f"{cls.__module__} has {count} derived from sunder.Client: write one, or set `client` in {cls.__name__}"
            )
        return found[0]

    @property
    def client_options(self) -> dict[str, Any]:
        """The chosen options, except those of the database that would replace a method of the client."""
        client = self.client_type()
        methods = {
            name for name in self.chosen if hasattr(Client, name) or callable(getattr(client, name, None))
        }
        return {name: v for name, v in self.chosen.items() if name in client.options or name not in methods}

    @cached_property
    def chosen_client(self) -> type[Client]:
        """The client, with the chosen options as attributes."""
        client, chosen = self.client_type(), self.client_options
        # Keep the name of the client's module, because it shows whether an error comes from the client's code.
        return type("Client", (client,), {**chosen, "__module__": client.__module__}) if chosen else client

    @property
    def client_port(self) -> int:
        """The port that the database or its client names. 0 if neither does."""
        return self.port or self.client_type().port

    @classmethod
    def knows_leader(cls) -> bool:
        """Whether the database can say which node leads."""
        return cls.defines("find_leader") or has_leader(cls.client_type())

    @classmethod
    def list_maintenance(cls) -> dict[str, Operation]:
        """Returns the maintenance operations of the database and of its client, by name."""
        return find_operations(cls, of_client=False) | find_operations(cls.client_type(), of_client=True)

    @classmethod
    def levels(cls) -> Mapping[str, Any]:
        """Returns the guaranteed level for each workload. Those of the client take precedence."""
        return {**cls.guarantees, **cls.client_type().guarantees}

    @classmethod
    def lacks_guarantee(cls, workload: str) -> bool:
        """Whether the class must name an isolation level before this workload can be judged."""
        return workload not in cls.levels() and "transactions" in WORKLOADS[workload].checkers

    @classmethod
    def refused_faults(cls) -> dict[str, str]:
        """Returns the families of faults with which the database cannot be tested, each with the reason."""
        changes = cls.defines("join") or cls.defines("change_members")
        damage = f"a damaged disk may lose acknowledged data; if {cls.name} prevents this, add the fault to `survives` in its class"
        refused = {
            **({} if changes else {"membership": "its class has no methods `leave` and `join`"}),
            **dict.fromkeys(DAMAGES, damage),
            **cls.excluded_faults,
        }
        return {family: why for family, why in refused.items() if family not in cls.survives}


def methods_of(workload: Workload) -> tuple[str, ...]:
    """Returns the methods that a client needs for a workload. Empty if its methods do not show whether it can run it."""
    if workload.name in NEEDED:
        return NEEDED[workload.name]
    if isinstance(workload, StoreWorkload) or workload.name == API.name:
        return ()
    asked = cast("Mapping[str, Any]", getattr(workload, "values", {}))
    if workload.name in MODELS:
        return tuple(asked)
    # Clients need no methods for `drain` and `assign`, because sunder handles these operations itself.
    return tuple(METHODS.get(f, f) for f in asked if f not in ("drain", "assign"))


def own_classes(module: ModuleType, base: type[Any]) -> list[type[Any]]:
    """Returns the classes in a module that derive from `base`, except imported ones."""
    return [
        each
        for each in vars(module).values()
        if isinstance(each, type) and base in each.__mro__ and each.__module__ == module.__name__
    ]
