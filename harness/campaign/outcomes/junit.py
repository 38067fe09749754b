"""Writes the results of a campaign as JUnit XML.

A test case fails if its verdict is `invalid`. It has an error if the verdict is `harness-error`, and is skipped if the
verdict is `unknown`.

The names of the test cases contain no seeds, so that other tools can follow each case over many campaigns.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from xml.etree import ElementTree

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.outcomes import message
from sunder.harness.campaign.outcomes.database import MISSED, Count
from sunder.harness.campaign.outcomes.summary import Counts, Entry, Summary, total

FILE = "junit.xml"

_ILLEGAL = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches the characters that XML 1.0 does not allow."""

_TAGS = {
    Valid.INVALID: ("failure", "failures"),
    Valid.HARNESS_ERROR: ("error", "errors"),
    Valid.UNKNOWN: ("skipped", "skipped"),
}
"""Maps each verdict to two names in the XML: the tag that marks a test case with this verdict, and the attribute of the
test suite that contains the number of these test cases."""


def xml(s: Summary) -> str:
    """Returns the XML, with a test case for each open bug, each configuration and each planted bug.

    Only the test cases of open bugs and of missed planted bugs fail. The test case of a configuration is marked as
    skipped if one of its jobs did not pass. The test case of a bug is marked as skipped if the bug is known or muted.
    The test case of a planted bug passes if any job found the bug.
    """
    counts: dict[tuple[str, str], list[Count]] = defaultdict(list)
    for counted in s.counts:
        if counted.planted_bug is None:
            counts[counted.system, counted.label].append(counted)
    cases = [_bug(entry) for entry in s.entries if not entry.bug.id.startswith(MISSED)]
    cases += [_configuration(each) for each in counts.values()]
    cases += [
        Case("systems", f"{system} is tested", Valid.HARNESS_ERROR, reason, reason)
        for system, reason in s.untested.items()
    ]
    cases += [_build_planted_case(bug, tally, whole=s.left == 0) for bug, tally in s.planted.items()]
    if s.verdict is Valid.UNKNOWN:  # a file with only skipped cases would look green
        cases.append(Case("campaign", "the campaign is conclusive", Valid.HARNESS_ERROR, message.text(s)))
    return render(s.name, sorted(cases, key=lambda c: (c.verdict is Valid.VALID, c.group)))


def _bug(entry: Entry) -> Case:
    bug = entry.bug
    text = "\n".join(filter(None, (message.describe(entry), bug.commit and str(bug.commit), entry.command)))
    verdict = Valid.UNKNOWN if entry.accepted else entry.verdict
    return Case(f"{entry.noun}s", f"{message.title(bug)} ({bug.id})", verdict, bug.message, text)


def _configuration(counts: list[Count]) -> Case:
    jobs, seconds = total(counts), sum(count.seconds for count in counts)
    others = ", ".join(f"{n:,} {verdict}" for verdict, n in jobs.items() if verdict is not Valid.VALID)
    verdict = Valid.UNKNOWN if others else Valid.VALID
    shown = others and f"{others}, of {sum(jobs.values()):,} jobs"
    return Case(counts[0].system, counts[0].label, verdict, shown, seconds=seconds)


def _build_planted_case(bug: str, tally: Counts, *, whole: bool) -> Case:
    ran, found, errors = sum(tally.values()), tally.get(Valid.INVALID, 0), tally.get(Valid.HARNESS_ERROR, 0)
    if found:
        verdict, message = Valid.VALID, f"found in {found} of {ran} jobs"
    else:
        verdict = Valid.INVALID if whole and not errors else Valid.UNKNOWN
        rest = f", of which {errors} ended in a harness error" if errors else "" if whole else " so far"
        message = f"not found in {ran} jobs{rest}"
    return Case("planted bugs", f"{bug} is found", verdict, message, message)


class Case(msgspec.Struct, frozen=True):
    """One test case. `message` is a single line, and `text` contains the details."""

    group: str
    name: str
    verdict: Valid
    message: str = ""
    text: str = ""
    seconds: float = 0.0


def render(name: str, cases: Sequence[Case]) -> str:
    """Returns an XML document with one test suite."""
    root = ElementTree.Element("testsuites")
    suite = ElementTree.SubElement(root, "testsuite", name=name, tests=str(len(cases)))
    for verdict, (_, attribute) in _TAGS.items():
        suite.set(attribute, str(sum(c.verdict is verdict for c in cases)))
    suite.set("time", f"{sum(c.seconds for c in cases):.3f}")
    for case in cases:
        time = f"{case.seconds:.3f}"
        element = ElementTree.SubElement(suite, "testcase", classname=case.group, name=case.name, time=time)
        if case.verdict in _TAGS:
            tag, _ = _TAGS[case.verdict]
            ElementTree.SubElement(element, tag, message=case.message).text = case.text or None
        elif case.text:
            ElementTree.SubElement(element, "system-out").text = case.text
    ElementTree.indent(root)
    text = _ILLEGAL.sub("\N{REPLACEMENT CHARACTER}", ElementTree.tostring(root, encoding="unicode"))
    return f'<?xml version="1.0" encoding="utf-8"?>\n{text}\n'
