"""Finds assertions that fail soon after a file error, although they may have nothing to do with giving up.

A node may give up at a file error in any way, so the table of excuses accepts such an alarm. But if another thread
fails an assertion that names no error, the node has probably gone on with a broken state.
"""

import re
from collections.abc import Iterable, Sequence

from sunder.harness.core.spec.running_world import Output
from sunder.history.alarms import FILE_ERROR_TEXT, Match
from sunder.history.concerns import Concern
from sunder.history.generator import MS

_ASSERTION = re.compile(r"assert|invariant|check failed|unreachable", re.IGNORECASE)

NEAR_NS = MS
"""The most by which the time of a line may differ from that of its write."""


def find_unrelated_assertion(
    node: str, matches: Iterable[Match], output: Output, expected: Sequence[str]
) -> Concern | None:
    """Returns a concern for the first such assertion. `expected` are the words of exits that the user expects."""
    for each in matches if output.writes_after_errors else ():
        said = "\n".join((each.text, *each.trace[:2]))
        is_assertion = each.is_alarm and (each.kind == "assertion" or _ASSERTION.search(said))
        is_explained = any(map(FILE_ERROR_TEXT.search, (each.text, *each.trace))) or any(
            words.lower() in said.lower() for words in expected
        )
        if is_assertion and not is_explained and _is_of_other_thread(each, output):
            text = (
                f"after a file error, another thread of {node} failed an assertion that names no error, so the node "
                f"may have gone on with a broken state: {each.text}. If it gives up in this way, waive giving-up:{node}"
            )
            return Concern("giving-up", node, text)
    return None


def _is_of_other_thread(alarm: Match, output: Output) -> bool:
    if alarm.between_ns is None:
        return False
    line_ns = alarm.between_ns[1]
    at_ns, is_own = min(output.writes_after_errors, key=lambda write: abs(write[0] - line_ns))
    return abs(at_ns - line_ns) <= NEAR_NS and not is_own
