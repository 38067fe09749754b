"""Reads the stacks of a core dump from what a debugger prints, and tells the database's own frames from those of libraries."""

import re
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import NamedTuple

from sunder.harness.common.errors import UsageError
from sunder.harness.explain.stacks import Frame, Thread
from sunder.harness.reproduce import debuggers
from sunder.harness.reproduce.debuggers import Language
from sunder.lockstep import Program, ThreadIds
from sunder.machine.failpoints.functions import find_own_publishers, shorten_go_name

LOCK = "waits for a lock"
WAITS = {
    "waits forever": r"runtime\.block$",
    "waits for a condition": r"sync\.Cond\.|pthread_cond|[Cc]ondvar|condition_variable|(Object|Condition)\.wait|ConditionObject",
    LOCK: r"Mutex\.R?Lock|(mutex|rwlock)_\w*lock|(Mutex|RwLock)\S*::(lock|read|write)|Lock\.lock",
    "waits for other threads": r"WaitGroup\.Wait|pthread_join|thread::join|Thread\.join",
    "sleeps": r"(?i)(\b|[a-z_]*nano|\bu)sleep\d*$",
    "waits for I/O": r"^internal/poll\.|^sun\.nio\.ch\.|"
    r"^_*(libc_)?(p?(read|write)v?(64)?|(recv|send)\w*|accept4?|connect|f(data)?sync|e?poll\w*|select)$",
    "waits for a channel": r"runtime\.(chan(send|recv)|selectgo)|mp[sm]c::",
}
"""The library functions that show why a thread stands still. The first match counts."""

_GO_RUNTIME = re.compile(r"(runtime|syscall|internal)[./]")
_OF_SYSTEM = re.compile(
    r"^/(usr/(include|lib)|rustc|rust/deps)/|/\.cargo/(registry|git)/|^library/|/lib/rustlib/"
)
_OF_LANGUAGE = re.compile(r"_|<?(std|core|alloc)::|(clone3?|start_thread)$")


class _Parsed(NamedTuple):
    is_cause: bool
    frames: list[tuple[Frame, bool]]
    """Each frame with whether it is the database's own."""


def read_threads(program: Program, folder: Path, cause: ThreadIds | None) -> tuple[list[Thread], str]:
    """Returns the threads of the core dump in a folder, and a sentence if their frames lack lines.

    Raises UsageError if the debugger is missing or fails, or if the program has no symbols.
    """
    language = debuggers.find_language(program)
    threads = [*map(_fold, _PARSERS[language](debuggers.read_stacks(program, folder), program, cause))]
    if language != "native" or debuggers.has_debug_information(program):
        return threads, ""
    if not any(each.own for each in threads):
        raise UsageError(f"{program.name} has no symbols: build it with -g, and do not strip it")
    return threads, f"{program.name} has no debug information, so the lines are missing: build it with -g."


def read_simulated(frames: Sequence[FrameType]) -> Thread:
    """Takes the stack of a simulated node, with the innermost frame first."""
    return Thread(tuple(map(_name_simulated, filter(is_simulated_node, frames))), is_cause=True)


def is_simulated_node(frame: FrameType) -> bool:
    """Whether a frame runs the code of the database, and not that of the simulator or of Python."""
    package, _, module = frame.f_globals.get("__name__", "").partition(".")
    return module.startswith("store.") if package == "sunder" else package not in sys.stdlib_module_names


def _name_simulated(frame: FrameType) -> Frame:
    """A store with a planted bug lies in a temporary folder."""
    code, module = frame.f_code, frame.f_globals.get("__name__", "")
    file = (
        f"store/{code.co_filename.rpartition('/store/')[2]}"
        if module.startswith("sunder.")
        else code.co_filename
    )
    return Frame(code.co_qualname.replace(".<locals>", ""), file, frame.f_lineno or 0)


def _fold(thread: _Parsed) -> Thread:
    depth = next((at for at, (_, is_own) in enumerate(thread.frames) if is_own), len(thread.frames))
    library = [frame for frame, _ in thread.frames[:depth]]
    own = tuple(frame for frame, is_own in thread.frames if is_own)
    shown = tuple(each for each in library if not _GO_RUNTIME.match(each.function))
    functions = [each.function for each in library]
    wait = next(
        (name for name, pattern in WAITS.items() if any(re.search(pattern, f) for f in functions)), ""
    )
    return Thread(own, shown, _describe_state(wait, functions), thread.is_cause, waits_for_lock=wait == LOCK)


def _describe_state(wait: str, functions: Sequence[str]) -> str:
    """`functions` are the libraries that a thread has called. The outermost one is named, unless the wait says it all."""
    if not functions:
        return ""
    if wait and (re.search(WAITS[wait], functions[-1]) or _GO_RUNTIME.match(functions[-1])):
        return wait
    return f"{wait} in {functions[-1]}".lstrip()


