"""Copies this example and the server into a new folder, and plants a bug in that server: `python plant.py BUG FOLDER`."""

import shutil
import sys
from pathlib import Path

from sunder.harness.planted_bugs.apply import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

HERE = Path(__file__).resolve().parent
BUGS = [name for name, bug in PLANTED_BUGS.items() if all(p.file.startswith("store/") for p in bug.patches)]

if len(sys.argv) != 3 or sys.argv[1] not in BUGS or Path(sys.argv[2]).exists():
    sys.exit(f"usage: python plant.py BUG NEW_FOLDER\nBUG is one of {', '.join(BUGS)}")
copy = Path(sys.argv[2]) / "examples" / HERE.name
apply(PLANTED_BUGS[sys.argv[1]], Path(sys.argv[2]))
copy.mkdir(parents=True)
for name in ("sunder.yaml", "node.json", "client.py", "package.py"):
    shutil.copy(HERE / name, copy)
print(f"sunder run --plugin {copy / 'sunder.yaml'}")
