"""Compares the answers of a case with those of a reference, and groups the differences into kinds.

Two implementations differ in nearly all cases, but in few ways. A kind names a method, a field, and how it differs.
"""

from collections.abc import Iterator
from typing import Any, cast

from sunder.harness.plugins.api.cases import Case, SerialRun, name_error
from sunder.harness.plugins.api.varying_fields import MISSING, Leaf, Raised, Variation, name_field

OBLIGATION = "difference"


def list_differences(case: Case, own: SerialRun, variation: Variation) -> Iterator[tuple[str, Leaf]]:
    """Yields each difference from the reference with its kind. Leaves out those that an earlier one may have caused."""
    leaves = variation.compare(case, own.answers, case.reference[0].answers, to_accuse=True)
    for call in dict.fromkeys(leaf.call for leaf in leaves):
        if case.calls[call].seeks and own.answers[call].is_sent != case.reference[0].answers[call].is_sent:
            return  # an earlier answer differed, so only one database got this call
        of_call = [leaf for leaf in leaves if leaf.call == call]
        errors = [leaf for leaf in of_call if _is_error(leaf)]
        yield from ((_name_kind(leaf), leaf) for leaf in errors[:1] or of_call)
        if errors and call not in case.in_reads:  # from here on, the two databases may have different data
            return


def _is_error(leaf: Leaf) -> bool:
    has_raised = isinstance(leaf.first, Raised) or isinstance(leaf.second, Raised)
    return has_raised or leaf.field[1].lower() == ".error" or any(map(_has_error, (leaf.first, leaf.second)))


def _has_error(value: Any) -> bool:
    return isinstance(value, dict) and "error" in value


def _name_kind(leaf: Leaf) -> str:
    """
    >>> _name_kind(Leaf(0, ("get", ".count"), MISSING, 1)), _name_kind(Leaf(0, ("put", ""), Raised("Busy: 7 ms"), 1))
    ('get.count is missing', 'put fails: Busy N ms')
    """
    own, other, name = leaf.first, leaf.second, name_field(leaf.field)
    if _is_error(leaf):
        is_field = leaf.field[1].lower() == ".error"
        mine, theirs = (_read_error(each, is_field=is_field) for each in (own, other))
        return f"{leaf.field[0]} fails: {mine}" if mine else f"{leaf.field[0]} no longer fails: {theirs}"
    if own is MISSING or other is MISSING:
        return f"{name} is {'missing' if own is MISSING else 'new'}"
    if isinstance(own, list) and isinstance(other, list):
        is_longer = len(cast("list[Any]", own)) > len(cast("list[Any]", other))
        return f"{name} has {'more' if is_longer else 'fewer'} items"
    return f"{name} has another value"


def _read_error(value: Any, *, is_field: bool) -> str:
    """Returns the words of an error without its numbers, keys and punctuation. Returns "" if the value is no error."""
    error = value.error if isinstance(value, Raised) else value["error"] if _has_error(value) else MISSING
    error = value if is_field else error
    return "" if error is MISSING else name_error(error)
