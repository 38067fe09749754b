"""Follows processes and threads from their creation to their end."""

import errno
import os
import signal
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress

from sunder.lockstep.protocol import Command
from sunder.lockstep.requests import ChildExit
from sunder.lockstep.supervisor import clock, entropy, linux, processor
from sunder.lockstep.supervisor.descriptors import Descriptors, draw_bytes
from sunder.lockstep.supervisor.files import Files
from sunder.lockstep.supervisor.futexes import Futexes
from sunder.lockstep.supervisor.scheduler import (
    FIRST_MAPPING,
    Blocking,
    Job,
    Node,
    Process,
    Scheduler,
    Thread,
    Wait,
    spread,
)
from sunder.lockstep.supervisor.tracee import (
    NUMBER,
    R8,
    R10,
    RDI,
    RSP,
    VFORK,
    Address,
    Long,
    Memory,
    Tracer,
    Unmodelled,
)
from sunder.machine.syscalls import Call

MAP_SHARED, MAP_ANONYMOUS, MAP_32BIT, MAP_HUGETLB, MAP_FIXED_NOREPLACE = 1, 0x20, 0x40, 0x40000, 0x100000
PROT_WRITE, PROT_EXEC = 2, 4
MAY_MOVE, MOVE_TO = 1, 2
AT_HWCAP, AT_RANDOM, AT_HWCAP2, AT_SYSINFO_EHDR, AT_MINSIGSTKSZ = 16, 25, 26, 33, 51
AUXILIARY = {AT_HWCAP: processor.FEATURES, AT_HWCAP2: 0, AT_SYSINFO_EHDR: clock.VDSO, AT_MINSIGSTKSZ: 12288}
"""What the kernel tells a new program about the machine."""


