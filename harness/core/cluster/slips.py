"""Notices that a client's own code has stumbled over an answer, as `int(None)` does over a missing value.

Such a read would count as failed, and the wrong answer would reach no checker.
"""

import dis
import json
import sys
from pathlib import Path

from sunder.harness.core.spec.client import Client, describe
from sunder.history.op import UNREADABLE

SLIPS = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError)
"""What Python raises if code gets data that it does not expect."""

WITHOUT_DATA = ("open", "close", "leader", "write", "delete", "add", "enqueue", "release")
"""The answers of these methods hold no data. Checkers allow both outcomes of such an operation, so nothing is hidden."""

OF_NO_ANSWER = (
    ": ''",
    ": b''",
    "index out of range",
    "not enough values to unpack",
    "closed file",
    "end of data",
)
"""Parsers say this if a connection has ended before the answer."""


class Slip(Exception):
    """Carries the description of a slip out of the client's process."""


def describe_slip(problem: BaseException, client: type[Client], method: str) -> str:
    """Returns the error for the history, or "" if the exception is no slip. It is none if a driver or a `raise` made it."""
    if isinstance(problem, Slip):
        return str(problem)
    if not isinstance(problem, SLIPS) or method in WITHOUT_DATA or _is_cut_off(problem):
        return ""
    if isinstance(problem, UnicodeDecodeError):  # wherever it is raised, the bytes came from the database
        return f"{describe(problem)}; {UNREADABLE}"
    last, step = None, problem.__traceback__
    while step is not None and step.tb_frame.f_globals.get("__package__") != "json":
        last, step = step, step.tb_next
    bases = (each for each in client.__mro__ if each is not Client)
    files = {getattr(sys.modules.get(each.__module__), "__file__", None) for each in bases}
    if last is None or (code := last.tb_frame.f_code).co_filename not in files:
        return ""
    if dis.opname[code.co_code[last.tb_lasti]] == "RAISE_VARARGS":
        return ""
    return f"{describe(problem)} ({Path(code.co_filename).name}, line {last.tb_lineno}); {UNREADABLE}"


def _is_cut_off(problem: Exception) -> bool:
    if isinstance(problem, json.JSONDecodeError):
        return problem.pos >= len(problem.doc) or problem.msg.startswith("Unterminated")
    return any(words in str(problem) for words in OF_NO_ANSWER)
