"""Tells the user what has changed since a run, because that may give its replay another result."""

from collections.abc import Mapping
from os.path import basename
from typing import Any, NamedTuple

from sunder.harness.common import screen
from sunder.harness.common.secret_hashes import are_comparable
from sunder.harness.common.wording import join_items
from sunder.harness.config import plugins, user_files
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results.environment import Revisions, UserFiles, describe_code, describe_revision
from sunder.harness.results.run_folder import SavedRun
from sunder.history import capture
from sunder.history.generator import MS
from sunder.history.history import History, Operation
from sunder.history.limits import printable, short
from sunder.history.op import NEMESIS
from sunder.history.values import as_mapping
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
    """Returns the warning of `explain_scheduling` for a saved run, or ""."""
    then = run.environment.get("scheduling", 1)
    return explain_scheduling(run.settings.world, then) if "trace" in run.environment else ""


def find_first_difference(then: History, now: History) -> str:
    """Says which operation or fault was the first to differ between two runs. Returns "" if there is none."""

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
    """Returns for how long an attempt had the same timing as the saved run. Returns 0 if that is unknown.

    This compares the times of all messages, syncs and stalls. Their contents may differ, and so may the logs.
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


def note_changes(source: Input, settings: Settings | None = None) -> None:
    """Prints a note if the code, the scheduling or the planted bug changed since the run. `settings` are those of its replay."""
    environment = source.environment
    if warning := check_scheduling(source):
        screen.note(warning)
    planted, changed = apply.current(), list[str]()
    then: Any = environment.get("planted_bug")
    if planted is not None and then and then.get("digest") != planted.digest:
        changed.append(f"the planted bug {planted.planted_bug}")
    saved = UserFiles.of(environment)
    if files := user_files.list_changed(saved.hashes, user_files.list_files(settings or source.settings)):
        screen.note(f"{describe_changed(files, saved)}, so results may differ")
    recorded: dict[str, str] = {} if files else environment.get("plugins", {})
    for name, now in plugins.hash_plugins().items():
        if recorded.get(name, now) != now and are_comparable(recorded[name], now):
            changed.append(name)
    for name in changed:
        screen.note(f"{name} was changed since this run, so results may differ")
    for change in list_code_changes(source):
        screen.note(f"{change}, so results may differ")


def describe_changed(files: list[str], saved: UserFiles) -> str:
    """Says which of the user's files have changed, and which commit had them."""
    since = f"since this run{saved.describe_commit()}"
    return f"{join_items(files, CHANGES_MAX)} {'was' if len(files) == 1 else 'were'} changed {since}"


def list_code_changes(source: Input) -> list[str]:
    """Says in which revisions sunder and the user's project differ from the original run. Skips what it has not recorded."""
    then, now = Revisions.of(source.environment), Revisions.of(describe_code(source.settings.system))
    pairs = {"sunder": (then.revision, now.revision)}
    if then.project and now.project:
        pairs = {"the project": (then.project.commit, now.project.commit), **pairs}
    return [_describe_change(name, old, new) for name, (old, new) in pairs.items() if old and old != new]


def _describe_change(name: str, old: str, new: str | None) -> str:
    was = f"{name} was at revision {printable(short(describe_revision(old)))} for this run"
    if new is None:
        return f"{was}, and git does not know its revision now"
    if describe_revision(old) == describe_revision(new):
        return f"{was}, and has other uncommitted changes now"
    return f"{was}, and is at {describe_revision(new)} now"


class InputChanges(NamedTuple):
    """How the inputs of an attempt differ from those of the original run."""

    changed: list[str]
    """The inputs that both runs have read, with other content."""
    different: list[str]
    """The inputs that only the attempt has read, or of which it has read other files. Their content may be unchanged."""


def compare_inputs(then: Mapping[str, Any], now: Mapping[str, Any]) -> InputChanges:
    """Compares the `inputs` of two environments. Only some worlds record them.

    A file may have another path now, for example because the replay runs in another folder. It is recognised by its
    content, or else by its name. The hash of a package covers only the files that were read, which `input_names` tells.
    """
    old, new, old_names, new_names = (
        as_mapping(each.get(key)) for key in ("inputs", "input_names") for each in (then, now)
    )
    gone = {name: digest for name, digest in old.items() if name not in new}
    found = InputChanges([], [])
    for name, digest in new.items() if old else ():
        if digest == old.get(name) or (name not in old and digest in gone.values()):
            continue
        if name in old and not are_comparable(old[name], digest):
            continue
        if name in old:
            is_comparable = old_names.get(name, new_names.get(name)) == new_names.get(name)
        else:
            is_comparable = basename(name) in map(basename, gone)
        (found.changed if is_comparable else found.different).append(name)
    return found


def note_changed_inputs(environment: Mapping[str, Any], result: Result) -> bool:
    """Tells the user how the inputs of an attempt differ from those of the original run. Returns whether they do."""
    changed, different = compare_inputs(environment, result.recorded.environment)
    is_same = result.recorded.trace == environment.get("trace")
    if changed:
        effect = "but without any effect" if is_same else "so its seed may give another run"
        screen.note(f"changed since the original run, {effect}: {join_items(changed, CHANGES_MAX)}")
    elif different and not is_same:
        screen.note(
            f"this attempt has read other files than the original run: {join_items(different, CHANGES_MAX)}"
        )
    return bool(changed or different)
