"""Verifies, before the load begins, that sunder would see a node's alarms in its logs.

It writes a known line, the control, to the standard error of the server, to the logs that the database names, and to
the assertion files. The run's normal log readers must then find that line, even if it passes through pipes and loggers.
"""

import asyncio
import glob
from collections import Counter
from fnmatch import fnmatchcase
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from sunder.checkers.obligations import waiver_of
from sunder.harness.common.errors import UsageError
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.logs.alarms import scan
from sunder.harness.core.spec.declared_lines import Declared
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Diagnostics
from sunder.harness.core.spec.world import ClusterView
from sunder.harness.worlds.nodes.agents.logs import SPARED, UNREACHABLE, WRITTEN
from sunder.harness.worlds.nodes.log_files import is_nowhere
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import FOLDER, SDK_OUTPUT
from sunder.history.alarms import CONTROL_ASSERTION, CONTROL_LINE

if TYPE_CHECKING:
    from sunder.harness.worlds.nodes.running import NodesWorld

WAITS_S = (0, 0.05, 0.2, 0.5, 1, 2, 4)
"""The pauses before the polls for a control. Some loggers write only every few seconds."""

STREAMS = {"1": "standard output", "2": "standard error"}


class _Control(NamedTuple):
    kind: str
    """`stream`, `log` or `assertions`."""
    place: str
    """The number of the stream, or the path."""
    path: str
    """The file, pipe or socket that `place` resolves to."""
    outcome: str


async def prove_logs(cluster: ClusterView, world: NodesWorld) -> None:
    """Raises UsageError if a control fails, unless the user has waived this log."""
    test = cluster.test
    waived = {**dict.fromkeys(test.waive, ""), **Checks.of(test.database).waived}
    nodes = [n for n in world.list_watched() if waiver_of(f"log:{n.name}", waived) is None]
    named = [
        str(PurePosixPath(FOLDER, each))
        for each in Diagnostics.of(test.database).logs
        if not glob.has_magic(each)
    ]
    streams = ["2", "1"] if Declared.of(test).alarms else ["2"]
    results = await concurrently(_send(world, node, streams, named) for node in nodes)
    for path in named:  # nodes with different roles may have different logs
        own = [has for found in results for each, has in found.items() if each.place == path]
        if own and not any(own):
            raise UsageError(
                f"sunder can read the log {path} on no node, so it would miss its alarms. Correct the path in "
                "`sunder.Diagnostics(logs=...)`, or end it with * if the file appears only later"
            )
    for node, found in zip(nodes, results, strict=True):
        for control in _list_missing(node, found):
            if why := world.provider.unread.get(node.name):
                raise UsageError(
                    f"sunder cannot read the log of {node.name} ({why}). Change its logging, or add --waive log:{node.name}"
                )
            raise UsageError(f"{_explain(node.name, control)}, or add --waive log:{node.name}")
        passed = (each.kind for each, has in found.items() if has and each.outcome == WRITTEN)
        for sensor in sorted({"assertions" if kind == "assertions" else "logs" for kind in passed}):
            cluster.controls.add(sensor, [node.name])


async def _send(
    world: NodesWorld, node: RunningNode, streams: list[str], named: list[str]
) -> dict[_Control, bool]:
    """Writes the controls to a node, and returns for each whether it arrived. Returns {} if the process exits, as a job does."""
    await node.notice_exits()
    if not node.is_launched:
        return {}
    exits = len(node.exits)
    files = await node.find_assertion_files() if node.reads_assertions else ()
    wanted = [
        *(("stream", each, CONTROL_LINE) for each in streams),
        *(("log", each, CONTROL_LINE) for each in named),
        *(("assertions", each, CONTROL_ASSERTION) for each in files),
    ]
    outcomes = await node.write_controls(wanted)
    sent = [
        _Control(*each[:2], *how) for each, how in zip(wanted, outcomes, strict=True) if how[1] != UNREACHABLE
    ]
    found: dict[_Control, bool] = {}
    for wait_s in WAITS_S:
        await asyncio.sleep(wait_s)
        await node.notice_exits(is_last=wait_s > 0)
        await world.provider.copy_log(node.name)
        if len(node.exits) > exits:
            return {}
        counts = scan(world.output(node.name)).controls
        node.has_control_in_log = counts[""] > 0
        found = _match(node, sent, counts)
        waiting = [each for each in _list_missing(node, found) if _may_arrive(each)]
        if not waiting:
            break
        if again := [(*each[:2], CONTROL_ASSERTION) for each in waiting if each.kind == "assertions"]:
            await node.write_controls(again)  # an SDK may have emptied its file
    return found


def _match(node: RunningNode, sent: list[_Control], counts: Counter[str]) -> dict[_Control, bool]:
    """Says which controls have arrived. `counts` has the number of control lines in each log."""
    found: dict[_Control, bool] = {}
    for each in sorted(sent, key=lambda each: each.kind == "stream"):
        if each.kind == "assertions":
            found[each] = each.path in node.assertions.controlled
        elif each.outcome == SPARED:
            found[each] = each.path == node.log_file or node.log_files.has(each.path)
        else:
            own = "" if each.path == node.log_file else each.path
            log = own if own in counts or each.kind == "log" else max(counts, key=counts.__getitem__)
            found[each] = _may_arrive(each) and counts[log] > 0
            counts[log] -= found[each]
    return found


def _may_arrive(control: _Control) -> bool:
    return control.outcome == WRITTEN and not is_nowhere(control.path)


def _list_missing(node: RunningNode, found: dict[_Control, bool]) -> list[_Control]:
    """Returns the required controls that have not arrived. Streams are not required if a log that the database names is read."""
    patterns = [str(PurePosixPath(FOLDER, each)) for each in node.program.logs]
    has_log = any(has and each.kind == "log" for each, has in found.items()) or any(
        fnmatchcase(path, each) for each in patterns for path in node.log_files.outputs(0)
    )
    needed = ("assertions",) if has_log else ("assertions", "stream")
    return [each for each, has in found.items() if not has and each.kind in needed]


def _explain(node: str, control: _Control) -> str:
    if control.kind == "assertions":
        why = "a test assertion did not arrive" if control.outcome == WRITTEN else control.outcome
        return (
            f"sunder cannot read the assertions that {node} writes to {control.path} ({why}), so it would miss those "
            f"that fail. Leave {SDK_OUTPUT} unset, let it name a file in a folder that exists"
        )
    place = "a pipe" if control.path.startswith("pipe:") else control.path
    return (
        f"the {STREAMS[control.place]} of the server on {node} goes to {place}, and a test line did not reach any log from "
        "there, so sunder would miss its alarms. Let the server run in the foreground without a redirection or a buffer, "
        "name its log in `sunder.Diagnostics(logs=...)`"
    )
