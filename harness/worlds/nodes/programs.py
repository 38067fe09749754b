"""Turns the class of a database into the program of each node: its command, files, environment and releases."""

import re
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from itertools import filterfalse
from pathlib import Path, PurePosixPath

from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import find_copy
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.client import Node, describe
from sunder.harness.core.spec.database import DIRECTORY, Database, list_options
from sunder.harness.core.spec.parts import Deployment, Diagnostics, Membership, Releases, Timing
from sunder.harness.core.spec.running_world import Unsupported
from sunder.harness.core.spec.transport import build_request
from sunder.harness.core.spec.world import ClusterView, World
from sunder.harness.worlds.nodes.node import ENDED, RunningNode, connection_problem
from sunder.harness.worlds.nodes.program import (
    ASSERTIONS,
    BEGUN,
    FOLDER,
    HOME,
    JARS,
    JRE,
    SDK_OUTPUT,
    VERSION,
    Program,
    Ready,
)
from sunder.harness.worlds.nodes.transport import answers_http

RELEASES = f"{HOME}/releases"
"""The folder on every node that contains copies of the user's unpacked releases. Each copy has a number as its name."""

OF_SUNDER = re.compile(r"bash|sh|sleep|python3(\.\d+)?")
"""The programs that sunder itself runs on every node."""

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

PROGRAMS = f"{HOME}/bin"
"""In lockstep, the folder through which nodes reach the programs in the user's PATH."""

OPENED = (
    "java.io",
    "java.lang",
    "java.lang.reflect",
    "java.nio",
    "jdk.internal.misc",
    "jdk.internal.ref",
    "sun.nio.ch",
)
"""Internal Java packages that databases use. Without `--add-opens`, Java denies access to them."""

