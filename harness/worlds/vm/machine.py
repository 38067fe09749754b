"""Runs one emulated machine. Its runs repeat exactly, because its clock counts instructions instead of real time.

The machine has one processor, no network and no disk, so nothing from outside can change its timing. Input arrives as
named files when the machine asks for them. Output leaves through serial ports.
"""

from __future__ import annotations

import json
import os
import select
import shlex
import shutil
import socket
import subprocess
import termios
import time
import tty
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from threading import Thread
from typing import Any

from sunder.harness.common.errors import MachineProblem

QEMU = "qemu-system-x86_64"
INSTALL = "install QEMU (apt-get install qemu-system-x86)"
KERNEL = "vmlinuz"
FILES = "initrd"
MEMORY, DEVICES = "memory", "devices"
"""The files of a saved state."""

REPLAY = b"\x06replay" + bytes(7)
"""One section of a saved state contains QEMU's position in the recording. The section begins with these bytes. The next
byte is the section's version."""
POSITIONS = {2: 36, 3: 37}
"""For each version of this section, the number of bytes between the version and the position. QEMU 9 and later use
version 3."""
RECORDING_BEGIN = 23
"""The position in a recording where the events of the machine begin. QEMU records some events before it loads a state."""

MEMORY_MB = 4096
"""The size of the machine's memory. If the machine has more than FILES_MB of files, its memory is twice as large."""
FILES_MB = 1000

ARGUMENTS = (
    "console=ttyS0 quiet panic=-1 random.trust_cpu=off nokaslr tsc=reliable "
    "mitigations=off psi=0 lsm= cgroup.memory=nokmem,nosocket init_on_alloc=0 hardened_usercopy=off"
)
"""The kernel's arguments. The first line turns off everything that would make two starts differ, such as random addresses. The
second line turns off work that the machine does not need.
"""
PROCESSOR = "Nehalem,-rdrand,-rdseed,+arat"
"""The model of the processor. With `arat`, the kernel's timer stops while all processes wait. Without it, the timer would
wake up the machine 250 times each second.
"""

LOOK_S = 0.5
"""The time between two checks for new output of the machine."""

SILENCE_S = 3600.0
"""The maximum time without any sign of life from the machine. Its first start takes some minutes."""

KEY_S = 0.02
"""The time between two typed characters. Without this pause, QEMU would lose the end of a pasted text, because the
machine's serial port has space for only 16 characters."""

END_SECONDS = 10.0
"""The maximum time to wait until QEMU has exited."""

PAUSED = "STOP"
ENDED = "SHUTDOWN"
"""The events that QEMU reports when `ports.py` pauses the machine, and when the machine shuts down."""


def emulator() -> str:
    """Returns the version of the emulator. Raises MachineProblem if it is not installed."""
    if shutil.which(QEMU) is None:
        raise MachineProblem(f"The emulated machine needs {QEMU}: {INSTALL}.")
    return subprocess.run([QEMU, "--version"], capture_output=True, text=True, check=True).stdout


