"""`sunder.Fault`: a fault that users define for their database, such as a change of the leader (docs/reference/faults.md)."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, ClassVar, Literal

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import Option, collect_options
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.nemeses import custom
from sunder.nemeses.fault import FAMILIES, FAMILY, FAULTS
from sunder.nemeses.harm import DECLARABLE, Harm, read_harm


class Fault:
    """A fault of your own. Write `inject`, and if the fault lasts, `heal`.

    Each of `inject`, `heal` and `observe` is a shell command that runs on the node, or a method. In a command, $NODE,
    $ADDRESS and $PORT describe the node.
    """

    name: ClassVar[str] = ""
    """The name for `--nemesis` and in schedules. By default, the name of the class, such as `read-only` for `ReadOnly`."""
    effect_seconds: ClassVar[float] = 5.0
    """The maximum time from `inject` or `heal` until `observe` returns a different value."""
    call_seconds: ClassVar[float] = 30.0
    """The maximum time of one call of `inject`, `heal` or `observe`."""
    affects: ClassVar[Literal["links", "processes", "database"]] = "database"
    """What the fault changes. sunder never plans two random faults for the same time if both affect processes."""
    harm: ClassVar[tuple[str, ...]] = ()
    """What the fault does to its node, such as `("disk-full",)` or `("down",)`. It then excuses what a built-in fault with
    this harm does (`sunder docs excuses`). Without this, it may explain any error of a client, except a bug.
    A fault with `heal` that is `down`, `frozen` or `cut`, and destroys no data, also gets long absences and rotations."""
    reverts: ClassVar[bool] = True
    """Whether `heal` brings back what `observe` returned before the fault. Set it to False if the effect stays, such as
    a new leader."""
    world: ClassVar[type[Any] | None] = None
    """The only `World` where this built-in fault works. If sunder dies, the machines of this world end the fault."""
    options: ClassVar[Mapping[str, Option]] = {}
    """The attributes that are declared with `sunder.option`. The seed chooses one of their values for each fault."""

    def __init_subclass__(cls) -> None:
        cls.options = {**cls.options, **collect_options(cls)}
        if isinstance(word := vars(cls).get("harm"), str):
            cls.harm = (word,)
        if "down" in cls.harm:
            cls.affects = "processes"
        if "name" not in vars(cls):
            cls.name = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", cls.__name__).lower()

    def inject(self, cluster: Cluster, node: Node) -> Any:
        """Injects the fault into the node.

        Only a method of a fault without `heal` can do without `observe`. It must then return evidence that the fault
        took effect, such as the new leader.
        """
        raise NotImplementedError

    def heal(self, cluster: Cluster, node: Node) -> Any:
        """Ends the fault. Also called on nodes without the fault, and again after an error."""

    observe: Any = None
    """Returns what the fault changes, such as a setting of the node. If this changes, the fault took effect."""


CUSTOM_FAULTS: dict[str, type[Fault]] = {}
"""The faults that users have defined, by name."""


def find_harm_of(families: Iterable[str]) -> Harm:
    """Returns all that the faults of these families can do.

    >>> find_harm_of(["power", "pause"]).words
    ['down', 'frozen', 'unsynced-lost']
    """
    harm = Harm(0)
    for family in map(FAMILY.get, families):
        for each in (family, *family.faults) if family else (custom.Custom,):
            harm |= each.harm
    return harm


def add_fault(fault: type[Fault], source: str, reserved: tuple[str, ...] = ()) -> None:
    """Adds a user's fault. Raises UsageError if it has no `inject` or an unknown harm, or if its name is already taken."""
    own = {name for name, each in CUSTOM_FAULTS.items() if each.__module__.startswith("sunder.harness.")}
    if fault.name in (*FAMILIES, *FAULTS, *reserved, *own):
        raise UsageError(f"{source}: sunder already has a fault {fault.name!r}: choose another name")
    if fault.inject is Fault.inject:
        raise UsageError(f"{source}: the fault {fault.__name__} has no `inject`: add a command or a method")
    for word in (each for each in fault.harm if each not in DECLARABLE):
        raise UsageError(
            f"{source}: the fault {fault.__name__} has an {refuse_unknown('harm', word, DECLARABLE)}"
        )
    CUSTOM_FAULTS[fault.name] = fault
    summary = (fault.__doc__ or fault.name).strip().partition("\n")[0]
    choices = {name: option.form.choices or (option.default,) for name, option in fault.options.items()}
    instant, harm = fault.heal is Fault.heal, read_harm(fault.harm) or Harm.UNDECLARED
    FAMILY[fault.name] = custom.family(fault.name, summary, choices, fault.affects, harm, instant=instant)


def command_that_heals(name: str, node: Node) -> str | None:
    """Returns the shell command that ends a fault. Returns "" if none is needed, and None if Python code ends it."""
    heal: Any = CUSTOM_FAULTS[name].heal
    if CUSTOM_FAULTS[name].world:
        return ""
    return with_variables(heal, node) if isinstance(heal, str) else "" if heal is Fault.heal else None


def with_variables(text: str, node: Node) -> str:
    """Returns a shell command in which $NODE, $ADDRESS and $PORT describe the node."""
    return sh(t"NODE={node.name} ADDRESS={node.address} PORT={node.port}; {text:raw}")
