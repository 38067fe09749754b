"""Learns which fields of the answers vary between two runs of the same calls, and compares answers in spite of them.

Two serial runs of one order must give the same answers, except for what the database makes up: revisions, ids, times.
Each such field gets the strictest rule that all pairs of runs allow:

    rank       numbers are compared by their order within the case, as revisions are
    equality   only which of the values are equal counts, as for random ids
    sign       a positive number stands for any other, as for times to live
    masked     the field is not compared

Fields that hold the same values, such as the revision of a write and that of a later read, form a group, and are ranked
together. A group that never tells two calls apart says nothing about their order, and may change with a fault, as the
term of a leader does. So it is masked.

Masking can blind the check. So a difference in the shape of an answer, or in text that the client has sent, teaches
nothing. It makes the case `random`, which the checker reports. No rule excuses such a difference either.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Any, Literal, NamedTuple, cast

import msgspec

from sunder.harness.plugins.api.cases import Answer, Answers, Case, SerialRun

Rule = Literal["rank", "equality", "sign", "masked"]

Field = tuple[str, str]
"""A method, and a path in its answers in which all items of a list count as one, such as `kvs[].version`."""

Pair = tuple[Case, SerialRun, SerialRun]
"""Two serial runs of the same order."""


class Leaf(NamedTuple):
    """The values that two answers of one call have at the same place."""

    call: int
    field: Field
    first: Any
    second: Any


MISSING = msgspec.UNSET
"""The value at a place that an answer does not have."""


class Variation:
    """The rules that some pairs of serial runs teach."""

    def __init__(self, pairs: Sequence[Pair]) -> None:
        self.unordered: set[Field] = set()
        """The lists whose order varies."""
        self.rules: dict[Field, Rule] = {}
        self.random: dict[bytes, Leaf] = {}
        """The first unexplained difference of each case whose serial runs disagree, by the identity of the case."""
        self._groups: dict[Field, int] = {}
        spread = [pair for pair in pairs if pair[2].pace == "spread"]
        pairs = [pair for pair in pairs if pair[2].pace != "spread"]
        for case, first, second in pairs:
            self.unordered |= {
                leaf.field
                for i in first.order
                for leaf in _find_shuffled(Leaf(i, (case.calls[i].method, ""), *_values(first, second, i)))
            }
        usable: list[list[Leaf]] = []
        for case, first, second in pairs:
            leaves, sent = [*self._zip_answers(case, first.answers, second.answers)], list_sent_texts(case)
            if odd := next((each for each in leaves if not may_vary(each, sent)), None):
                self.random[case.identity] = odd
            else:
                usable.append(leaves)
        self._learn(usable)
        for case, first, second in spread:
            self._forget_ranks([*self._zip_answers(case, first.answers, second.answers)])

    def compare(self, case: Case, seen: Answers, serial: Answers) -> list[Leaf]:
        """Returns where two runs of a case differ, in the order of `serial`. Looks only at calls that both have."""
        leaves, sent = [*self._zip_answers(case, seen, serial)], list_sent_texts(case)
        groups = defaultdict[int, list[Leaf]](list)
        for leaf in leaves:
            if self._is_related(leaf) and may_vary(leaf, sent):
                groups[self._groups[leaf.field]].append(leaf)
        related = {id(leaf) for group in groups.values() for leaf in group}
        # The later one of two values that contradict each other is the one that differs.
        wrong = {
            id(b) for group in groups.values() for a, b in combinations(group, 2) if self._conflict(a, b)
        }
        return [
            each
            for each in leaves
            if (id(each) in wrong if id(each) in related else self._differs(each, sent))
        ]

    def _is_related(self, leaf: Leaf) -> bool:
        """Whether only the relation of these values to the others of their group counts."""
        is_made_up = _is_made_up(leaf.first) and _is_made_up(leaf.second)
        is_mixed = _is_number(leaf.first) != _is_number(leaf.second)
        return (
            leaf.field in self._groups and is_made_up and not (is_mixed and self.rules[leaf.field] == "rank")
        )

    def _differs(self, leaf: Leaf, sent: set[str]) -> bool:
        rule = self.rules.get(leaf.field)
        if _is_equal(leaf.first, leaf.second) or not may_vary(leaf, sent):
            return not _is_equal(leaf.first, leaf.second)
        return rule != "masked" and not (
            rule == "sign" and _is_made_up(leaf.first) and _is_made_up(leaf.second)
        )

    def _conflict(self, a: Leaf, b: Leaf) -> bool:
        """Whether two places relate to each other differently in the two runs."""
        is_ranked = self.rules[a.field] == self.rules[b.field] == "rank"
        if (
            is_ranked
            and all(map(_is_number, (a.first, a.second, b.first, b.second)))
            and (a.first < b.first) != (a.second < b.second)
        ):
            return True
        return (a.first == b.first) != (a.second == b.second)

    def _zip_answers(self, case: Case, first: Answers, second: Answers) -> Iterator[Leaf]:
        for i in second:
            if i in first:
                yield from self._zip(Leaf(i, (case.calls[i].method, ""), *map(_value, (first[i], second[i]))))

    def _zip(self, leaf: Leaf) -> Iterator[Leaf]:
        if leaf.field in self.unordered and _are_lists(leaf):
            leaf = leaf._replace(first=_sort(leaf.first), second=_sort(leaf.second))
        if parts := _split(leaf):
            for part in parts:
                yield from self._zip(part)
        else:
            yield leaf

    def _forget_ranks(self, leaves: list[Leaf]) -> None:
        """Finds numbers that each node makes up by itself, such as ids. Their order means nothing.

        A run through several nodes teaches nothing else, because its other differences may be stale reads.
        """
        ranked = [
            e
            for e in leaves
            if self.rules.get(e.field) == "rank" and _is_number(e.first) and _is_number(e.second)
        ]
        for a, b in combinations(ranked, 2):
            group = self._groups[a.field]
            if group == self._groups[b.field] and (a.first - b.first) * (a.second - b.second) < 0:
                self.rules |= {field: "equality" for field, its in self._groups.items() if its == group}

    def _learn(self, runs: list[list[Leaf]]) -> None:
        import networkx as nx

        changed = [leaf for leaves in runs for leaf in leaves if not _is_equal(leaf.first, leaf.second)]
        unsigned = {
            leaf.field for leaf in changed if not (_is_made_up(leaf.first) and _is_made_up(leaf.second))
        }
        texts = {leaf.field for leaf in changed if not (_is_number(leaf.first) and _is_number(leaf.second))}
        self.rules = {leaf.field: "equality" if leaf.field in texts else "rank" for leaf in changed}
        runs = [
            [each for each in leaves if each.field in self.rules and _is_made_up(each.first)]
            for leaves in runs
        ]
        links = cast("Any", nx).Graph()
        links.add_nodes_from(sorted(self.rules))
        for a, b in (pair for leaves in runs for pair in combinations(leaves, 2)):
            if a.first == b.first and a.second == b.second and a.first != a.second:
                links.add_edge(a.field, b.field)
        groups = {
            field: i for i, group in enumerate(cast("Any", nx).connected_components(links)) for field in group
        }
        related = [
            (a, b)
            for leaves in runs
            for a, b in combinations(leaves, 2)
            if groups[a.field] == groups[b.field]
        ]
        loose = set(unsigned)
        while related := [(a, b) for a, b in related if loose.isdisjoint((a.field, b.field))]:
            blamed = Counter(leaf.field for a, b in related if self._conflict(a, b) for leaf in (a, b))
            if not blamed:
                break
            worst = max(sorted(blamed), key=blamed.__getitem__)
            if self.rules[worst] == "rank":
                self.rules[worst] = "equality"
            else:
                loose.add(worst)
        telling = {groups[a.field] for a, b in related if a.first != b.first}
        for field in self.rules:
            if field not in loose and groups[field] in telling:
                self._groups[field] = groups[field]
            else:
                is_signed = field not in unsigned and any(
                    _is_number(e.first) for e in changed if e.field == field
                )
                self.rules[field] = "sign" if is_signed else "masked"


def list_sent_texts(case: Case) -> set[str]:
    """Returns all texts in the arguments of a case."""
    return {
        each for call in case.calls for each in list_scalars(call.arguments) if isinstance(each, str) and each
    }


def list_scalars(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list):
        inside = (
            cast("dict[Any, Any]", value).values() if isinstance(value, dict) else cast("list[Any]", value)
        )
        for each in inside:
            yield from list_scalars(each)
    else:
        yield value


def name_field(field: Field) -> str:
    """
    >>> name_field(("get", ".kvs[].version")), name_field(("count", ""))
    ('get.kvs[].version', 'count')
    """
    return "".join(field)


class Raised(NamedTuple):
    """Takes the place of the answer of a call that has failed."""

    error: Any


def _value(answer: Answer) -> Any:
    return answer.value if answer.type == "ok" else Raised(answer.value)


def _values(first: SerialRun, second: SerialRun, call: int) -> tuple[Any, Any]:
    return _value(first.answers[call]), _value(second.answers[call])


def _split(leaf: Leaf) -> list[Leaf]:
    """Returns the parts of two dicts, or of two lists of equal length. Returns none for other values."""
    (method, path), first, second = leaf.field, leaf.first, leaf.second
    if isinstance(first, dict) and isinstance(second, dict):
        a, b = cast("tuple[dict[str, Any], dict[str, Any]]", (first, second))
        return [Leaf(leaf.call, (method, f"{path}.{n}"), a.get(n, MISSING), b.get(n, MISSING)) for n in b | a]
    if isinstance(first, list) and isinstance(second, list):
        x, y = cast("tuple[list[Any], list[Any]]", (first, second))
        if len(x) == len(y):
            return [Leaf(leaf.call, (method, f"{path}[]"), *each) for each in zip(x, y, strict=True)]
    return []


def _find_shuffled(leaf: Leaf) -> Iterator[Leaf]:
    first, second = leaf.first, leaf.second
    if first == second:
        return
    if isinstance(first, list) and isinstance(second, list) and _sort(leaf.first) == _sort(leaf.second):
        yield leaf
    else:
        for part in _split(leaf):
            yield from _find_shuffled(part)


def _are_lists(leaf: Leaf) -> bool:
    return all(isinstance(each, list) for each in (leaf.first, leaf.second))


def _sort(items: Any) -> list[Any]:
    return sorted(items, key=msgspec.json.encode)


def may_vary(leaf: Leaf, sent: set[str]) -> bool:
    """Whether a rule could explain the difference at this place, if there is one."""
    return _is_equal(leaf.first, leaf.second) or (
        _are_alike(leaf) and sent.isdisjoint((leaf.first, leaf.second))
    )


def _is_equal(first: Any, second: Any) -> bool:
    both_raised = isinstance(first, Raised) and isinstance(second, Raised)
    return both_raised or (first == second and isinstance(first, bool) == isinstance(second, bool))


def _are_alike(leaf: Leaf) -> bool:
    """Whether both values are numbers or texts. An id may consist of digits in only one of two runs."""
    return all(_is_number(each) or isinstance(each, str) for each in (leaf.first, leaf.second))


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _is_made_up(value: Any) -> bool:
    """Whether a database may have chosen this value freely. Zero, negative numbers and empty text mean something fixed."""
    return value > 0 if _is_number(value) else isinstance(value, str) and bool(value)
