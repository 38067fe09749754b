"""The top of the page: the verdict, what has changed since the last campaign, and what to do."""

import re
from collections.abc import Iterator, Sequence

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.goals import NAMED_MAX
from sunder.harness.campaign.render import regressions, text
from sunder.harness.campaign.render.page import planted, self_test
from sunder.harness.campaign.render.page.anchors import file_of, format_time, name_commit
from sunder.harness.campaign.render.page.bugs import RESUME, link_entry
from sunder.harness.campaign.render.page.regressions import link_regression
from sunder.harness.campaign.triage import NOT_ENDED, Night, Summary
from sunder.harness.common.wording import capitalize, join_items
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import command_box, format_message, labelled, verdict_section
from sunder.history.plural import count


def render(s: Summary, progress: str) -> Markup:
    commit, bugs = name_commit(s.started), {each.planted_bug for each in s.started.configurations.values()}
    noun = "commit" if s.started.builds_commits else "sunder"  # an installed sunder has only a version
    about = [f"campaign {s.started.campaign}", format_time(s.started.at), commit and f"{noun} {commit}"]
    about += [f"planted bug {name}" for name in sorted(filter(None, bugs))]
    about += [f"pull request against {s.started.base[:10]}"] if s.started.base else []
    warnings = (
        join(" ", el("span", format_message(each), class_="warning")) for each in text.list_warnings(s)
    )
    said, command = _advise(s)
    with_bugs = planted.list_planted(s)
    rows = {
        "Changes": _compare_with_base(s)
        if s.started.base
        else _compare_with_previous(s, has_planted=bool(with_bugs)),
        "Without the bug": join(*(planted.compare(s, name) for name in bugs if name)),
        "Planted": with_bugs,
        "Jobs": _describe_jobs(s),
        "Left out": join(capitalize(text.describe_left_out(s))),
        "Fixed": join(*(format_message(f"{each} ") for each in text.list_fixes(s))),
        "Deleted": join(s.started.deleted and f"{s.started.deleted}, to keep the disk budget."),
        "Self-test": self_test.summarize(s),
        "Not proved": _list_other_gaps(s),
    }
    return verdict_section(
        s.verdict,
        "no verdict" if s.started.state in NOT_ENDED and not s.red else s.verdict.replace("-", " "),
        about,
        el("h1", format_message(text.conclude(s)), *warnings),
        _say_unfinished(s, progress),
        labelled(rows.items()),
        el("div", el("p", el("b", "Next: "), said), command and command_box(command), id="next"),
    )


def _say_unfinished(s: Summary, progress: str) -> Markup | None:
    """Returns a notice that the campaign had not ended when the page was written.

    Only the page's script says that it is still running, and only while the page is recent.
    """
    if s.started.state != "running":
        return None
    said = f"The campaign had not ended at {format_time(s.at)}{f': {progress}' if progress else '.'}"
    return el("p", said, class_="notice", data_written=s.at.isoformat())


def _describe_jobs(s: Summary) -> Markup:
    missing = {"Skipped": s.started.skipped, "Not tested": s.started.untested}
    named = [f" {words}: {join_items([*own], NAMED_MAX)}." for words, own in missing.items() if own]
    said = f"{text.count_jobs(s)}." if s.jobs or s.not_run else "None has ended."
    why = join(" ", el("a", "Why?", href="#tested")) if named else None
    return join(el("b", said) if s.not_run else said, *(el("b", each) for each in named), why)


def _list_other_gaps(s: Summary) -> Markup:
    """Lists the gaps other than the first, which is in the headline.

    Lists none for a red or unfinished campaign, because most of its gaps only follow from that.
    """
    gaps = [] if s.red or s.started.state in NOT_ENDED else s.gaps[1 if s.jobs else 0 :]
    items = [format_message(f"{capitalize(text.shorten(each))}.") for each in gaps[:NAMED_MAX]]
    items += [el("a", f"{len(gaps[NAMED_MAX:]):,} more", href="#tested")] if gaps[NAMED_MAX:] else []
    return el("ul", *(el("li", each) for each in items)) if items else Markup()


# What has changed


def _compare_with_base(s: Summary) -> Markup:
    failures = [each for each in s.entries if each.is_failure and each.is_seen]
    groups = {
        "Not in the base": [each for each in failures if each.on_base == "lacks it"],
        "Perhaps in the base": [each for each in failures if each.verdict is Valid.UNKNOWN],
        "Also in the base": [each for each in failures if each.is_inherited],
    }
    return join(*(_name_entries(*each) for each in groups.items())) or join(
        "The pull request shows no failure."
    )