class EmulatedMachine:
    """A running emulated machine. `folder` has its kernel and its files."""

    def __init__(
        self,
        folder: Path,
        outputs: Path,
        inputs: Mapping[str, bytes],
        state: Path | None = None,
        *,
        recording: Path = Path(os.devnull),
        saves: bool = False,
        has_terminal: bool = False,
    ) -> None:
        """Starts the machine, or continues from a saved `state`. Serial ports write to files in the folder `outputs`.

        QEMU records all events in the file `recording`, or repeats them if this file already exists. While QEMU
        records, its two threads never run at the same time. So the machine behaves the same in every run.

        If `has_terminal`, the machine uses this process's terminal as its console, and its clock runs at normal speed.
        Raises MachineProblem if QEMU does not start.
        """
        self.outputs = outputs
        control = outputs / "control"
        console = "stdio,signal=off" if has_terminal else f"file,path={_escape_commas(outputs / 'console')}"
        mode = "replay" if recording.is_file() else "record"
        sleep = "on" if has_terminal else "off"
        clock = f"shift=0,align=off,sleep={sleep},rr={mode},rrfile={_escape_commas(recording)}"
        self._memory: int | None = None
        if state is not None:
            memory_mb = (state / MEMORY).stat().st_size >> 20
        else:
            memory_mb = MEMORY_MB * (2 if (folder / FILES).stat().st_size > FILES_MB * 1_000_000 else 1)
        if state is not None and not saves:
            # Machines that continue from the same state share its memory, except for the pages that they change.
            memory = f"mem-path={_escape_commas(state / MEMORY)},share=off"
        else:
            self._memory = os.memfd_create("machine")
            if state is not None:
                with (state / MEMORY).open("rb") as file:
                    _copy(file.fileno(), self._memory)
            memory = f"mem-path=/proc/self/fd/{self._memory},share=on"
        command = [
            *("setpriv", "--pdeathsig", "KILL"),  # QEMU must not outlive this process
            *(QEMU, "-M", "microvm", "-accel", "tcg,thread=single,tb-size=512", "-smp", "1"),
            *("-cpu", PROCESSOR, "-m", str(memory_mb), "-icount", clock),
            *("-object", f"memory-backend-file,id=memory,size={memory_mb}M,{memory}"),
            *("-machine", "memory-backend=memory,suppress-vmdesc=on"),
            *("-rtc", "base=2026-01-01T00:00:00,clock=vm", "-nodefaults", "-display", "none", "-no-reboot"),
            *("-device", "ib700", "-action", "watchdog=pause"),
            *("-kernel", str(folder / KERNEL), "-append", ARGUMENTS),
            *("-chardev", f"{console},id=console", "-serial", "chardev:console"),
            *("-chardev", f"file,id=answer,path={_escape_commas(outputs / 'answer')}"),
            *("-device", "isa-serial,chardev=answer,index=1"),
            *("-qmp", f"unix:{_escape_commas(control)},server=on,wait=off"),
        ]
        for name, content in inputs.items():
            (outputs / name).write_bytes(content)
            command += ["-fw_cfg", f"name=opt/{name},file={_escape_commas(outputs / name)}"]
        if state is None:
            command += ["-initrd", str(folder / FILES)]
        else:
            command += ["-incoming", f"exec:cat {shlex.quote(str(state / DEVICES))}", "-S"]
            command += ["-global", "migration.send-configuration=off"]
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE if has_terminal else subprocess.DEVNULL,
            stdout=None if has_terminal else subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            pass_fds=() if self._memory is None else (self._memory,),
        )
        self._events: list[str] = []
        """The names of events that arrived before the answer to a command."""
        self._received = b""
        try:
            self._control = self._connect(control)
            self._answer = (outputs / "answer").open("rb")
            self._ask("qmp_capabilities")
            if state is not None:
                while self._ask("query-status")["status"] == "inmigrate":
                    time.sleep(0.02)
                self._ask("cont")
        except BaseException:
            with self._process:
                self._process.kill()
            if self._memory is not None:
                os.close(self._memory)
            raise

    def _connect(self, path: Path) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        while True:
            try:
                connection.connect(str(path))
                return connection
            except OSError:
                if self._process.poll() is not None:
                    raise self._build_exit_error() from None
                time.sleep(0.02)

    def _ask(self, command: str, **arguments: Any) -> Any:
        """Sends a command to QEMU and returns its answer."""
        self._control.sendall(json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n")
        while "return" not in (answer := self._receive()):
            if "error" in answer:
                raise MachineProblem(f"QEMU refused {command}: {answer['error']['desc']}")
            if "event" in answer:
                self._events.append(answer["event"])
        return answer["return"]

    def _receive(
        self, look: Callable[[], object] = lambda: None, silence_s: float = SILENCE_S
    ) -> dict[str, Any]:
        """Returns the next message from QEMU. Calls `look` repeatedly while it waits.

        `look` returns True if the machine has given a sign of life. Raises MachineProblem after `silence_s` seconds
        without a message or a sign of life.
        """
        heard = time.monotonic()
        while b"\n" not in self._received:
            while not select.select([self._control], [], [], LOOK_S)[0]:
                if look():
                    heard = time.monotonic()
                if time.monotonic() - heard > silence_s:
                    raise MachineProblem(
                        f"The emulated machine has given no sign of life for {silence_s:g} s: {self.last_lines()}"
                    )
            try:
                part = self._control.recv(1 << 16)
            except ConnectionError:
                part = b""
            if not part:
                raise self._build_exit_error()
            self._received += part
        line, _, self._received = self._received.partition(b"\n")
        return json.loads(line)

    def wait(self, look: Callable[[], object] = lambda: None, silence_s: float = SILENCE_S) -> str:
        """Waits until the machine pauses or shuts down. Returns PAUSED or ENDED. `look` and `silence_s` are as in `_receive`."""
        while True:
            event = self._events.pop(0) if self._events else self._receive(look, silence_s).get("event")
            if event in (PAUSED, ENDED):
                return event

    def use(self) -> None:
        """Lets the user type in this process's terminal, until the machine pauses or shuts down."""
        before = termios.tcgetattr(0)
        tty.setraw(0)
        try:
            Thread(target=self._type, daemon=True).start()
            self.wait(silence_s=inf)
        finally:
            os.set_blocking(0, True)  # QEMU has changed this
            termios.tcsetattr(0, termios.TCSADRAIN, before)

    def _type(self) -> None:
        assert self._process.stdin is not None
        with suppress(OSError, ValueError):  # the machine has shut down
            while select.select([0], [], []) and (typed := os.read(0, 1)):
                self._process.stdin.write(typed)
                self._process.stdin.flush()
                time.sleep(KEY_S)

    def output(self) -> bytes:
        """Returns what sunder in the machine has written since the last call."""
        return self._answer.read()

    def save(self, state: Path) -> None:
        """Saves the paused machine in the empty folder `state`. The machine must have been started with `saves`."""
        assert self._memory is not None
        # QEMU's usual command, `migrate`, does not work while QEMU records events. This command does, even without Xen.
        self._ask("xen-save-devices-state", filename=str(state / DEVICES))
        (state / DEVICES).write_bytes(_rewound((state / DEVICES).read_bytes()))
        with (state / MEMORY).open("wb") as file:
            _copy(self._memory, file.fileno())

    def _build_exit_error(self) -> MachineProblem:
        """Returns the exception to raise when QEMU has exited early.

        It quotes QEMU's error messages. If there are none, it quotes the end of the machine's console.
        """
        assert self._process.stderr is not None
        errors = self._process.stderr.read().decode(errors="replace").strip()
        return MachineProblem(f"QEMU exited early: {errors or self.last_lines()}")

    def last_lines(self) -> str:
        """Returns the end of the machine's console."""
        text = (self.outputs / "console").read_text(errors="replace")
        return text.strip()[-2000:]

    def close(self) -> None:
        """Stops the machine."""
        with self._process:
            self._process.terminate()  # after SIGTERM, QEMU completes the recording before it exits
            try:
                self._process.wait(END_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()
        self._control.close()
        self._answer.close()
        if self._memory is not None:
            os.close(self._memory)


def _rewound(devices: bytes) -> bytes:
    """Sets the saved position in the recording to RECORDING_BEGIN, because each later run makes a new recording.

    >>> [_rewound(REPLAY + bytes([v]) + bytes(n) + b"position, more")[-14:] for v, n in POSITIONS.items()]
    [b'\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x17, more', b'\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x17, more']
    """
    version = devices.index(REPLAY) + len(REPLAY)
    at = version + 1 + POSITIONS[devices[version]]
    return devices[:at] + RECORDING_BEGIN.to_bytes(8) + devices[at + 8 :]


def _copy(source: int, target: int) -> None:
    """Copies the memory of a machine from one file to another. Zeros need no space in the new file."""
    size = os.fstat(source).st_size
    os.truncate(target, size)
    zeros = bytes(1 << 16)
    for at in range(0, size, len(zeros)):
        if (block := os.pread(source, len(zeros), at)) != zeros:
            os.pwrite(target, block, at)


def _escape_commas(path: Path) -> str:
    """Doubles each comma in the path, because a single comma ends a value in QEMU's options."""
    return str(path).replace(",", ",,")
