"""Reads histories from files and from memory, and judges them with the right checkers.

`sunder.check` and all commands that judge saved histories use this module.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec import UNSET

from sunder.checkers import isolation_levels as levels
from sunder.checkers import models
from sunder.checkers.guarantees import CONSISTENCY_LEVELS
from sunder.checkers.obligations import Decision, decide
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.registry import find_checker
from sunder.checkers.running import Around
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.judging import run_files, verdicts
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.result import Result, build_result
from sunder.harness.judging.sources import head_of, history_file
from sunder.history import journal, plural
from sunder.history.formats import catalog, edn
from sunder.history.formats.catalog import GUESS
from sunder.history.formats.data_types import DATA_TYPES
from sunder.history.formats.meaning import FormatOptions, Reading, doubt_guess
from sunder.history.formats.notations import IGNORE
from sunder.history.history import History, Malformed, get_guarantee_options
from sunder.history.limits import printable, short
from sunder.history.op import Header
from sunder.history.stored import Stored, with_rare_gc
from sunder.history.stream import find_windowed_header
from sunder.timeline.foreign_faults import list_foreign_faults

SUNDER = "sunder"
"""The name of sunder's own format."""

NIL_READS = {"empty": "nothing", "failed": "anything"}
"""Maps the choices of `--nil-reads` to what the register may have held."""


def parse_options(
    format: str | None = None,
    model: str | None = None,
    initial: str | None = None,
    isolation: str | None = None,
    nil_reads: str | None = None,
    operations: str | Mapping[str, str] | None = None,
    *,
    value_field: str | None = None,
) -> FormatOptions:
    """Reads the options of the command line. Raises UsageError for an unknown format, model or isolation level."""
    if format is not None and format not in (formats := (SUNDER, *catalog.formats_by_name())):
        raise refuse_unknown("format", format, formats)
    if model is not None and model not in DATA_TYPES:
        raise refuse_unknown("model", model, DATA_TYPES)
    known = dict.fromkeys([*levels.LEVELS, *CONSISTENCY_LEVELS])
    if isolation is not None and isolation not in known:
        raise refuse_unknown("isolation level", isolation, known)
    if nil_reads is not None and nil_reads not in NIL_READS:
        raise UsageError(f"--nil-reads takes {' or '.join(NIL_READS)}, not {nil_reads!r}")
    return FormatOptions(
        nil_reads=NIL_READS.get(nil_reads or "", ""),
        meanings=_parse_meanings(operations or {}, model),
        value_field=(value_field or "").removeprefix(":"),
        isolation=isolation or "",
        format=format or "",
        model=model or "",
        initial=UNSET if initial is None else _edn_value(initial),
    )


def _parse_meanings(operations: str | Mapping[str, str], model: str | None) -> dict[str, str]:
    """Reads text such as `read-all=read,init=ignore`. Raises UsageError if a meaning is unknown."""
    if isinstance(operations, str):
        pairs = [part.rpartition("=")[::2] for part in operations.split(",")]
    else:
        pairs = list(operations.items())
    meanings = {name.strip().removeprefix(":"): meaning.strip().removeprefix(":") for name, meaning in pairs}
    if "" in (*meanings, *meanings.values()):
        raise UsageError(f"--operations takes pairs such as read-all=read,init={IGNORE}, not {operations!r}")
    if model and not DATA_TYPES[model].operations:
        return meanings  # only the user's model knows its operations
    known = dict.fromkeys([IGNORE, *(f for each in DATA_TYPES.values() for f in each.operations)])
    for meaning in meanings.values():
        if meaning not in known:
            raise refuse_unknown("operation", meaning, known)
    return meanings


def _edn_value(text: str) -> Any:
    """Returns a value from its text in EDN (the data format of Jepsen), such as nil, 0 or "text"."""
    try:
        found = list(edn.forms(text))
    except Malformed:
        found = []
    if len(found) != 1:
        raise UsageError(f'--initial takes one value, such as nil, 0 or "text", not {text!r}')
    return str(found[0]) if isinstance(found[0], edn.Symbol) else found[0]


def read_history(
    file: Path,
    options: FormatOptions = GUESS,
    *,
    partial: bool = False,
    progress: Callable[[float], None] = lambda share: None,
) -> Reading:
    """Reads the history in a file. `progress` receives the share of the file that was read.

    Raises UsageError if this fails. With `partial`, the end of the file may be missing.
    """
    if not _is_foreign(file, options):
        history = read_journal(file, progress)
        _refuse_truncated(file, history, partial=partial)
        return recorded_by_sunder(history, options)
    try:
        found = catalog.load_history(file, options, partial=partial)
    except Malformed as problem:
        raise UsageError(f"{file}: {problem}") from None
    return _at_level(found, options.isolation)


