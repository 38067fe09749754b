"""Answers gdb or dlv in the GDB Remote Serial Protocol. The debugger can read, step and set breakpoints, but not write.

The whole run stands still while the debugger has control. If the node restarts, the debugger follows its new process.
"""

import ctypes
import errno
import os
import select
import signal
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.debuggee import Debuggee, Reason
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.scheduler import Process, Thread
from sunder.lockstep.supervisor.tracee import FS_BASE, GETFPREGS, GETREGS, SYSCALL, Address, Tracee

SUPPORTED = (
    "PacketSize=20000;QStartNoAckMode+;multiprocess+;swbreak+;exec-events+;"
    "qXfer:features:read+;qXfer:auxv:read+;qXfer:exec-file:read+"
)
REFUSED = "E01"

GENERAL = "r15 r14 r13 r12 rbp rbx r11 r10 r9 r8 rax rcx rdx rsi rdi orig_rax rip cs eflags rsp ss fs_base gs_base ds es fs gs"
"""The registers in the order of the kernel."""
WIDE = "rax rbx rcx rdx rsi rdi rbp rsp r8 r9 r10 r11 r12 r13 r14 r15 rip"
NARROW, X87 = "eflags cs ss ds es fs gs", "fctrl fstat ftag fiseg fioff foseg fooff fop"
REGISTERS = {
    "core": {
        **dict.fromkeys(WIDE.split(), 64),
        **dict.fromkeys(NARROW.split(), 32),
        **{f"st{number}": 80 for number in range(8)},
        **dict.fromkeys(X87.split(), 32),
    },
    "sse": {**{f"xmm{number}": 128 for number in range(16)}, "mxcsr": 32},
    "linux": {"orig_rax": 64},
    "segments": {"fs_base": 64, "gs_base": 64},
}
"""The registers that debuggers expect, by their feature, each with its bits."""
TYPES = {
    "rip": "code_ptr",
    "rsp": "data_ptr",
    "rbp": "data_ptr",
    32: "int32",
    64: "int64",
    80: "i387_ext",
    128: "uint128",
}
MODULE_ID = b"_thread_db_link_map_l_tls_modid".hex()
"""glibc tells debuggers at this symbol where a `link_map` has the id of its thread-local variables."""
GDB_SIGNALS = {signal.SIGBUS: 10}
"""The signals that have other numbers in the protocol."""


