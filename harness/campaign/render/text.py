"""Says in a few sentences how a campaign went, for people, chat services and CI."""

import html
import re
from collections.abc import Iterator, Sequence

from sunder.checkers.figures.counts import Figures
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import coverage, workarounds
from sunder.harness.campaign.catches import Catches
from sunder.harness.campaign.entries import GREEN_JOBS_MIN, Entry, Part, Run
from sunder.harness.campaign.figures import describe_exceptions, describe_partial
from sunder.harness.campaign.goals import NAMED_MAX
from sunder.harness.campaign.records import AVOIDED, Sighting
from sunder.harness.campaign.render import regressions
from sunder.harness.campaign.triage import NEW_REASON, NOT_ENDED, Summary
from sunder.harness.common.wording import capitalize, cut, join_items
from sunder.harness.core.logs.log_lines import flatten
from sunder.harness.reproduce.conditions import KNOBS
from sunder.harness.results import figures, next_steps, run_folder
from sunder.history.limits import printable
from sunder.history.plural import count

TITLE_MAX, LINE_MAX = 60, 300
TEXT_MAX = 1_900
"""The maximum length of the message. Some chat services reject more than 2,000 characters."""


def text(s: Summary) -> str:
    """Returns three sentences: how many bugs there are, who introduced them, and what was tested."""
    named = join_items([*dict.fromkeys(f"{title(each)} ({origin(each)})" for each in s.red)], NAMED_MAX)
    return " ".join(filter(None, (state(s), named and f"To fix: {named}.", rest(s))))


def state(s: Summary) -> str:
    """Returns the headline: the verdict in one sentence, and then what is still open or has become worse."""
    return " ".join((conclude(s), *list_warnings(s)))


def conclude(s: Summary) -> str:
    """Says how many bugs and other failed runs there are, or why the campaign proves too little."""
    name = s.started.name
    if s.red:
        doubt = " that may come from the base" if s.red[0].is_failure and s.verdict is Valid.UNKNOWN else ""
        why = "" if s.red[0].is_failure else f": {shorten(message(s.red[0]))}"
        verb = "shows" if any(each.is_seen for each in s.red) else "still has"
        return f"{name} {verb} {' and '.join(_count_red(s.red)) or 'other failures'}{doubt}{why}."
    if s.started.state in NOT_ENDED:
        return f"{name} has no verdict: {NOT_ENDED[s.started.state]}."
    if not s.jobs:
        return f"{name} tested nothing: no job ran to its end."
    if s.gaps:
        return f"{name} proves too little: {shorten(s.gaps[0])}."
    if s.started.untested:
        return f"{name} could not test {join_items([*s.started.untested], NAMED_MAX)}."
    accepted = sum(each.is_failure and each.is_seen for each in s.entries)
    why = "known, muted or in the base" if s.started.base else "known or muted"
    return f"{name} found no bug{f', except {accepted} {why}' if accepted else ''}."


def list_warnings(s: Summary) -> Iterator[str]:
    """Yields a sentence for each thing that a reader must know, although it does not decide the verdict."""
    worse = [regressions.headline(each, s) for each in s.open_regressions]
    worse += [f"{capitalize(NEW_REASON)}: {shorten(each.example.message)}." for each in s.new_reasons]
    yield from worse[:NAMED_MAX]
    if more := len(worse[NAMED_MAX:]):
        yield f"{count(more, 'other figure is', 'other figures are')} worse too."
    if s.unproved and s.red:  # otherwise, they are the first reason for the verdict
        yield f"{count(len(s.unproved), 'failure is', 'failures are')} open and not proved fixed."
    for each in (each for each in s.catches if each.warning):
        yield _name_system(each, s) + cut(printable(each.warning), 2 * LINE_MAX)


def list_figures(s: Summary) -> Iterator[str]:
    """Yields a sentence with the main figures of each system that has any."""
    for system, totals in s.figures.items():
        found = figures.describe_figures(Figures(writes=totals.writes, siblings=totals.siblings))
        if time := totals.convergence:
            said = (figures.describe_answers if totals.advice else figures.describe_time)(time.longest)
            notes = "; ".join(filter(None, [*describe_exceptions(time), totals.advice]))
            found[figures.CONVERGENCE] = f"{said} ({notes})" if notes else said
        if totals.reads:
            found["stale reads"] = figures.describe_reads(totals.reads)
        if found:
            said = "; ".join(f"{name}: {value}" for name, value in found.items())
            said = f"{system}: {said}." if len(s.figures) > 1 else f"{capitalize(said)}."
            yield f"{said} {describe_partial(totals)}".rstrip()