def read_journal(file: Path, progress: Callable[[float], None] = lambda share: None) -> History:
    """Reads a history file written by sunder. Raises UsageError if it is another kind of file."""
    try:
        return journal.read_journal(file, progress)
    except Malformed as problem:
        raise UsageError(str(problem)) from None


def _is_foreign(file: Path, options: FormatOptions) -> bool:
    """Returns whether to read the file as a history of another tool. This is also true for files in an unknown format."""
    if options.format:
        return options.format != SUNDER
    if file == run_files.find_history(file.parent) and (file.parent / run_files.SETTINGS).is_file():
        return False
    head = head_of(file)
    return bool(head) and not catalog.is_ours(head)


def _refuse_truncated(file: Path, history: History, *, partial: bool) -> None:
    if history.torn and not (partial or _was_killed(file)):
        raise UsageError(f"{file} is truncated: {history.torn}; add --partial to judge the complete lines")


def _was_killed(file: Path) -> bool:
    """Returns whether the run was killed while it wrote this history.

    If so, an incomplete last line is normal. Otherwise, it means that the file is damaged.
    """
    return (file.parent / run_files.SETTINGS).is_file() and not (file.parent / run_files.RESULTS).is_file()


def recorded_by_sunder(history: History, options: FormatOptions = GUESS) -> Reading:
    """Applies the options to a history that sunder wrote, and chooses its checkers.

    Raises UsageError if an option contradicts what the history says about itself.
    """
    if options.initial is not UNSET:
        raise UsageError(
            "sunder wrote this history and knows its initial values: leave out the option `initial`"
        )
    if options.nil_reads:
        raise UsageError("sunder wrote this history and knows which reads failed: leave out --nil-reads")
    if options.meanings:
        raise UsageError("sunder wrote this history and knows its operations: leave out --operations")
    if options.value_field:
        raise UsageError("sunder wrote this history and knows its values: leave out --value-field")
    names: list[str] = []
    if options.model:
        if options.model not in models.MODELS:
            raise UsageError(
                "sunder wrote this history and knows its model: leave out --model, or name a model of your own"
            )
        names = [Linearizability.name]
        history = _with_guarantees(
            history, {**history.header.guarantees, Linearizability.name: {"model": options.model}}
        )
    found = Reading(history=history, format=SUNDER, model="", judged_by=tuple(names), message="")
    return _at_level(found, options.isolation)


def read_operations(operations: Any, options: FormatOptions) -> Reading:
    """Reads a list of mappings or a data frame, with the same fields as Jepsen's events.

    Raises UsageError if this fails.
    """
    if hasattr(operations, "to_dicts"):
        operations = operations.to_dicts()  # polars
    elif hasattr(operations, "to_dict"):
        operations = operations.to_dict("records")  # pandas
    try:
        events = [msgspec.to_builtins(row, enc_hook=_plain) for row in cast("Iterable[Any]", operations)]
        found = catalog.parse_history(
            msgspec.json.encode(events), msgspec.structs.replace(options, format="jepsen-json")
        )
    except (Malformed, TypeError) as problem:
        raise UsageError(f"the operations cannot be judged: {problem}") from None
    return _at_level(found, options.isolation)


def _plain(value: Any) -> Any:
    """Converts a numpy number to a Python number."""
    if hasattr(value, "item"):
        return value.item()
    raise TypeError(f"{value!r} is not a JSON value: use numbers, strings, lists and None")


def _at_level(found: Reading, level: str) -> Reading:
    """Returns a history that will be judged at this isolation level. Without a level, nothing changes.

    Raises UsageError if there are no transactions, or if the history lacks data that this level needs.
    """
    if not level:
        return found
    guarantees = found.history.header.guarantees
    if "transactions" not in guarantees:
        return _at_consistency(found, level)
    if level == "linearizable":
        level = levels.STRICTEST  # the same guarantee, for transactions
    if level not in levels.LEVELS:
        raise UsageError(
            f"{level} is not an isolation level for transactions: use one of {', '.join(levels.LEVELS)}"
        )
    guarantee = levels.read_guarantee(found.history)
    if not guarantee.timed and level in levels.NEED_TIMES:
        raise UsageError(
            f"the history does not say when transactions began and ended, so {level} cannot be judged: choose a weaker level"
        )
    parameters = msgspec.to_builtins(msgspec.structs.replace(guarantee, level=level), builtin_types=())
    history = _with_guarantees(found.history, {**guarantees, "transactions": parameters})
    if (ambiguity := found.ambiguity) and "transactions" in ambiguity.other.history.header.guarantees:
        ambiguity = msgspec.structs.replace(ambiguity, other=_at_level(ambiguity.other, level))
    return msgspec.structs.replace(found, history=history, ambiguity=ambiguity)


