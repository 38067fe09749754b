"""Looks at the folder `runs` from outside: its size, and the links and commands in its pages."""

import base64
import html
import json
import re
import shlex
import subprocess
import zlib
from pathlib import Path
from urllib.parse import unquote

from stored_samples import unpack


def restore_old_nights(project: Path = Path()) -> None:
    """Unpacks what 204e5984b has left of two nights on `tiny`: `runs`, and notes that mute one of its two bugs."""
    unpack("204e5984b/tiny.tar.xz", project)


def measure(folder: Path) -> int:
    """Returns its disk space in bytes, or 0 if it is missing. Files may disappear meanwhile."""
    said = subprocess.run(["du", "-sk", folder], capture_output=True, check=False).stdout
    return 1024 * int(said.split()[0]) if said else 0


def read_rows(page: Path) -> list[dict]:
    packed = re.search(r'id="data">([^<]+)', page.read_text())[1]
    lists = json.loads(zlib.decompress(base64.b64decode(packed)))["lists"]
    return [row for each in lists.values() for row in each["rows"]]


def list_dead_links(campaign: Path) -> list[str]:
    """Returns the missing files that the pages of a campaign link to, or name in a command. `campaign` is `runs/NAME`."""
    dead = list[str]()
    for page in campaign.glob("*.html"):
        text, rows = page.read_text(), read_rows(page)
        links = [*map(html.unescape, re.findall(r'href="([^"#:]+)"', text))]
        links += [each["href"] for each in rows if "href" in each]
        dead += [f"{page.name}: {each}" for each in links if not (campaign / unquote(each)).is_file()]
        commands = [*map(html.unescape, re.findall(r"<code>(sunder (?:replay|fixed) [^<]+)", text))]
        commands += [each["command"] for each in rows if each.get("command", "").startswith("sunder replay")]
        runs = (campaign.parents[1] / shlex.split(each)[2] for each in commands)
        dead += [f"{page.name}: {each}" for each in runs if not (each / "settings.json").is_file()]
    return dead
