"""Tells the user what has changed since a run, and may give its replay another result."""

from collections.abc import Mapping
from typing import Any

from sunder.harness.common import screen
from sunder.harness.config import plugins
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.results import environment as surroundings
from sunder.harness.results.wording import join_items

CHANGES_MAX = 5


def note_changes(environment: Mapping[str, Any]) -> None:
    """Prints a note if the code or the planted bug changed since the run."""
    planted, changed = apply.current(), list[str]()
    then: Any = environment.get("planted_bug")
    if planted is not None and then and then.get("digest") != planted.digest:
        changed.append(f"the planted bug {planted.planted_bug}")
    recorded: dict[str, str] = environment.get("plugins", {})
    changed += [name for name, now in plugins.hash_plugins().items() if recorded.get(name, now) != now]
    for name in changed:
        screen.note(f"{name} was changed since this run, so results may differ")
    if (revision := environment.get("revision")) is not None and revision != (now := surroundings.revision()):
        screen.note(
            f"sunder was at revision {revision} for this run, and is at {now or 'an unknown one'} now: results may differ"
        )


def note_changed_inputs(environment: Mapping[str, Any], result: Result) -> list[str]:
    """Prints and returns the files that an attempt has read, and that differ from those of the original run.

    Only some worlds know their inputs.
    """
    then: Any = environment.get("inputs") if type(environment.get("inputs")) is dict else {}
    now: dict[str, str] = result.recorded.environment.get("inputs", {})
    changed = [name for name, digest in now.items() if then.get(name, digest) != digest]
    if then.keys() - now.keys():  # a file may have moved
        changed += [name for name in now if name not in then]
    if changed:
        is_same = result.recorded.trace == environment.get("trace")
        effect = "but without any effect" if is_same else "so its seed may give another run"
        screen.note(f"changed since the original run, {effect}: {join_items(changed, CHANGES_MAX)}")
    return changed
