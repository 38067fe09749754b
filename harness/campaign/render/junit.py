"""Writes the results of a campaign as JUnit XML.

A test case fails if its verdict is `invalid`. It has an error if the verdict is `harness-error`, and is skipped if the
verdict is `unknown`.

The names of the test cases contain no seeds, so that other tools can follow each case over many campaigns.
"""

from collections import defaultdict
from collections.abc import Sequence
from xml.etree import ElementTree

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.records import Outcome, Regression
from sunder.harness.campaign.render import regressions, text
from sunder.harness.campaign.triage import Summary, count_verdicts
from sunder.history import plural
from sunder.history.limits import printable

FILE = "junit.xml"

_TAGS = {
    Valid.INVALID: ("failure", "failures"),
    Valid.HARNESS_ERROR: ("error", "errors"),
    Valid.UNKNOWN: ("skipped", "skipped"),
}
"""Maps each verdict to two names in the XML: the tag that marks a test case with this verdict, and the attribute of the
test suite that contains the number of these test cases."""


def xml(s: Summary) -> str:
    """Returns the XML, with a test case for each entry, regression and configuration.

    Only the entries that fail the campaign fail here. The others are skipped, like a configuration whose jobs did not all pass.
    """
    jobs = defaultdict[str, list[Outcome]](list)
    for job in s.jobs:
        jobs[job.configuration].append(job)
    red = {each.id for each in s.red}
    cases = [_entry(each, s, is_red=each.id in red) for each in s.entries]
    cases += [_regression(each, s) for each in s.regressions]
    cases += map(_configuration, jobs, jobs.values(), strict=True)
    for system, reason in s.started.untested.items():
        cases.append(Case("systems", f"{system} is tested", Valid.HARNESS_ERROR, reason, reason))
    for name, reason in s.started.skipped.items():
        cases.append(Case("systems", f"{name} is tested", Valid.UNKNOWN, reason, reason))
    if s.not_run:
        cases.append(Case("campaign", "all jobs have run", Valid.UNKNOWN, text.count_jobs(s)))
    if s.new_reasons:
        cases.append(Case("campaign", "nothing is worse than before", Valid.UNKNOWN, text.state(s)))
    if s.verdict is not Valid.VALID and (s.verdict is not Valid.INVALID or s.started.state != "ended"):
        # A file with only skipped cases would look green.
        cases.append(Case("campaign", "the campaign is conclusive", Valid.HARNESS_ERROR, text.text(s)))
    return render(s.started.name, sorted(cases, key=lambda c: (c.verdict is Valid.VALID, c.group)))


def _entry(entry: Entry, s: Summary, *, is_red: bool) -> Case:
    name, verdict = f"{text.title(entry)} ({entry.id})", entry.verdict if is_red else Valid.UNKNOWN
    details = "\n".join((text.describe(entry, s), *text.list_also(entry, s), text.make_command(entry, s)))
    return Case(f"{text.noun(entry)}s", name, verdict, text.message(entry), details)


def _regression(regression: Regression, s: Summary) -> Case:
    name = f"{regressions.title(regression)} ({regression.id})"
    verdict = Valid.VALID if regression.status in ("recovered", "refuted") else Valid.UNKNOWN
    details = "\n".join((regressions.describe(regression, s), regressions.make_command(regression)))
    return Case(f"{regressions.NOUN}s", name, verdict, regressions.message(regression, s), details)


def _configuration(label: str, jobs: Sequence[Outcome]) -> Case:
    others = ", ".join(f"{n:,} {each}" for each, n in count_verdicts(jobs).items() if each is not Valid.VALID)
    verdict, shown = (
        (Valid.UNKNOWN, f"{others}, of {plural.count(len(jobs), 'job')}") if others else (Valid.VALID, "")
    )
    return Case(jobs[0].settings.system, label, verdict, shown, seconds=sum(each.seconds for each in jobs))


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
    ElementTree.indent(root)
    text = printable(
        ElementTree.tostring(root, encoding="unicode"), keep="\t\n"
    )  # XML forbids control characters
    return f'<?xml version="1.0" encoding="utf-8"?>\n{text}\n'
