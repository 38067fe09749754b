"""Says in three sentences how a campaign went, for people, chat services and CI."""

from __future__ import annotations

import html
import re

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.outcomes.database import Bug
from sunder.harness.campaign.outcomes.summary import Entry, Summary
from sunder.harness.judging.failure_names import is_alarm
from sunder.harness.results.wording import count, cut, join_items
from sunder.history.limits import printable

NAMED_MAX = 3
"""The maximum number of bugs that one sentence names."""

LISTED_MAX = 20
"""The Markdown lists at most this many configurations that stayed unknown, and as many that did not run."""

TITLE_MAX = 60
REASON_MAX = 200
TEXT_MAX = 1_900
"""The maximum length of the message. Some chat services reject more than 2,000 characters."""


def text(s: Summary) -> str:
    """Returns three sentences: how many bugs there are, who introduced them, and what was fixed or tested."""
    return " ".join(filter(None, (state(s), bugs(s), rest(s))))


def state(s: Summary) -> str:
    """Says how many bugs there are."""
    known = len(s.entries) - len(s.red)
    if not s.red:
        return f"{s.name} found no bug{f', except {known} known or muted' if known else ''}."
    shown = [entry for entry in s.red if not entry.unconfirmed]
    if not shown:
        return f"{s.name} shows no new bug."
    if all(entry.bug.undecided for entry in shown):
        return f"{s.name} shows {count(len(shown), 'bug')} that may come from the main branch."
    new = sum(entry.new for entry in shown)
    if len(shown) == 1:
        return f"{s.name} shows 1 bug, which is {'new' if new else 'not new'}."
    how_many = "all" if new == len(shown) else new or "none"
    return f"{s.name} shows {len(shown)} bugs, {how_many} of them new."


def bugs(s: Summary) -> str:
    """Names the bugs to fix, each with the commit that introduced it."""
    named = [f"{distinct_title(entry.bug, s)} ({origin(entry)})" for entry in s.red if not entry.unconfirmed]
    return f"To fix: {join_items(named, NAMED_MAX)}." if named else ""


def rest(s: Summary) -> str:
    """Says what was fixed and tested."""
    jobs, passed = sum(s.clean.values()), s.clean.get(Valid.VALID, 0)
    parts = [f"{passed:,} of {count(jobs, 'job')} passed"]
    if s.planted:
        found = sum(Valid.INVALID in counts for counts in s.planted.values())
        parts.append(f"{found} of {count(len(s.planted), 'planted bug')} found")
    if s.gone:
        gone = [f"{title(bug)} ({bug.id})" if bug.commit else title(bug) for bug in s.gone]
        parts.insert(0, f"Fixed since the last campaign: {join_items(gone, NAMED_MAX)}")
    if unconfirmed := [title(entry.bug) for entry in s.red if entry.unconfirmed]:
        parts.insert(
            0,
            f"Not seen in this campaign, but not yet confirmed as fixed: {join_items(unconfirmed, NAMED_MAX)}",
        )
    if s.untested:
        reasons = [f"{system} ({reason.rstrip('.')})" for system, reason in s.untested.items()]
        parts.append(f"not tested: {join_items(reasons, NAMED_MAX)}")
    if s.omitted:
        parts.append(f"workloads left out: {', '.join(s.omitted)}")
    if matched := sum(entry.matched for entry in s.entries if entry.accepted and not entry.bug.inherited):
        parts.append(
            f"a new bug may hide in {count(matched, 'failure')} matched to known or muted bugs without shrinking"
        )
    if avoided := [f"{name} ({count(jobs, 'job')})" for name, jobs in s.avoided.items()]:
        parts.append(f"avoided to get past a failure: {join_items(avoided, NAMED_MAX)}")
    if s.waived:
        parts.append(f"waived: {', '.join(s.waived)}")
    if s.undecided:
        example = cut(next(iter(s.undecided.values())).partition(". ")[0], REASON_MAX).rstrip(".")
        parts.append(f"{count(len(s.undecided), 'configuration')} stayed unknown ({example})")
    if s.unreached:
        parts.append(
            f"never reached, or without effect: {join_items([name.replace(':', '', 1) for name in s.unreached], NAMED_MAX)}"
        )
    if s.is_masked and not s.red:
        parts.append("bugs of the main branch may hide new ones, so fix them first")
    if s.not_run:
        parts.append(f"{count(len(s.not_run), 'configuration')} did not run in time")
    return f"{'; '.join(parts)}."


