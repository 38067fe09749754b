"""Injects disk faults into real nodes, with a FUSE file system over the data directory.

Only some of these faults work on machines without FUSE.
"""

import json
from dataclasses import asdict, replace
from itertools import count

import msgspec

from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.disks import DiskFaults
from sunder.harness.worlds.nodes.agent import PYTHON, Agent
from sunder.harness.worlds.nodes.agents.disk.fuse import SUBTYPE
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import HOME
from sunder.machine.disk.journal import READ_BYTES, Draws
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.nemeses.disk import DiskFault
from sunder.nemeses.fault import Evidence
from sunder.nemeses.process import PowerLoss
from sunder.timeline.steps import UNCONFIRMED

WITH_FUSE = {
    "power": "SIGKILL, then a FUSE file system drops or tears a random subset of the unsynced writes",
    "wipe": "SIGKILL, then the data directory is emptied",
    "rollback": "SIGKILL, then an earlier copy of the data directory replaces the current one",
    "rot": "random bits of files are flipped, or their sectors cannot be read through a FUSE file system",
    "fsync": "a FUSE file system fails an fsync and drops its writes",
    "slow-disk": "a FUSE file system delays every fsync",
    "disk-full": "a FUSE file system reports that the disk is full",
}
WITHOUT_FUSE = {
    "wipe": WITH_FUSE["wipe"],
    "rollback": WITH_FUSE["rollback"],
    "rot": "random bits of files are flipped, or all bits of random sectors",
    "disk-full": "the data directory's tmpfs shrinks to the size of its files",
}
REMEDY = (
    "needs FUSE on the nodes: load the kernel module (modprobe fuse), and allow containers to use /dev/fuse and SYS_ADMIN "
    "(rootless engines cannot)."
)

TRY_MOUNT = """\
import ctypes, os, tempfile
fd = os.open("/dev/fuse", os.O_RDWR)
at, how = tempfile.mkdtemp(), f"fd={fd},rootmode=40000,user_id=0,group_id=0"
print("fuse" if ctypes.CDLL(None).mount(b"sunder", at.encode(), b"fuse.sunder", 0, how.encode()) == 0 else "none")
ctypes.CDLL(None).umount2(at.encode(), 2)
os.rmdir(at)
"""


