"""Runs the client program of an image. Its processes share one machine, as they share one container elsewhere."""

import os
import signal

from sunder.harness.worlds.client_programs.protocol import LOG, Conversation
from sunder.harness.worlds.lockstep.blueprint import CLIENTS, CLIENTS_ADDRESS, Blueprint
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.client_processes import Launcher, Process, Surroundings
from sunder.lockstep import CONTROLLER, Command, Machine

RESOLVER_FILES = ("/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf")


class ImagePrograms(Launcher):
    def __init__(self, blueprint: Blueprint, surroundings: Surroundings) -> None:
        self._blueprint, self._surroundings = blueprint, surroundings
        self._has_begun = False

    def begin(self) -> None:
        files = {path: supervisor.read_file(CONTROLLER, path) for path in RESOLVER_FILES}
        supervisor.add_node(
            Machine(
                name=CLIENTS,
                address=CLIENTS_ADDRESS,
                mounts=self._blueprint.mounts,
                files=files,
                go_mode="serial",
            ),
        )
        self._has_begun = True

    def start(self) -> Process:
        program = _Program(self._blueprint.command, self._surroundings)
        program.await_hello()
        return program

    async def send(self, process: Process, number: signal.Signals) -> None:
        supervisor.signal_job(process.pid, number)

    async def read_state(self, process: Process) -> str:
        return supervisor.read_job_state(process.pid)

    def close(self) -> None:
        """Only saves what the programs have printed, because they end with the supervisor."""
        if self._has_begun:
            (self._surroundings.folder / LOG).write_bytes(
                b"".join(piece for _, piece in supervisor.read_log(CLIENTS))
            )


class _Program(Conversation):
    """Its `pid` is the number of its job."""

    def __init__(self, command: Command, surroundings: Surroundings) -> None:
        (its_input, requests), (answers, its_output) = os.pipe(), os.pipe()
        self.pid, _ = supervisor.start(
            CLIENTS, command, is_program=True, ends_with_first=True, pipes=(its_input, its_output)
        )
        os.close(its_input)
        os.close(its_output)
        super().__init__(os.fdopen(requests, "wb"), os.fdopen(answers, "rb"), surroundings.list_nodes)

    def kill(self) -> None:
        supervisor.signal_job(self.pid, signal.SIGKILL)