def title(bug: Bug) -> str:
    """Returns the short name of a bug, such as `Lost copy`. The name of an alarm says where it was raised.

    >>> title(Bug(id="", message="Crash: n1 exited", failure="logs/crash/ring.Own, ring.Add/etcd"))
    'Crash: ring.Own'
    """
    words = bug.message.partition(": ")[0]
    if is_alarm(bug.failure) and (origin := bug.failure.split("/")[2:3]):
        words += f": {origin[0].partition(', ')[0]}"
    elif bug.is_final and not bug.commit and bug.conditions and bug.conditions.faults:
        words += f" after {' and '.join(bug.conditions.faults)}"
    words = cut(printable(words), TITLE_MAX)
    return f"{words[:1].upper()}{words[1:]}"


def distinct_title(bug: Bug, s: Summary) -> str:
    """Returns the title, with the id if another bug of the campaign has the same one. A commit is named anyway."""
    is_shared = sum(title(each.bug) == title(bug) for each in s.entries) > 1
    return (
        f"{title(bug)}: {cut(printable(bug.id), 2 * TITLE_MAX)}"
        if is_shared and not bug.commit
        else title(bug)
    )


def example(bug: Bug) -> str:
    """Returns what one run of the bug has shown, in one line."""
    return cut(printable(bug.message), TEXT_MAX)


def origin(entry: Entry) -> str:
    """Says who introduced a bug and who works on it."""
    commit = entry.bug.commit
    since = f"since {commit.id if commit else entry.bug.between or entry.since.started[:10]}"
    if commit and commit.author:
        since += f" by {commit.author}"
    if entry.bug.inherited:
        since = "already in the main branch"
    elif entry.bug.undecided:
        since = "the comparison with the main branch is incomplete"
    fix = "not seen in this campaign, fix not confirmed yet" if entry.unconfirmed else ""
    return ", ".join(filter(None, (since, fix, entry.decision)))


def conditions(entry: Entry) -> str:
    """Says what a bug needs, or that this is not known yet."""
    found, said = entry.bug.conditions, ""
    if found is not None:
        settings = ", ".join(map("=".join, (found.options | found.tuning).items()))
        said = (", ".join(found.faults) or "no fault") + (f", with {settings}" if settings else "")
        said = cut(printable(said), TEXT_MAX)
    if entry.is_symptom:
        shared = f" Its runs share {said}." if found and found.words else ""
        return f"Only a symptom: shrinking has not found out what it needs.{shared}"
    rest = (
        f" Only matched, not shrunk: {entry.matched:,} of {count(entry.jobs, 'job')}."
        if entry.matched
        else ""
    )
    return (
        f"Needs {said}. Shows on {count(found.nodes, 'node')}.{rest}" if found and entry.bug.is_final else ""
    )


def markdown(s: Summary) -> str:
    """Returns the message, the open bugs and the untested configurations as Markdown, for the summary of a CI job."""
    lines = [f"# {literal(state(s))}", "", literal(" ".join(filter(None, (bugs(s), rest(s))))), ""]
    for entry in s.entries:
        about = literal(f"({origin(entry)}): {entry.bug.message}")
        lines += [f"* **{literal(distinct_title(entry.bug, s))}** {about}", f"  {code(entry.command)}"]
        lines += [f"  {literal(said)}"] if (said := conditions(entry)) else []
        if entry.may_be_several:
            lines.append(f"  It appears in {len(entry.shown)} configurations, so it may be several bugs.")
        lines += [f"  * {literal(each)}" for each in entry.builds]
    for label, reason in [*s.undecided.items()][:LISTED_MAX]:
        lines.append(f"* **Unknown** {literal(f'({label}): {cut(reason, TEXT_MAX)}')}")
    lines += [f"* **Did not run** {literal(f'({label})')}" for label in s.not_run[:LISTED_MAX]]
    if s.never:
        lines += [
            *([""] if lines[-1] else []),
            f"Never happened in this campaign: {literal('; '.join(s.never))}.",
        ]
    return "\n".join(lines).rstrip() + "\n"


def literal(text: str) -> str:
    r"""Returns one line of Markdown that shows the text as it is. The tested database may have chosen the text.

    >>> print(literal("[a] <img> `c`"))
    \[a\] &lt;img&gt; \`c\`
    """
    escaped = re.sub(r"[\\`*\[\]|~$]|(?<![^\W_])_|_(?![^\W_])|^[-+#]", r"\\\g<0>", printable(text).strip())
    return inert(html.escape(escaped, quote=False))


def inert(text: str) -> str:
    """Breaks up addresses and mentions with an invisible character, so that no service makes links of them."""
    return re.sub(
        r"(?i)(?<=:)(?=//)|(?<=www)(?=\.)|(?<=@)(?=\w)|(?<=<)(?=[!@#\w])|(?<=\])(?=\()", "\u2060", text
    )


def code(text: str) -> str:
    """Returns the text as code in Markdown, even if it contains backticks."""
    if "`" not in text:
        return f"`{printable(text)}`"
    fence = "`" * (1 + max(map(len, re.findall("`+", text))))
    return f"{fence} {printable(text)} {fence}"