class Disks(Mechanism):
    families = tuple(WITH_FUSE)
    capabilities = ("SYS_ADMIN",)
    devices = ("/dev/fuse",)
    # The script mounts in its own namespace. So the mount disappears even if the script fails.
    probe = t"unshare --mount python3 -S -c {TRY_MOUNT} || echo none"

    def __post_init__(self) -> None:
        self._has_fuse = False
        self._requests = 0
        self._agents = {name: Agent(node, "disk", outlives_shell=True) for name, node in self.nodes.items()}

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        mechanisms = WITH_FUSE if printed.split() == ["fuse"] else WITHOUT_FUSE
        return {
            family: Support(family, mechanisms[family])
            if family in mechanisms
            else Support(family, remedy=f"{family} {REMEDY}")
            for family in WITH_FUSE
        }

    async def set_up(self) -> None:
        nodes = list(self.nodes.values())
        await concurrently(self._install(node) for node in nodes)
        await super().set_up()
        self._has_fuse = bool(self.supported["power"].mechanism)
        if self._has_fuse:
            await concurrently(self._mount(node) for node in nodes)
        elif not all(await concurrently(map(_is_resizable, nodes))):
            self.supported["disk-full"] = Support("disk-full", remedy=f"disk-full {REMEDY}")
        self._faults = DiskFaults(
            self.nodes,
            self._ask,
            {family: support.mechanism for family, support in self.supported.items()},
            self.now_ns,
            self._below,
            count().__next__,
            write_delay_ns=50_000_000,
            must_lose_writes=False,
            effect_ns_max=3_000_000_000,
        )

    async def prepare_power_losses(self, request: DiskRequest) -> None:
        """Sends a request to all disks, if they can lose power."""
        if self.supported["power"].mechanism:
            await concurrently(self._send(node, request) for node in self.nodes.values())

    def _below(self, limit: int, *identity: object) -> int:
        return Draws(self.seed).below(limit, *identity)

    async def put_back(self, node: RunningNode) -> None:
        """Only checks that the file system works. Disk faults continue after a restart, so they need not be injected
        again.
        """
        if self._has_fuse:
            await self._ask(node.name, DiskRequest("probe"))

    async def inject(self, fault: DiskFault) -> Evidence:
        evidence = await self._faults.inject(fault)
        if evidence.verified or not isinstance(fault, PowerLoss):
            return evidence
        why = await self._explain_empty([self.nodes[name] for name in fault.nodes])
        return (
            msgspec.structs.replace(evidence, after={**evidence.after, UNCONFIRMED: why}) if why else evidence
        )

    async def _explain_empty(self, nodes: list[RunningNode]) -> str:
        """Returns a message if the data directories are empty, or else "". The database may keep its data where no fault reaches it.

        It also checks the other nodes that serve clients, because the given nodes may be proxies or witnesses without
        data.
        """
        others = (each for each in self.nodes.values() if each.program.port and each not in nodes)
        for node in (*nodes, *others):
            files = (await self._ask(node.name, DiskRequest("digests"))).files
            if not all(each.startswith("0 bytes") for each in files.values()):
                return ""
        return f"nothing was stored in {nodes[0].program.directory}" if nodes else ""

    async def _install(self, node: RunningNode) -> None:
        """Copies the file system's program to the node, and creates its directories."""
        agent, directory = self._agents[node.name], node.program.directory
        mounted = f" {directory.replace(' ', r'\040')} fuse.{SUBTYPE} "  # as /proc/mounts has it
        await agent.install()
        await node.remote.check_output(
            # The file system of a killed run may still be mounted over the directory. Unmount it first.
            t"while grep -qF {mounted} /proc/mounts; do umount -l {directory} || break; done\n"
            t"mkdir -p {agent.folder} {directory}"
        )

    async def _mount(self, node: RunningNode) -> None:
        await self._agents[node.name].start(node.program.directory)
        await self._ask(node.name, DiskRequest("probe"))

    async def _ask(self, name: str, request: DiskRequest) -> DiskAnswer:
        """Sends a request with its own seed to the disk of a node. Raises NodeProblem if this fails."""
        self._requests += 1
        node, request = self.nodes[name], replace(request, seed=(self.seed, name, self._requests))
        if request.do in ("lose-unsynced", "put-back"):
            await node.kill_background_commands()  # the whole machine has stopped, and not only the database
        return await self._send(node, request)

    async def _send(self, node: RunningNode, request: DiskRequest) -> DiskAnswer:
        """Sends a request to the disk agent of a node. Without FUSE, the agent is started for this request only."""
        agent = self._agents[node.name]
        if not self._has_fuse:
            words = ["0", agent.folder, node.program.directory, json.dumps(asdict(request))]
            command = t"( cd {HOME} && {PYTHON} -m agents.disk {words} )"
            return DiskAnswer(**agent.read(await node.remote.check_output(command)))
        answer = DiskAnswer(**await agent.ask(**asdict(request)))
        if request.do == "rot" and request.unreadable:
            answer.rotten = [place for place in answer.rotten if await self._is_unreadable(node, place)]
        return answer

    async def _is_unreadable(self, node: RunningNode, place: str) -> bool:
        """Reads a damaged sector, and returns whether this causes an error."""
        path, _, sector = place.rpartition(" sector ")
        reply = await node.remote.run(
            t"LC_ALL=C dd if={node.program.directory}/{path} of=/dev/null bs={READ_BYTES} skip={sector} count=1 2>&1 | "
            t"grep -q 'Input/output error'"
        )
        return not reply.status


async def _is_resizable(node: RunningNode) -> bool:
    """Whether the file system of the data directory can be made smaller.

    Never on hosts, which have the file sunder.run: nothing would restore the size if the harness were killed.
    """
    data = node.program.directory
    test = t"mountpoint -q {data} && [ $(stat -fc %T {data}) = tmpfs ] && [ ! -e /opt/sunder/sunder.run ]"
    return not (await node.remote.run(test)).status
