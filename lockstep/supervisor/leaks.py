"""Lets LeakSanitizer stop its own process, and read the registers of its threads.

When a program that was built with AddressSanitizer exits, it starts a child that attaches to it with ptrace. A thread can
have only one tracer, which is the supervisor. So the supervisor answers in place of the kernel. Any other use is a gap.
"""

import errno

from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.scheduler import Scheduler, Thread
from sunder.lockstep.supervisor.tracee import GETREGS, Address, Long

ATTACH, DETACH, GETREGSET, GENERAL_REGISTERS = 16, 17, 0x4204, 1


def ptrace(scheduler: Scheduler, thread: Thread, request: int, tid: int, kind: Long, result: Address) -> int:
    target, tracer = thread.node.threads.get(tid), thread.process
    is_parent = target and tracer.is_fork and target.process.local_id == tracer.parent_id
    if not (target and is_parent and request in (ATTACH, DETACH, GETREGS, GETREGSET)):
        raise Missing("the system call ptrace", errno.EPERM)
    registers = bytes(target.registers)
    if request == ATTACH:
        target.process.is_stopped, tracer.attached = True, tid
    elif request == DETACH:
        scheduler.let_continue(target.process)
    elif request == GETREGS:
        thread.memory.write(result, registers)
    elif kind == GENERAL_REGISTERS:
        address, room = thread.memory.unpack("qq", result)
        thread.memory.write(address, registers[:room])
        thread.memory.pack("qq", result, address, min(room, len(registers)))
    else:
        return -errno.EINVAL
    return 0
