"""Says in a few sentences how a campaign went, for people, chat services and CI."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator, Sequence

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import coverage, remedies
from sunder.harness.campaign.entries import Entry, Run
from sunder.harness.campaign.triage import NAMED_MAX, Summary
from sunder.harness.core.logs.log_lines import flatten
from sunder.harness.judging.file_system import HARSH
from sunder.harness.reproduce.conditions import KNOBS
from sunder.harness.results import run_folder
from sunder.harness.results.next_steps import next_commands
from sunder.harness.results.wording import count, cut, join_items
from sunder.history.limits import printable

TITLE_MAX, LINE_MAX = 60, 300
TEXT_MAX = 1_900
"""The maximum length of the message. Some chat services reject more than 2,000 characters."""


def text(s: Summary) -> str:
    """Returns three sentences: how many bugs there are, who introduced them, and what was tested."""
    named = join_items([*dict.fromkeys(f"{title(each)} ({origin(each)})" for each in s.red)], NAMED_MAX)
    return " ".join(filter(None, (state(s), named and f"To fix: {named}.", rest(s))))


def state(s: Summary) -> str:
    """Says how many bugs and other failed runs there are, or why the campaign proves too little."""
    name = s.started.name
    if s.red:
        doubt = " that may come from the base" if s.verdict is Valid.UNKNOWN else ""
        why = "" if s.red[0].is_failure else f": {shorten(message(s.red[0]))}"
        return f"{name} shows {' and '.join(_count_red(s.red)) or 'other failures'}{doubt}{why}."
    if not s.jobs:
        return f"{name} tested nothing: no job ran to its end."
    if s.gaps:
        return f"{name} proves too little: {shorten(s.gaps[0])}."
    accepted = sum(each.is_failure and each.is_seen for each in s.entries)
    why = "known, muted or in the base" if s.started.base else "known or muted"
    return f"{name} found no bug{f', except {accepted} {why}' if accepted else ''}."


def _count_red(entries: Sequence[Entry]) -> Iterator[str]:
    """Entries with one guilty commit are one bug. A run counts once."""
    bugs = {(each.trace and each.trace.commit) or each.id: each for each in entries if each.is_bug}
    if new := sum(each.is_new for each in bugs.values()):
        yield count(new, "new bug")
    if new < len(bugs):
        yield count(len(bugs) - new, "old bug")
    counted = {run.job.key for each in entries if each.is_bug for run in each.runs}
    for kind, words in {"symptom": f"{'other ' if bugs else ''}failed run", "error": "harness error"}.items():
        runs = {run.job.key for e in entries if noun(e) == kind for run in e.runs or [e.example]}
        if runs - counted:
            yield count(len(runs - counted), words)


def rest(s: Summary) -> str:
    """Says what was tested."""
    passed = f"{s.counts.get(Valid.VALID, 0):,} of {count(len(s.jobs), 'job')} passed"
    if unknown := s.counts.get(Valid.UNKNOWN):
        passed += f", and {unknown:,} stayed unknown"
    if not s.gaps and (reason := next((each for each in s.entries if each.is_reason), None)):
        passed += f" ({shorten(message(reason))})"
    parts, avoided = [passed] if s.jobs else [], s.coverage[coverage.AVOIDED].most_common()
    if hidden := sum(len(each.runs) for each in s.entries if each.is_failure and each.is_excused):
        parts.append(f"a new bug may hide in {count(hidden, 'failed run')} with a known or muted symptom")
    lists = {
        "not seen in this campaign": [*{title(each): None for each in s.entries if not each.is_seen}],
        "not tested": [f"{system} ({why.rstrip('.')})" for system, why in s.started.untested.items()],
        "workloads left out": s.started.omitted,
        "avoided to get past a failure": [f"{name} ({count(jobs, 'job')})" for name, jobs in avoided],
        "waived": s.started.waived,
        "also open": [] if s.red else [*map(shorten, s.gaps[1:])],  # most gaps only follow from a failure
    }
    parts += [f"{words}: {join_items(own, NAMED_MAX)}" for words, own in lists.items() if own]
    return f"{'; '.join(parts)}." if parts else ""


def shorten(message: str) -> str:
    """Returns the first sentence."""
    return cut(printable(message.partition(". ")[0]), LINE_MAX).rstrip(".")


def noun(entry: Entry) -> str:
    if entry.is_failure:
        return "bug" if entry.is_bug else "symptom"
    return "unknown" if entry.is_reason else "error"


def title(entry: Entry) -> str:
    """Returns the short name of an entry, such as `Lost write after power-loss`. That of an alarm says where it was raised."""
    failure, words = entry.failure, message(entry).replace(f" ({HARSH})", "").partition(": ")[0]
    is_about_one_run = len(words) > TITLE_MAX or re.search(r"\b[a-z]?\d", words)
    if is_about_one_run or not entry.is_failure:
        words = re.sub("[-_]", " ", f"{failure.checker}: {failure.kind}")
    if failure.origin:
        words += f": {failure.origin.partition(', ')[0]}"
    elif entry.needs and entry.needs.faults:
        words += f" after {' and '.join(entry.needs.faults)}"
    elif entry.clue:
        words += f" with “{cut(entry.clue, TITLE_MAX)}”"
    words = cut(printable(words), 2 * TITLE_MAX) + (f" ({HARSH})" if HARSH in message(entry) else "")
    return f"{words[:1].upper()}{words[1:]}"


def message(entry: Entry) -> str:
    """Returns what the example has shown, in one line."""
    small = entry.example.small
    return cut(printable((small and small.message) or entry.example.message), TEXT_MAX)


def origin(entry: Entry) -> str:
    """Says since when an entry is there, and what people have decided about it."""
    trace = entry.trace
    since = f"since {(trace and trace.between) or f'{entry.since.at:%Y-%m-%d}'}"
    if trace and (commit := trace.commit):
        since = f'since commit {commit.id} by {commit.author}, "{cut(printable(commit.subject), TITLE_MAX)}"'
    elif trace and trace.on_base:
        since = f"the base {trace.on_base}" + (f", {since}" if trace.between else "")
    if not entry.is_seen:
        since = f"not seen since campaign {entry.last_seen.campaign}"
    limit = "but only with other options or faults" if entry.note.muted and not entry.is_excused else ""
    return ", ".join(filter(None, (since, str(entry.note), limit)))


def explain(entry: Entry, s: Summary) -> Iterator[str]:
    """Yields sentences about what an entry needs, and about its last repetition."""
    if needs := entry.needs:
        settings = [*map("=".join, (needs.options | needs.settings).items())]
        settings += ["unusual internal constants"] if KNOBS in needs.words else []
        said = (", ".join(needs.faults) or "no fault") + (f", with {', '.join(settings)}" if settings else "")
        yield f"Needs {cut(printable(said), TEXT_MAX)}."
    if entry.verdict is Valid.HARNESS_ERROR:
        errors = [run.job for run in entry.runs]
        causes = remedies.find_settings_behind(errors, s.jobs) or {each.configuration for each in errors}
        yield f"Only jobs with {join_items(sorted(causes), 2 * NAMED_MAX)} have this error."
    if entry.recheck and not entry.runs:
        said = {True: "passes", False: "still fails", None: "gave no verdict"}[entry.recheck.passes]
        yield f"Its small run {': '.join(filter(None, (said, shorten(entry.recheck.message))))}."
    if entry.is_failure and entry.also:
        yield f"Its runs also show {join_items([each.fingerprint for each in entry.also], 2 * NAMED_MAX)}."


def describe(entry: Entry, s: Summary) -> str:
    """Says how often an entry has appeared, since when, and what it needs."""
    said = f"in {count(len(entry.runs), 'run')}, {origin(entry)}" if entry.runs else origin(entry)
    return " ".join((f"{said[:1].upper()}{said[1:]}.", *explain(entry, s)))


def list_rare_lines(entry: Entry) -> list[tuple[str, list[Run]]]:
    """Returns the warnings that no green run has, each with the runs that have it. The clue of a variant comes first."""
    found: dict[str, list[Run]] = {entry.clue: []} if entry.clue else {}
    for run in entry.runs or [entry.example]:
        for clue in run.clues:
            if clue == entry.clue or run.job.has_warning(clue):
                found.setdefault(clue, []).append(run)
    return [(cut(printable(flatten(runs[0].clues[clue])), LINE_MAX), runs) for clue, runs in found.items()]


def make_command(entry: Entry, s: Summary) -> str:
    """Returns the command that repeats the example of an entry."""
    run = entry.example
    if run.folder and entry.is_failure:
        return dict(next_commands(s.folder / run.folder, run.job.settings))["replay"]
    return run_folder.command_of(run.job.settings)


def markdown(s: Summary) -> str:
    """Returns the verdict, the entries and the gaps as Markdown, for the summary of a CI job."""
    lines = [f"# {literal(state(s))}", "", literal(rest(s)), ""]
    for entry in s.entries:
        lines += [f"* **{noun(entry).title()}** {code(entry.id)}: {literal(message(entry).rstrip('.'))}."]
        lines += [f"  {literal(describe(entry, s))}", f"  {code(make_command(entry, s))}"]
        lines += [f"  * {code(line)}" for line, _ in list_rare_lines(entry)[:NAMED_MAX]]
        lines += [f"  * {literal(each)}" for each in (entry.trace.builds if entry.trace else ())]
    if not s.red and (never := list_never(s)):
        lines += ["", f"Never happened in this campaign: {literal('; '.join(never))}."]
    return "\n".join(lines).rstrip() + "\n"


def flatten_goals(s: Summary) -> dict[str, int]:
    """Returns how often each goal was reached, by a name such as `fault: kill`."""
    return {
        name if kind == coverage.GOAL else f"{kind}: {name}": times
        for kind, counts in s.coverage.items()
        for name, times in counts.items()
        if times or kind != coverage.FAILPOINT  # no campaign can hit all of these
    }


def list_never(s: Summary) -> list[str]:
    return [name for name, times in flatten_goals(s).items() if not times]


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
