"""All checkers by name, and `check_all`, which runs several of them on one history."""

from collections import UserDict
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from importlib import import_module
from typing import Any, cast

import msgspec

from sunder.checkers.guarantees import malformed_guarantee
from sunder.checkers.health.restore import timelines
from sunder.checkers.verdict import Checker, OverBudget, Undecidable, Valid, Verdict, conclude
from sunder.history import shape
from sunder.history.compiled import unwrapped_signals
from sunder.history.history import History, Malformed, TooLarge
from sunder.history.stored import Shortened

FOLDERS = {
    "registers": "lost_writes resurrection sessions causal sequential linearizability watch lock staleness",
    "dynamo": "siblings convergence durability invariants",
    "collections": "set_full cart counter queue partitioned_log unique_ids",
    "transactions": "bank write_skew",
    "api": "api",
    "health": "availability outages logs crashes properties formation digests preload resources faults restore commands",
}
"""The checkers in each folder."""

MODULES = {name: f"{folder}.{name}" for folder, names in FOLDERS.items() for name in names.split()}
MODULES["transactions"] = "transactions.isolation"


class Checkers(UserDict[str, type[Checker]]):
    """The checkers by name.

    For example, the checker `set_full` is the class `SetFull` in `checkers/collections/set_full.py`. Each checker is imported only
    when it is used, so that sunder starts quickly. Until then, its value here is the base class `Checker`.
    """

    def __getitem__(self, key: str) -> type[Checker]:
        if self.data[key] is Checker:
            module = import_module(f"sunder.checkers.{MODULES[key]}")
            self.data[key] = getattr(module, key.title().replace("_", ""))
        return self.data[key]


WHERE_GUARANTEED = (
    "causal",
    "sequential",
    "linearizability",
    "transactions",
    "bank",
    "queue",
    "partitioned_log",
    "watch",
    "lock",
    "write_skew",
    "unique_ids",
    "api",
    "commands",
    "invariants",
)
"""The expensive checkers. They run only on request, or if the history declares their guarantee."""

OF_EVERY_SYSTEM = (
    "availability",
    "outages",
    "logs",
    "crashes",
    "properties",
    "formation",
    "digests",
    "preload",
    "resources",
    "faults",
    "restore",
)
"""The checkers that apply to every system. All other checkers that run by default assume the rules of the built-in
store, for example that a put without a context overwrites nothing."""

GUARANTEES = {
    "lost_writes": "every acknowledged write is still there, or was replaced by a later one",
    "siblings": "a read returns several values only if they were written concurrently",
    "resurrection": "deleted and replaced values never come back",
    "convergence": "all replicas agree once the faults are over",
    "durability": "each acknowledged write is on as many nodes as its client asked for",
    "sessions": "a read is never older than data that was written or read before it",
    "causal": "every client sees causes before their effects",
    "sequential": "all clients see the same order of all operations",
    "linearizability": "each read returns the latest value, as if there were only one copy",
    "set_full": "every acknowledged element stays in the set",
    "cart": "items stay in the cart until they are removed, and then stay out",
    "counter": "every acknowledged increment is counted",
    "transactions": "concurrent transactions do not disturb each other",
    "bank": "transfers never change the total of all accounts",
    "queue": "every message is delivered exactly once",
    "partitioned_log": "the log keeps every record, once and in order",
    "watch": "a watch delivers every change, once and in order",
    "lock": "at most one client holds a lock",
    "write_skew": "only one of two conflicting transactions succeeds",
    "unique_ids": "no id is generated twice",
    "api": "concurrent calls answer as they would one after another",
    "commands": "every command of the test template exits with 0",
    "invariants": "the invariants inside the store hold at every step",
    "availability": "every key can be read once the faults are over",
    "outages": "clients are served again soon after each fault",
    "staleness": "clients read recent data",
    "logs": "no node logs a panic, a failed assertion or another alarm",
    "crashes": "no node exits unless sunder stops it, and every node comes back",
    "properties": "the properties that you have defined hold at every moment",
    "formation": "the nodes form one cluster before the first fault",
    "digests": "all members report the same digest of their data at the end",
    "preload": "the data that was there before the test survives it",
    "resources": "no node exceeds the limits for memory, disk space, open files and latency",
    "faults": "every requested fault has an effect, and ends when it is healed",
    "restore": "a restore brings back the data of the backup",
}
"""The guarantee that each checker tests, in words."""

