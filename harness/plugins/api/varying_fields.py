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

A bug can look like such a field. So what is learned is only a proposal, until the user accepts it (accepted.py). A rule that
the user has set replaces a stricter one that was learned.

Masking can blind the check. So a difference in the shape of an answer, or in text that the client has sent, teaches
nothing. It makes the case `random`, which the checker reports. No rule excuses such a difference either.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import combinations
from typing import Any, NamedTuple, cast

import msgspec

from sunder.harness.plugins.api.accepted import HAS_RULE, RULES, Accepted, Proposal
from sunder.harness.plugins.api.cases import Answer, Answers, Call, Case, SerialRun, name_error, show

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


RELATIVE = ("rank", "equality")

MISSING = msgspec.UNSET
"""The value at a place that an answer does not have."""


class Variation:
    """The rules that some pairs of serial runs teach."""

    def __init__(self, pairs: Sequence[Pair], accepted: Accepted | None) -> None:
        """Without `accepted`, all learned rules hold, and all errors are equal."""
        self._accepted = accepted
        self._examples: dict[Field, Leaf] = {}
        self.unordered: set[Field] = set()
        """The lists whose order varies."""
        self.rules: dict[Field, str] = {}
        self.random: dict[bytes, Leaf] = {}
        """The first unexplained difference of each case whose serial runs disagree, by the identity of the case."""
        self._groups: dict[Field, int] = {}
        spread = [pair for pair in pairs if pair[2].pace == "spread"]
        pairs = [pair for pair in pairs if pair[2].pace != "spread"]
        for case, first, second in pairs:
            for whole in self._pair_answers(case, first.answers, second.answers):
                self._examples |= {leaf.field: leaf for leaf in _find_shuffled(whole)}
        self.unordered = {field for field in self._examples if not self._is_exact(field)}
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

    @cached_property
    def proposals(self) -> dict[Field, Proposal]:
        """The rules that serial runs need, and that the user has not accepted."""
        found: dict[Field, Proposal] = {}
        for field, leaf in sorted(self._examples.items()) if self._accepted is not None else ():
            name, allowed = name_field(field), self._list_allowed(field)
            rule = "unordered" if _are_lists(leaf) else self.rules.get(field, "masked")
            if rule not in allowed:
                seen = f"{name} was {show(leaf.first)} in one serial run, and {show(leaf.second)} in an equal one"
                unfit = f", and the rule {allowed[-1]} does not fit" if allowed else ""
                found[field] = Proposal(f"{name}{HAS_RULE}{rule}", seen + unfit)
        return found

    def get_rule(self, field: Field) -> str:
        return self.rules.get(field) or self._loosen(field, "exact")

    def _list_allowed(self, field: Field) -> tuple[str, ...]:
        return () if self._accepted is None else self._accepted.list_rules(name_field(field))

    def _is_exact(self, field: Field) -> bool:
        return self._list_allowed(field) == ("exact",)

    def _loosen(self, field: Field, needed: str) -> str:
        """Returns the strictest accepted rule that is not stricter than the needed one. Without one, returns `needed`."""
        allowed = self._list_allowed(field)
        return next((each for each in RULES[RULES.index(needed) :] if each in allowed), needed)

    def _may_loosen(self, field: Field) -> bool:
        allowed = self._list_allowed(field)
        return not allowed or any(each in allowed for each in RULES[RULES.index(self.rules[field]) + 1 :])

    def needs_lesson(self, case: Case, seen: Answers, serial: Answers) -> bool:
        """Whether two runs differ in a field with an accepted rule, whose group no serial runs have shown yet."""
        leaves = self._zip_answers(case, seen, serial)
        return any(e.first != e.second and e.field not in self.rules and self._is_related(e) for e in leaves)

    def list_changes(self, case: Case, first: Answers, second: Answers, *writes: Call) -> list[Leaf]:
        """Returns where two answers differ in more than what the database makes up."""
        sent = list_sent_texts(Case((*writes, *case.calls)))
        return [
            leaf
            for leaf in self._zip_answers(case, first, second)
            if self._differs(leaf, sent) and not (self._is_related(leaf) and may_vary(leaf, sent))
        ]

    def compare(self, case: Case, seen: Answers, serial: Answers, *, to_accuse: bool = False) -> list[Leaf]:
        """Returns where two runs of a case differ, in the order of `serial`. Looks only at calls that both have.

        A rule that is only proposed may be too strict. So with `to_accuse`, a field that varies without an
        accepted rule is masked.
        """
        leaves, sent = [*self._zip_answers(case, seen, serial)], list_sent_texts(case)
        if to_accuse:
            doubtful = {each for each in self.proposals if not self._list_allowed(each)}
            doubtful &= self.rules.keys()
            leaves = [each for each in leaves if each.field not in doubtful or not may_vary(each, sent)]
        groups = defaultdict[int | Field, list[Leaf]](list)
        for leaf in leaves:
            if self._is_related(leaf) and may_vary(leaf, sent):
                groups[self._groups.get(leaf.field, leaf.field)].append(leaf)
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
        return is_made_up and self.get_rule(leaf.field) in (("equality",) if is_mixed else RELATIVE)

    def _differs(self, leaf: Leaf, sent: set[str]) -> bool:
        rule = self.get_rule(leaf.field)
        if _is_equal(leaf.first, leaf.second) or not may_vary(leaf, sent):
            return not _is_equal(leaf.first, leaf.second)
        return rule != "masked" and not (
            rule == "sign" and _is_made_up(leaf.first) and _is_made_up(leaf.second)
        )

    def _conflict(self, a: Leaf, b: Leaf) -> bool:
        """Whether two places relate to each other differently in the two runs."""
        is_ranked = self.get_rule(a.field) == self.get_rule(b.field) == "rank"
        if (
            is_ranked
            and all(map(_is_number, (a.first, a.second, b.first, b.second)))
            and (a.first < b.first) != (a.second < b.second)
        ):
            return True
        return (a.first == b.first) != (a.second == b.second)

    def _pair_answers(self, case: Case, first: Answers, second: Answers) -> Iterator[Leaf]:
        for i in second:
            if i in first:
                yield Leaf(i, (case.calls[i].method, ""), self._read(first[i]), self._read(second[i]))

    def _read(self, answer: Answer) -> Any:
        if answer.type == "ok":
            return answer.value
        return Raised(answer.value, "" if self._accepted is None else name_error(answer.value))

    def _zip_answers(self, case: Case, first: Answers, second: Answers) -> Iterator[Leaf]:
        for whole in self._pair_answers(case, first, second):
            yield from self._zip(whole)

    def _zip(self, leaf: Leaf) -> Iterator[Leaf]:
        if _are_lists(leaf) and (
            leaf.field in self.unordered or self._list_allowed(leaf.field) == ("unordered",)
        ):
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
                self.rules |= {
                    field: self._loosen(field, "equality")
                    for field, its in self._groups.items()
                    if its == group
                }

    def _learn(self, runs: list[list[Leaf]]) -> None:
        import networkx as nx

        changed = [leaf for leaves in runs for leaf in leaves if not _is_equal(leaf.first, leaf.second)]
        self._examples |= {leaf.field: leaf for leaf in changed}
        changed = [leaf for leaf in changed if not self._is_exact(leaf.field)]
        unsigned = {
            leaf.field for leaf in changed if not (_is_made_up(leaf.first) and _is_made_up(leaf.second))
        }
        texts = {leaf.field for leaf in changed if not (_is_number(leaf.first) and _is_number(leaf.second))}
        self.rules = {
            e.field: self._loosen(e.field, "equality" if e.field in texts else "rank") for e in changed
        }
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
        loose = unsigned | {field for field, rule in self.rules.items() if rule not in RELATIVE}
        while related := [(a, b) for a, b in related if loose.isdisjoint((a.field, b.field))]:
            blamed = Counter(leaf.field for a, b in related if self._conflict(a, b) for leaf in (a, b))
            if not blamed:
                break
            worst = max(sorted(blamed), key=lambda field: (self._may_loosen(field), blamed[field]))
            if self.rules[worst] == "rank" and self._loosen(worst, "equality") == "equality":
                self.rules[worst] = "equality"
            else:
                loose.add(worst)
        telling = {groups[a.field] for a, b in related if a.first != b.first}
        for field in self.rules:
            allowed = self._list_allowed(field)
            is_signed = "sign" in allowed or any(_is_number(e.first) for e in changed if e.field == field)
            loosest = self._loosen(field, "sign" if is_signed and field not in unsigned else "masked")
            is_set = self.rules[field] in allowed and loosest not in allowed
            if field not in loose and (is_set or groups[field] in telling):
                self._groups[field] = groups[field]
            else:
                self.rules[field] = loosest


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
    kind: str = ""
    """What is compared of the error."""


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
    if isinstance(first, Raised) and isinstance(second, Raised):
        return first.kind == second.kind
    return first == second and isinstance(first, bool) == isinstance(second, bool)


def _are_alike(leaf: Leaf) -> bool:
    """Whether both values are numbers or texts. An id may consist of digits in only one of two runs."""
    return all(_is_number(each) or isinstance(each, str) for each in (leaf.first, leaf.second))


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _is_made_up(value: Any) -> bool:
    """Whether a database may have chosen this value freely. Zero, negative numbers and empty text mean something fixed."""
    return value > 0 if _is_number(value) else isinstance(value, str) and bool(value)