JAVA = {
    "CLASSPATH": f"{FOLDER}:{JARS}/*:/usr/share/java/*",
    "JDK_JAVA_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:ActiveProcessorCount=1 "
    "-XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote"
    + "".join(f" --add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED),
}
"""Environment variables for Java. With them, Java finds the node's files and jars, starts faster and needs less memory."""


@dataclass(frozen=True)
class Programs:
    """Makes the programs of a cluster. `database` differs from the cluster's after an upgrade or a join."""

    cluster: ClusterView
    world: World
    database: Database
    _contents: dict[Path, tuple[tuple[int, int], bytes]] = field(
        default_factory=dict[Path, tuple[tuple[int, int], bytes]], repr=False, compare=False
    )

    def build(self, node: str, addresses: Mapping[str, str]) -> Program:
        """Returns the program of a node. `addresses` has the address of every node that clients use.

        Raises UsageError if a method of the database's class fails.
        """
        database = self.database
        if node in self.cluster.test.supporting_nodes:  # the class of the database does not describe it
            return Program(
                port=0,
                ready=connection_problem,
                start_seconds=Timing.of(database).start_seconds,
                restart_seconds=Timing.of(database).restart_seconds,
            )
        nodes = tuple(Node(name, address, database.port) for name, address in addresses.items())
        own = next(each for each in nodes if each.name == node)
        files, trees = self._call(self._files, own, nodes)
        return Program(
            start=database.start if self.world.finds_running_nodes(database) else "",
            stop=database.stop,
            logs=tuple(Diagnostics.of(database).logs),
            image=database.image,
            command=self._command(own, nodes),
            environment=self._environment(own, nodes),
            trees=self._release_trees() | trees,
            files=files,
            directory=database.data or DIRECTORY,
            directory_mb=Deployment.of(database).data_mb,
            port=database.port,
            ready=self._readiness(node),
            scrape=build_request("GET", Diagnostics.of(database).metrics_path, node)
            if Diagnostics.of(database).metrics_path
            else b"",
            after=self._starts_after(node, [*addresses]),
            start_seconds=Timing.of(database).start_seconds,
            restart_seconds=Timing.of(database).restart_seconds,
            stop_seconds=Timing.of(database).stop_seconds,
            another=lambda version: self._upgrade(version).build(node, addresses),
            joining=lambda members, number: self._join(number).build(node, members),
            has_served=lambda: node in self.cluster.served,
        )

    def _join(self, number: int) -> Programs:
        database = copy(self.database)
        Membership.of(database).joins = number
        return replace(self, database=database)

    def _upgrade(self, version: str) -> Programs:
        """Returns the programs of another version. Raises Unsupported if the user did not name this version."""
        if problem := self.world.upgrade_problem(self.database, version):
            raise Unsupported(problem)
        database = copy(self.database)
        if version:
            vars(database)["version"] = list_options(type(database))["version"].read(version)
        else:
            Releases.of(database).release = Releases.of(database).upgrade_to
        return replace(self, database=database)

    def _command(self, own: Node, nodes: Sequence[Node]) -> str | Sequence[str]:
        database = self.database
        command = self._call(database.command, own, nodes)
        if not Releases.of(database).arguments:
            return _together(command) if isinstance(command, Mapping) else command
        if not isinstance(command, str):
            raise UsageError(
                f"{database.name} has no single command to which `arguments` could be added: leave them out"
            )
        return f"{command} {Releases.of(database).arguments}"

    def _environment(self, own: Node, nodes: Sequence[Node]) -> dict[str, str]:
        database = self.database
        usual = {} if self.world.uses_images(database) else dict(JAVA)
        named = [each for each in database.packages if not JRE.fullmatch(each)]
        if usual and named and all(":" in each for each in named):
            # Java opens every jar on the class path when it starts. Maven has fetched all that this database needs, so
            # omit the system's jars.
            usual["CLASSPATH"] = f"{FOLDER}:{JARS}/*"
        usual[VERSION] = f"{Releases.of(database).release or getattr(database, 'version', '')}"
        if Releases.of(database).release in self._releases:
            place = f"{RELEASES}/{self._releases.index(Releases.of(database).release)}"
            usual["PATH"] = f"{place}/bin:{place}:{PROGRAMS}:{PATH}"
            if jars := _find_jars(Path(Releases.of(database).release)):
                usual["CLASSPATH"] = ":".join([FOLDER, *(f"{place}/{each}/*" for each in jars)])
        return {**usual, **self._call(database.environment, own, nodes)}

    def _files(self, own: Node, nodes: Sequence[Node]) -> tuple[dict[str, bytes], dict[str, Path]]:
        """Returns the content of each file, and each local folder, by their full paths on the node."""
        files, trees = dict[str, bytes](), dict[str, Path]()
        for name, named in self.database.files(own, nodes).items():
            file = find_copy(named) if isinstance(named, Path) else named
            path = str(PurePosixPath(FOLDER, name))
            if isinstance(file, Path) and file.is_dir():
                trees[path] = file
            else:
                content = self._read(file) if isinstance(file, Path) else file
                files[path] = content.encode() if isinstance(content, str) else content
        return files, trees

    def _read(self, file: Path) -> bytes:
        """Reads a file once while it stays the same, because all nodes get the same large program."""
        stamp = (status := file.stat()).st_size, status.st_ctime_ns
        if self._contents.get(file, (None,))[0] != stamp:
            self._contents[file] = stamp, file.read_bytes()
        return self._contents[file][1]

    def _call[Answer](
        self, method: Callable[[Node, Sequence[Node]], Answer], own: Node, nodes: Sequence[Node]
    ) -> Answer:
        """Calls a method that describes a node. If it fails, raises UsageError, because users write these methods."""
        try:
            return method(own, nodes)
        except Exception as raised:
            raise UsageError(
                f"`{method.__name__.lstrip('_')}` of {self.database.name} failed: {describe(raised)}"
            ) from raised

    def _starts_after(self, node: str, nodes: Sequence[str]) -> str:
        """Returns the node that must accept clients before this one starts, or ""."""
        position, order = nodes.index(node), Deployment.of(self.database).start_order
        if not position or order == "together":
            return ""
        return nodes[position - 1 if order == "one-by-one" else 0]

    def _readiness(self, node: str) -> Ready:
        async def connects(address: str, port: int) -> str:
            # Check the port first, because some drivers connect only when they are first used.
            closed = await connection_problem(address, port)
            return closed or await self.cluster.explain_obstacle(Node(node, address, port))

        path = Deployment.of(self.database).health_path
        check = answers_http(build_request("GET", path, node)) if path else connects

        async def ready(address: str, port: int) -> str:
            problem = await check(address, port)
            return "" if problem and await self.cluster.is_standby(node) else problem

        return ready

    # Releases

    @property
    def _releases(self) -> list[str]:
        return Releases.of(self.cluster.test.database).release_folders

    def _release_trees(self) -> dict[str, Path]:
        found = {f"{RELEASES}/{i}": Path(folder).resolve() for i, folder in enumerate(self._releases)}
        # Some programs, such as those of conda-forge, find their files only in the folder where they were installed.
        own = {str(folder): folder for folder in found.values()} if self.world.is_disposable else {}
        return {**found, **own}

    async def check_releases(self, node: RunningNode) -> None:
        """Raises UsageError if the folders of the releases do not contain the programs that a node runs."""
        if not self._releases:
            return
        name, release = self.database.name, Releases.of(self.database).release
        printed = (await node.remote.run("readlink /proc/[0-9]*/exe")).output.split()
        places = tuple(f"{tree}/" for tree in self._release_trees())
        programs = {*filterfalse(OF_SUNDER.fullmatch, (PurePosixPath(path).name for path in printed))}
        of_jars = [each for each in self._releases if "java" in programs and _find_jars(Path(each))]
        if release in of_jars:  # a command with its own class path would run the installed jars
            # Only jars are printed, because the names of sockets and pipes differ between runs with one seed.
            opened = await node.remote.run("find /proc/[0-9]*/fd -lname '*.jar' -printf '%l\\n' 2>/dev/null")
            printed += opened.output.splitlines()
        if release and not any(path.startswith(places) for path in printed):
            raise UsageError(
                f"{name} runs no program from {release}: name the folder that contains its program"
            )
        for folder in (Path(each) for each in self._releases if each not in of_jars):
            if not any((folder / place / each).exists() for place in ("", "bin") for each in programs):
                raise UsageError(
                    f"{folder} contains none of the running programs: name the folder of an unpacked release"
                )


def _find_jars(release: Path) -> list[str]:
    """Returns the folders of a release that have the jars of a database. A release of Java itself has none."""
    if (release / "bin/java").exists():
        return []
    return [each for each in (".", "lib", "libs") if any((release / each).glob("*.jar"))]


def _together(commands: Mapping[str, str]) -> str:
    """Returns a shell command that runs several programs. It records each exit, and starts the program again.

    A program that exits with status 0 before the run begins counts as a finished setup job. It is not restarted in a
    loop, but runs once at each start of the node.
    """
    kept = (
        t"while :; do ( export {SDK_OUTPUT}={ASSERTIONS}/program-$BASHPID; {command:raw}\n); "
        t"set -- $? {name}; "
        t"[ $1 = 0 ] && [ ! -e {BEGUN} -o -e {BEGUN}-after-{number} ] && : >{BEGUN}-after-{number} && break; "
        t"echo $2 ended with status $1, and starts again; "
        t"echo $1 $2 >>{PurePosixPath(ENDED).name}; sleep 1; done &"
        for number, (name, command) in enumerate(commands.items())
    )
    return "\n".join([*map(sh, kept), "wait"])