def _compare_with_previous(s: Summary, *, has_planted: bool) -> Markup:
    if (previous := s.previous) is None:
        which = " without a planted bug" if has_planted else ""
        return join(f"No earlier campaign{which} has results. ", _name_entries("New", s.red))
    then, now = name_commit(previous.started), name_commit(s.started)
    is_same = previous.started.revision == s.started.revision
    commit = ", same commit" if is_same and now else f", {then}"
    if not (then and previous.started.builds_commits):  # otherwise, the revision is only that of sunder
        commit = ""
    link = el("a", f"Campaign {previous.started.campaign}", href=file_of(previous.started.campaign))
    verdict = previous.report.verdict.replace("-", " ")
    was = f"was {verdict}{' too' if previous.report.verdict is s.verdict else ''}"
    was = "was killed" if previous.started.state in NOT_ENDED else was
    if any(each.status == "still open" for each in s.regressions):
        was += ", and already worse than earlier ones"
    if empty := sum(each.started.campaign > previous.started.campaign for each in s.earlier):
        was += f". {count(empty, 'later campaign')} stopped before any job had ended"
    changes = join(*_list_changes(s, previous))
    if not changes and s.jobs:
        changes = join("No failure is new", " so far." if s.started.state == "running" else ".")
    return join(link, f" ({previous.started.at:%Y-%m-%d}{commit}) {was}. ", changes)


def _list_changes(s: Summary, previous: Night) -> Iterator[Markup]:
    """Yields how the failures differ from those of the previous campaign.

    An entry's id gets longer when its failure is shrunk, so entries are matched by their symptoms.
    """
    had = {re.split("[+@]", each)[0] for each in previous.report.entries}
    old = [each for each in s.red if not each.is_new]
    unseen = [each for each in s.entries if each.status == "not seen" and each.id in previous.report.entries]
    yield _name_entries("New", [each for each in s.red if each.is_new])
    yield _name_entries("Back again", [e for e in old if e.is_failure and e.failure.symptom not in had])
    yield _name_entries("Still open", [e for e in old if not e.is_failure or e.failure.symptom in had])
    yield _name_entries("No longer seen", unseen)
    if closed := had - {each.failure.symptom for each in s.unmerged}:
        yield join(f"{count(len(closed), 'failure was', 'failures were')} closed. ")
    for status, words in {"new": "Worse", "recovered": "Recovered"}.items():
        if links := [link_regression(each) for each in s.regressions if each.status == status]:
            yield join(el("b", f"{words}: "), Markup(join_items(links, NAMED_MAX)), ". ")


def _name_entries(words: str, entries: Sequence[Entry]) -> Markup:
    names = Markup(join_items([*map(link_entry, entries)], NAMED_MAX))
    return join(el("b", f"{words}: "), names, ". ") if entries else Markup()


# What to do


def _advise(s: Summary) -> tuple[Markup, str]:
    """Returns the most urgent step in words, and its command if it has one."""

    def handle(entry: Entry) -> tuple[Markup, str]:
        command, purpose = text.make_next_command(entry, s)
        return join(f"{capitalize(purpose)}: ", link_entry(entry), f" ({text.origin(entry)})."), command

    def say(words: str, command: str = "") -> tuple[Markup, str]:
        return format_message(words), command

    if s.red:
        return handle(s.red[0])
    if s.started.state == "running":
        return say(f"If the campaign no longer runs, {RESUME}.")
    if s.started.untested:
        name, why = next(iter(s.started.untested.items()))
        return say(f"Make {name} run on this machine: {why.rstrip('.')}.")
    if s.started.state != "ended" or (s.gaps and s.not_run):
        return say(f"To continue the campaign, {RESUME}.")
    if s.gaps:
        reasons = (each for each in s.entries if each.is_reason and not each.is_excused)
        if cause := next(iter([*s.unproved, *reasons]), None):
            return handle(cause)
        unreached = next((each.unreached for each in s.jobs if each.unreached), "")
        if unreached and any(each.is_blind for each in s.catches):
            return say(f"Let power losses reach the data: {unreached}.")
        return say("Let the campaign test more: give it a larger `--budget`, more seeds, or longer jobs.")
    if worse := next(iter(s.open_regressions), None):
        said = join(
            "Run a job that shows it: ",
            link_regression(worse),
            ". Only a declared limit makes a campaign red.",
        )
        return said, regressions.make_command(worse)
    if entry := next(iter(s.new_reasons), None):
        return handle(entry)
    if any(each.warning for each in s.catches):
        return say(
            "Remove the cause that the headline names, or raise `--budget`. `self_test: 0` turns the self-test off."
        )
    if s.not_run:
        return say(f"To run the other jobs, {RESUME}.")
    return say("Nothing needs your attention.")
