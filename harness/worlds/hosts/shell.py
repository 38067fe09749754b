"""Keeps a bash shell open on a host, and renews the lease of the host."""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Collection
from concurrent.futures import wait
from string.templatelib import Template

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.hosts.connection import Connection, Unreachable
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.nodes.agents.host import LEASE, MARK
from sunder.harness.worlds.nodes.lease import Lease, Tunnel
from sunder.harness.worlds.nodes.remote import Remote, RemoteBroken

WORK_S = 300.0
"""The maximum time for one piece of work on all hosts."""


class HostShell(Remote):
    def __init__(self, host: Host, run: str = "") -> None:
        """`run` is the name of the run. It is in the environment of the shell, so that the host can find the run's
        processes.
        """
        super().__init__(host.called)
        self.host = host
        self.closed = False
        self._run = run
        self._connection: Connection | None = None
        self._lease: Lease | None = None

    def lease(self) -> None:
        """Renews the lease of the host every few seconds from now on, until its reservation has expired."""
        if self._lease is not None:
            self._lease.ended.set()
        renewing = t"while read -r line; do {self._is_reserved()} || exec echo expired; touch {LEASE}; done"
        self._lease = Lease(self.host.called, lambda: Connection(self.host).start(t"bash -c {sh(renewing)}"))

    def _is_reserved(self) -> Template:
        # `grep` must come first, because `flock` would create the file if it is missing.
        return t"grep -qF {self._run} {MARK} && ! flock -n {MARK} true"

    @property
    def is_leased(self) -> bool:
        """Whether the host is reserved for this run."""
        return self._lease is not None

    def duplicate(self) -> HostShell:
        other = HostShell(self.host, self._run)  # without the lease, which closing it would end
        other.closed = self.closed
        return other

    def close(self) -> None:
        super().close()
        self.kill()

    def kill(self) -> None:
        """Ends the shell. May be called from any thread, and without an event loop."""
        self.closed = True
        if self._lease is not None:
            self._lease.ended.set()
        if self._connection is not None:
            self._connection.close()

    def connect(self) -> socket.socket:
        if self.closed:
            raise RemoteBroken(f"the shell on {self.host.called} is closed")
        mark = t"SUNDER_RUN={self._run} " if self._run else t""
        self._connection = Connection(self.host)
        return self._connection.start(t"{mark}bash --noprofile --norc")

    def _is_usable(self) -> bool:
        # If the lease thread has ended, open a new shell. `_open` then checks whether the host is still reserved.
        return super()._is_usable() and (self._lease is None or self._lease.is_alive())

    async def _open(self) -> None:
        await super()._open()
        try:
            await self._ask("true")
        except OSError, EOFError:
            raise Unreachable(
                f"{self.host.called}: {self.host.user} needs a password for sudo. Add `{self.host.user} ALL=(ALL) NOPASSWD: ALL` "
                "to the host's sudoers (visudo), or log in as root."
                if self.host.needs_sudo
                else f"{self.host.called} ended the shell of {self.host.user} immediately: check that bash is installed there."
            ) from None
        if self._lease is None:
            return
        if (await self._ask(self._is_reserved())).status:
            raise RemoteBroken(
                f"The reservation of {self.host.called} has expired, because this machine could not renew it in time: check the network "
                "connection and that this machine does not sleep, then run again."
            )
        if not self._lease.is_alive():
            self.lease()


class HostTunnel(Tunnel):
    """Forwards connections to a port that a host can reach."""

    def __init__(self, host: Host, address: str, port: int) -> None:
        """Connections go from the host to `port` at `address`. Raises Unreachable if the host cannot be reached."""
        self._host = host
        self._there = (address, port)
        self._connection = Connection(host)
        super().__init__(host.called, self._pass_on)

    def close(self) -> None:
        super().close()
        self._connection.close()

    def _pass_on(self, client: socket.socket) -> None:
        if self._connection.has_ended:
            with contextlib.suppress(Unreachable):
                self._connection = Connection(self._host)
        self._connection.forward(client, *self._there)

    def _serve(self) -> None:
        super()._serve()
        self._connection.close()  # `_pass_on` may have opened another connection during `close`


def on_each[T](hosts: Collection[Host], work: Callable[[HostShell], Awaitable[T]]) -> list[T | NodeProblem]:
    """Runs `work` on all hosts at the same time, and waits for it. Returns a result or an error for each host."""

    async def open_and_work(host: Host) -> T:
        with contextlib.closing(HostShell(host)) as shell:
            return await work(shell)

    def attempt(host: Host) -> T | NodeProblem:
        try:
            return asyncio.run(open_and_work(host))
        except NodeProblem as trouble:
            return trouble

    working = [limits.start_thread(attempt, host) for host in hosts]
    wait(working, WORK_S)
    return [
        each.result() if each.done() else NodeProblem(f"{host.called} was not ready within {WORK_S:g} s")
        for host, each in zip(hosts, working, strict=True)
    ]
