"""Packs this installation of sunder as a wheel, so that another machine can install the same code.

The place that sunder came from is no substitute. It may be a local folder, a private server, a URL with a token anywhere
in it, or an index on which the name belongs to somebody else.
"""

import base64
import csv
import hashlib
import io
import sys
from importlib import metadata
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

from sunder.harness.common import own_code
from sunder.harness.common.build_command import run_build
from sunder.harness.common.packages import DISTRIBUTION
from sunder.harness.common.shell_commands import sh

WHEELS = "sunder_db-*.whl"

METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses")
"""The parts of `.dist-info` that come from the wheel. Installers add others, with the URL that they have used."""


def pack_sunder(folder: Path) -> Path:
    """Writes a wheel into an empty folder, and returns it. Raises BuildFailed if a checkout cannot be built."""
    if (own_code.TOP / "pyproject.toml").is_file():  # an editable installation
        run_build(make_wheel_command(folder), folder)
    else:
        _repack(metadata.distribution(DISTRIBUTION), folder)
    [wheel] = folder.glob(WHEELS)
    return wheel


def make_wheel_command(folder: Path) -> str:
    """Returns the command that builds sunder's checkout. It downloads the build backend."""
    return sh(t"{sys.executable} -m pip wheel -q --no-deps -w {folder} {own_code.TOP}")


def _repack(installed: metadata.Distribution, folder: Path) -> None:
    """Puts the installed files into a wheel again. This needs neither the original nor a network."""
    name = f"sunder_db-{installed.version}"
    record, rows = f"{name}.dist-info/RECORD", io.StringIO()
    table = csv.writer(rows, lineterminator="\n")
    with ZipFile(folder / f"{name}-py3-none-any.whl", "w", ZIP_DEFLATED, strict_timestamps=False) as wheel:
        for file in filter(_is_from_wheel, installed.files or ()):
            content = file.read_binary()
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            table.writerow((file, f"sha256={digest}", len(content)))
            wheel.write(str(file.locate()), str(file))
        table.writerow((record, "", ""))
        wheel.writestr(record, rows.getvalue())


def _is_from_wheel(file: metadata.PackagePath) -> bool:
    if file.parts[0].endswith(".dist-info"):
        return file.parts[1] in METADATA
    return file.parts[0] == "sunder" and file.suffix != ".pyc"
