"""`sunder.ClientProgram`: turns what a program says about itself into a client class, so that the core sees no difference."""

import inspect
import keyword
import os
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.paths import find_copy
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.client import Client
from sunder.harness.core.spec.maintenance import maintenance
from sunder.harness.core.spec.properties import always, sometimes
from sunder.harness.worlds.client_programs import local, protocol
from sunder.harness.worlds.client_programs.protocol import ARGUMENTS, PAGE, Earlier, Hello, Operation
from sunder.harness.worlds.nodes.client_processes import Launcher, ProcessClient, Surroundings
from sunder.workloads.marks import earlier
from sunder.workloads.marks import operation as api_operation

RESERVED = ("id", "f", "hold_seconds", "self")
"""The names that no argument may have."""

HELLOS: dict[str, str] = {}
"""A controller that cannot reach Docker gets `list_hellos()` here, before it loads the clients."""


class ClientProgram(ProcessClient):
    """A client in any language: a program that reads requests and writes answers as lines of JSON (`sunder docs client-protocol`).

    `--client ./client` needs no class. Derive one to use the program with a `sunder.Database` or a `sunder.Model`:

        class Client(sunder.ClientProgram):
            command = "./client"

    Defining the class runs the program once, and adds a method for each of its operations. Raises UsageError if this
    fails. Attributes of the class replace those that the program names. Its own methods run in sunder's process.
    """

    command: ClassVar[str] = ""
    """The command that starts the program, without a shell. Without an image, paths are relative to the file with this class."""
    image: ClassVar[str] = ""
    """The Docker image of the program, which then runs in a container beside the nodes. `command` is optional."""
    working_directory: ClassVar[Path | None] = None
    """The folder in which a program without an image runs. By default, it is that of sunder's command."""

    definite = (protocol.Disconnected,)
    indefinite = (protocol.ClientError, ConnectionError)
    _words: ClassVar[Sequence[str]] = ()
    _hello: ClassVar[tuple[str, str] | None] = None

    def __init_subclass__(cls) -> None:
        if vars(cls).keys() & {"command", "image"}:
            folder = (
                Path(getattr(sys.modules.get(cls.__module__), "__file__", None) or "here").absolute().parent
            )
            cls._words = (
                split_command(cls.command) if cls.image else resolve_paths(split_command(cls.command), folder)
            )
            cls.is_on_this_machine = not cls.image
            for name, member in _list_members(cls._read_hello()).items():
                if name not in vars(cls):
                    setattr(cls, name, member)
        super().__init_subclass__()

    @classmethod
    def list_words(cls) -> Sequence[str]:
        """Returns the words of the command, with absolute paths."""
        return cls._words

    @classmethod
    def _read_hello(cls) -> Hello:
        if printed := HELLOS.get(name := sh(t"{[cls.image, *cls._words]}"), ""):
            errors = ""
        elif cls.image:
            from sunder.harness.worlds.client_programs import container

            printed, errors = container.run_without_input(cls.image, cls._words)
            cls._hello = name, printed
        elif cls._words:
            printed, errors = local.run_without_input(cls._words, cls.working_directory)
        else:
            raise UsageError(f"{cls.__name__} names no program: set `command` or `image`")
        if not printed:
            why = f" ({' '.join(errors.split())[:300]})" if errors.strip() else ""
            raise UsageError(
                f"the client {cls.image or sh(t'{cls._words}')} did not list its operations{why}: it must write them "
                f"as its first line, and exit when its input ends; {PAGE}"
            )
        return protocol.decode_hello(printed.partition("\n")[0].encode())

    @classmethod
    def make_launcher(cls, surroundings: Surroundings) -> Launcher:
        if cls.image:
            from sunder.harness.worlds.client_programs.container import ContainerPrograms

            return ContainerPrograms(cls.image, cls._words, surroundings)
        return local.LocalPrograms(cls._words, cls.working_directory, surroundings)