class Stub:
    """Serves one debugger, from `attach` until it leaves. `zero_ns` is the time that `monitor time` calls 0.

    `commands` has the words with which each process has started its program.
    """

    def __init__(
        self,
        kernel: Kernel,
        link: socket.socket,
        thread: Thread,
        zero_ns: int,
        commands: Mapping[Process, str],
    ) -> None:
        self._kernel, self._link, self._zero_ns = kernel, link, zero_ns
        self._commands = commands
        self._others = {commands.get(each) for each in thread.node.processes} - {commands.get(thread.process)}
        """One program may run in several roles. After a restart, a process with one of these commands has another role."""
        self._debuggee, self._thread = Debuggee(thread.process, self._stop), thread
        self._node, self._program = thread.node, read_program(thread.process)
        self._pid = thread.process.local_id
        """The debugger knows the process by this id, even after a restart."""
        self._received = b""
        self._files = set[int]()
        self._module_id_symbol: Address = 0
        self._acknowledges, self._is_gdb, self._has_left = True, False, False

    def attach(self) -> None:
        """Returns when the debugger lets the run continue."""
        self._kernel.tracer.intercept = self._resume
        self._kernel.processes.on_program.append(self._notice_program)
        self._kernel.processes.on_end.append(self._notice_end)
        self._serve()

    def notice_hang(self) -> None:
        if not self._has_left and (threads := self._debuggee.process.threads):
            self._print("the command hangs")
            self._report(threads[0], signal.SIGINT)

    def close(self) -> None:
        """Tells the debugger that the run has ended."""
        self._print("the run has ended")
        self._send(f"W00;process:{self._pid:x}")
        self._leave()

    # Events

    def _resume(self, thread: Tracee, how: int, signal_number: int, pid: int) -> int:
        assert isinstance(thread, Thread), thread
        if thread.process is not self._debuggee.process or how == SYSCALL:
            return thread.run(how, signal_number, pid)
        if select.select([self._link], [], [], 0)[0] and b"\3" in self._receive():  # Ctrl-C
            self._stop(thread, signal.SIGINT)
        return self._debuggee.resume(thread, how, signal_number, pid)

    def _stop(self, thread: Thread, reason: Reason) -> None:
        match reason:
            case "breakpoint":
                self._report(thread, signal.SIGTRAP, "swbreak:;")
            case "step":
                self._report(thread, signal.SIGTRAP)
            case _ if self._is_gdb or reason is signal.SIGINT:  # Go turns the others into panics
                self._report(thread, reason)
            case _:
                pass

    def _notice_program(self, process: Process) -> None:
        debuggee, old = self._debuggee, self._debuggee.process
        if self._has_left or process.node is not self._node:
            return
        if process.is_fork:
            if process.parent_id == old.local_id:
                debuggee.repair(process.memory)
        elif process is old or (not old.threads and self._is_successor(process)):
            debuggee.process, self._program = process, read_program(process)
            self._print(f"{process.name} starts on {self._node.name}")
            if self._is_gdb:  # it loads the libraries again, and sets its breakpoints anew
                debuggee.breakpoints.clear()
                self._report(process.threads[0], signal.SIGTRAP, f"exec:{os.fsencode(self._program).hex()};")
            elif debuggee.stepping:
                self._stop(process.threads[0], "step")

    def _is_successor(self, process: Process) -> bool:
        return read_program(process) == self._program and self._commands[process] not in self._others

    def _notice_end(self, process: Process) -> None:
        if process is self._debuggee.process:
            self._print(f"{process.name} ends on {self._node.name}, with status {process.status}")

    def _report(self, thread: Thread, number: signal.Signals, details: str = "") -> None:
        self._thread = thread
        self._send(f"T{GDB_SIGNALS.get(number, number):02x}{details}thread:{self._name(thread)};")
        self._serve()

    def _print(self, text: str) -> None:
        self._send("O" + f"[{self._tell_time()}: {text}]\n".encode().hex())

    def _tell_time(self) -> str:
        return f"{(self._kernel.scheduler.now_ns - self._zero_ns) // 1_000 / 1e6:.6f} s"

    # Requests

    def _serve(self) -> None:
        for packet in self._read_packets():
            if packet.startswith("vCont;"):
                actions = [*filter(None, packet.split(";")[1:])]
                steps = [self._find(each.partition(":")[2]) for each in actions if each[0] in "sS"]
                self._debuggee.plan(next(iter(steps), None), others_stop=len(steps) < len(actions))
                return
            try:
                self._send(self._answer(packet))
            except OSError, OverflowError, ValueError, IndexError:
                self._send(REFUSED)
            if packet.startswith(("D", "k", "vKill")):  # the run goes on anyway
                self._leave()

    def _answer(self, packet: str) -> str | bytes:
        """Returns "" for a request that this stub does not know."""
        process, breakpoints = self._debuggee.process, self._debuggee.breakpoints
        match packet.replace(",", ":").split(":"):
            case ["QStartNoAckMode"]:
                self._acknowledges = False
                return "OK"
            case ["qSupported", *_]:
                self._is_gdb = "exec-events+" in packet
                return SUPPORTED
            case ["qXfer", what, "read", name, offset, size]:
                whole, end = self._read_object(what, name), int(offset, 16) + int(size, 16)
                return (b"m" if end < len(whole) else b"l") + _escape(whole[int(offset, 16) : end])
            case ["vFile", *words]:
                return self._use_file(words)
            case ["qRcmd", _]:
                return f"{self._tell_time()}\n".encode().hex()
            case ["qThreadExtraInfo", name]:
                return os.fsencode(linux.read_proc(self._find(name).tid, "comm").strip()).hex()
            case ["qSymbol" | "qGetTLSAddr", *words]:
                return self._answer_about_thread_locals(words)
            case ["Z0", address, _]:
                process.memory.read(int(address, 16), 1)
                breakpoints.add(int(address, 16))
                return "OK"
            case ["z0", address, _]:
                breakpoints.discard(int(address, 16))
                return "OK"
            case [first, size] if first[0] == "m":
                return process.memory.read(int(first[1:], 16), int(size, 16)).hex() or REFUSED
            case _:
                return self._answer_about_threads(packet)

    def _answer_about_threads(self, packet: str) -> str:
        threads = self._debuggee.process.threads
        if packet.startswith("Hg"):
            self._thread = self._find(packet[2:])
        if packet[0] in "HD" or packet.startswith("vKill"):
            return "OK"
        if packet[0] == "T":
            return "OK" if packet[1:] in map(self._name, threads) else REFUSED
        if packet[0] in "MXGP":
            return REFUSED
        if packet == "g":
            return _read_registers(self._thread).hex()
        return {
            "?": f"T05thread:{self._name(self._thread)};",
            "k": f"X09;process:{self._pid:x}",
            "qC": f"QC{self._name(self._thread)}",
            "qfThreadInfo": f"m{','.join(map(self._name, threads))}",
            "qsThreadInfo": "l",
            "qAttached": "1",
            f"qAttached:{self._pid:x}": "1",
            "vCont?": "vCont;c;C;s;S",
        }.get(packet, "")

    def _name(self, thread: Thread) -> str:
        return f"p{self._pid:x}.{self._pid if thread.tid == thread.process.pid else thread.local_id:x}"

    def _find(self, name: str) -> Thread:
        """A name may also mean any thread."""
        named = (each for each in self._debuggee.process.threads if self._name(each) == name)
        return next(named, self._thread)

    def _answer_about_thread_locals(self, words: list[str]) -> str:
        """gdb offers to look up symbols whenever it has loaded a library."""
        match words:
            case ["", ""]:
                return f"qSymbol:{MODULE_ID}"
            case [address, _]:
                self._module_id_symbol = int(address or "0", 16)
                return "OK"
            case _:
                name, offset, module = words
                return f"{self._find_thread_locals(self._find(name), int(module, 16)) + int(offset, 16):x}"

    def _find_thread_locals(self, thread: Thread, module: Address) -> Address:
        """Returns where a thread has the thread-local variables of the program or a library. `module` is its `link_map`.

        Raises ValueError if the thread has none yet.
        """
        memory, number = thread.memory, 1  # the program itself comes first
        if module and memory.unpack("32xQ", module)[0]:  # `l_prev`
            _, _, offset = memory.unpack("III", self._module_id_symbol)
            (number,) = memory.unpack("Q", module + offset)
        (vector,) = memory.unpack("8xQ", thread.registers[FS_BASE])  # the DTV, with its length before it
        (length,), (block,) = (memory.unpack("q", vector + 16 * each) for each in (-1, number))
        if not 0 < number <= length or block <= 0:
            raise ValueError(number)
        return block

    def _read_object(self, what: str, name: str) -> bytes:
        if what == "features":
            return _describe_registers(name).encode()
        return self._debuggee.process.auxiliary_vector if what == "auxv" else os.fsencode(self._program)

    def _use_file(self, words: list[str]) -> str | bytes:
        """Lets gdb read the program and its libraries as the node sees them."""
        try:
            match words:
                case ["open", name, "0", _]:
                    path = os.fsdecode(bytes.fromhex(name))
                    self._files.add(fd := linux.open_in_root(self._node.root, path, os.O_NONBLOCK))
                    return f"F{fd:x}"
                case ["pread", number, size, offset] if int(number, 16) in self._files:
                    content = os.pread(int(number, 16), int(size, 16), int(offset, 16))
                    return b"F%x;%b" % (len(content), _escape(content))
                case ["close", number] if (fd := int(number, 16)) in self._files:
                    self._files.remove(fd)
                    os.close(fd)
                    return "F0"
                case _:
                    return ""
        except OSError:
            return f"F-1,{errno.ENOENT:x}"

    # Packets

    def _read_packets(self) -> Iterator[str]:
        while not self._has_left:
            packet, _, rest = self._received.partition(b"$")[2].partition(b"#")
            if len(rest) < 2:  # the checksum
                self._received += self._receive()
                continue
            self._received = rest[2:]
            if self._acknowledges:
                self._write(b"+")
            yield packet.decode("latin-1")

    def _receive(self) -> bytes:
        with suppress(OSError):
            if content := self._link.recv(1 << 16):
                return content
        self._leave()
        return b""

    def _send(self, answer: str | bytes) -> None:
        content = answer.encode() if isinstance(answer, str) else answer
        self._write(b"$%b#%02x" % (content, sum(content) % 256))

    def _write(self, content: bytes) -> None:
        with suppress(OSError):  # the debugger has left
            self._link.sendall(content)

    def _leave(self) -> None:
        self._has_left, self._kernel.tracer.intercept = True, None
        self._debuggee.breakpoints.clear()
        self._debuggee.plan(None)
        self._link.close()
        while self._files:
            os.close(self._files.pop())


