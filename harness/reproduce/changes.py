"""Tells the user what has changed since a run, and may give its replay another result."""

from collections.abc import Mapping
from typing import Any

from sunder.harness.common import screen
from sunder.harness.config import plugins
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results import environment as surroundings
from sunder.harness.results.run_folder import SavedRun
from sunder.harness.results.wording import join_items
from sunder.history import capture
from sunder.history.generator import MS
from sunder.history.history import History, Operation
from sunder.history.op import NEMESIS
from sunder.machine.disk.sabotage import explain_sabotage
from sunder.nemeses.schedule import select_scheduled_operations

CHANGES_MAX = 5


def explain_scheduling(world: str, then: object) -> str:
    """Returns a warning if a world's scheduling no longer has this version, and otherwise ""."""
    if (kind := find_world(world)).scheduling == then:
        return ""
    return (
        f"the scheduling {kind.where} has changed since this failure was found, so its seed gives another run, and a pass "
        "proves little: let a campaign find it again"
    )


def check_scheduling(run: Input | SavedRun) -> str:
    """Does the same for a saved run."""
    then = run.environment.get("scheduling", 1)
    return explain_scheduling(run.settings.world, then) if "trace" in run.environment else ""


def find_first_difference(then: History, now: History) -> str:
    """Says which operation or fault was the first to go another way. Returns "" if there is none."""

    def describe(o: Operation) -> str:
        name = " ".join(str(each) for each in (o.f, o.key, o.node and f"on {o.node}") if each)
        return f"{name} at {o.invoke.time / 1e9:.6f} s" + (
            f": {o.type} at {o.complete.time / 1e9:.6f} s" if o.complete else ""
        )

    pairs = zip(select_scheduled_operations(then), select_scheduled_operations(now), strict=False)
    for old, new in sorted(pairs, key=lambda pair: min(each.end for each in pair)):
        if old.complete and describe(old) != describe(new):
            return f"{describe(new)}; it was {describe(old)}"
        if (
            old.complete
            and new.complete
            and old.process != NEMESIS
            and old.complete.value != new.complete.value
        ):
            return f"{describe(new)}, with {new.complete.value!r:.60}; it was {old.complete.value!r:.60}"
    return ""


def find_common_ns(source: Input, result: Result) -> int:
    """Returns how long an attempt has followed the course of the saved run. Returns 0 if that is unknown.

    The course is the timing of all messages, syncs and stalls. Their contents may differ, and so may the logs.
    """
    then = capture.read(source.folder / run_files.CAPTURE) if source.folder else []
    old, new = (
        [
            (e.at_ns, e.done_ns, e.kind, e.node, e.target)
            for e in events
            if e.is_message or e.kind in ("sync", "stall", "hold")
        ]
        for events in (then, capture.unpack(result.recorded.capture))
    )
    if not (old and new) or max(old[0][0], new[0][0]) >= 0:  # a full capture has lost its beginning
        return 0
    end_ns = min(old[-1][0], new[-1][0])
    # The choice that has caused the first difference may be a little older.
    return max(0, next((min(a[0], b[0]) for a, b in zip(old, new, strict=False) if a != b), end_ns) - MS)


def note_sabotage(settings: Settings) -> None:
    """Reminds the user that sunder itself has put a bug into a saved run."""
    if sabotage := explain_sabotage(settings.sabotage):
        screen.note(sabotage)
    if settings.planted_bug:
        screen.note(f"sunder has planted the bug {settings.planted_bug} in this run")


def note_changes(source: Input) -> None:
    """Prints a note if the code, the scheduling or the planted bug changed since the run."""
    environment = source.environment
    if warning := check_scheduling(source):
        screen.note(warning)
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
