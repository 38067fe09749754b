"""Tests another commit of the built-in databases: takes only its folder `store/`, and runs that under today's harness.

Such a store may not fit. It may lack a name, an option or a field that the harness uses, or break an invariant that did
not exist yet. A run then ends with an error, or with a failure that today's store does not have. Neither says anything
about the commit. If it counted as "the bug is gone", the search would blame the commit that has changed the interface.
"""

from collections.abc import Collection, Generator, Iterable
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import Outcome
from sunder.harness.common import own_code, scratch
from sunder.harness.common.build_command import BuildFailed
from sunder.harness.judging.failure import Failure
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce.attempts import Attempt
from sunder.harness.reproduce.executor import NoAnswer

FOLDER = "store"

MISFIT = "this commit cannot be tested, because its store may not fit today's harness"


@contextmanager
def copy_store(checkout: Path) -> Generator[dict[str, str]]:
    """Yields the variables with which a process imports the store of a checkout. Raises BuildFailed if it has none."""
    if not (checkout / FOLDER / "__init__.py").is_file():
        raise BuildFailed(f"this commit cannot be tested, because it has no folder {FOLDER}/")
    with scratch.folder(FOLDER) as copy:
        own_code.copy_folder(checkout / FOLDER, copy / FOLDER)
        yield {apply.VARIABLE: str(copy)}


def explain_error(attempt: Attempt) -> Attempt:
    """Adds to the message of an attempt with an error that its store may not fit."""
    return replace(attempt, message=f"{MISFIT}: {attempt.message}") if attempt.outcome == "error" else attempt


def review_attempt(attempt: Attempt, known: Collection[str]) -> Attempt:
    """Turns an attempt into an error if it fails differently, and with a symptom that is not `known` of today's store."""
    if attempt.outcome == "failed differently" and (failure := _find_unknown(attempt.failures, known)):
        return explain_error(Attempt(attempt.id, "error", attempt.quote(failure)))
    return attempt


def explain_misfit(answer: Outcome | NoAnswer, known: Collection[str]) -> str:
    """Says why a job suggests that its store does not fit, or returns "". `known` has the symptoms of today's store."""
    if isinstance(answer, NoAnswer):
        is_misfit = answer.cause == "crashed"
    elif answer.verdict is Valid.INVALID:
        is_misfit = _find_unknown(dict(answer.failures), known) is not None
    else:
        is_misfit = answer.verdict is Valid.HARNESS_ERROR
    return f"{MISFIT}: {answer.message}" if is_misfit else ""


def _find_unknown(failures: Iterable[Failure], known: Collection[str]) -> Failure | None:
    return next((each for each in failures if each.symptom not in known), None)