CHECKERS = Checkers(dict.fromkeys(GUARANTEES, Checker))
"""All checkers by name, as in `sunder check --checkers NAME`."""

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
    with suppress(TooLarge, MemoryError):  # each checker reports this problem itself
        if not (history.large or history.read_by_kernels):
            # Read all operations here, so that a damaged history raises Malformed before any checker runs. If kernels
            # have read the history, this is unnecessary, because they accept only intact files.
            _ = history.operations
        parameters = history.header.guarantees.get("linearizability")
        has_model = isinstance(parameters, dict) and bool(cast("dict[str, Any]", parameters).get("model"))
        modelled = {"linearizability"} if has_model else set[str]()
        # Checkers of plugins may accept any values.
        built_in = GUARANTEES.keys() & wanted
        shape.check_shape(history, any_values=built_in <= {*OF_EVERY_SYSTEM, *modelled})
    found: dict[str, Verdict] = {}
    *earlier, latest = timelines(history)
    of_data = [name for name in wanted if name not in OF_EVERY_SYSTEM]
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
    if not (witnesses and any(verdict.judged and verdict.anomalies for verdict in verdicts)):
        return found
    from sunder.checkers.witness import damage  # noqa: PLC0415  valid histories do not need it
    from sunder.checkers.witness.minimal_witness import minimise_witnesses  # noqa: PLC0415  valid histories do not need it

    def judge(verdict: Verdict) -> Callable[[History], Verdict] | None:
        """Returns the checker of a verdict about data, if its first damage can be found."""
        name = verdict.checker
        of_clients = name in GUARANTEES and name not in (
            *OF_EVERY_SYSTEM,
            "convergence",
            "invariants",
            "api",
            "commands",
        )
        found = of_clients and verdict.fails and verdict.anomalies and damage.applies(history)
        return partial(_judge_part, name) if found else None

    with suppress(TooLarge, MemoryError, OverBudget), around("witnesses"):
        ordered = [
            damage.with_first_anomaly(history, v, again) if (again := judge(v)) else v for v in verdicts
        ]
        minimal = minimise_witnesses(history, ordered, [CHECKERS[name]() for name in wanted])
        verdicts = [
            damage.explain_damage(history, v, again, original) if (again := judge(v)) else v
            for v, original in zip(minimal, verdicts, strict=True)
        ]
    return dict(zip(wanted, verdicts, strict=True))


def _judge_part(name: str, history: History) -> Verdict:
    """Judges a changed copy of a history. Raises OverBudget if the time is over, so that no further copy is judged."""
    try:
        return CHECKERS[name]().check(history)
    except (OverBudget, TooLarge, MemoryError):
        raise
    except Exception as problem:  # the anomaly is proven, even if its explanation fails
        return conclude(history, name, undecided=repr(problem))


def run_checker(name: str, history: History, around: Around = nullcontext) -> Verdict:
    """Returns the verdict of one checker. The verdict is 'unknown' if the checker cannot judge the history."""
    malformed = malformed_guarantee(history, name)
    if malformed:
        return conclude(history, name, undecided=malformed)
    try:
        with around(name), unwrapped_signals():
            found = CHECKERS[name]().check(history)
            if found.valid is Valid.VALID and not history.answered:
                return msgspec.structs.replace(found, valid=Valid.UNKNOWN, reason=UNANSWERED)
            return found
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
