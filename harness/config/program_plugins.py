"""Makes a plugin from a client in another language: `./client`, `node client.js`, or `image:NAME`."""

import re
import sys
from functools import cache
from pathlib import Path
from types import ModuleType

from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.client_programs.client import ClientProgram, resolve_paths, split_command

IMAGE = "image:"
"""A program whose first word begins like this runs in a container. Further words replace the image's command."""


def is_program(name: str) -> bool:
    """Whether the name of a plugin is a command, rather than a Python file, a project or a module.

    >>> [is_program(each) for each in ("./client", "python3 client.py", "image:client", "client.py", "my.plugins")]
    [True, True, True, False, False]
    """
    if name.endswith((".py", ".yaml", ".yml")):
        return " " in name and not Path(name).is_file()
    return name.startswith(IMAGE) or " " in name or "/" in name or Path(name).is_file()


def make_absolute(program: str, folder: Path) -> str:
    """Returns a command that starts the same program in every directory."""
    if program.startswith(IMAGE):
        return program
    words = resolve_paths([program] if (folder / program).is_file() else split_command(program), folder)
    return sh(t"{words}")


def make_relative(program: str, here: Path) -> str:
    """Returns a shorter command that starts the same program in the directory `here`."""
    if program.startswith(IMAGE):
        return program
    words = split_command(program)
    words = [f"./{Path(w).relative_to(here)}" if Path(w).is_relative_to(here) else w for w in words]
    return sh(t"{words}")


def list_files(program: str) -> list[Path]:
    """Returns the local files that a command names."""
    words = [] if program.startswith(IMAGE) else split_command(program)
    return [Path(word) for word in words if "/" in word and Path(word).is_file()]


def label(program: str) -> str:
    """Returns the last part of the last path in a command, or the name of its image."""
    first, *others = split_command(program)
    if first.startswith(IMAGE):
        return re.split("[:@]", Path(first.removeprefix(IMAGE)).name)[0]
    return Path(next((word for word in reversed(others) if word.startswith("/")), first)).name


def name_database(program: str) -> str:
    """Returns the name of the database that a program is the client of.

    >>> name_database("node /db/Client.js"), name_database("image:example.org/db/kv-client:1.2 --fast")
    ('client', 'kv-client')
    """
    return "-".join(re.findall(r"[a-z][a-z0-9_]*", Path(label(program)).stem.lower())) or "client"


def have_same_name(plugin: str, other: str) -> bool:
    """Whether two plugins are programs whose databases have the same name."""
    return is_program(plugin) and is_program(other) and name_database(plugin) == name_database(other)


@cache
def load(program: str, folder: Path | None = None) -> ModuleType:
    """Returns a module with a client class for the program. Raises UsageError if it does not say what it can do."""
    module = ModuleType(f"client_programs.{name_database(program)}")
    module.__file__ = None
    sys.modules[module.__name__] = module
    first, _, rest = program.partition(" ")
    own = (
        {"image": first.removeprefix(IMAGE), "command": rest}
        if first.startswith(IMAGE)
        else {"command": program, "working_directory": folder}
    )
    described = {"__module__": module.__name__, "__doc__": f"The database of the client {label(program)}."}
    vars(module)["Client"] = type("Client", (ClientProgram,), own | described)
    return module