def _at_consistency(found: Reading, level: str) -> Reading:
    """Returns a history whose sets, counters and other objects will be judged at this consistency level."""
    guarantees = found.history.header.guarantees
    judged = [name for name in guarantees if guarantees[name] and find_checker(name).levels[1:]]
    if not judged and any(find_checker(name).levels == (level,) for name in guarantees):
        return found
    if not judged or level not in CONSISTENCY_LEVELS:
        raise UsageError(
            f"the history has no object that can be judged at the level {level}: leave out --isolation"
        )
    parameters = {
        name: {**get_guarantee_options(found.history, name), "consistency": level} for name in judged
    }
    history = _with_guarantees(found.history, {**guarantees, **parameters})
    if ambiguity := found.ambiguity:
        ambiguity = msgspec.structs.replace(ambiguity, other=_at_consistency(ambiguity.other, level))
    return msgspec.structs.replace(found, history=history, ambiguity=ambiguity)


def _with_guarantees(history: History, guarantees: dict[str, Any]) -> History:
    return verdicts.with_header(history, msgspec.structs.replace(history.header, guarantees=guarantees))


Show = Callable[[str], None]
"""A function that shows the progress to the user."""


@with_rare_gc()
def check_file(
    path: Path,
    checkers: Sequence[str] = (),
    options: FormatOptions = GUESS,
    *,
    waived: Sequence[str] = (),
    partial: bool = False,
    allowed: ResourceLimits | None = None,
    progress: Callable[[Path], AbstractContextManager[Show]] = lambda file: nullcontext(lambda text: None),
) -> Result:
    """Reads and judges the history in a file, a folder or an archive.

    Raises UsageError if there is no complete history, or if one of the checkers does not exist. Raises OverBudget or
    MemoryError if reading exceeds the limits in `allowed`.
    """
    verdicts.must_exist(checkers)
    verdicts.must_be_obligations(waived)
    allowed = allowed or ResourceLimits()
    file = history_file(path)
    if options.format in ("", SUNDER) and (header := find_windowed_header(file)) is not None:
        with progress(file) as show:
            if result := _check_windows(file, header, checkers, options, waived, partial, allowed, show):
                return result
    with progress(file) as show, allowed.step("read"):
        found = read_history(
            file, options, partial=partial, progress=lambda share: show(f"reading {file}: {share:.0%}")
        )
    if isinstance(found.history, Stored):
        found.history.allowed_bytes = allowed.memory_bytes
    with progress(file) as show:

        def around(name: str) -> AbstractContextManager[None]:
            show(f"judging {file}: {name}")
            return allowed.step(name)

        try:
            return check_history(found, checkers, around, waived)
        except Malformed as problem:
            raise UsageError(f"{file}: {problem}") from None


EVENT_SECONDS = 0.0005
"""Each event of a run in windows adds this to the time limit. That is many times what it needs."""


def _check_windows(
    file: Path,
    header: Header,
    checkers: Sequence[str],
    options: FormatOptions,
    waived: Sequence[str],
    partial: bool,
    allowed: ResourceLimits,
    show: Show,
) -> Result | None:
    """Judges a run in windows in bounded memory, with a time limit that grows. Returns None if a checker needs the whole history."""
    from sunder.harness.judging.windows import can_judge_windows, judge_windows

    with allowed.step("read"):
        found = recorded_by_sunder(History(header, ()), options)
    header = verdicts.prepare_header(found.history.header, checkers or found.judged_by, waived)
    if not all(map(can_judge_windows, header.checkers)):
        return None
    counted = 0

    def note(events: int) -> None:
        nonlocal counted
        show(f"judging {file}: {plural.count(events, 'event')}")
        allowed.extend((events - counted) * EVENT_SECONDS)
        counted = events

    try:
        with allowed.step("windows"):
            decision, history = judge_windows(file, header, progress=note)
    except Malformed as problem:
        raise UsageError(f"{file}: {problem}") from None
    _refuse_truncated(file, history, partial=partial)
    return build_result(decision, history, reading=msgspec.structs.replace(found, history=history))


