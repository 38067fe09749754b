"""Says in three sentences how a campaign went, for people, chat services and CI."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.begun_jobs import TOO_LATE
from sunder.harness.campaign.outcomes.database import Bug
from sunder.harness.campaign.outcomes.summary import Entry, Summary
from sunder.harness.judging.failure_names import is_alarm
from sunder.harness.reproduce.conditions import KNOBS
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
    """Says how many bugs and other failed runs there are."""
    if not (shown := [entry for entry in s.red if not entry.unconfirmed]):
        return f"{s.name} {_describe_absence(s)}."
    parts = list[str]()
    if found := [entry for entry in shown if entry.noun == "bug"]:
        new = sum(entry.new for entry in found)
        parts.append(
            count(new, "new bug") if new == len(found) else f"{count(len(found), 'bug')} ({new or 'not'} new)"
        )
    for noun, name in (
        ("symptom", "other failed run" if found else "failed run"),
        ("error", "harness error"),
    ):
        if jobs := sum(entry.jobs for entry in shown if entry.noun == noun):
            parts.append(count(jobs, name))
    doubt = " that may come from the main branch" if all(entry.bug.undecided for entry in shown) else ""
    return f"{s.name} shows {' and '.join(parts) or 'only earlier failures'}{doubt}."


def _describe_absence(s: Summary) -> str:
    if not s.counts:
        return "tested nothing: no job ran to its end"
    if s.unpassed:
        which = f" of {' or '.join(s.unpassed)}" if Valid.VALID in s.clean else ""
        why = ", and known failures may hide new ones" if any(entry.jobs for entry in s.entries) else ""
        return f"proves nothing: no job{which} passed{why}"
    if s.red:
        return "shows no new bug"
    return f"found no bug{f', except {len(s.entries)} known or muted' if s.entries else ''}"


def bugs(s: Summary) -> str:
    """Names what to fix, each with the commit that introduced it. It is for readers who see no list."""
    firsts = {(title(e.bug), e.bug.commit): e for e in reversed(s.red) if not e.unconfirmed}
    named = [f"{title(entry.bug)} ({origin(entry)})" for entry in s.red if entry in firsts.values()]
    return f"To fix: {join_items(named, NAMED_MAX)}." if named else ""


def rest(s: Summary) -> str:
    """Says what was fixed and tested."""
    jobs, passed = sum(s.clean.values()), s.clean.get(Valid.VALID, 0)
    parts = [f"{passed:,} of {count(jobs, 'job')} passed"] if jobs else []
    if stuck := sum(each.reason != TOO_LATE for each in s.unfinished):
        parts.append(f"{count(stuck, 'job')} hung, or ran too long")
    if s.planted:
        found = sum(Valid.INVALID in counts for counts in s.planted.values())
        parts.append(f"{found} of {count(len(s.planted), 'planted bug')} found")
    if s.gone:
        gone = [f"{title(bug)} ({bug.id})" if bug.commit else title(bug) for bug in s.gone]
        parts.insert(0, f"Fixed since the last campaign: {join_items([*dict.fromkeys(gone)], NAMED_MAX)}")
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
    if muted := sum(e.jobs for e in s.entries if e.accepted and e.is_symptom and not e.bug.inherited):
        parts.append(f"a new bug may hide in {count(muted, 'failed run')} with a known or muted symptom")
    if avoided := [f"{name} ({count(jobs, 'job')})" for name, jobs in s.avoided.items()]:
        parts.append(f"avoided to get past a failure: {join_items(avoided, NAMED_MAX)}")
    if s.waived:
        parts.append(f"waived: {', '.join(s.waived)}")
    if s.verdict is not Valid.INVALID:  # otherwise, most gaps only follow from the failures
        parts += _list_gaps(s)
    return f"{'; '.join(parts)}." if parts else ""


def _list_gaps(s: Summary) -> Iterator[str]:
    if s.undecided:
        example = cut(next(iter(s.undecided.values())).partition(". ")[0], REASON_MAX).rstrip(".")
        yield f"{count(len(s.undecided), 'configuration')} stayed unknown ({example})"
    if s.unreached:
        names = [name.replace(":", "", 1) for name in s.unreached]
        yield f"never reached, or without effect: {join_items(names, NAMED_MAX)}"
    if s.not_run:
        yield f"{count(len(s.not_run), 'configuration')} did not run in time"


def title(bug: Bug) -> str:
    """Returns the short name of a bug, such as `Lost copy`. The name of an alarm says where it was raised.

    >>> title(Bug(id="", message="Crash: n1 exited", failure="logs/crash/ring.Own, ring.Add/etcd"))
    'Crash: ring.Own'
    >>> title(Bug(id="", message="The change to k1 came after that to k2", failure="watch/out-of-order/etcd"))
    'Watch: out of order'
    """
    words = bug.message.partition(": ")[0]
    is_about_one_run = len(words) > TITLE_MAX or re.search(r"\b[a-z]?\d", words)
    if is_about_one_run and "/" in bug.failure:
        words = re.sub("[-_]", " ", ": ".join(bug.failure.split("/")[:2]))
    if is_alarm(bug.failure) and (origin := bug.failure.split("/")[2:3]):
        words += f": {origin[0].partition(', ')[0]}"
    elif bug.is_final and not bug.commit and bug.conditions and bug.conditions.faults:
        words += f" after {' and '.join(bug.conditions.faults)}"
    words = cut(printable(words), 2 * TITLE_MAX)
    return f"{words[:1].upper()}{words[1:]}"


def example(bug: Bug) -> str:
    """Returns what one run of the bug has shown, in one line."""
    return cut(printable(bug.message), TEXT_MAX)


def origin(entry: Entry) -> str:
    """Says who introduced a bug and who works on it."""
    commit = entry.bug.commit
    since = f"since {commit.id if commit else entry.bug.between or entry.since.started[:10]}"
    if commit and commit.author:
        since = f'since commit {commit.id} by {commit.author}, "{cut(printable(commit.subject), TITLE_MAX)}"'
    if entry.bug.inherited:
        since = "already in the main branch"
    elif entry.bug.undecided:
        since = "the comparison with the main branch is incomplete"
    fix = "not seen in this campaign, fix not confirmed yet" if entry.unconfirmed else ""
    return ", ".join(filter(None, (since, fix, entry.decision)))


def conditions(bug: Bug) -> str:
    """Says what a bug needs. Returns "" if that is not known."""
    if not (bug.is_final and (needs := bug.conditions)):
        return ""
    settings = [*map("=".join, (needs.options | needs.settings).items())]
    settings += ["unusual internal constants"] if KNOBS in needs.words else []
    said = (", ".join(needs.faults) or "no fault") + (f", with {', '.join(settings)}" if settings else "")
    return f"Needs {cut(printable(said), TEXT_MAX)}."


def list_further_symptoms(entry: Entry) -> str:
    return join_items([*dict.fromkeys(title(each) for each in entry.also)], LISTED_MAX)


def describe(entry: Entry) -> str:
    """Says what an entry needs, how often it has appeared, and since when."""
    also = f" Also: {list_further_symptoms(entry)}." if entry.also else ""
    return f"{conditions(entry.bug)} In {count(entry.jobs, 'run')}, {origin(entry)}.{also}".strip()


def markdown(s: Summary) -> str:
    """Returns the verdict, the findings and the untested configurations as Markdown, for the summary of a CI job."""
    lines = [f"# {literal(state(s))}", "", literal(rest(s)), ""]
    for entry in s.entries:
        lines += [f"* **{entry.noun.capitalize()}** {literal(example(entry.bug).rstrip('.'))}."]
        lines += [f"  {literal(describe(entry))}", f"  {code(entry.command)}"]
        lines += [f"  * {literal(each)}" for each in entry.builds]
    if s.verdict is Valid.INVALID:
        return "\n".join(lines) + "\n"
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