class Processes:
    def __init__(
        self, scheduler: Scheduler, futexes: Futexes, files: Files, descriptors: Descriptors, tracer: Tracer
    ) -> None:
        self._scheduler, self._futexes, self._tracer = scheduler, futexes, tracer
        self._files, self._descriptors = files, descriptors
        self.hides_processor = processor.can_trap_cpuid()
        self.on_program: list[Callable[[Process], None]] = []
        """Functions that are called when a process begins, or starts another program."""
        self.on_end: list[Callable[[Process], None]] = []
        self.on_parent_end: list[Callable[[Node], None]] = []
        """Functions that are called when a thread ends that has started a process, which may get a signal then."""
        self.ends: dict[Node, list[ChildExit]] = {}
        """The children of programs that have ended: the name, the status, the age, `is_fork` and the parent."""

    # Beginnings

    def adopt(self, pid: int, job: Job, command: Command) -> None:
        """Follows the first process of a job, which has just called exec."""
        job.first = process = self._add_process(pid, job)
        thread = self._add_thread(pid, process)
        user, group = command.user, command.group
        thread.users, thread.groups = (user, user, user), (group, group, group)
        thread.supplementary_groups = command.other_groups
        self.notice_exec(thread)
        # Programs take seeds from the clock, so no two may begin at the same instant.
        random = self._scheduler.get_stream("starts", job.node.name)
        self._scheduler.suspend(thread, spread(random, 200 * clock.US, 3))

    def notice_child(self, parent: Thread, event: int) -> None:
        """Follows the thread or the process that a thread has just created."""
        tid, registers = parent.read_event(), parent.registers
        self._tracer.wait(tid)
        flags = registers[RDI] if registers[NUMBER] == Call.clone else 0
        process = parent.process if flags & linux.CLONE_THREAD else self._add_process(tid, parent.process.job)
        child = self._add_thread(tid, process)
        child.users, child.groups = parent.users, parent.groups
        child.supplementary_groups, child.scheduling = parent.supplementary_groups, parent.scheduling
        child.exit_futex = registers[R10] if flags & linux.CLONE_CHILD_CLEARTID else 0
        self._scheduler.add(child)
        if process is not parent.process:
            process.next_mapping, parent.is_parent = parent.process.next_mapping, True
            process.name, process.parent_id = parent.process.name, parent.process.local_id
            process.memory_of = parent.process.pid if flags & linux.CLONE_VM else 0
            process.segv_action = parent.process.segv_action
            process.auxiliary_vector = parent.process.auxiliary_vector
            self._announce(process)
        if event == VFORK:
            process.vfork_parent, parent.call = parent, self._await_exec(process)

    def notice_exec(self, thread: Thread) -> None:
        """Gives a new program the node's clock, its random numbers, and the invented processor."""
        process = thread.process
        for other in [each for each in process.threads if each is not thread]:
            if other.tid != process.pid:
                self._tracer.wait(other.tid, process.pid)
            self._drop(other)
        del thread.node.threads[thread.local_id]
        thread.tid, thread.local_id, thread.exit_futex = process.pid, process.local_id, 0
        thread.node.threads[thread.local_id] = thread
        process.descriptors.clear()
        process.memory.close()
        process.memory = thread.memory = Memory(process.pid)
        process.next_mapping, process.shared_mappings = FIRST_MAPPING, None
        process.name = linux.read_proc(process.pid, "comm").strip().encode(errors="replace").decode()
        process.is_fork, process.segv_action, process.memory_of = False, b"", 0
        process.is_lean, process.monitor, process.loops, process.mazes = False, None, set(), set()
        thread.finish_call()
        self._map_clock(thread)
        if self.hides_processor:
            thread.inject(Call.arch_prctl, linux.ARCH_SET_CPUID, 0)
        else:
            with suppress(PermissionError), open(f"/proc/{process.pid}/exe", "rb") as program:
                entropy.patch(process, program.fileno())
        self._describe_machine(thread)
        self._free_vfork_parent(process)
        self._announce(process)

    def _add_process(self, pid: int, job: Job) -> Process:
        process = Process(
            pid, job.node, job, linux.open_process(pid), Memory(pid), started_ns=self._scheduler.now_ns
        )
        job.node.processes.append(process)
        return process

    def _add_thread(self, tid: int, process: Process) -> Thread:
        thread = Thread(tid, process, int(linux.Status(tid)["NSpid"].split()[-1]), self._tracer)
        process.local_id = process.local_id or thread.local_id
        process.threads.append(thread)
        process.node.threads[thread.local_id] = thread
        return thread

    def _announce(self, process: Process) -> None:
        self._files.notice_program(process)
        for notice in self.on_program:
            notice(process)

    def _await_exec(self, child: Process) -> Blocking:
        while child.vfork_parent is not None:
            yield Wait(interrupted=None)

    def _free_vfork_parent(self, child: Process) -> None:
        if child.vfork_parent is not None:
            self._scheduler.wake(child.vfork_parent)
        child.vfork_parent = None

    def _map_clock(self, thread: Thread) -> None:
        path, every_right = thread.registers[RSP] - 256, 7
        thread.memory.write(path, f"{clock.FILE}\0".encode())
        fd = thread.inject(Call.open, path, os.O_RDWR)
        flags = MAP_SHARED | MAP_FIXED_NOREPLACE
        if thread.inject(Call.mmap, clock.ADDRESS, 2 * clock.PAGE_BYTES, every_right, flags, fd, 0) < 0:
            raise Unmodelled("is no 64-bit program, or has no room for the simulated clock")
        thread.inject(Call.close, fd)

    def _describe_machine(self, thread: Thread) -> None:
        """Changes the auxiliary vector, which follows the arguments and the environment on the stack."""
        memory, stack = thread.memory, thread.registers[RSP]
        content = memory.read(stack, 1 << 21)
        words = struct.unpack_from(f"{len(content) // 8}q", content)
        first = at = words.index(0, words[0] + 2) + 1
        while kind := words[at]:
            if kind == AT_RANDOM:
                memory.write(words[at + 1], draw_bytes(self._scheduler, thread, 16))
            elif kind in AUXILIARY:
                memory.pack("q", stack + 8 * (at + 1), AUXILIARY[kind])
            at += 2
        thread.process.auxiliary_vector = memory.read(stack + 8 * first, 8 * (at + 2 - first))

    # Ends

    def set_tid_address(self, thread: Thread, address: Address) -> None:
        thread.exit_futex = address

    def exit(self, thread: Thread) -> Blocking:
        """The kernel hides the end of the first thread while others run. So that thread waits for them instead."""
        if thread.tid == thread.process.pid:
            with suppress(OSError):  # as in Linux, a wrong address does no harm
                thread.memory.pack("i", thread.exit_futex, 0)
            self._futexes.notice_exit(thread)
            while len(thread.process.threads) > 1:
                yield Wait(interrupted=None)

    def notice_end(self, thread: Thread, status: int, *, is_alone: bool) -> None:
        """Forgets a thread that has ended. Unless it `is_alone`, its whole process has."""
        process = thread.process
        self._drop(thread)
        if is_alone and thread.tid != process.pid:
            self._futexes.notice_exit(thread)
            for notice in self.on_parent_end if thread.is_parent else ():
                notice(thread.node)
            if len(process.threads) == 1:
                self._scheduler.wake(process.threads[0])
        else:
            self._bury(process, status)

    def kill(self, processes: Iterable[Process]) -> None:
        """Kills processes. No thread runs meanwhile, so none of them sees the end of another."""
        for process in [*processes]:
            if process.threads:
                with suppress(ProcessLookupError):  # it may have died with its parent
                    linux.call(Call.pidfd_send_signal, process.pidfd, signal.SIGKILL)
                self._bury(process, signal.SIGKILL)

    def _bury(self, process: Process, status: int) -> None:
        for thread in sorted(process.threads, key=lambda each: each.tid == process.pid):
            while os.WIFSTOPPED(status := self._tracer.wait(thread.tid, process.pid)):
                pass
            self._drop(thread)
        process.descriptors.clear()
        process.memory.close()
        os.close(process.pidfd)
        process.node.processes.remove(process)
        self._free_vfork_parent(process)
        self._futexes.notice_death(process.node)
        job = process.job
        job.ended_ns = self._scheduler.now_ns
        code = os.waitstatus_to_exitcode(status)
        process.status = code = code if code >= 0 else 128 - code
        if job.first is process:
            job.status = code
            for waiter in job.waiters:
                self._scheduler.wake(waiter)
            if job.ends_with_first:
                self.kill(job.processes)
        elif job.is_program or job.status is not None:
            age_ns = job.ended_ns - process.started_ns
            end = ChildExit(process.name, code, age_ns, process.is_fork, process.parent_id)
            self.ends.setdefault(process.node, []).append(end)
        for notice in self.on_end:
            notice(process)

    def _drop(self, thread: Thread) -> None:
        thread.is_dead = True
        self._scheduler.remove(thread)
        if thread.call is not None:
            thread.call.close()
        thread.call = None
        thread.process.threads.remove(thread)
        del thread.node.threads[thread.local_id]

    # Memory

    def mmap(
        self, thread: Thread, address: Address, size: Long, rights: int, flags: int, number: int
    ) -> int | None:
        """Chooses the address, because kernels differ in that, and programs order their objects by address."""
        if flags & MAP_HUGETLB:  # most machines reserve no huge pages
            return -errno.ENOMEM
        if flags & MAP_SHARED:
            self.shmat(thread)
        if not flags & MAP_ANONYMOUS:
            key = self._descriptors.find(thread, number).key
            self._files.notice_mapping(key, is_writable=bool(flags & MAP_SHARED and rights & PROT_WRITE))
        changes = {} if address or flags & MAP_32BIT else {RDI: _reserve(thread.process, size)}
        if rights & PROT_EXEC and not (flags & MAP_ANONYMOUS or self.hides_processor):
            result = thread.execute(changes)
            entropy.patch(thread.process, self._descriptors.find(thread, number).fd)
            return result
        return thread.execute(changes) if changes else None

    def mremap(self, thread: Thread, address: Address, old: Long, new: Long, flags: int) -> int | None:
        self.shmat(thread)
        if flags != MAY_MOVE or new <= old:
            return None
        return thread.execute({R10: MAY_MOVE | MOVE_TO, R8: _reserve(thread.process, new)})

    def mincore(self, thread: Thread, address: Address, size: Long, result: Address) -> int:
        """Says that all pages are in memory, because the truth depends on the host's cache."""
        if not (failed := thread.execute()):
            thread.memory.write(result, b"\1" * len(range(0, size, clock.PAGE_BYTES)))
        return failed

    def shmat(self, thread: Thread) -> None:
        thread.process.shared_mappings = None


def list_program(node: Node) -> list[Process]:
    """Returns the processes of a node's server. They include those that a command has left behind."""
    return [each for each in node.processes if each.job.is_program or each.job.status is not None]


def _reserve(process: Process, size: int) -> Address:
    """Returns an address that the process has never used. If there is none, returns 0, so that the kernel chooses."""
    address, end = process.next_mapping, process.next_mapping + (size + 0x1FFFF & ~0xFFFF)
    if not address < end < clock.ADDRESS:
        return 0
    process.next_mapping = end
    return address
