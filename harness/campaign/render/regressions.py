"""Puts a regression into words, for the terminal, the page and all summaries."""

from sunder.harness.campaign.figures import find_measure
from sunder.harness.campaign.records import Regression, Started
from sunder.harness.campaign.regressions import describe_level
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.wording import capitalize, cut
from sunder.harness.results import run_folder
from sunder.history.limits import printable
from sunder.history.plural import count

NOUN = "regression"

SUBJECT_MAX = 60


def title(regression: Regression) -> str:
    return capitalize(printable(find_measure(regression.measure).title))


def message(regression: Regression, s: Summary) -> str:
    """Says what the figure is and what it was, without a full stop."""
    return capitalize(printable(describe_level(regression, names_system=len(s.figures) > 1)))


def headline(regression: Regression, s: Summary) -> str:
    """Returns one sentence, with the commit if that is known."""
    is_plain = regression.status == "new" and not (
        regression.comparison and regression.comparison.is_confirmed
    )
    return f"{message(regression, s)}{'' if is_plain else f', {origin(regression, s)}'}."


def find_first(regression: Regression, s: Summary) -> Started:
    """Returns the campaign that has found the regression."""
    return next((each.started for each in s.earlier if each.started.campaign == regression.since), s.started)


def origin(regression: Regression, s: Summary) -> str:
    found = regression.comparison
    if found and (commit := found.commit):
        said = f'since commit {commit.id} by {commit.author}, "{cut(commit.subject, SUBJECT_MAX)}"'
        return printable(said + (", which changed only the test" if found.is_of_test else ""))
    return f"since {(found and found.between) or f'{find_first(regression, s).at:%Y-%m-%d}'}"


def describe(regression: Regression, s: Summary) -> str:
    """Says since when the figure is worse, what is known about the cause, and what people have decided."""
    age = 1 + sum(each.started.campaign >= regression.since for each in s.earlier)
    listed = f"listed in {count(age, 'campaign')}" if age > 1 else ""
    said = ", ".join(filter(None, (origin(regression, s), listed, printable(regression.note))))
    return " ".join(filter(None, (f"{capitalize(said)}.", _explain(regression, s))))


def _explain(regression: Regression, s: Summary) -> str:
    found = regression.comparison
    if regression.status == "recovered":
        return "It has recovered."
    if regression.status == "refuted":
        return "It has ended: the same jobs do no better on the earlier commit."
    if regression.measured_in != s.started.campaign:
        return f"No job with the same settings has measured it since campaign {regression.measured_in}."
    if found and found.is_confirmed:
        return ""
    return "No earlier commit has confirmed it, so the code may not be the cause."


def list_builds(regression: Regression) -> list[str]:
    return [*map(printable, regression.comparison.builds if regression.comparison else ())]


def make_command(regression: Regression) -> str:
    """Returns the command for a job that shows it. That needs no run folder."""
    settings = (regression.comparison and regression.comparison.example) or regression.example
    assert settings is not None, regression
    return f"{run_folder.command_of(settings)} --verbose"


def list_steps(regression: Regression, s: Summary) -> dict[str, str]:
    """Returns the commands that a reader needs next, by their purposes."""
    accept = s.make_note_command("--mute", regression.id)
    steps = {"run a job that shows it": make_command(regression), "accept the new level": accept}
    return steps if regression.needs_attention else {}
