"""Copies a checkout of sunder, and adds to the copy what an instrument needs. The checkout itself stays as it is.

The edits are not patches: each needs only one line to be there, so that they fit many revisions.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).absolute().parent
TOP, RAFT = HERE.parents[2], HERE.parent / "raft"


class Edit(NamedTuple):
    """Puts `text` before the only `anchor` in a file. Without an anchor, appends it."""

    file: str
    anchor: str
    text: str


LEDGER_IMPORT = "from sunder.lockstep.supervisor import ledger\n"
MAIN, CONTROL, DISK, FAILPOINTS, SYSCALLS = (
    f"lockstep/supervisor/{each}.py" for each in ("__main__", "control", "disk", "failpoints", "syscalls")
)
RECORDER = "history/recorder.py"

# fmt: off
ALWAYS = (
    Edit("harness/cli/commands/campaign.py", "    budget = Budget(", "    seconds = '24h'\n"),
    Edit("harness/campaign/campaign.py", "        started = replace(started, self_test=",
         "        import os; started = replace(started, first_seed=int(os.environ['FIRST_SEED']))\n"),
    Edit("harness/campaign/self_test.py", "", "SHARE = 0\n"),
)
"""A campaign plans its jobs for its budget, but does not end when that has passed in wall time. It begins at $FIRST_SEED.

It has no self-test, whose runs would write ledgers too.
"""

LEDGER = (
    Edit("lockstep/supervisor/ledger.py", "", (HERE / "ledger.py").read_text()),
    Edit(MAIN, "def supervise(", LEDGER_IMPORT),
    Edit(MAIN, "    sandbox.isolate(workspace)\n", "    ledger.LEDGER.open(start.seed)\n"),
    Edit(MAIN, "    control = Control(", "    ledger.LEDGER.scheduler = kernel.scheduler\n"),
    Edit(SYSCALLS, "OWN_CALLS = {", LEDGER_IMPORT),
    Edit(SYSCALLS, "        REQUEST: turn(request),\n", "        ledger.NOTE: quiet(ledger.note),\n"),
    Edit(SYSCALLS, "", "OWN_CALLS[ledger.NOTE] = 'notes'\n"),
    Edit(CONTROL, "", LEDGER_IMPORT),
    Edit(CONTROL, "        self._kernel.signals.send(targets, number)\n", "        ledger.LEDGER.add(node, number.name)\n"),
    Edit(CONTROL, "        return self._kernel.files.disks[self._nodes[node]].answer(request)\n",
         "        ledger.LEDGER.add(node, f'disk {request.do}')\n"),
    Edit(FAILPOINTS, "", LEDGER_IMPORT),
    Edit(FAILPOINTS, "        self._frozen += [", "        ledger.LEDGER.add(self._node.name, 'frozen')\n"),
    Edit(RECORDER, "", """
import ctypes
_syscall = ctypes.CDLL(None).syscall
def _note(text):
    _syscall(1010, text.encode(), ctypes.c_long(len(text.encode())))
"""),
    Edit(RECORDER, "        if stack is None:\n",
         "        if stack is None and process != NEMESIS: _note(f'op {process} {op.f} {op.key}')\n"),
    Edit(RECORDER, "        del self._open[op.process]\n",
         "        if op.process != NEMESIS: _note(f'done {op.process} {op.type}')\n"),
)
"""Each run writes a ledger, with the notes of its programs, its operations, and its faults."""

EARLY_SYNC = (
    Edit(DISK, "class Disk:\n", "EARLY_NS = int(os.environ.get('EARLY_SYNC_NS', 0))\n"),
    Edit(DISK, "        self.faults = Faults()\n", "        self._power_cuts = 0\n"),
    Edit(DISK, "        self.power_cut = True\n", "        self._power_cuts += 1\n"),
    Edit(DISK, "        for complete in syncs:\n", """\
        if EARLY_NS and all(isinstance(each, File) for each in inodes):
            cuts, due_ns = self._power_cuts, self._scheduler.now_ns + EARLY_NS
            self._scheduler.call_at(due_ns, lambda: [each() for each in syncs if cuts == self._power_cuts])
            return 0
"""),
)
"""The sync of a file returns $EARLY_SYNC_NS before it is true. This plants a real bug in any database."""
# fmt: on


class Side(NamedTuple):
    """One of the two versions of sunder that are compared."""

    name: str
    folder: Path
    """Gets its campaigns."""
    code: Path
    digest: str
    """Changes with the code, and with the Raft store."""

    def make_environment(self, **variables: str) -> dict[str, str]:
        return {**os.environ, "PYTHONPATH": str(self.code / "src"), **variables}


def apply_edit(edit: Edit, old: str) -> str:
    """Returns the new content of the file. Exits if the edit does not fit."""
    if not edit.anchor:
        return old + edit.text
    if (count := old.count(edit.anchor)) != 1:
        sys.exit(f"{edit.file} has `{edit.anchor.strip()}` {count} times instead of once. Adapt {__file__}.")
    return old.replace(edit.anchor, edit.text + edit.anchor)


def copy_checkout(checkout: Path, code: Path, edits: Sequence[Edit]) -> Side:
    """Copies the files of a checkout to `code`, with uncommitted changes. The folder above names the side."""
    shutil.rmtree(code, ignore_errors=True)
    for name in _list_files(checkout, ":!tests", ":!hunt"):
        (code / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(checkout / name, code / name, follow_symlinks=False)
    for edit in edits:
        file = code / edit.file
        file.write_text(apply_edit(edit, file.read_text("utf-8") if file.exists() else ""), "utf-8")
    product = (file for part in (code / "src/sunder").iterdir() for file in (part, *part.glob("**/*")))
    digest = hash_files([*sorted(product), *(RAFT / each for each in _list_files(RAFT))])
    return Side(code.parent.name, code.parent, code, digest)


def _list_files(folder: Path, *patterns: str) -> list[str]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, check=True).stdout
    return sorted(name for name in names.split("\0") if name and os.path.lexists(folder / name))


def hash_files(files: Iterable[Path]) -> str:
    return sha256(b"\0".join(each.read_bytes() for each in files if each.is_file())).hexdigest()