def list_findings(s: Summary) -> list[str]:
    """Returns the sentences below the verdict: the fixes, the figures, and the self-test."""
    return [
        *(f"Fixed and closed: {each}" for each in list_fixes(s)),
        *list_figures(s),
        *list_self_tests(s),
    ]


def list_fixes(s: Summary) -> list[str]:
    return [f"{each.entry} ({printable(each.proof)})." for each in s.fixes]


def list_self_tests(s: Summary) -> list[str]:
    """Returns what the self-test has caught, unless it has not run or the headline has said it all."""
    news = (each for each in s.catches if each.is_news and (each.scores or not each.warning))
    return [f"Self-test: {describe_catches(each, s)}" for each in news]


def describe_catches(catches: Catches, s: Summary) -> str:
    return _name_system(catches, s) + cut(printable(catches.sentence), TEXT_MAX)


def _name_system(catches: Catches, s: Summary) -> str:
    is_alone = all(each.system == catches.system for each in s.started.configurations.values())
    return "" if is_alone else f"{catches.system}: "


def _count_red(entries: Sequence[Entry]) -> Iterator[str]:
    """Yields the counts for the headline, such as "2 new bugs". Each run counts once."""
    bugs = [each for each in entries if each.is_bug]
    if new := sum(each.is_new for each in bugs):
        yield count(new, "new bug")
    if new < len(bugs):
        yield count(len(bugs) - new, "old bug")
    counted = {run.job.key for each in bugs for run in each.runs}
    for kind, words in {"symptom": f"{'other ' if bugs else ''}failed run", "error": "harness error"}.items():
        runs = {run.job.key for e in entries if noun(e) == kind for run in e.runs}
        if runs - counted:
            yield count(len(runs - counted), words)
    if old := sum(not (each.is_bug or each.runs) for each in entries):
        yield count(old, "old failure")


def count_jobs(s: Summary) -> str:
    """Says how many jobs have passed, and how many of the listed ones have not run."""
    passed = f"{s.counts.get(Valid.VALID, 0):,} of {count(len(s.jobs) + s.not_run, 'job')} passed"
    if excused := sum(bool(job.gaps) for job in s.jobs if job.verdict is Valid.VALID):
        passed += f" ({excused:,} with a fault that had no effect, so that the run alone is unknown)"
    missing = "have not run yet" if s.started.state == "running" else "did not run"
    failed = s.counts.get(Valid.INVALID) if s.not_run else 0  # otherwise, these are simply the rest
    others = {"failed": failed, "stayed unknown": s.counts.get(Valid.UNKNOWN), missing: s.not_run}
    *first, last = passed, *(f"{jobs:,} {words}" for words, jobs in others.items() if jobs)
    return f"{', '.join(first)}, and {last}" if first else last


def rest(s: Summary) -> str:
    """Says what was tested."""
    parts, avoided = (
        [count_jobs(s)] if s.jobs or s.not_run else [],
        s.coverage[AVOIDED].most_common(),
    )
    if not s.gaps and (reason := next((each for each in s.entries if each.is_reason), None)):
        parts.append(f"a reason for unknown jobs: {shorten(message(reason))}")
    if (s.red and s.started.state != "ended") or (s.started.doubt and not s.jobs):
        parts.append("the campaign has not ended" if s.started.state == "running" else s.gaps[0])
    if hidden := sum(len(each.runs) for each in s.entries if each.is_failure and each.is_accepted):
        old = (
            "a symptom that is known, muted or in the base" if s.started.base else "a known or muted symptom"
        )
        parts.append(f"a new bug may hide in {count(hidden, 'failed run')} with {old}")
    present = {title(each) for each in s.entries if each.is_present}
    unseen = (each.id if title(each) in present else title(each) for each in s.entries if not each.is_present)
    lists = {
        "not seen in this campaign": [*dict.fromkeys(unseen)],
        "not tested": [f"{system} ({why.rstrip('.')})" for system, why in s.started.untested.items()],
        "skipped": [f"{name} ({shorten(why)})" for name, why in s.started.skipped.items()],
        "avoided to get past a failure": [f"{name} ({count(jobs, 'job')})" for name, jobs in avoided],
        "waived": s.started.waived,
        "deleted to keep the disk budget": [*filter(None, [s.started.deleted])],
        "also open": [] if s.red else [*map(shorten, s.gaps[1:])],  # most gaps only follow from a failure
    }
    parts += [f"left out: {describe_left_out(s)}"] if describe_left_out(s) and not s.red else []
    parts += [f"{words}: {join_items(own, NAMED_MAX)}" for words, own in lists.items() if own]
    return f"{'; '.join(parts)}." if parts else ""


