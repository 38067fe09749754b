"""Finds committed writes that are missing at the end, although no later write replaced them.

Only the final reads count, which clients make after all faults have ended. Earlier reads prove nothing, because
serializability allows a read to return an older state.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, cast

from sunder.checkers.transactions.dependencies import FIRST, SECOND, Finding, Graph
from sunder.checkers.transactions.transaction import Transaction, value_or_nothing

LOST_COMMIT = "lost-commit"


def final_reads(found: list[Transaction]) -> dict[Any, tuple[int, Any]]:
    """Maps each key to the latest of its final reads: the transaction, and the content that it found."""
    return {
        step.key: (t, step.value)
        for t, each in enumerate(found)
        if each.final and each.status == "ok"
        for step in each.steps
        if step.f == "r"
    }


def _values(value: Any) -> tuple[Any, ...]:
    """Returns the elements of a list, or the value of a register."""
    return cast("tuple[Any, ...]", value) if isinstance(value, tuple) else (value,)


def _route(graph: Graph, source: int, target: int) -> tuple[int, ...]:
    """Returns a path of dependencies from `source` to `target`, or () if there is none. If both transactions wrote the
    same key, the path proves that `target` came later.

    An `rw` edge only proves that a transaction did not see a write. At some levels, the transaction may still have
    committed after this write. So at most one step of the path may depend on `rw` edges alone.
    """
    paths: list[tuple[tuple[int, ...], bool]] = [((source,), False)]
    seen = {(source, False)}
    for path, missed in paths:
        for t, why in graph.edges.get(path[-1], {}).items():
            misses = all(each.kind == "rw" for each in why)
            state = t, missed or misses
            if (missed and misses) or state in seen:
                continue
            if t == target:
                return (*path, t)
            seen.add(state)
            paths.append(((*path, t), state[1]))
    return ()


def find_lost_commits(
    found: list[Transaction], graph: Graph, *, overwrites: bool = False, dirty_reads: bool = False
) -> Iterator[Finding]:
    """Finds lost commits. `graph` says how the transactions depend on each other.

    With `overwrites`, a transaction may replace a write that it has not seen, as at levels that allow lost updates. Then
    a commit is lost only if all that is left of its key was written before it began. With `dirty_reads`, a read does not
    prove that the writer has committed.
    """
    finals = final_reads(found)
    if not finals:
        return
    writers = _index_writers(found)
    committed = _date_commits(found, writers, dirty_reads=dirty_reads)
    for t, each in enumerate(found):
        last = {step.key: step for step in each.steps if step.f == "w"}
        for step in each.steps:
            if step.f == "r" or step.key not in finals or last.get(step.key, step) is not step:
                continue
            reader, value = finals[step.key]
            if committed.get(each.index, found[reader].invoked) >= found[reader].invoked:
                continue
            by: Sequence[int] = ()
            if step.f == "append":
                gone = step.value not in _values(value)
                if gone and overwrites:
                    others = (w for element in _values(value) for w in writers.get((step.key, element), ()))
                    gone = all(found[w].completed < each.invoked for w in others)
            else:
                # If the read found nil, the register may be empty, or a transaction may have written nil.
                by = writers.get((step.key, value), ())
                gone = (value is None or len(by) > 0) and all(found[w].completed < each.invoked for w in by)
                # If the write that the final read found began after this commit, that write is newer, so nothing was
                # lost. Otherwise, dependencies may prove that the write is older than the commit.
                if (
                    not (gone or overwrites)
                    and len(by) == 1
                    and t not in by
                    and committed[each.index] >= found[by[0]].invoked
                ):
                    by = _route(graph, by[0], t)[:-1]
                    gone = len(by) > 0
            if gone:
                if step.f == "append":
                    wrote, left = "appended", f"{step.value} is missing in the final read {SECOND}"
                else:
                    wrote, left = "wrote", f"the final read {SECOND} found {value_or_nothing(value)}"
                message = f"{FIRST} {wrote} {step.value} to {step.key} and committed, but {left}"
                yield Finding(LOST_COMMIT, step.key, (t, reader, *by), message)


def _index_writers(found: list[Transaction]) -> dict[tuple[Any, Any], list[int]]:
    """Returns the transactions that wrote each (key, value)."""
    writers = defaultdict[tuple[Any, Any], list[int]](list)
    for t, each in enumerate(found):
        for step in each.steps:
            if step.f != "r":
                writers[step.key, step.value].append(t)
    return writers


def _date_commits(
    found: list[Transaction], writers: dict[tuple[Any, Any], list[int]], *, dirty_reads: bool
) -> dict[int, int]:
    """Returns the event by which each transaction had certainly committed."""
    committed = {t.index: t.completed for t in found if t.status == "ok"}
    for each in () if dirty_reads else found:
        for step in each.steps if each.status == "ok" else ():
            for value in _values(step.value):
                # A transaction without an answer has committed if another one read what it wrote.
                by = writers.get((step.key, value), ()) if step.f == "r" and value is not None else ()
                if len(by) == 1 and found[by[0]].status == "info":
                    index = found[by[0]].index
                    committed[index] = min(each.completed, committed.get(index, each.completed))
    return committed