def _split(printed: str, header: str) -> Iterator[tuple[str, str]]:
    """Yields the first line of each thread, and its other lines."""
    for each in re.split(f"(?m)^(?={header})", printed)[1:]:
        first, _, rest = each.partition("\n")
        yield first, rest


def _parse_dlv(printed: str, program: Program, cause: ThreadIds | None) -> Iterator[_Parsed]:
    publishers = find_own_publishers(program.file)

    def read_frame(symbol: str, file: str, line: str) -> tuple[Frame, bool]:
        name, publisher = shorten_go_name(symbol)
        is_own = bool(name) and (not publishers or publisher in publishers) and ".gowrap" not in name
        function = name.removeprefix("main.") or symbol.replace("(*", "").replace(")", "")
        return Frame(function, file, int(line)), is_own

    for first, rest in _split(printed, r"[ *] Goroutine \d"):
        found = re.findall(r"(?m)^\s*\d+ +0x\w+ in (.+)\n\s+at (.+):(\d+)$", rest)
        is_cause = cause is not None and f"(thread {cause.local_id})" in first
        yield _Parsed(is_cause, [read_frame(*each) for each in found if each[1] != "<autogenerated>"])


def _parse_gdb(printed: str, program: Program, cause: ThreadIds | None) -> Iterator[_Parsed]:
    needs_line = debuggers.has_debug_information(program)
    pattern = r"(?m)^#\d+ +(?:0x\w+ in )?(.+?) \((?:\w+(?:@entry)?=.*)?\)(?: at (.+):(\d+)| from (.+))?$"

    def read_frame(function: str, file: str, line: str, library: str) -> tuple[Frame, bool]:
        is_known = bool(file) and not _OF_SYSTEM.search(file) if needs_line else not library
        is_own = is_known and (needs_line or not _OF_LANGUAGE.match(function))
        return Frame(_remove_generics(function), file, int(line or 0)), is_own

    for first, rest in _split(printed, r"Thread \d+ \("):
        is_cause = cause is not None and f"LWP {cause.local_id})" in first
        yield _Parsed(is_cause, [read_frame(*each) for each in re.findall(pattern, rest) if each[0] != "??"])


def _remove_generics(function: str) -> str:
    """Also removes the parameters of a function in C++.

    >>> _remove_generics("db::Log<std::vector<int> >::sync(int)"), _remove_generics("<db::Log as Drop>::drop")
    ('db::Log::sync', '<db::Log as Drop>::drop')
    """
    function = function.replace(" -> ", " ")  # in Rust, the type of a function may be an argument
    while (shorter := re.sub(r"(?<=[\w}])<[^<>]*>|(?<=\w)\([^()]*\)( const)?$", "", function)) != function:
        function = shorter
    return function


def _parse_py_spy(printed: str, program: Program, cause: ThreadIds | None) -> Iterator[_Parsed]:
    for first, rest in _split(printed, "Thread "):
        frames = [
            (
                Frame(function.replace(".<locals>", ""), file, int(line)),
                not re.search(r"^<|/lib/python[\d.]+/(?!\w+-packages/)", file),
            )
            for function, file, line in re.findall(r"(?m)^ +(\S+) \((.+):(\d+)\)$", rest)
        ]
        number = re.match(r"Thread (0x[0-9A-Fa-f]+|\d+)", first)  # its id, or else its pthread_t
        yield _Parsed(bool(cause and number and int(number[1], 0) in cause), frames)


def _parse_jhsdb(printed: str, program: Program, cause: ThreadIds | None) -> Iterator[_Parsed]:
    for first, rest in _split(printed, '"'):
        frames = list[tuple[Frame, bool]]()
        for method, line in re.findall(r"(?m)^ - (\S+?)\(.*?@bci=\d+(?:, line=(\d+))?", rest):
            is_own = not re.match(r"(javax?|jdk|sun|com\.sun|scala|kotlin|io\.netty)\.|.*\$\$Lambda", method)
            name = ".".join(method.split(".")[-2:]) if is_own else method
            frames.append((Frame(name, "", int(line or 0)), is_own))
        number = re.search(r" nid=(0x[0-9a-f]+|\d+)", first)
        yield _Parsed(bool(cause and number and int(number[1], 0) == cause.local_id), frames)


_PARSERS: dict[Language, Callable[[str, Program, ThreadIds | None], Iterator[_Parsed]]] = {
    "Go": _parse_dlv,
    "native": _parse_gdb,
    "Python": _parse_py_spy,
    "Java": _parse_jhsdb,
}
