"""Reads stack traces of Go, Rust, C, C++, Java, Python and JavaScript, and finds the frames of a database's own code."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from sunder.harness.core.logs import erlang

FRAMES_NAMED = 2
"""How many stack frames identify a bug.

One is too few, because it may be a helper that many callers share. With more, each caller would count as a separate
bug.
"""


class Frame(NamedTuple):
    function: str
    file: str
    line: str

    @property
    def name(self) -> str:
        """The function without the path of its package. If the trace names no function, the file and the line."""
        if self.file.endswith((".java", ".scala", ".kt")):
            return ".".join(self.function.split(".")[-2:])
        return _SUFFIX.sub("", self.function.rpartition("/")[2]) or self.place

    @property
    def place(self) -> str:
        return ":".join(filter(None, (re.split(r"[/\\]", self.file)[-1], self.line)))

    def __str__(self) -> str:
        return f"{self.place} in {self.name}" if self.function and self.file else self.name


_SUFFIX = re.compile(r"::h[0-9a-f]{16}$|\[\.\.\.]|(?<=\w)\(.*")
"""Matches the hash of a Rust function, and the parameters of Go and C++ functions."""

_PLACE = r"(?P<file>[^\s:()]*[a-zA-Z]):(?P<line>\d+)"
_PYTHON = re.compile(r'\sFile "(?P<file>[^"]*)", line (?P<line>\d+),? in (?P<function>\S+)')
_IN_ONE_LINE = (
    _PYTHON,
    re.compile(r"\sat (?:[\w.@]*/)*(?P<function>[\w$.<>]+)\((?P<file>[^:)]*):?(?P<line>\d*)\)"),  # Java
    re.compile(r"\sat (?P<function>[\w$.<>]+) \((?P<file>\w+\.java):(?P<line>\d+)\)"),  # Maven's logger
    re.compile(
        r"\sat (?:async |new )?(?P<function>[\w$.<>]+) \((?P<file>[^()]+?):(?P<line>\d+):\d+\)"
    ),  # Node
    re.compile(rf"\s#\d+ (?:0x\w+ +in )?(?P<function>[^(\s].*?) {_PLACE}"),  # sanitizers
    re.compile(r"\s#\d+ (?:0x\w+ +in )?(?P<function>[^(\s]\S*).* \((?P<file>[^+()]+)\+0x(?P<line>)"),
    re.compile(r"^\S+\((?P<function>\w+)\+0x\w+\) ?\[0x(?P<file>)(?P<line>)"),  # `backtrace` of glibc
    re.compile(
        r"^# [CJjVv] +\[(?P<file>[^+\]]+)\+0x\w+] +(?P<function>[\w:]*)(?P<line>)"
    ),  # a crash of the JVM
)
_GO_PLACE = re.compile(r"\s(?P<file>\S+\.(?:go|s)):(?P<line>\d+)(?: \+0x\w+.*)?$")
_GO_FUNCTION = re.compile(r"(?P<function>(?:[\w./%\[\]·-]|\(\*?[\w.\[\]]+\)(?=\.))+)(?:\([^()]*\))?$")
_RUST_PLACE = re.compile(rf"\sat {_PLACE}:\d+$")
_RUST_FUNCTION = re.compile(r"^\s+\d+: +(?:0x\w+ - )?(?P<function>\S.*)$")

_IN_MESSAGE = (
    re.compile(rf"{_PLACE}: (?:.*?(?P<function>[\w:~]+)(?:\(.*\).*?)?): Assertion [`'‘]"),  # glibc
    re.compile(r"Assertion failed: .* \((?P<file>[^:]+): (?P<function>\w+): (?P<line>\d+)\)"),  # musl
    re.compile(rf"panicked at (?:'.*', )?{_PLACE}(?P<function>)"),
    re.compile(rf"{_PLACE}(?::\d+)?(?:: runtime error|] Check failed| '.*' is not true)(?P<function>)"),
)
"""Patterns for messages that name their place themselves."""

_LIBRARY = re.compile(
    # Go
    r"(?:runtime|internal|testing|reflect|syscall|sync|net|log|fmt|io|os|time|sort|slices|strings|bytes|bufio|context"
    r"|container|encoding)[./]|panic$|go\.uber\.org/|google\.golang\.org/|golang\.org/"
    r"|github\.com/(?:grpc-ecosystem|sirupsen/logrus|rs/zerolog|coreos/pkg|gin-gonic|pkg/errors)"
    # Java, Rust, C and C++
    r"|(?:java|javax|jdk|sun|scala|kotlin)\.|<?(?:std|core|alloc|tokio|google)::|rust_|__|_start$|operator "
    r"|(?:malloc|calloc|realloc|free|mem\w+|str\w?(?:len|cpy|cmp|dup)|raise|gsignal|pthread_\w+)$"
)
_LIBRARY_FILE = re.compile(
    r"/lib/python3[\d.]*/(?!(?:site|dist)-packages)|^<|^node:|/rustc/|sanitizer|/lib(?:c|[atlm]san|ubsan)[.-]"
)
_RAISES = re.compile(
    r"(?:^|[.:])_*(?:\w*panic[fw]?|fatal(?:f|ln|w)?|\w*assert\w*|must|abort|die|unreachable|sigsegvHandler"
    r"|logStackTrace|printCrashReport)$",
    re.IGNORECASE,
)
"""Matches the functions that only raise an alarm for their callers."""

_ANY_PLACE = r"\.[a-zA-Z]{1,6}(?::|\(|\"?,? line |:line )\d|0x[0-9a-fA-F]{4,}\b(?!:)|at [\w.$<>`]+\("
_HAS_PLACE = re.compile(_ANY_PLACE)
_ANY_FRAME = re.compile(
    rf"(?=\s|#\d|\[?\d{{1,3}}[]:.#]? |(?:at|from|Raised|Called) |\.?/|0x).*?(?:{_ANY_PLACE})"
)


def is_like_frame(line: str) -> bool:
    """Whether a line may be a frame in any language: it begins as an item of a list, and names a place in the code.

    >>> is_like_frame("\\tfrom db.rb:7:in `apply'"), is_like_frame("INFO db.go:7 ready")
    (True, False)
    """
    return bool(_ANY_FRAME.match(line))


def find_runs(lines: Sequence[str], unwrap: Callable[[str], list[str]]) -> Iterator[tuple[int, int]]:
    """Yields the first line and the end of each group of lines that look like frames. `unwrap` removes prefixes."""
    first = end = 0
    for number, line in enumerate(lines):
        if _HAS_PLACE.search(line) and any(map(is_like_frame, unwrap(line))):
            if end and number > end + 2:  # allow lines between frames, for a frame's function or source code
                yield first, end
                end = 0
            first, end = first if end else number, number + 1
    if end:
        yield first, end


def frame_at(lines: Sequence[str], number: int) -> Frame | None:
    """Returns the frame that ends in a line. Go and Rust print a frame in two lines."""
    line, before = lines[number], lines[number - 1] if number else ""
    for place, function in ((_GO_PLACE, _GO_FUNCTION), (_RUST_PLACE, _RUST_FUNCTION)):
        if (found := place.search(line)) and (
            called := function.search(before.partition(" in goroutine ")[0])
        ):
            return Frame(called["function"], found["file"], found["line"])
    return _first(_IN_ONE_LINE, line)


def _first(patterns: Sequence[re.Pattern[str]], line: str) -> Frame | None:
    found = next(filter(None, (pattern.search(line) for pattern in patterns)), None)
    return Frame(found["function"] or "", found["file"], found["line"]) if found else None


def own_frames(report: Sequence[str], *, is_race: bool = False) -> list[Frame]:
    """Returns the top frames of the database's own code. `report` has the lines of an alarm.

    For a data race, returns the top frame of each of the two accesses, in an order that does not depend on timing.

    >>> trace = ["panic: x", "log.Panic(0x1)", "\\t/go/log.go:3 +0x1", "a.io/db.(*Log).Cut(0x2)", "\\t/db/log.go:7 +0x2"]
    >>> [str(frame) for frame in own_frames(trace)]
    ['log.go:7 in db.(*Log).Cut']
    """
    if report and erlang.HEADING.search(report[0]):
        return [Frame(*each) for each in erlang.list_frames(report)[:FRAMES_NAMED]]
    # A message that names its place comes first, so that the bug has the same name with and without a stack trace.
    named = next(filter(None, (_first(_IN_MESSAGE, line) for line in report[:3])), None)
    if named and _is_own(named):
        return [named]
    stacks = [[frame for frame in stack if _is_own(frame)] for stack in _stacks(report)]
    if is_race:
        return sorted({stack[0] for stack in stacks[:2] if stack})
    return stacks[0][:FRAMES_NAMED] if stacks else []


def select_own(functions: Sequence[str]) -> list[str]:
    """Leaves out the functions of libraries, and those that only raise an alarm.

    >>> select_own(["abort", "must", "load", "main"])
    ['load', 'main']
    """
    return [each for each in functions if _is_own(Frame(each, "", ""))]


def _is_own(frame: Frame) -> bool:
    is_library = _LIBRARY.match(frame.function) and not frame.file.endswith(
        ".py"
    )  # in Python, only the file shows whether a frame is from a library
    return not (is_library or _LIBRARY_FILE.search(frame.file) or _RAISES.search(frame.name))


def _stacks(report: Sequence[str]) -> Iterator[list[Frame]]:
    """Yields the stacks of a report, each with its innermost frame first."""
    stack: list[Frame] = []
    step = 1
    for number, line in enumerate([*report, ""]):
        step = -1 if "most recent call last" in line else step
        if not line.strip():
            if stack:
                yield stack[::step]
            stack = []
        elif frame := frame_at(report, number):
            # The frames above a call of `panic` belong to the code that recovered from it.
            stack = [] if frame.function in ("panic", "runtime.gopanic") else [*stack, frame]
