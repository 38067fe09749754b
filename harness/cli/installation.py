"""Finds out how another machine can install this very version of sunder."""

import json
import shlex
import sys
from importlib.metadata import distributions, version
from pathlib import Path

from sunder.harness.common import screen
from sunder.harness.common.building import run_build
from sunder.harness.common.errors import UsageError

PACKAGE = "sunder-db"


def pin_sunder(folder: Path) -> str:
    """Returns an argument for `pip install`. If other machines cannot reach sunder's source, packs it into `folder`."""
    records = (each.read_text("direct_url.json") for each in distributions(name=PACKAGE))
    if (record := next(filter(None, records), None)) is None:  # it came from an index (PEP 610)
        return f"{PACKAGE}=={version(PACKAGE)}"
    origin = json.loads(record)
    source = origin["url"]
    if checkout := origin.get("vcs_info"):
        source = f"{checkout['vcs']}+{source}@{checkout['commit_id']}"
    may_hold_secret = "?" in origin["url"] or "@" in origin["url"]
    if origin["url"].startswith("https:") and not may_hold_secret:
        return shlex.quote(source)
    screen.note(
        f"CI cannot reach the source of this installation, so sunder packs itself into {folder}: commit that too"
    )
    words = ["pip", "wheel", "-q", "--no-deps", "-w", str(folder), source]
    try:
        run_build(shlex.join([sys.executable, "-m", *words]), Path.cwd())
    except UsageError:
        screen.note(f"packing failed: run `{shlex.join(words)}` before you use the workflow")
    return f"{folder}/sunder_db-*.whl"