def list_hellos(base: type[ClientProgram] = ClientProgram) -> dict[str, str]:
    """Returns what each program in an image has printed without input, by its image and command."""
    found: dict[str, str] = dict(filter(None, [vars(base).get("_hello")]))
    for each in base.__subclasses__():
        found |= list_hellos(each)
    return found


def split_command(command: str) -> list[str]:
    """Splits a command into words, as a shell does. Raises UsageError if a quote is not closed."""
    try:
        return shlex.split(command)
    except ValueError as problem:
        raise UsageError(
            f"cannot read the client's command {command!r} ({problem}): correct its quotes"
        ) from None


def resolve_paths(words: Sequence[str], folder: Path) -> list[str]:
    """Makes those words of a command absolute that name a file in the folder, or begin with a dot and a slash."""

    def is_path(word: str) -> bool:
        return word.startswith(("./", "../")) or word == "." or os.path.isfile(find_copy(folder / word))

    return [os.path.normpath(find_copy(folder / word)) if is_path(word) else word for word in words]


def _list_members(hello: Hello) -> dict[str, Any]:
    """Returns the attributes and the methods that a client in Python would have."""
    members = {name: value for name, value in msgspec.structs.asdict(hello).items() if value is not None}
    if isinstance(hello.accepted, str):  # a program has no class beside which the file could lie
        members["accepted"] = os.path.abspath(hello.accepted)
    for each in members.pop("operations"):
        operation = Operation(each) if isinstance(each, str) else each
        members[operation.name] = _mark(_make_method(operation), operation)
    return members


def _make_method(operation: Operation) -> Callable[..., Any]:
    name, names = operation.name, _name_arguments(operation)

    def call(client: Any, /, *arguments: Any, **keywords: Any) -> Any:
        return client._call(name, **dict(zip(names, arguments, strict=False)), **keywords)

    def stream(client: Any, /, key: str, position: int) -> Iterator[Any]:
        for number in count():
            yield client._call(name, key=key, position=position, restart=not number)

    method: Any = stream if name == "stream" and operation.use is None else call
    parameters = [
        inspect.Parameter(each, inspect.Parameter.POSITIONAL_OR_KEYWORD) for each in ("self", *names)
    ]
    method.__name__, method.__signature__, method.__annotations__ = name, inspect.Signature(parameters), {}
    return method


def _name_arguments(operation: Operation) -> Sequence[str]:
    """Returns the fields of an operation's requests. Raises UsageError if the operation is declared wrongly."""
    name, names = operation.name, operation.arguments
    if names is None and operation.use is None and name not in ARGUMENTS:
        raise UsageError(
            f"the client lists an {refuse_unknown('operation', name, ARGUMENTS)} (an operation of your own needs `arguments`)"
        )
    if names is None:
        names = () if operation.use else ARGUMENTS[name]
    if (
        not name.isidentifier()
        or name[0] == "_"
        or hasattr(ClientProgram, name)
        or name in Client.__annotations__
    ):
        raise UsageError(f"the client cannot have an operation {name!r}: choose another name")
    for each in names:
        if not each.isidentifier() or keyword.iskeyword(each) or each in RESERVED or names.count(each) > 1:
            raise UsageError(
                f"the client's operation `{name}` cannot have the argument {each!r}: choose another name"
            )
    return names


def _mark(method: Callable[..., Any], operation: Operation) -> Any:
    """Applies the decorator that `use` names."""
    match operation.use:
        case None:
            return method
        case "api":
            hints: dict[str, Any] = {
                name: earlier(hint.earlier, of=hint.of) if isinstance(hint, Earlier) else hint
                for name, hint in operation.values.items()
            }
            return api_operation(
                method,
                reads=operation.reads,
                concurrent=operation.concurrent,
                conditional=operation.conditional,
                **hints,
            )
        case "always" | "grows":
            return always(method, grows=operation.use == "grows")
        case "sometimes":
            return sometimes(method)
        case "maintenance":
            return maintenance(method, on=operation.on)
