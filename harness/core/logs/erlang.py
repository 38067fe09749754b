"""Reads the reports that Erlang and Elixir print when one of their processes dies.

Healthy programs let a process die when its peer is gone. So a death is an alarm only if its reason is an error of the
code, such as `function_clause`, and the value that caused this error says nothing about a lost peer.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

HEADING = re.compile(
    r"\*\* Reason for termination =+|(?:^\s*|, )exception (?:error|exit|throw): "
    r"|Error in process <[\d.]+>.* with exit value:|\bProcess .* neighbours (?:crashed|exited) with reason: "
    r"|\b(?:GenServer |Task #PID<|:gen_statem ).* terminating$|\bProcess .*#PID<.* raised an exception$"
)
"""Matches what stands before the reason."""

SIGN = "exit value|with reason"
"""Matches the headings that have no other word of an alarm."""

_BUG = re.compile(
    r"[{\s]*(?:error[:,]\{?)?(?:(?:function|case|if|try|else)_clause|undef|system_limit|nocatch|assert\w*"
    r"|bad(?:arg|arith|arity|fun|key|map|match|record|_generator|_return\w*)|'(?:function not exported|module could not)"
    r"|no (?:function|case|try) clause|no match of|no true branch|(?:call to )?undefined function"
    r"|bad (?:argument|function|key|map|generator)|an error occurred when evaluating"
    r"|\((?:\w+Clause|Match|Argument|Arithmetic|Key|Bad\w+|UndefinedFunction|Runtime)Error)\b"
)
_LOST_PEER = re.compile(
    r"\{\s*:?(?:error|badrpc|'EXIT'|aborted|erpc)\s*,[\s{:]*"
    r"(?:timeout|etimedout|closed|shutdown|normal|killed|enotconn|epipe|node_not_running)\b"
    r"|\b(?:nodedown|noproc|noconnection|econn\w+|e(?:host|net)unreach)\b|(?:badmatch,|case_clause,|value |matching )\{?timeout\b"
)
_LOST_TABLE = re.compile(r"cause => id\b|does not refer to an existing ETS table")
"""Matches the use of a table whose owner has not started yet, or has stopped."""
_STACK = re.compile(r", ?\[\{[\w'.]+, ?[^,{}]+, ?[\[\d]| in function | in call from | \S+\.exs?:\d+: ")
_END = re.compile(r"\s*$|\s*(?:ancestors:|Last message|=\w+ REPORT|\*\* (?:Client|Time-outs))")
_TERM_FRAME = re.compile(
    r"\{([\w'.]+),([\w'/-]+),(?:\d+|\[.{0,2000}?]),\[(?:\{file,\"([^\"]+)\"},\{line,(\d+)}|]}|\{error_info)"
)
_TEXT_FRAME = re.compile(r"([\w'.]+):([\w'/-]+?)(?:/\d+|\(.{0,2000}?\)) \(([^\s,()]+), line (\d+)\)")
_OF_OTP = re.compile(r"gen(?:_\w+)?|proc_lib|erlang|lists|maps|ets|dict|supervisor")


class Death(NamedTuple):
    reason: str
    is_bug: bool
    size: int
    """The number of lines from the heading to the end of the stack trace."""


def read_death(lines: Sequence[str]) -> Death:
    """Reads the report whose heading is in the first line.

    >>> read_death(["** Reason for termination ==", "** {badarith,[{shelf,add,2,[]}]}", "ready"])
    Death(reason='badarith', is_bug=True, size=2)
    """
    size = 1
    for line in lines[1:]:
        goes_on = line[:1].isspace() or line.startswith(("**", "{"))
        if not goes_on or _END.match(line) or HEADING.search(line):
            break
        size += 1
    parts = [HEADING.split(lines[0], maxsplit=1)[1], *lines[1:size]]
    text = " ".join(part.strip().removeprefix("** ") for part in parts).strip()
    reason = _STACK.split(text, maxsplit=1)[0].partition(" Callback m")[0].lstrip("{")
    is_excused = _LOST_PEER.search(reason) or _LOST_TABLE.search(text)
    return Death(reason, bool(_BUG.match(reason)) and not is_excused, size)


def list_frames(report: Sequence[str]) -> list[tuple[str, str, str]]:
    """Returns the function, the file and the line of each frame of the database's own code. A frame may fill many lines."""
    words = " ".join(report).split()
    found = _TERM_FRAME.findall("".join(words)) or _TEXT_FRAME.findall(" ".join(words))
    return [
        (f"{module}:{re.sub(r'/[0-9]+', '', function)}", file, line)
        for module, function, file, line in found
        if not _OF_OTP.fullmatch(module)
    ]
