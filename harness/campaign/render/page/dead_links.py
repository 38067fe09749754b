"""Replaces the links and commands in sunder's pages that lead to a deleted run or page.

The log forgets most jobs of earlier campaigns, so their pages cannot be rendered again. This edits the finished HTML. That
is safe because all text in it is escaped, so only sunder's own markup can match.
"""

import base64
import html
import os
import re
import zlib
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import msgspec

from sunder.harness.campaign.render.page.anchors import file_of
from sunder.harness.common.run_locks import RUN_NAME
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.report.lists import INDEX
from sunder.harness.results.report.markup import el

Exists = Callable[[str], bool]
"""Says whether the campaign's folder has a file with this relative path."""

PAGES_MAX = 4096

_LINK = re.compile(r'<a href="([^"#:]+)">(.*?)</a>', re.DOTALL)
_COMMAND = re.compile(r'<div class="command"><code>([^<]*)</code>.*?</div>', re.DOTALL)
_DATA = re.compile(r'(?<=<script type="application/octet-stream" id="data">)[^<]+')
_RUN = re.compile(rf"(?<=/)[^/]+/{RUN_NAME.pattern}(?:/[\w-]+(?![\w.-]))?")
"""A job or its small run, within a command."""


def remove_dead_links(page: str, exists: Exists) -> str:
    """Returns a page that says what was deleted, in place of the links and commands that need it."""

    if not _DATA.search(page):  # it is not sunder's
        return page

    def works(command: str) -> bool:
        return all(exists(f"{run}/{run_files.SETTINGS}") for run in _RUN.findall(command))

    def mend_link(link: re.Match[str]) -> str:
        if exists(unquote(html.unescape(link[1]))):
            return link[0]
        if link[2].startswith("<title>"):  # a bar of the trend
            return f"<g>{link[2].replace('</title>', ' (its page was deleted)</title>', 1)}</g>"
        return f"<span>{link[2]} (deleted)</span>"

    def mend_command(box: re.Match[str]) -> str:
        return box[0] if works(html.unescape(box[1])) else el("p", "Its run was deleted.", class_="soft")

    def mend_row(row: dict[str, Any]) -> dict[str, Any]:
        if "href" not in row or exists(unquote(row["href"])):
            return row
        said = f"{row.get('result', '')} (its {'run' if 'seed' in row else 'page'} was deleted)".lstrip()
        dead = {"href"} if works(row.get("command", "")) else {"href", "command"}
        return {name: value for name, value in row.items() if name not in dead} | {"result": said}

    def mend_lists(packed: re.Match[str]) -> str:
        data = msgspec.json.decode(before := zlib.decompress(base64.b64decode(packed[0])))
        for listed in data.get("lists", {}).values():
            listed["rows"] = [*map(mend_row, listed["rows"])]
        after = msgspec.json.encode(data)
        return packed[0] if after == before else base64.b64encode(zlib.compress(after)).decode()

    return _DATA.sub(mend_lists, _COMMAND.sub(mend_command, _LINK.sub(mend_link, page)))


def look_in(folder: Path) -> Exists:
    def exists(name: str) -> bool:
        return os.path.exists(folder / name)

    return cache(exists)


def is_page(file: Path) -> bool:
    return file.is_file() and not file.is_symlink()


def mend_pages(folder: Path) -> None:
    """Removes the dead links from the pages in a folder. Leaves a page alone if it cannot be read or written."""
    exists = look_in(folder)
    for file in filter(is_page, (*folder.glob(file_of("*")), folder / INDEX)):
        with suppress(OSError, ValueError, LookupError, zlib.error, msgspec.DecodeError):
            if not all(map(exists, _list_targets(file.absolute(), file.stat().st_mtime_ns))):
                run_folder.write_file(file, remove_dead_links(file.read_bytes().decode(), exists))


@lru_cache(maxsize=PAGES_MAX)
def _list_targets(file: Path, written_ns: int) -> set[str]:
    """Returns the files that a page needs. `written_ns` is only part of the cache key."""
    targets = set[str]()

    def record(name: str) -> bool:
        targets.add(name)
        return True

    remove_dead_links(file.read_bytes().decode(), record)
    return targets
