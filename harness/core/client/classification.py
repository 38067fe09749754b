"""Describes and classifies the exceptions of a client, in the process where they arise."""

import dis
import json
import sys
from pathlib import Path

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.client import Client, describe
from sunder.history.errors import (
    DATABASE_CLASSES,
    DEFECTS,
    HARNESS_CLASSES,
    UNREADABLE,
    ClassifiedError,
    ErrorClass,
    classify_exception,
    classify_text,
)

DATA_ERRORS = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError)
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
"""Parts of the messages that parsers raise if a connection has closed before the whole answer arrived."""


class Misclassified(UsageError):
    """A client's code for the classes of its errors is wrong."""


def classify(problem: Exception, error: str, client: Client) -> ErrorClass:
    """Returns the class of an exception that the history records with the text `error`. Raises Misclassified.

    The client decides, with two limits: it cannot override a class that sunder has observed itself, and it cannot hide
    a defect. For example, a driver's exception for "unavailable" may well report a corruption.
    """
    declared, default = _ask_client(problem, client), classify_text(error)
    for error_class in (declared, default):
        if error_class in HARNESS_CLASSES or error_class in DEFECTS:
            return error_class
    return declared or (classify_exception(problem) if default == "other" else default)


def _ask_client(problem: Exception, client: Client) -> ErrorClass | None:
    if isinstance(problem, ClassifiedError) and problem.error_class is not None:
        declared, allowed = problem.error_class, (*DATABASE_CLASSES, *HARNESS_CLASSES)
    else:
        try:
            declared, allowed = client.classify(problem), (*DATABASE_CLASSES, None)
        except Exception as mistake:
            raise Misclassified(
                f"`classify` raised {describe(mistake)} for {describe(problem)}: return None for errors that it does not know"
            ) from None
    if declared not in allowed:
        raise Misclassified(
            f"the client gave {describe(problem)} the unknown class {declared!r}: use {', '.join(DATABASE_CLASSES)}"
        )
    return declared


def describe_unreadable(problem: BaseException, client: type[Client], method: str) -> str:
    """Returns the error for the history if the client's own code could not read an answer, and otherwise "".

    For example, `int(None)` fails for a missing value. The read would then count as failed, and no checker would see
    the wrong answer. Exceptions from a driver, or from an explicit `raise`, do not count.
    """
    if not isinstance(problem, DATA_ERRORS) or method in WITHOUT_DATA or _is_cut_off(problem):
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
