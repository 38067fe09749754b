"""Describes the program that runs on a node: its command, files, environment and readiness check."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from sunder.harness.core.spec.database import DIRECTORY

VERSION = "SUNDER_VERSION"
"""The environment variable that tells which version of the system a process runs."""

SDK_OUTPUT = "ANTITHESIS_SDK_LOCAL_OUTPUT"
"""The environment variable that names the file to which the Antithesis SDK writes its assertions."""

SDK_FOLDER = "ANTITHESIS_OUTPUT_DIR"
"""The environment variable that names the folder in which programs without an SDK append to `sdk.jsonl`."""

LOG = "/var/log/sunder.log"
"""The file with the program's output on every node."""

HOME = "/opt/sunder"
"""The folder of sunder's own programs on every node."""

SITE = "/opt/sunder/site"
"""The folder of Python packages on every node."""

CODE = "/opt/sunder/code"
"""The folder of the store's code on every node."""

FOLDER = "/run/sunder"
"""The folder of the program's configuration files on every node. The program starts there."""

ASSERTIONS = f"{FOLDER}/assertions"
"""The folder for the output of the Antithesis SDK. Each process gets its own file, because the SDK empties it."""

BEGUN = f"{FOLDER}/begun"
"""A marker file that sunder creates when the run begins, if the node's command mentions this path."""

SERVED = f"{FOLDER}/served"
"""A marker file that sunder creates before each start of a node that has served before, if its command mentions this path."""

JARS = "/opt/jars"
"""The folder of the jars that the program needs, in sunder's own containers."""

JRE = re.compile(r"openjdk-(\d+)-j(?:re|dk)(?:-headless)?")
"""Matches a Debian package with one release of Java. If a database names it, `java` on its nodes is that release.

If their Debian lacks that release, the nodes get its default one.
"""

Ready = Callable[[str, int], Awaitable[str]]
"""A function that gets a node's address and port. It returns the reason why the node cannot serve clients yet, or "" if
it can.
"""


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """The system under test on one node. It runs in the foreground until it receives a signal."""

    command: str | Sequence[str] = ""
    """The shell command that starts the program, or a list of arguments. Empty if the image's own command starts the
    program."""
    port: int
    """The port for requests of clients. 0 if no client of sunder uses the program."""
    ready: Ready
    after: str = ""
    """The node that must be ready before this one starts for the first time."""
    start: str = ""
    """The command with which a host's service manager starts the program. If it is set, `command` is ignored."""
    stop: str = ""
    logs: tuple[str, ...] = ()
    """Patterns for log files. For a program that a service manager starts, the first one is its main log."""
    image: str = ""
    """The image of the node's container. Empty for sunder's own image."""
    start_seconds: float = 180.0
    """The maximum time until the program serves clients, if all nodes start together."""
    restart_seconds: float = 20.0
    """The maximum time until the program serves clients, if only this node restarts."""
    stop_seconds: float | None = None
    """The grace period between the stop signal and SIGKILL, or None if the user has not set one."""
    needs: dict[str, bool] = {}
    """The services that must be running before each restart, including indirect dependencies. True if one must also be healthy."""
    optional: tuple[str, ...] = ()
    """The services in `needs` that have `required: false` in the compose file."""
    restarts_with: tuple[str, ...] = ()
    """The services in `needs` that have `restart: true` in the compose file."""
    scrape: bytes = b""
    """A request for the metrics in Prometheus' text format. Empty if the program has no metrics."""
    directory: str = DIRECTORY
    """The data directory, which disk faults affect."""
    directory_mb: int = 512
    """The size of the data directory in sunder's own containers, which keep it in memory."""
    files: dict[str, bytes] = {}
    """The files to write before the first start, by their paths on the node."""
    trees: dict[str, Path] = {}
    """The local directories that the program needs, by their paths on the node. They are read-only there."""
    environment: dict[str, str] = {}
    another: Callable[[str], Program] | None = None
    """A function that returns the program for another version of the system. None if there is no other version."""
    joining: Callable[[Mapping[str, str], int], Program] | None = None
    """A function that returns the program of a new member, from the members' addresses and the number of the join."""
    has_served: Callable[[], bool] = lambda: False

    def mentions(self, address: str) -> bool:
        """Whether the command, the environment or a file contains an IPv4 address."""
        return bool(
            re.search(
                rf"(?<!\d){re.escape(address)}(?!\d)", str((self.command, self.environment, self.files))
            )
        )

    def is_like(self, other: Program) -> bool:
        """Whether two programs differ at most in the variable VERSION, and the command does not use that variable."""
        mine, theirs = (
            (each.command, each.start, each.image, each.files, {**each.environment, VERSION: ""})
            for each in (self, other)
        )
        return mine == theirs and VERSION not in str(self.command)


BuildProgram = Callable[[str, dict[str, str]], Program]
"""A function that creates a node's program from the node's name and the IPv4 addresses of all nodes."""


def name_default_java(package: str) -> str:
    """Returns the Debian package that is like one of JRE, but has the default release."""
    return re.sub(r"openjdk-\d+", "default", package)
