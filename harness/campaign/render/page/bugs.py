"""The entries of a campaign: new, still open, not seen, and accepted. Each has its proof and its next command."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from textwrap import dedent
from urllib.parse import quote

from sunder.checkers.verdict import Valid
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.campaign.entries import Entry, Run
from sunder.harness.campaign.records import Commit, SmallRun
from sunder.harness.campaign.render import exports, text
from sunder.harness.campaign.render.page.anchors import link_jobs, locate_report
from sunder.harness.campaign.small_runs import TEST
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.errors import UsageError
from sunder.harness.common.wording import join_items
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.results import run_folder
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import (
    command_box,
    folded_list,
    format_message,
    labelled,
    more,
    titled_section,
)
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.plural import count
from sunder.history.stream import find_windowed_header

ENTRIES_SHOWN, LINES_SHOWN, WITNESS_LINES_SHOWN, WITNESS_LINES_FOLDED = 8, 5, 10, 24
"""Longer lists are folded or cut."""

FILES = {"Report": run_files.REPORT, "Regression test": TEST, "Capsule for colleagues": exports.CAPSULE}

GROUPS = {
    "new": ("New", ""),
    "still open": ("Still open", ""),
    "not seen": ("Not seen", "They stay open until a fix is confirmed, or until you close them."),
    "reason": ("Reasons for unknown jobs", "`sunder bugs ID --mute` accepts a reason."),
    "accepted": (
        "Muted, known, or in the base",
        "These do not fail the campaign. A new bug may hide in their runs.",
    ),
}
"""The heading and the explanation of each group."""

RESUME = "run the same command with `--resume`"

SMALL_EVENTS_MAX = 30
"""A campaign stops shrinking when it knows what a failure needs. With more events than this, the run is still hard to read."""

SYMPTOMS = "A symptom groups failed runs that look alike, but whose cause is not known yet. One bug may cause several symptoms."


def render(s: Summary) -> Markup:
    parts = list[Markup]()
    for group, (title, hint) in GROUPS.items():
        if entries := [each for each in s.entries if _find_group(each) == group]:
            cards = [_render_entry(each, s) for each in entries]
            rest = cards[ENTRIES_SHOWN:]
            parts.append(
                el("h3", f"{title} ({len(cards):,}) ", el("span", format_message(hint), class_="hint"))
            )
            parts += [*cards[:ENTRIES_SHOWN], more(len(rest), *rest)]
    lead = SYMPTOMS if any(text.noun(each) == "symptom" for each in s.red) else ""
    return titled_section("Bugs", lead, *parts) if parts else Markup()


def _find_group(entry: Entry) -> str:
    return "reason" if entry.is_reason and not entry.is_accepted else entry.status


def link_entry(entry: Entry) -> Markup:
    return el("a", format_message(text.title(entry)), href=f"#{_make_anchor(entry)}")


def _make_anchor(entry: Entry) -> str:
    """Returns the HTML anchor of an entry. It is a hash, because the id may contain arbitrary text from the database."""
    return f"bug-{sha256(entry.id.encode(errors='replace')).hexdigest()[:8]}"


def _render_entry(entry: Entry, s: Summary) -> Markup:
    """Says what broke, its cause if that is known, its proof, what only its runs have logged, and the next step."""
    run, trace = entry.example, entry.trace
    tone = "measured" if entry.is_accepted else entry.verdict if entry.is_present else Valid.UNKNOWN
    command, purpose = text.make_next_command(entry, s)
    rows = {
        "Status": _describe(entry, s),
        "Shrunk to": _describe_small(run.small) if run.small else _describe_unshrunk(entry),
        "Decisive event": run.small and run.small.clue and format_message(run.small.clue),
        "Stack": run.small and _make_list([el("code", each.strip()) for each in run.small.stack]),
        "Options": None if entry.needs else ", ".join(map("=".join, run.job.conditions.options.items())),
        "Other anomalies": _make_list([*_list_also(entry, s)]),
        "Log": _render_rare_lines(entry),
        "Builds": _make_list([*map(join, trace.builds)]) if trace else None,
    }
    heading = el("h4", format_message(text.title(entry)))
    return el(
        "article",
        el("header", heading, el("span", text.noun(entry), class_="state")),
        el("p", format_message(f"{text.message(entry).rstrip('.')}.")),
        labelled(rows.items()),
        _render_witness(entry, s),
        el("p", el("b", "Optional: " if entry.is_accepted else "Next: "), f"{purpose.capitalize()}."),
        command_box(command, purpose),
        el(
            "p",
            *_list_links(entry, s),
            el("code", f"id: {entry.id}", title="sunder bugs accepts this id"),
            class_="links",
        ),
        id=_make_anchor(entry),
        class_=f"anomaly bug tone-{tone}",
    )


def _describe(entry: Entry, s: Summary) -> Markup:
    """Describes an entry, with its guilty commit in bold, and linked if the commit has a URL."""
    said = text.describe(entry, s)
    if not (commit := entry.trace and entry.trace.commit):
        return format_message(said)
    before, name, after = said.partition(f"commit {commit.id}")
    if not name:
        return join(format_message(said), " Introduced by ", _link_commit(str(commit), commit), ".")
    return join(before, _link_commit(name, commit), format_message(after))


def _describe_small(small: SmallRun) -> Markup:
    """Says what is left of a run, and whether shrinking had the time to finish."""
    if small.is_cut:
        return format_message(f"{small.events or 'Nothing'} so far. Shrinking is unfinished: {RESUME}.")
    is_large = small.size > SMALL_EVENTS_MAX
    return format_message(
        small.events + ("; `sunder shrink` on this run may remove more" if is_large else "")
    )


def _describe_unshrunk(entry: Entry) -> Markup | None:
    """The log does not record shrinking that the budget has stopped or prevented, so this names the condition."""
    if entry.is_failure and entry.runs and entry.example.job.has_folder and not entry.is_accepted:
        return format_message(f"Not shrunk yet. If the budget ended first, {RESUME}.")
    return None


def _link_commit(words: str, commit: Commit) -> Markup:
    return el("b", el("a", words, href=commit.url) if commit.url else words)


def _list_also(entry: Entry, s: Summary) -> Iterator[Markup]:
    for part in entry.parts:
        links = el("span", *_list_files(part.entry, s), class_="links")
        yield join(format_message(f"{text.describe_part(part)} "), links)
    for failure, said in s.list_also(entry).items():
        yield join(format_message(f"{text.shorten(said)}. "), el("code", failure.fingerprint, class_="soft"))


def _make_list(items: Sequence[Markup]) -> Markup:
    return folded_list([el("li", each) for each in items], LINES_SHOWN) if items else Markup()


def _render_rare_lines(entry: Entry) -> Markup:
    lines = [join(el("code", line), _link_runs(runs)) for line, runs in text.list_rare_lines(entry)]
    return join(text.introduce_lines(entry), _make_list(lines)) if lines else Markup()


def _link_runs(runs: Sequence[Run]) -> Markup:
    links = [el("a", f"seed {run.job.settings.seed}", href=locate_report(run.job)) for run in runs]
    return el("span", " in ", Markup(join_items(links, 3)), class_="soft")


def _list_files(entry: Entry, s: Summary) -> Iterator[Markup]:
    for title, name in FILES.items() if (folder := entry.example.folder) else ():
        if (s.folder / folder / name).is_file():
            yield el("a", title, href=quote(f"{folder}/{name}"))


def _list_links(entry: Entry, s: Summary) -> Iterator[Markup]:
    yield from _list_files(entry, s)
    if runs := {run.job.key for run in entry.runs}:
        yield link_jobs(count(len(runs), "run"), f'bug:"{entry.id}"')


def _render_witness(entry: Entry, s: Summary) -> Markup | None:
    """Renders the witness of an entry. Only the first red entries get one, because each witness loads a whole history."""
    is_wanted = any(entry is each for each in s.red[:ENTRIES_SHOWN])
    if not (is_wanted and (lines := _read_whole_witness(entry, s))):
        return None
    rows = [el("span", each, "\n") for each in dedent("\n".join(lines)).splitlines()]
    first, rest = rows[:WITNESS_LINES_FOLDED], rows[WITNESS_LINES_FOLDED:]
    proof = el("div", el("pre", *first), more(len(rest), el("pre", *rest)), class_="trace")
    return el("details", el("summary", "Witness"), proof, open=entry is s.red[0])


def read_witness(entry: Entry, s: Summary) -> Sequence[str]:
    """Returns the first lines that prove an entry, or nothing if its run is missing, damaged, or too long to load."""
    lines = _read_whole_witness(entry, s)
    return [*lines[:WITNESS_LINES_SHOWN], *(["..."] if lines[WITNESS_LINES_SHOWN:] else [])]


def _read_whole_witness(entry: Entry, s: Summary) -> Sequence[str]:
    run = entry.example
    return _read_witness(s.folder.absolute() / run.folder, entry.failure, run.small and run.small.size)


@lru_cache(maxsize=64)
def _read_witness(run: Path, failure: Failure, size: int | None) -> Sequence[str]:
    """`size` is only part of the cache key. It changes when shrinking has replaced the run."""
    with suppress(OSError, UsageError, Malformed, LookupError):
        result, file = run_folder.read_run(run).result, run_files.find_history(run)
        for anomaly in failure.select(result.anomalies if result and not find_windowed_header(file) else ()):
            return witness_lines(anomaly, read_journal(file), proof=False)
    return ()