def describe_left_out(s: Summary) -> str:
    """Names all that a campaign has left out. Returns "" if it has not ended, or if it has only listed jobs."""
    if s.started.state != "ended" or not s.jobs:
        return ""
    kinds = (f"{kind} ({', '.join(names)})" for kind, names in s.missed.left_out.items())
    return ", ".join(kinds) or ("" if s.started.planned else "no workload and no fault")


def shorten(message: str) -> str:
    """Returns the first sentence."""
    return cut(printable(message.partition(". ")[0]), LINE_MAX).rstrip(".")


def noun(entry: Entry) -> str:
    if entry.is_failure:
        return "bug" if entry.is_bug else "symptom"
    return "unknown" if entry.is_reason else "error"


def title(entry: Entry) -> str:
    """Returns the short name of an entry, such as `Lost write after power-loss`.

    The name of an alarm says where it was raised.
    """
    failure = entry.failure
    words = str(find_checker(failure.checker).find_kind(failure.kind))
    if not entry.is_failure:
        words = re.sub("[-_]", " ", f"{failure.checker}: {failure.kind}")
    if failure.origin:
        words += f": {failure.origin.partition(', ')[0]}{f' ({failure.error})' if failure.error else ''}"
    elif entry.needs and entry.needs.faults:
        words += f" after {' and '.join(entry.needs.faults)}"
    elif entry.clue:
        words += f" with “{cut(entry.clue, TITLE_MAX)}”"
    return capitalize(cut(printable(words), 2 * TITLE_MAX))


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
    elif entry.last_seen.base and entry.is_failure and not entry.is_excused:
        since = "the base gave no verdict" if trace else "the base was not tried"
    if entry.is_present and not entry.is_seen:
        since = f"{since}, and last seen in campaign {entry.last_seen.campaign}; this build has shown it"
    elif not entry.is_seen:
        since = f"not seen since campaign {entry.last_seen.campaign}"
        since = f"seen only on {build}" if (build := _name_other_build(entry)) else since
    return ", ".join(filter(None, (since, str(entry.note), _explain_limit(entry))))


def _name_other_build(entry: Entry) -> str:
    has_failed_here = any(not run.other_build for run in entry.all_runs) or entry.since != entry.last_seen
    return "" if has_failed_here else entry.example.other_build


def _explain_limit(entry: Entry) -> str:
    """Says why a decision does not cover an entry."""
    if entry.note.closed and not entry.is_closed:
        return "but it has come back"
    if entry.regression:
        return "but a later commit has made it worse"
    if entry.has_outgrown_note:
        then, now = entry.note.rate, entry.rate
        return f"but for {then.matched:,} of {count(then.times, 'job')}, and now it is in {now.matched:,} of {now.times:,}"
    return "but only with other options or faults" if entry.note.muted and not entry.is_excused else ""


def explain(entry: Entry, s: Summary) -> Iterator[str]:
    """Yields sentences about what an entry needs, and about its last repetition."""
    if needs := entry.needs:
        settings = [*map("=".join, (needs.options | needs.settings).items())]
        settings += ["unusual internal constants"] if KNOBS in needs.words else []
        said = (", ".join(needs.faults) or "no fault") + (f", with {', '.join(settings)}" if settings else "")
        yield f"Needs {cut(printable(said), TEXT_MAX)}."
    if commits := [f"commit {each}" for each in entry.example.innocent_commits]:
        yield f"Its run also fails without {join_items(commits, NAMED_MAX)}, so it shows another bug."
    if any(each.still_fails is None for run in entry.runs for each in run.reverts):
        yield "Its commit can no longer be reverted and built, so a second bug with this symptom may share the entry."
    if entry.verdict is Valid.HARNESS_ERROR:
        errors = [run.job for run in entry.runs]
        causes = workarounds.find_settings_behind(errors, s.jobs) or {each.configuration for each in errors}
        yield f"Only jobs with {join_items(sorted(causes), 2 * NAMED_MAX)} have this error."
    if entry.recheck and not entry.runs:
        said = {True: "passes", False: "still fails", None: "gave no verdict"}[entry.recheck.passes]
        run = "small run" if entry.example.small else "run"
        when = (
            "" if entry.recheck.campaign == s.started.campaign else f" (in campaign {entry.recheck.campaign})"
        )
        yield f"Its {run} {': '.join(filter(None, (said + when, shorten(entry.recheck.message))))}."
    if entry.runs and all(isinstance(run.job, Sighting) for run in entry.runs):
        yield "It appeared while another failure was shrunk or repeated."


