"""Recognises the format of a file from another tool, and reads the history in it."""

import codecs
import contextlib
import re
from collections.abc import Iterator, Sequence
from itertools import chain
from pathlib import Path

import msgspec

from sunder.history import limits
from sunder.history.formats.edn import SPACE
from sunder.history.formats.events import Format
from sunder.history.formats.meaning import FormatOptions, Reading, interpret
from sunder.history.formats.unknown_fields import list_alternatives
from sunder.history.history import Malformed
from sunder.history.op import FORMAT
from sunder.history.stored import without_gc
from sunder.registry import Registry

HEAD_BYTES = 65536
"""The number of bytes at the start of a file that are examined to recognise its format."""

BRACES_MAX = 8
"""The maximum number of closing braces to try in a file that was cut off. The reader searches backwards for the brace that
ends the last complete operation."""


FORMATS = Registry[Sequence[Format]]("formats")
"""The formats of each tool. All of them come from plugins."""


GUESS = FormatOptions()


def every_format() -> list[Format]:
    """Returns the formats of all tools, in the order in which a file is compared with them."""
    return sorted(chain(*FORMATS.values()), key=lambda format: format.general)


def formats_by_name() -> dict[str, Format]:
    return {format.name: format for format in every_format()}


def is_ours(head: bytes) -> bool:
    """Whether sunder wrote the file. The file may be damaged or reformatted."""
    return _OURS.match(limits.decode_text(head, "replace")) is not None


_OURS = re.compile(r'\s*\{.*"format"\s*:\s*"' + FORMAT)


def tell(head: bytes) -> Format | None:
    """Recognises the format from the start of a file."""
    begin = limits.decode_text(head, "replace")
    return next((f for f in every_format() if f.matches(begin)), None)


def is_recognised(head: bytes) -> bool:
    """Whether a file looks like a history in any known format."""
    return is_ours(head) or tell(head) is not None


def load_history(path: Path, options: FormatOptions = GUESS, *, partial: bool = False) -> Reading:
    """Reads the history in a file from another tool. Raises Malformed if this fails. The message does not contain the file's name."""
    try:
        body = limits.read_limited(path)
    except OSError as problem:
        raise limits.unreadable(problem) from None
    try:
        return parse_history(body, options, path.parent)
    except Malformed:
        if not partial:
            raise
        for rest, what in _rests(body):
            with contextlib.suppress(Malformed):
                found = parse_history(rest, options, path.parent)
                return msgspec.structs.replace(found, message=f"{found.message}; {what}")
        raise


def _rests(body: bytes) -> Iterator[tuple[bytes, str]]:
    """Yields possible repairs of a file that was cut off, each with a description.

    The closing bracket may be missing, or the last line or operation may be incomplete.
    """
    begin = SPACE.sub("", limits.decode_text(body[:HEAD_BYTES], "replace"), count=1)
    closing = {"[": b"]", "(": b")"}.get(begin[:1], b"")
    whole = body.rstrip()
    if closing:
        yield whole.rstrip(b",") + closing, "the file is incomplete; all its operations were judged"
    lines = whole[: whole.rfind(b"\n") + 1]
    yield (
        lines.rstrip().rstrip(b",") + closing if closing else lines,
        "its incomplete last line was ignored",
    )
    at = len(body)
    for _ in range(BRACES_MAX if closing else 0):
        at = body.rfind(b"}", 0, at)
        if at < 0:
            return
        yield body[: at + 1] + closing, "its incomplete last operation was ignored"


def _beside(known: Format, folder: Path) -> Format:
    """Returns the format of the tool that wrote the history, if other files in the folder show which tool this is.
    Otherwise, returns `known`."""
    for each in every_format():
        if known.name in each.like and any((folder / name).exists() for name in each.neighbours):
            return msgspec.structs.replace(each, rewritten=known.rewritten)
    return known


def _mention_colours(body: bytes) -> str:
    """Returns an addition to the error message if a file was copied from a terminal, or else ""."""
    if (at := body.find(b"\x1b[")) < 0:
        return ""
    line = body.count(b"\n", 0, at) + 1
    return f"; line {line} has the colour codes of a terminal, which may be the cause"


@without_gc()
def parse_history(body: bytes, options: FormatOptions = GUESS, folder: Path | None = None) -> Reading:
    """Reads the history in a file. `body` is the content of the file, and `folder` is the folder that contains it.

    The caller applies `options.isolation`. Raises Malformed if the format is unknown or the content is damaged.
    """
    body = body.removeprefix(codecs.BOM_UTF8)  # a format may parse the bytes without decoding them
    known = formats_by_name().get(options.format) if options.format else tell(body[:HEAD_BYTES])
    if known is None:
        limits.decode_text(body)  # raises Malformed if the cause is its encoding
        raise Malformed(
            f"this is not a history in a known format; `sunder docs foreign` lists the formats{_mention_colours(body)}"
        )
    if folder is not None:
        known = _beside(known, folder)
    if options.nil_reads:
        known = msgspec.structs.replace(known, nil_reads=options.nil_reads)
    try:
        body = known.rewritten(body)
        alternatives = list_alternatives(events := known.read(body))
        found = interpret(events, known, options)
        for each in alternatives:
            with contextlib.suppress(Malformed):  # the field cannot have this meaning
                other = interpret(each.apply(known.read(body)), known, options)
                found = found.with_alternative(other, each.question)
        return msgspec.structs.replace(found, message=limits.printable(found.message))
    except Malformed as problem:
        # The message may quote text from the file. This text may be long and contain control characters.
        raise Malformed(limits.short(limits.printable(str(problem))) + _mention_colours(body)) from None
    except RecursionError:
        raise Malformed("brackets are nested too deeply; this is not a history") from None
