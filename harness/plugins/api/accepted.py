"""What the user has accepted about an API: rules for fields that vary, harmless errors, and writes that show nothing.

A run only proposes such statements. The user accepts them in a YAML file, each with the reason, and names the file in the
client's attribute `accepted`. In a statement, `*` stands for any text.
"""

import re
import sys
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from functools import lru_cache
from pathlib import Path
from typing import Any, NamedTuple, cast

from sunder.checkers.verdict import Proof, mark_unmet, readable
from sunder.harness.common.errors import UsageError

FILE = "proposed.yaml"
"""The file in the run folder that accepts all proposals of this run."""

RULES = ("exact", "rank", "equality", "sign", "masked")
"""The rules for single values, the strictest first."""

HAS_RULE = " has the rule "
EXEMPTIONS = (f"{HAS_RULE}masked", f"{HAS_RULE}sign", " changes no read", " is no condition")
"""The ends of the statements that take something out of the test. The console names them."""

_RULE = "|".join((*RULES, "unordered"))
_STATEMENT = re.compile(
    rf".+({HAS_RULE}({_RULE})( or ({_RULE}))*| fails: .*| changes no read| is no condition| is always (true|false))"
)


class Accepted(NamedTuple):
    """The accepted statements, without their reasons."""

    statements: tuple[str, ...] = ()

    def has(self, statement: str) -> bool:
        return any(_matches(statement, each) for each in self.statements)

    @lru_cache(4096)  # noqa: B019  it keeps only a few texts alive
    def list_rules(self, field: str) -> tuple[str, ...]:
        """Returns the rules that a field may have. The longest pattern decides, and among equal ones the last."""
        parts = (each.partition(HAS_RULE) for each in self.statements)
        found = [(pattern, rules) for pattern, _, rules in parts if rules and _matches(field, pattern)]
        found.sort(key=lambda each: len(each[0].replace("*", "")))
        return tuple(found[-1][1].split(" or ")) if found else ()


def _matches(text: str, pattern: str) -> bool:
    """
    >>> _matches("put fails: HTTPError 409 busy", "* fails: HTTPError: 409*")
    True
    """
    method, fails, error = pattern.partition(" fails: ")
    pattern = method + fails + " ".join(re.findall(r"[\w<>*?-]+", error))  # errors lose their punctuation
    return fnmatchcase(text, pattern.replace("[", "[[]"))


class Proposal(NamedTuple):
    """Something that keeps an obligation open, unless the user accepts the statement."""

    statement: str
    evidence: str


def leave_open(obligation: str, proposals: list[Proposal], advice: str) -> Proof:
    """Says what a run has seen, what the user can do about it, and how to accept it."""
    first, *others = proposals
    more = f" {len(others)} more: {'; '.join(each.statement for each in others[:3])}." if others else ""
    how = f'copy `{first.statement}` from {FILE} in the run folder into a file, and add `accepted = "FILE"` to the client'
    return mark_unmet(obligation, readable(f"{first.evidence}. {advice}. If it is right, {how}.{more}"[:-1]))


def read_reasons(source: Path | Mapping[Any, Any]) -> list[str]:
    """Returns what a file or a dict accepts. Raises UsageError if an entry has no reason."""
    from sunder.harness.common.yaml_text import read_yaml

    content, name = (read_yaml(source), source) if isinstance(source, Path) else (source, "the client")
    for entry, reason in content.items():
        if not (isinstance(reason, str) and reason.strip()):
            raise UsageError(
                f"{name} accepts `{entry}` without a reason: write `{entry}: why it does no harm`"
            )
    return [*map(str, content)]


def format_reasons(seen: Iterable[tuple[str, str]]) -> str:
    """Returns a file that accepts these entries, each with what the run has seen. Returns "" if there are none."""
    import yaml

    reasons = {entry: f"{evidence}; say here why it does no harm" for entry, evidence in seen}
    return yaml.safe_dump(reasons, width=1000) if reasons else ""


def list_sources(client: type) -> list[Path | Mapping[Any, Any]]:
    """Returns the files and dicts of a client and of its base classes. A file lies beside the class that names it."""
    found: list[Path | Mapping[Any, Any]] = []
    for base in reversed(client.__mro__):
        declared: Any = vars(base).get("accepted") or {}
        if isinstance(declared, str | Path):
            found.append(Path(getattr(sys.modules.get(base.__module__), "__file__", "")).parent / declared)
        elif isinstance(declared, Mapping):
            found.append(cast("Mapping[Any, Any]", declared))
        else:
            raise UsageError(
                f"{base.__name__} has accepted = {declared!r}: name a YAML file, or write a dict"
            )
    return found


def read_statements(client: type) -> tuple[str, ...]:
    """Returns all statements that a client accepts. Raises UsageError if one has an unknown form."""
    found = tuple(each for source in list_sources(client) for each in read_reasons(source))
    if odd := [each for each in found if not _STATEMENT.fullmatch(each)]:
        raise UsageError(
            f"the client accepts `{odd[0]}`, which sunder cannot read: write a statement such as "
            f"`get.id{HAS_RULE}equality` (see `sunder docs api-workload`)"
        )
    return found
