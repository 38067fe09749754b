"""Turns the declared settings into options, which have a name and can read and write values as text."""

import dataclasses
import math
import re
import typing
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from functools import cache
from types import NoneType, UnionType
from typing import Any, Literal, cast, get_args, get_origin

import msgspec

from sunder.harness.common import secret_names
from sunder.harness.common.dates import Date, read_date
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.history.durations import duration_seconds

SET = "--set"

METAVAR_MAX = 24
"""The maximum length of a list of possible values in the help. Longer lists are not shown."""


class Form(msgspec.Struct, frozen=True):
    """How to read and write values of one type. `read` raises ValueError for an invalid value."""

    read: Callable[[Any], Any]
    write: Callable[[Any], Any] = lambda value: value
    metavar: str = ""
    choices: tuple[Any, ...] = ()
    """All possible values, if there are only a few."""
    is_repeated: bool = False
    """Whether each item must be given by itself, because it may contain commas."""


_BY_TYPE = Form(str)


class Option(msgspec.Struct, frozen=True, kw_only=True):
    """One setting as users see it: a flag, a key in settings files and an environment variable."""

    description: str
    default: Any
    field: str = ""
    metavar: str = ""
    name: str = ""
    """The name of the command-line option. By default, it is the field's name without its unit."""

    low: float = 0
    high: float = 1_000_000_000
    """The lowest and the highest possible number, in the unit of the field."""

    by_file: bool | None = None
    """Whether a file from somebody else may set this value. By default, such a file may set numbers, switches, words from
    a list and repeated texts. It may not set other text, which could name a path, a host or code."""

    secret: bool = False
    """Whether its value is a secret, whatever its name."""

    only_in: Literal["", "simulator", "real nodes"] = ""
    """Where the setting has an effect. Empty means everywhere."""

    has_flag: bool = True
    """A setting that few users need has no flag of its own. They write it into a file, or use `--set KEY=VALUE`."""

    form: Form = _BY_TYPE
    """How to read and write its values. By default, that follows from the field's type and unit."""

    varies: tuple[Any, ...] = ()
    """The values from which the seed chooses with the setting `vary`. A value that is listed twice is twice as likely."""
    is_tuning: bool = False
    """Whether the setting changes no guarantee, so that shrinking may reset it to its default."""
    protects_from: tuple[str, ...] = ()
    """The faults under which it does change a guarantee."""
    hardship: Any = None
    """A `Hardship` (core/spec/parameters.py)."""

    @property
    def help(self) -> str:
        """The help text of the option, including the default."""
        if not self.description or self.default in (None, False, (), "") or self.is_secret(self.default):
            return self.description
        return f"{self.description}  [default: {self.text(self.default)}]"

    @property
    def key(self) -> str:
        """The name in settings files and in Python."""
        return without_unit(self.field)

    @property
    def variable(self) -> str:
        return f"SUNDER_{self.key.upper()}"

    @property
    def usage(self) -> str:
        """How users give the setting on the command line, such as `--hosts FILE` or `--set hold=DURATION`."""
        return " ".join(self.spell(self.metavar or True))

    def is_secret(self, value: object) -> bool:
        """Whether sunder must mask this value. Numbers and words from a list are never secret."""
        is_text = isinstance(value, str) and not self.by_file
        return is_text and (self.secret or secret_names.is_secret(self.field, str(value)))

    def spell(self, value: str | bool) -> list[str]:
        """Returns the words of a command line that choose this value."""
        if not self.has_flag:
            return [SET, f"{self.key}={format_value(value)}"]
        if isinstance(value, bool):
            return [f"--{self.name}" if value else f"--no-{self.name}"]
        return [f"--{self.name}", value]

    def read(self, value: Any) -> Any:
        """Reads a value that a user wrote. Raises ValueError if the value is invalid or out of range."""
        found = self.form.read(value)
        if isinstance(found, int | float) and found != math.inf and not self.low <= found <= self.high:
            limit = (
                f"at least {self.text(self.low)}" if found < self.low else f"at most {self.text(self.high)}"
            )
            raise ValueError(f"choose {limit}")
        return found

    def text(self, value: Any) -> str:
        """Returns a value as users write it on the command line. Returns "" if there is no value."""
        return "" if value is None else _flat(self.form.write(value))


