"""Starts gdb or dlv for a stopped node, and reads the stacks of a core dump with the tool for its language."""

import ctypes
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from sunder.harness.common import own_processes, scratch, screen
from sunder.harness.common.errors import UsageError, advise_on_access
from sunder.harness.common.packages import make_install_command
from sunder.harness.common.shell_commands import sh
from sunder.lockstep import NAME_BYTES_MAX, Inspection, Program, Stop
from sunder.machine.failpoints.functions import list_sections
from sunder.machine.syscalls import Call

Language = Literal["Go", "Java", "Python", "native"]

INSTALL = {
    "gdb": "install the package gdb",
    "dlv": "run `go install github.com/go-delve/delve/cmd/dlv@latest`",
    "jhsdb": "install the JDK that the node runs",
    "py-spy": f"run `{make_install_command('py-spy')}`",
}
TOOLS: dict[Language, str] = {"Go": "dlv", "Java": "jhsdb", "Python": "py-spy", "native": "gdb"}
"""What prints the stacks."""

LLDB_SERVER = '#!/bin/sh\necho "$2" > "$0.new" && mv "$0.new" "$0.port"\nexec sleep 30\n'
"""dlv talks only to a server that it has started itself. This one just tells sunder the port that dlv is going to call."""
POLL_SECONDS, READ_SECONDS_MAX, FRAMES_MAX = 0.05, 120, 64
GDB_SETTINGS = ("set debug-file-directory", "set debuginfod enabled off", "set filename-display absolute")
"""With the debug files of the host, the frames of libc would look like those of the program."""
PLAIN = {"TERM": "dumb"}
"""Keeps dlv from colouring what it prints."""


def find_language(program: Program) -> Language:
    if "libjvm.so" in program.libraries:
        return "Java"
    if any(re.match(r"(lib)?python\d", each) for each in program.libraries):
        return "Python"
    return "Go" if ".go.buildinfo" in list_sections(program.file) else "native"


def find_tool(name: str) -> str:
    """Raises UsageError if it is not installed."""
    go = os.environ.get("GOBIN") or Path(os.environ.get("GOPATH") or os.path.expanduser("~/go"), "bin")
    folders = (os.environ.get("PATH", ""), os.path.dirname(sys.executable), str(go))
    if found := shutil.which(name, path=os.pathsep.join(folders)):
        return found
    raise UsageError(f"{name} is not installed: {INSTALL[name]}")


def has_debug_information(program: Program) -> bool:
    return bool(list_sections(program.file).keys() & {".debug_info", ".zdebug_info"})


def check_symbols(program: Program, tool: str) -> None:
    """dlv needs debug information, and raises UsageError here. gdb can do a little without it."""
    if has_debug_information(program):
        return
    if tool == "dlv":
        raise UsageError(
            f"{program.name} has no debug information: build it without the linker flags -s and -w, which changes no run"
        )
    screen.note(
        f"{program.name} has no debug information, so gdb may know neither lines nor variables: build it with -g"
    )


def open_core(language: Language, folder: Path) -> list[str]:
    """Returns the command that opens a core dump. For Java and Python, it prints the stacks."""
    program, core = str(folder / "program"), str(folder / "core")
    libraries = ["-iex", f"set sysroot {folder}", "-iex", f"set solib-search-path {folder}"]
    return {
        "Go": ["dlv", "core", program, core],
        "Java": ["jhsdb", "jstack", "--exe", program, "--core", core],
        "Python": ["py-spy", "dump", "--core", core],
        "native": ["gdb", *libraries, program, core],
    }[language]


def read_stacks(program: Program, folder: Path) -> str:
    """Returns the stacks of all threads in a core dump, as its tool prints them. Raises UsageError if the tool is missing, or fails."""
    tool, *words = open_core(language := find_language(program), folder)
    if language == "Go":
        check_symbols(program, tool)
    more = {
        "dlv": ["--allow-non-terminal-interactive"],
        "gdb": [
            "-q",
            "-nx",
            "-batch",
            *(word for each in GDB_SETTINGS for word in ("-iex", each)),
            "-ex",
            f"thread apply all backtrace {FRAMES_MAX}",
        ],
        "py-spy": ["--full-filenames"],
    }
    command = [find_tool(tool), *words, *more.get(tool, ())]
    try:
        done = subprocess.run(
            command,
            input=f"goroutines -t {FRAMES_MAX}\n",
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
            env=os.environ | PLAIN,
            timeout=READ_SECONDS_MAX,
        )
    except subprocess.TimeoutExpired:
        raise UsageError(
            f"{tool} has not read the stacks within {READ_SECONDS_MAX} s: `sunder debug --core` saves the dump for it"
        ) from None
    if done.returncode:
        reason = (done.stderr.strip().splitlines() or ["no message"])[0]
        raise UsageError(
            f"{tool} could not read the stacks ({reason}): run `{sh(t'{tool} {words}')}` to see why"
        )
    return done.stdout.replace("(dlv) ", "").rstrip()