def check_history(
    found: Reading, checkers: Sequence[str] = (), around: Around = nullcontext, waived: Sequence[str] = ()
) -> Result:
    """Judges a history, by default with the checkers that suit it.

    Some histories of other tools can be interpreted in two ways. If only one interpretation is invalid, the verdict is
    unknown, and names the option that selects one. The verdict is also unknown if the anomalies may come from a wrong
    guess about the history.
    """
    result = _check_readings(found, checkers, around, waived)
    if result.verdict is Valid.INVALID and found.is_guessed and (doubt := doubt_guess(found)):
        return build_result(_leave_open(result.checks, doubt), found.history, reading=found)
    return result


def _check_readings(found: Reading, checkers: Sequence[str], around: Around, waived: Sequence[str]) -> Result:
    result, ambiguity = _check(found, checkers, around, waived), found.ambiguity
    is_invalid = result.verdict is Valid.INVALID
    if ambiguity is None or (ambiguity.is_weaker and not is_invalid):
        return result
    other = check_history(
        msgspec.structs.replace(ambiguity.other, dropped=found.dropped), checkers, around, waived
    )
    if other.verdict is Valid.HARNESS_ERROR:
        return other
    if is_invalid != (other.verdict is Valid.INVALID):
        undecided = _leave_open(result.checks, ambiguity.question)
        return build_result(undecided, found.history, reading=found)
    if is_invalid and ambiguity.is_weaker:  # only these anomalies hold in both readings
        assert other.reading is not None
        return msgspec.structs.replace(
            other, reading=msgspec.structs.replace(other.reading, message=found.message)
        )
    return result


def _leave_open(checks: Iterable[Verdict], reason: str) -> Decision:
    """Replaces the verdicts of these checkers with unknown."""
    return decide((), [Verdict(checker=each.checker, valid=Valid.UNKNOWN, reason=reason) for each in checks])


def _check(found: Reading, checkers: Sequence[str], around: Around, waived: Sequence[str]) -> Result:
    history = found.history
    if found.format == SUNDER:
        checkers = checkers or found.judged_by
    else:  # for another tool's history, `found` names the checkers, and all of them count
        header = msgspec.structs.replace(
            history.header, obligations=found.judged_by, checkers=found.judged_by
        )
        history = verdicts.with_header(history, header)
    if found.format != SUNDER and not (checkers or found.judged_by):
        decision = msgspec.structs.replace(decide((), []), message=f"{Valid.UNKNOWN}: {found.message}")
    else:
        decision = verdicts.judge(history, checkers, waived=waived, around=around)
    if found.doubt and decision.verdict is Valid.VALID:
        decision = _leave_open(decision.checks, found.doubt)
    if found.dropped and decision.checks:
        first, *rest = decision.checks
        unsaid = sorted(each for each in found.dropped if each not in decision.message)
        said = short(printable("; ".join(filter(None, [first.not_judged, *unsaid]))))
        decision = msgspec.structs.replace(
            decision, checks=(msgspec.structs.replace(first, not_judged=said), *rest)
        )
    if found.format != SUNDER and (remark := _describe_unhealed_partition(decision, history)):
        decision = msgspec.structs.replace(decision, message=f"{decision.message.rstrip('.')}. {remark}")
    return build_result(decision, found.history, reading=found)


def _describe_unhealed_partition(decision: Decision, history: History) -> str:
    """Returns a remark if the verdict is about lost data, but a partition still stood at the read that missed it."""
    worst = next((each.anomalies[0] for each in decision.checks if each.fails and each.anomalies), None)
    if worst is None or not (worst.is_loss and worst.proof):
        return ""
    read = max(history.at(worst.proof), key=lambda op: op.index)
    for fault in list_foreign_faults(history):
        is_healed = fault.ended and fault.ended[-1].index < read.index
        if fault.family == "partition" and fault.begun[0].index < read.end and not is_healed:
            when = f"not healed before event {read.index}" if fault.ended else "never healed"
            return (
                f"The partition that began at event {fault.begun[0].index} was {when}, so the data may only have been "
                "out of reach: heal all faults before the final reads"
            )
    return ""