def read_program(process: Process) -> str:
    """Returns the path of a process's executable file, as its node sees it."""
    return os.readlink(f"/proc/{process.pid}/exe")


def _escape(content: bytes) -> bytes:
    for each in b"}#$*":
        content = content.replace(bytes([each]), b"}%c" % (each ^ 0x20))
    return content


def _describe_registers(name: str) -> str:
    """Returns `target.xml`, or the file of one feature. dlv finds the registers only in such files."""
    if name not in REGISTERS:
        parts = "".join(f'<xi:include href="{each}"/>' for each in REGISTERS)
        return f'<target xmlns:xi="xi"><architecture>i386:x86-64</architecture><osabi>GNU/Linux</osabi>{parts}</target>'
    lines = (
        f'<reg name="{each}" bitsize="{bits}" type="{TYPES.get(each) or TYPES[bits]}"/>'
        for each, bits in REGISTERS[name].items()
    )
    return f'<feature name="org.gnu.gdb.i386.{name}">{"".join(lines)}</feature>'


def _read_registers(thread: Thread) -> bytes:
    general, floating = (ctypes.c_ulong * 27)(), ctypes.create_string_buffer(512)
    linux.ptrace(GETREGS, thread.tid, 0, ctypes.byref(general))
    linux.ptrace(GETFPREGS, thread.tid, 0, ctypes.byref(floating))
    values: dict[str, int] = dict(zip(GENERAL.split(), general, strict=True))
    values |= {f"st{n}": int.from_bytes(floating.raw[32 + 16 * n :][:10], "little") for n in range(8)}
    values |= {f"xmm{n}": int.from_bytes(floating.raw[160 + 16 * n :][:16], "little") for n in range(16)}
    sizes = (pair for feature in REGISTERS.values() for pair in feature.items())
    return b"".join(values.get(name, 0).to_bytes(bits // 8, "little") for name, bits in sizes)