@dataclass
class Session:
    """One gdb or dlv. With a `port`, an editor controls it. With a `script`, it needs no terminal."""

    script: Path | None = None
    port: int | None = None
    tool: str | None = None
    """None if the language of the program decides."""
    _child: subprocess.Popen[bytes] | None = None
    _stack: ExitStack = field(default_factory=ExitStack)

    @contextmanager
    def running(self) -> Generator[None]:
        """Surrounds the replay. Ends when the user has left the debugger too."""
        with self._stack:
            try:
                yield
                if self._child:
                    self._child.wait()
            finally:
                if self._child and self._child.poll() is None:
                    self._child.terminate()

    def check_status(self) -> None:
        """Raises UsageError if the debugger has failed."""
        if self._child and (status := self._child.returncode):
            raise UsageError(f"the debugger has ended with status {status}: see its output above")

    def connect(self, program: Program, tool: str) -> socket.socket:
        """Starts a debugger, and returns its connection. Raises UsageError if it ends before that."""
        folder = self._stack.enter_context(scratch.folder("debugger"))
        with (
            self._listen_for_dlv(program, folder)
            if tool == "dlv"
            else self._listen_for_gdb(folder) as listener
        ):
            listener.settimeout(POLL_SECONDS)
            while True:
                with suppress(TimeoutError):
                    link = listener.accept()[0]
                    break
                self._check_child()
        if link.family == socket.AF_INET:
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return link

    def _keep_open(self, fd: int) -> str:
        """Closes a descriptor when the session ends. Returns a short path at which the debugger finds its file."""
        self._stack.callback(os.close, fd)
        return f"/proc/{os.getpid()}/fd/{fd}"

    def _listen_for_gdb(self, folder: Path) -> socket.socket:
        if self.port:
            listener = _listen(self.port)
            screen.note(f"waiting for gdb or an editor: `target remote 127.0.0.1:{self.port}`")
            return listener
        path = f"{self._keep_open(os.open(folder, os.O_PATH))}/gdb"  # the path of a socket must be short
        listener = socket.create_server(path, family=socket.AF_UNIX)
        quiet = ["-q", "-iex", "set print thread-events off", "-iex", "set remotetimeout 60"]
        script = ["-batch", "-x", str(self.script)] if self.script else []
        self._start([find_tool("gdb"), *quiet, "-ex", f"target remote {path}", *script])
        return listener

    def _listen_for_dlv(self, program: Program, folder: Path) -> socket.socket:
        (server := folder / "lldb-server").symlink_to(self._keep_open(_make_executable(LLDB_SERVER.encode())))
        copy = self._keep_open(_make_executable(Path(program.file).read_bytes()))
        words = [find_tool("dlv"), "exec", copy, "--backend=lldb"]
        if self.port:
            _listen(self.port).close()
            words += ["--headless", f"--listen=127.0.0.1:{self.port}"]
        else:
            words += ["--allow-non-terminal-interactive", *(["--init", self.script] if self.script else [])]
        self._start([*map(str, words)], PATH=f"{folder}{os.pathsep}{os.environ.get('PATH', '')}")
        while not (told := server.with_suffix(".port")).exists():
            self._check_child(POLL_SECONDS)
        return _listen(int(told.read_text().rpartition(":")[2]))

    def _start(self, words: list[str], **variables: str) -> None:
        def interrupt(number: int, frame: object) -> None:
            is_for_debugger = (
                number == signal.SIGINT and not (self.script or self.port) and child.poll() is None
            )
            if not is_for_debugger:
                raise KeyboardInterrupt

        sys.stdout.flush()
        stdin = subprocess.DEVNULL if self.script else None
        variables |= {} if sys.stdout.isatty() else PLAIN
        self._child = child = subprocess.Popen(words, stdin=stdin, env=os.environ | variables)
        self._stack.enter_context(
            own_processes.handling(dict.fromkeys((signal.SIGINT, signal.SIGTERM, signal.SIGHUP), interrupt))
        )

    def _check_child(self, seconds: float = 0) -> None:
        if self._child:
            with suppress(subprocess.TimeoutExpired):
                status = self._child.wait(seconds)
                raise UsageError(
                    f"the debugger has ended with status {status} before it connected: see its output above"
                )