def list_also(entry: Entry, s: Summary) -> list[str]:
    """Returns a sentence for each part of an entry, and for each other failure of its runs."""
    others = (
        f"Its runs also show {each.fingerprint}: {shorten(said)}."
        for each, said in s.list_also(entry).items()
    )
    return [*map(describe_part, entry.parts), *others]


def describe_part(part: Part) -> str:
    return f"It includes {part.entry.id}, because {part.why}: {shorten(message(part.entry))}."


def describe(entry: Entry, s: Summary) -> str:
    """Says how often an entry has appeared, since when, and what it needs."""
    runs = count(len(entry.runs), "run")
    if attempts := sum(isinstance(each.job, Sighting) for each in entry.runs):
        runs += f" ({attempts:,} outside the jobs, to shrink or repeat a failure)"
    said = f"in {runs}, {origin(entry)}" if entry.runs else origin(entry)
    return " ".join((f"{capitalize(said)}.", *explain(entry, s)))


def list_rare_lines(entry: Entry) -> list[tuple[str, list[Run]]]:
    """Returns the warnings that green runs lack, each with the runs that have it. The clue of the entry comes first."""
    found: dict[str, list[Run]] = {entry.clue: []} if entry.clue else {}
    for run in entry.runs or [entry.example]:
        for clue in run.clues:
            if clue == entry.clue or (entry.green_jobs >= GREEN_JOBS_MIN and run.job.has_warning(clue)):
                found.setdefault(clue, []).append(run)
    return [(cut(printable(flatten(runs[0].clues[clue])), LINE_MAX), runs) for clue, runs in found.items()]


def introduce_lines(entry: Entry) -> str:
    """Returns the words that introduce the rare log lines, and say which runs lack them.

    Without enough valid runs, a clue can only come from a comparison with the runs of a muted or known entry.
    """
    return (
        "Seen in no valid run:"
        if entry.green_jobs >= GREEN_JOBS_MIN
        else "The muted or known runs did not have:"
    )


def make_next_command(entry: Entry, s: Summary) -> tuple[str, str]:
    """Returns the command that a reader of an entry needs next, and what it does."""
    if entry.is_accepted and entry.note.is_decision:
        return s.make_note_command("--clear", entry.id), "let it fail campaigns again"
    if entry.needs_recheck:
        return s.make_note_command("--close", entry.id), "close it, if you have fixed it"
    return make_command(entry, s), "repeat the run"


def make_command(entry: Entry, s: Summary) -> str:
    """Returns the command that repeats the example of an entry."""
    run = entry.example
    if run.job.has_folder and entry.is_failure:
        return next_steps.make_command("replay", s.folder / run.folder, run.job.settings)
    return run_folder.command_of(run.job.settings)


def markdown(s: Summary) -> str:
    """Returns the verdict, the entries and the gaps as Markdown, for the summary of a CI job."""
    lines = [f"# {literal(state(s))}", "", literal(rest(s)), ""]
    lines += [line for each in list_findings(s) for line in (literal(each), "")]
    for entry in s.entries:
        lines += [f"* **{noun(entry).title()}** {code(entry.id)}: {literal(message(entry).rstrip('.'))}."]
        command, purpose = make_next_command(entry, s)
        lines += [f"  {literal(describe(entry, s))}", f"  To {purpose}: {code(command)}"]
        lines += [f"  * {literal(each)}" for each in list_also(entry, s)]
        lines += [f"  * {code(line)}" for line, _ in list_rare_lines(entry)[:NAMED_MAX]]
        lines += [f"  * {literal(each)}" for each in (entry.trace.builds if entry.trace else ())]
    for each in s.regressions:
        lines += [f"* **Regression** {code(each.id)}: {literal(regressions.message(each, s))}."]
        lines += [f"  {literal(regressions.describe(each, s))}"]
        lines += [
            f"  To {purpose}: {code(command)}" for purpose, command in regressions.list_steps(each, s).items()
        ]
        lines += [f"  * {literal(line)}" for line in regressions.list_builds(each)]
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