def _flat(written: Any) -> str:
    if isinstance(written, list):
        return ",".join(cast("list[str]", written))
    if isinstance(written, dict):
        return ",".join(f"{name}={_flat(v)}" for name, v in cast("dict[str, Any]", written).items())
    return format_value(written)


def format_value(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def declare[T](default: T, description: str, metavar: str = "", **details: Any) -> T:
    """Declares a built-in setting as the field of a dataclass. `details` are fields of `Option`."""
    declared = Option(description=description, default=default, metavar=metavar, **details)
    return dataclasses.field(default=default, metadata={Option: declared})


def declare_rare[T](default: T, description: str, metavar: str = "", **details: Any) -> T:
    """Declares a setting that few users need."""
    return declare(default, description, metavar, has_flag=False, **details)


@cache
def options_of(data: type[Any]) -> tuple[Option, ...]:
    """Returns the options that a dataclass declares, with all that follows from the names and types of its fields."""

    def complete(each: Option, field: str, hint: Any) -> Option:
        form = (UNITS.get(field.rpartition("_")[2]) or form_of(hint)) if each.form is _BY_TYPE else each.form
        by_file = (form.is_repeated or _is_harmless(hint)) if each.by_file is None else each.by_file
        name, metavar = each.name or without_unit(field).replace("_", "-"), each.metavar or form.metavar
        return msgspec.structs.replace(
            each, field=field, name=name, metavar=metavar, form=form, by_file=by_file
        )

    hints = _list_types(data)
    return tuple(complete(f.metadata[Option], f.name, hints[f.name]) for f in dataclasses.fields(data))


def as_struct[T](data: type[T]) -> type[T]:
    """Returns a frozen struct with the fields of a dataclass."""
    fields = [(name, hint, getattr(data, name)) for name, hint in _list_types(data).items()]
    return cast("type[T]", msgspec.defstruct(data.__name__, fields, frozen=True, kw_only=True))


def _list_types(data: type[Any]) -> dict[str, Any]:
    """Sequences become tuples, so that settings have a hash."""
    hints = typing.get_type_hints(data).items()
    return {
        name: tuple[*get_args(hint), ...] if get_origin(hint) is Sequence else hint for name, hint in hints
    }


def struct_of[T](data: type[T], chosen: Mapping[str, Any]) -> T:
    """Returns an instance of a dataclass that has the chosen values of its options, which are given by key."""
    return data(**{o.field: chosen[o.key] for o in options_of(data) if o.key in chosen})


def option(
    description: str,
    default: Any,
    *others: Any,
    varies: Sequence[Any] = (),
    protects_from: Sequence[str] = (),
    metavar: str = "",
    name: str = "",
    has_flag: bool = True,
    secret: bool = False,
) -> Any:
    """Declares an option of a client, a database or a world, such as `acks = sunder.option("replicas that must store a record",
    "all", "1")`.

    Users choose its value with `--option acks=1`, and the methods find it in `self.acks`. If `others` are given, users
    can choose only the default or one of these values. Otherwise, any value of the default's type is allowed.

    `varies` lists values that change no guarantee, such as thresholds that a short run reaches. With the setting `vary`, the seed
    chooses among them and the default. If the default is known to fail under some faults, such as `power-loss`, and these
    values must not, list the faults in `protects_from`. Shrinking then keeps the option as long as it keeps such a fault,
    and the seed does not combine the default with one.

    sunder masks the value of a `secret` option in all that it writes. A name such as `password` or `api_token` is enough.

    The option of a world is a flag of its own, such as `--zone`. `name` replaces the attribute's name there, and `metavar`
    stands for the value in the help. With `has_flag=False`, users write `--set zone=VALUE` instead.

    Raises UsageError for values that users cannot write.
    """
    if varies and (others or isinstance(default, str)):  # a saved run may set only words from a list
        others = tuple(each for each in dict.fromkeys((*others, *varies)) if each != default)
    if any(type(value) is not type(default) for value in varies):
        raise UsageError(f"the values in `varies` must have the same type as the default {default!r}")
    for value in (default, *others):
        if type(value) not in (int, float, bool, str):
            raise UsageError(f"the value of an option must be a number, text, True or False, not {value!r}")
    if secret and (others or not isinstance(default, str)):
        raise UsageError("a secret option must have a text as its default, and no list of values")
    form = _choice((default, *others)) if others else form_of(type(default))
    return Option(
        description=description,
        metavar=metavar or form.metavar,
        name=name,
        has_flag=has_flag,
        secret=secret,
        form=form,
        default=default,
        varies=(default, *varies) if varies else (),
        is_tuning=bool(varies),
        protects_from=tuple(protects_from),
        by_file=bool(others) or not isinstance(default, str),
    )


def collect_options(cls: type) -> dict[str, Option]:
    """Returns the options that a class declares with `option`, and replaces each attribute by its default."""
    found = {
        name: msgspec.structs.replace(each, name=each.name or name, field=name)
        for name, each in vars(cls).items()
        if isinstance(each, Option)
    }
    for name, each in found.items():
        setattr(cls, name, each.default)
    return found


def read(
    options: Mapping[str, Option], written: Mapping[str, Any], kind: str, place: str = ""
) -> dict[str, Any]:
    """Reads settings as users write them. Returns a dict from key to value.

    `options` has the known settings by key. Error messages use `kind` to name the settings, and `place` to say where
    they were written. Raises UsageError for an unknown key or an impossible value.
    """
    found: dict[str, Any] = {}
    for name, value in written.items():
        option = options.get(key := name.replace("-", "_"))
        if option is None:
            raise refuse_unknown(kind, name, options)
        if value is not None:
            try:
                found[key] = option.read(value)
            except ValueError as problem:
                raise UsageError(f"{place}{name} cannot be {value!r}: {problem}") from None
    return found


def _is_harmless(hint: Any) -> bool:
    """Returns whether values of this type are numbers, switches or words from a list."""
    return _bare(hint) in (int, float, bool) or get_origin(_bare(hint)) is Literal


def _bare(hint: Any) -> Any:
    """Returns the type without None: `int` for `int | None`."""
    if get_origin(hint) in (UnionType, typing.Union):
        (hint,) = (part for part in get_args(hint) if part is not NoneType)
    return hint


def form_of(hint: Any) -> Form:
    """Returns how values of this type are read and written."""
    hint = _bare(hint)
    return _choice(get_args(hint)) if get_origin(hint) is Literal else FORMS[hint]


def _integer(value: Any) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and re.fullmatch(r"[+-]?\d+", value.strip()):
        return int(value)
    raise ValueError("write a whole number")


def _integers(value: Any) -> tuple[int, ...]:
    several = cast("list[object]", value) if isinstance(value, list) else [value]
    return tuple(map(_integer, several))


def size_bytes(value: object) -> int:
    """Reads a size. A number without a unit counts bytes. Raises ValueError if it cannot be read.

    >>> [size_bytes(each) for each in ("4GB", "1.5g", "800 MB", "2MiB", "2e9")]
    [4000000000, 1500000000, 800000000, 2097152, 2000000000]
    """
    found = re.fullmatch(r"(\d{1,19}(?:\.\d+)?(?:E\d\d?)?)\s*(?:([KMGT])(I?))?B?", str(value).strip().upper())
    if not found:
        raise ValueError("write a size such as 500MB or 2GB")
    number, prefix, binary = found.groups("")
    return int(Decimal(number) * (1024 if binary else 1000) ** ["", *"KMGT"].index(prefix))


def _megabytes(value: Any) -> int:
    if 0 < (size := size_bytes(value)) < 10**6:
        raise ValueError("write a size of at least 1MB, such as 500MB or 2GB")
    return size // 10**6


def _number(value: Any) -> float:
    try:
        number = math.nan if isinstance(value, bool) else float(value)
    except TypeError, ValueError:
        number = math.nan
    if not math.isfinite(number):
        raise ValueError("write a number")
    return number


def _rate(value: Any) -> float:
    if value in ("max", math.inf):
        return math.inf
    try:
        return _number(value)
    except ValueError:
        raise ValueError("write a number, or max") from None


def _switch(value: Any) -> bool:
    word = str(value).strip().lower()
    if isinstance(value, bool | str) and word in ("true", "yes", "on", "1", "false", "no", "off", "0"):
        return word in ("true", "yes", "on", "1")
    raise ValueError("write true or false")


def _text(value: Any) -> str:
    if isinstance(value, str) and value:
        return value
    raise ValueError("write a name")


def _patterns(value: Any) -> tuple[str, ...]:
    several = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    if not all(isinstance(each, str) and each for each in several):
        raise ValueError("write a text in quotes, or a list of them")
    return tuple(map(str, several))


def _names(value: Any) -> tuple[str, ...]:
    """Reads names from `a,b` or a list. `none` means no names."""
    if isinstance(value, str):
        names = tuple(part.strip() for part in value.split(","))
    elif isinstance(value, list | tuple):
        names = tuple(str(part) for part in cast("list[object]", value))
    else:
        names = ("",)
    if names in (("none",), ()):
        return ()
    if not all(names):
        raise ValueError("separate the names with commas, or write `none`")
    return tuple(dict.fromkeys(names))


def _pairs(value: Any) -> tuple[tuple[str, Any], ...]:
    """Reads options of a system, such as `n=5,w=3` or a dict. Leaves their values as text, because their types depend
    on the system.
    """
    if isinstance(value, str):
        parts = (part.partition("=") for part in value.split(","))
        value = {name.strip(): each.strip() for name, _, each in parts}
    if not isinstance(value, dict) or "" in value or "" in value.values():
        raise ValueError("write a value for each name, such as n=5,w=3")
    return tuple((str(name).replace("-", "_"), each) for name, each in cast("dict[Any, Any]", value).items())


def _later_seeds(value: Any) -> tuple[tuple[float, int], ...]:
    """Reads the later seeds of a run, each with the time from which it is used, such as `12s:99,20s:7`."""
    found = re.findall(r"([^,:]+):(\d{1,19})(?:,|$)", str(value))
    if not found or ",".join(map(":".join, found)) != value:
        raise ValueError("write a time and a seed, such as 12s:99")
    seeds = tuple((duration_seconds(time), int(seed)) for time, seed in found)
    times = [time for time, _ in seeds]
    if times != sorted({time for time in times if time > 0}):
        raise ValueError("write the times in order")
    return seeds


def _choice(values: tuple[Any, ...]) -> Form:
    known = {format_value(value): value for value in values}

    def read(value: Any) -> Any:
        # YAML reads `on` and `off` without quotes as True and False, so undo this.
        switch = "on" if value is True else "off" if value is False else None
        word = switch if switch is not None and switch in known else format_value(value)
        if word in known:
            return known[word]
        raise ValueError(f"choose one of {', '.join(filter(None, known))}")

    every = "|".join(known)
    return Form(read, metavar=every if len(every) <= METAVAR_MAX else "NAME", choices=values)


def _shortest(number: float) -> int | float:
    return int(number) if float(number).is_integer() else number


DURATION = Form(duration_seconds, lambda seconds: f"{_shortest(seconds)}s", "DURATION")

RATE = Form(_rate, lambda rate: "max" if rate == math.inf else _shortest(rate), "NUMBER|max")

PHRASES = Form(_patterns, list, "TEXT", is_repeated=True)
PATTERNS = Form(_patterns, list, "REGEX", is_repeated=True)

UNITS = {"seconds": DURATION, "mb": Form(_megabytes, lambda mb: f"{mb}MB", "SIZE")}
"""How to read and write the values of fields whose names end with a unit."""


def without_unit(field: str) -> str:
    """
    >>> without_unit("time_seconds"), without_unit("leave_running")
    ('time', 'leave_running')
    """
    name, _, unit = field.rpartition("_")
    return name if unit in UNITS else field


FORMS: dict[Any, Form] = {
    int: Form(_integer, metavar="COUNT"),
    float: Form(_number, _shortest, "NUMBER"),
    bool: Form(_switch),
    str: Form(_text, metavar="NAME"),
    Date: Form(read_date, metavar="DATE"),
    tuple[str, ...]: Form(_names, lambda names: list(names) or "none", "NAMES"),
    tuple[int, ...]: Form(_integers, list, "COUNTS"),
    tuple[tuple[str, str | int | float | bool], ...]: Form(_pairs, dict),
    tuple[tuple[float, int], ...]: Form(
        _later_seeds, lambda seeds: ",".join(f"{time:.15g}s:{seed}" for time, seed in seeds)
    ),
}
"""How values of each type are read and written."""