def _make_executable(content: bytes) -> int:
    """Returns an executable file in memory, because the temporary folder may be mounted with `noexec`."""
    fd = ctypes.CDLL(None).syscall(Call.memfd_create, b"sunder", 0)  # some Pythons lack `os.memfd_create`
    with open(fd, "wb") as file:
        file.write(content)
        # Linux runs no file that is open for writing.
        return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY)


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError as problem:
        raise UsageError(
            f"cannot listen on port {port}: {os.strerror(problem.errno or 0)}: choose another one"
        ) from None


def plan_session(script: Path | None, port: int | None, tool: str | None) -> Session:
    """Raises UsageError if the options contradict each other, or the tool is missing."""
    if script and port:
        raise UsageError("--script and --listen both control the debugger: leave out one of them")
    if tool and not (port and tool == "gdb"):
        find_tool(tool)
    return Session(script, port, tool)


@dataclass
class Request:
    """What the user wants to do when the run stands still."""

    wanted: Inspection
    moment: str
    """Says when that is, such as `at 2.5 s`."""
    folder: Path
    session: Session
    process: str | None
    is_live: bool
    keeps_cores: bool
    prints_stacks: bool
    action: str = ""
    """Says what causes the event of the inspection, such as `renames log.new to log`."""
    has_arrived: bool = False

    def arrive(self, stop: Stop) -> tuple[socket.socket, int] | None:
        wanted, self.has_arrived = self.wanted, True
        if stop.problem:
            advice = advise_on_access(
                self.folder, "free some space, or copy the run to a folder that you can write"
            )
            raise UsageError(f"cannot write {self.folder}: {stop.problem}: {advice}")
        if wanted.files:
            screen.out(str(self.folder / "files"))
        if not (self.is_live or wanted.cores):
            return None
        program = self._choose_process(stop.programs)
        where = f", in the thread that {self.action}" if stop.thread and program is stop.programs[0] else ""
        screen.note(
            f"{program.name} (process {program.pid}) on {wanted.node} is stopped {self.moment}{where}"
        )
        for each in stop.programs if self.keeps_cores else ():
            screen.out(sh(t"{open_core(find_language(each), self._find_core(each))}"))
        if self.prints_stacks:
            screen.lines(read_stacks(program, self._find_core(program)))
        if not self.is_live:
            return None
        if (tool := self._choose_debugger(program)) == "dlv":  # gdb has `monitor time`
            screen.note(
                "this prints the time of the run: print float64(*(*int64)({:#x})-{})/1e9".format(*stop.clock)
            )
        return self.session.connect(program, tool), program.pid

    def _find_core(self, program: Program) -> Path:
        return Path(self.wanted.cores, str(program.pid))

    def _choose_process(self, programs: list[Program]) -> Program:
        node, time = self.wanted.node, self.moment
        if not programs:
            raise UsageError(
                f"{node} is down {time}, so it has only --files: choose a time at which it is up"
            )
        names = ", ".join(f"{each.name} ({each.pid})" for each in programs)
        name = (self.process or "")[:NAME_BYTES_MAX]
        chosen = next((each for each in programs if name in ("", each.name, str(each.pid))), None)
        if chosen is None:
            raise UsageError(f"{node} has no process {self.process} {time}: choose one of {names}")
        if self.process is None and programs[1:]:
            screen.note(f"--process chooses among {names}")
        return chosen

    def _choose_debugger(self, program: Program) -> str:
        language = find_language(program)
        if language in ("Java", "Python") and not self.session.tool:
            raise UsageError(
                f"{program.name} runs {language}, in which sunder cannot set breakpoints: add --stacks, "
                "or --debugger gdb for its native code"
            )
        if self.session.tool == "dlv" and language != "Go":
            raise UsageError(f"{program.name} is not written in Go: leave out --debugger dlv")
        check_symbols(program, tool := self.session.tool or TOOLS[language])
        return tool
