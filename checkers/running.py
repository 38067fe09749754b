"""Runs checkers on a history. A checker that crashes or runs out of time does not stop the others."""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import Any

import msgspec

from sunder.checkers.health.restore import timelines
from sunder.checkers.registry import CHECKERS, explain_malformed
from sunder.checkers.verdict import OverBudget, Valid, Verdict, conclude, label
from sunder.history import shape
from sunder.history.compiled import unwrapped_signals
from sunder.history.history import History, Malformed, TooLarge, Undecidable, get_guarantee_options
from sunder.history.stored import Shortened

UNANSWERED = "no operation of a client succeeded, so nothing was tested"


Around = Callable[[str], AbstractContextManager[Any]]
"""A function that takes a checker's name, and returns a context manager in which the checker runs. If the context
manager raises `OverBudget`, the verdict is unknown."""


def check_all(
    history: History,
    names: Iterable[str] | None = None,
    *,
    around: Around = nullcontext,
    witnesses: bool = True,
) -> list[Verdict]:
    """Returns the verdict of each named checker, in order. If `names` is None, all checkers run.

    If a checker crashes, its verdict is `harness-error`.
    If it needs too much memory or time, its verdict is `unknown`. If `witnesses` is true, unnecessary
    operations are removed from the witnesses (checkers/witness/minimal_witness.py). Raises Malformed if the history is damaged.
    """
    wanted = list(dict.fromkeys(CHECKERS if names is None else names))
    of_data = [name for name in wanted if CHECKERS[name].subject != "run"]
    with suppress(TooLarge, MemoryError):  # each checker reports this problem itself
        if not history.large:
            # Read all operations here, so that a damaged history raises Malformed before any checker runs.
            _ = history.operations
        has_model = get_guarantee_options(history, "linearizability").get("model")
        modelled = {"linearizability"} if has_model else set[str]()
        # Users' checkers may accept any values.
        typed = {name for name in of_data if CHECKERS[name].guarantee is not None}
        shape.check_shape(history, any_values=typed <= modelled)
    found: dict[str, Verdict] = {}
    *earlier, latest = timelines(history)
    for timeline in earlier:
        each = _verdicts(timeline, of_data, around, witnesses=witnesses)
        found |= {name: verdict for name, verdict in each.items() if verdict.valid is Valid.INVALID}
    if latest is not history:
        left = [name for name in of_data if name not in found]
        found |= _verdicts(latest, left, around, witnesses=witnesses)
    left = [name for name in wanted if name not in found]
    found |= _verdicts(history, left, around, witnesses=witnesses)
    return [found[name] for name in wanted]


def _verdicts(history: History, wanted: list[str], around: Around, *, witnesses: bool) -> dict[str, Verdict]:
    # Judge declared guarantees first, in case the time runs out.
    first = sorted(wanted, key=lambda name: name not in history.header.guarantees)
    found = {name: run_checker(name, history, around) for name in first}
    verdicts = [found[name] for name in wanted]
    if not any(verdict.judged and verdict.anomalies for verdict in verdicts):
        return found
    from sunder.checkers.witness import damage  # noqa: PLC0415  valid histories do not need it

    if witnesses:
        verdicts = _with_witnesses(history, verdicts, around)
    return {name: damage.name_losses(each) for name, each in zip(wanted, verdicts, strict=True)}


def _with_witnesses(history: History, verdicts: list[Verdict], around: Around) -> list[Verdict]:
    from sunder.checkers.witness import damage  # noqa: PLC0415  valid histories do not need it
    from sunder.checkers.witness.minimal_witness import minimise_witnesses  # noqa: PLC0415  valid histories do not need it
    from sunder.checkers.witness.readings import weigh_readings  # noqa: PLC0415  valid histories do not need it
    from sunder.checkers.witness.subhistory import Source  # noqa: PLC0415  valid histories do not need it

    def judge(verdict: Verdict) -> Callable[[History], Verdict] | None:
        """Returns a function that reruns the verdict's checker, or None if `damage.py` cannot examine this verdict."""
        found = CHECKERS[verdict.checker].first_anomaly and verdict.fails and verdict.anomalies
        return partial(_judge_part, verdict.checker) if found and damage.applies(history) else None

    with suppress(TooLarge, MemoryError, OverBudget), around("witnesses"):
        ordered = [
            damage.with_first_anomaly(history, v, again, CHECKERS[v.checker]) if (again := judge(v)) else v
            for v in verdicts
        ]
        checkers, source = [CHECKERS[each.checker]() for each in verdicts], Source(history)
        minimal = minimise_witnesses(history, ordered, checkers)
        minimal = [weigh_readings(source, *each) for each in zip(minimal, checkers, strict=True)]
        verdicts = [damage.explain_damage(history, v, again) if (again := judge(v)) else v for v in minimal]
    return verdicts


def _judge_part(name: str, history: History) -> Verdict:
    """Judges a changed copy of a history. Raises OverBudget if the time is over, so that no further copy is judged."""
    try:
        return CHECKERS[name]().check(history)
    except OverBudget, TooLarge, MemoryError:
        raise
    except Exception as problem:  # the anomaly is proven, even if its explanation fails
        return conclude(history, name, undecided=repr(problem))


def run_checker(name: str, history: History, around: Around = nullcontext) -> Verdict:
    """Returns the verdict of one checker. The verdict is 'unknown' if the checker cannot judge the history."""
    for read in (name, *CHECKERS[name].also_reads):
        if (declared := history.header.guarantees.get(read)) and (
            malformed := explain_malformed(read, declared)
        ):
            return conclude(history, name, undecided=malformed)
    try:
        with around(name), unwrapped_signals():
            found = CHECKERS[name]().check(history)
            if found.valid is Valid.VALID and not history.answered:
                return msgspec.structs.replace(found, valid=Valid.UNKNOWN, reason=UNANSWERED)
            # A user's checker need not call `conclude`.
            return msgspec.structs.replace(found, anomalies=tuple(label(CHECKERS[name], found.anomalies)))
    except (TooLarge, MemoryError) as problem:
        why = str(problem) or "the checker needs more memory than allowed"
        return conclude(history, name, undecided=f"{why} (raise --memory)")
    except Undecidable as problem:
        return conclude(history, name, undecided=str(problem))
    except Shortened:
        raise  # the file is damaged, so no checker can judge it
    except Malformed as problem:
        return conclude(history, name, undecided=f"the history is malformed: {problem}")
    except Exception as problem:
        # A crash is a bug in sunder, so it fails the run even if the history declares no guarantee.
        import traceback  # noqa: PLC0415  rarely needed

        what = "".join(traceback.format_exception_only(problem)).strip().splitlines()[-1]
        frame, line = list(traceback.walk_tb(problem.__traceback__))[-1]
        where = f"{frame.f_globals.get('__name__', '?')}:{line} in {frame.f_code.co_name}"
        return Verdict(
            checker=name,
            valid=Valid.HARNESS_ERROR,
            judged=True,
            reason=f"the checker crashed: {what}",
            evidence={"error": what, "at": where},
        )
