"""Measures the memory, disk space, open files and waits for a processor of a real node, with the shell that is open there anyway.

The work happens in a background process of this shell, so a slow disk delays no fault. It only reads /proc and the data
directory: it sends the node nothing, and works while the node is paused.
"""

import asyncio
import re
import time
from collections.abc import Iterable
from contextlib import suppress
from string.templatelib import Template

from sunder.checkers.health.resources import Usage
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.process_table import list_trees

MEASURE_S = 20
FIRST_POLL_S = 0.05

READ = '[ -n "$usage" ] || echo disk; while read -t 0 -u $usage && read -r -u $usage line; do echo "$line"; done 2>&-'
"""Prints the lines that have arrived, without waiting for more. If the shell was replaced, prints `disk`, which ends the wait."""

END = '[ -z "$usage" ] || exec {usage}<&-; usage='


def _start(pids: Iterable[int], directory: str) -> Template:
    """Starts the measurement. It prints `memory KIB`, `files COUNT`, `ran` and `waited` in microseconds, and last
    `disk KIB` to the descriptor `usage`."""
    # Forked processes share pages, so adding their resident sizes (RSS) counts some pages twice. Proportional sizes (PSS)
    # count each page once, but the kernel must walk all pages to compute them. So the script reads PSS only if the largest
    # process has less than 95 % of the memory.
    # A deleted file takes up its space as long as it is open, although `du` does not see it.
    return t"""
[ -z "$usage" ] || exec {{usage}}<&-
exec {{usage}}< <( exec 2>/dev/null
{list_trees(*pids)}
declare -A sizes gone; sum=0 largest=0 files=0 ran=0 waited=0 deleted=0 all= open=()
for each in $tree; do
  [ -z "${{sizes[$each]}}" ] && read -rd '' status </proc/$each/status
  [[ $status =~ RssAnon:[[:space:]]*([0-9]+).*RssShmem:[[:space:]]*([0-9]+).*VmSwap:[[:space:]]*([0-9]+) ]] || continue
  status= size=$(( BASH_REMATCH[1] + BASH_REMATCH[2] + BASH_REMATCH[3] )); sizes[$each]=$size
  (( sum += size, largest = size > largest ? size : largest ))
  set -- /proc/$each/fd/*; [ "$1" = "/proc/$each/fd/*" ] || {{ (( files += $# )); open+=("$@"); }}
  for task in /proc/$each/task/*; do read -r used queued _ <$task/schedstat && (( ran += used, waited += queued )); done
done
if (( largest * 100 < sum * 95 )); then for each in ${{!sizes[@]}}; do
  status=; read -rd '' status </proc/$each/smaps_rollup
  [[ $status =~ Pss_Anon:[[:space:]]*([0-9]+).*Pss_Shmem:[[:space:]]*([0-9]+).*SwapPss:[[:space:]]*([0-9]+) ]] &&
    (( sum += BASH_REMATCH[1] + BASH_REMATCH[2] + BASH_REMATCH[3] - ${{sizes[$each]}} ))
done; fi
(( sum )) && echo memory $sum; (( files )) && echo files $files; (( ran )) && echo ran $(( ran / 1000 )) && echo waited $(( waited / 1000 ))
read -r own device < <(stat -c '%b %d' {directory}) && all=$(timeout -s KILL {MEASURE_S} du -skxL {directory})
while read -r links place inode blocks; do
  [[ $links = 0 && $place = $device && -z ${{gone[$inode]}} ]] && gone[$inode]=1 && (( deleted += blocks ))
done < <(timeout -s KILL {MEASURE_S} stat -L -c '%h %d %i %b' "${{open[@]}}")
[[ $own && $all =~ ^[0-9]+ ]] && echo disk $(( BASH_REMATCH + (deleted - own) / 2 )) || echo disk )
"""


async def measure(node: RunningNode) -> Usage:
    """Returns what a node uses. Leaves out what cannot be measured, for example because the node is down."""
    exits, printed = len(node.exits), ""
    if not (node.is_launched and node.has_network):
        return Usage(exits=exits)
    deadline, pause_s = time.monotonic() + MEASURE_S, FIRST_POLL_S
    with suppress(NodeProblem):  # a missing sample must not stop the run
        await node.remote.run(_start(node.pids, f"{node.root}{node.program.directory}/"))
        while "disk" not in printed and time.monotonic() < deadline and node.is_launched:
            await asyncio.sleep(pause_s)
            printed += (await node.remote.run(READ)).output
            pause_s = min(2 * pause_s, 1)
        await node.remote.run(END)
    found = {name: int(number) for name, number in re.findall(r"(?m)^(\w+) (\d{1,15})$", printed)}
    memory, disk = (found[name] * 1024 if name in found else None for name in ("memory", "disk"))
    ran, waited = (found[name] * 1000 if name in found else None for name in ("ran", "waited"))
    return Usage(memory, disk, found.get("files"), exits, ran, waited)
