"""Finds the log lines and the errors that set a red run apart from green runs, or from its own earlier rounds.

Lines are compared by their templates, which leave out times, numbers and ids.
"""

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain

import msgspec

from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.judging.failure import Failure
from sunder.history.alarms import CONTROL_LINE
from sunder.history.errors import generalize
from sunder.history.history import History

CLIENTS = "clients"
"""Takes the place of the node, if a line is the error of an operation."""

LOG_MAX = 16 << 20
"""Only this many characters of each log are compared."""
LINE_MAX, TEMPLATE_MAX, KINDS_MAX, NODES_MAX = 2_000, 160, 100, 100

_SEVERE = re.compile(r"(?i)\b(warn|wrn|err|fatal|ftl|panic|crit|severe|fail|corrupt)|exception")


class Kind(msgspec.Struct):
    """All lines of a run that have one template."""

    template: str
    example: str
    nodes: list[str]
    count: int = 0


class Comparison(msgspec.Struct, frozen=True):
    """What only a red run has. Warnings and errors come first."""

    kinds: list[Kind]
    green_runs: int = 0
    """With how many runs it was compared. If 0, it was compared with its own earlier rounds."""

    @property
    def title(self) -> str:
        return "Only in red runs" if self.green_runs else "New log lines and errors"


@lru_cache(maxsize=4_096)
def make_template(text: str) -> str:
    """Returns what all lines of one logging statement have in common.

    >>> make_template('{"ts": 17, "msg": "8e9e05c5 lost peers [n2, n3] after 1.5s"}')
    '# lost peers [#] after #'
    """
    general = generalize(log_lines.message(text)[:LINE_MAX])
    return " ".join(re.sub(r"#(?:[-\s.,:/]+#)+", "#", general).split())[:TEMPLATE_MAX]


def list_templates(logs: Mapping[str, log_lines.Text]) -> dict[str, str]:
    """Maps the template of each log line to the first such line."""
    found: dict[str, str] = {}
    for each in _list_log_lines(logs):
        found.setdefault(make_template(each.text), each.text[:LINE_MAX])
    return found


def list_errors(history: History) -> set[str]:
    """Returns the templates of the errors that clients got."""
    return {make_template(each.text) for each in _list_errors(history)}


def is_warning(line: str) -> bool:
    """Whether a log line reads like a warning or an error."""
    return _SEVERE.search(line) is not None


def add_log_lines(
    failures: Iterable[Failure], logs: Mapping[str, str], log_lines: Sequence[str]
) -> tuple[Failure, ...]:
    """Returns the failures of a run, each with those of the `log_lines` that its logs have."""
    templates = list_templates(logs) if log_lines else ()
    shown = tuple(each for each in log_lines if each in templates)
    return tuple(msgspec.structs.replace(each, log_lines=shown) for each in failures)


def compare_with_green(
    history: History,
    logs: Mapping[str, log_lines.Text],
    usual: Container[str],
    green_runs: int,
    calls: Iterable[str] = (),
) -> Comparison:
    """Returns the lines of a run that no green run has. `usual` has the templates of these runs.

    `calls` name the functions that only this run has reached.
    """
    lines = chain(_list_log_lines(logs), _list_errors(history))
    kinds = _count(each for each in lines if make_template(each.text) not in usual)
    called = (Kind(each, each, [], 1) for each in calls)
    return Comparison(sorted([*called, *kinds], key=_is_harmless)[:KINDS_MAX], green_runs)


def compare_with_earlier(lines: Iterable[Line], start_ns: int, end_ns: int) -> Comparison:
    """Returns the lines that first appear in this period, with their counts in the whole run."""
    known = [(make_template(each.text), each) for each in sorted(lines)]
    new = {template for template, each in known if each.at_ns <= end_ns}
    new -= {template for template, each in known if each.at_ns < start_ns}
    return Comparison(_count(each for template, each in known if template in new))


def _list_log_lines(logs: Mapping[str, log_lines.Text]) -> Iterator[Line]:
    """Yields all log lines, without their times."""
    for node, log in logs.items():
        for line in log[:LOG_MAX].splitlines():
            if line != CONTROL_LINE and (text := log_lines.strip_time(node, line)):
                yield Line(0, node, text)


def _list_errors(history: History) -> Iterator[Line]:
    for each in history.client:
        if each.parent is None and each.complete is not None and each.complete.error:
            yield Line(0, CLIENTS, str(each.complete.error))


def _count(lines: Iterable[Line]) -> list[Kind]:
    kinds: dict[str, Kind] = {}
    for line in lines:
        template = make_template(line.text)
        kind = kinds.setdefault(template, Kind(template, line.text[:LINE_MAX], []))
        kind.count += 1
        if len(kind.nodes) < NODES_MAX and line.node not in kind.nodes:
            kind.nodes.append(line.node)
    return sorted(kinds.values(), key=_is_harmless)[:KINDS_MAX]


def _is_harmless(kind: Kind) -> bool:
    return CLIENTS not in kind.nodes and not is_warning(kind.example)
