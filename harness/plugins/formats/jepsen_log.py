"""Reads Jepsen's logs, with lines such as `INFO [jepsen worker 3] jepsen.print: 3 :invoke :cas [3 0]`. Also reads
history.txt, in which the lines have no prefix. Before Jepsen 0.3.12, the logger was `jepsen.util`.

Porcupine's test data consists of such logs, recorded with etcd (github.com/anishathalye/porcupine, test_data/jepsen).
"""

import re
from functools import partial
from typing import Any

from sunder.harness.plugins.formats.jepsen_edn import read_jepsen_edn
from sunder.history.formats import edn
from sunder.history.formats.events import Format
from sunder.history.history import Malformed
from sunder.history.limits import decode_text

_OPERATION = (
    r":?([^\s\[({#]\S*?)[ \t]+:(invoke|ok|fail|info)[ \t]+:([^\s\"(){}\[\]]+)(?:[ \t]+([^\n\r]*))?\r?$"
)
_LOGGED = re.compile(rf"^[^\n\r]*?\bjepsen\.(?:util|print):?(?:[ \t]+-)?[ \t]+{_OPERATION}", re.MULTILINE)
_PLAIN = re.compile(rf"^{_OPERATION}", re.MULTILINE)
_LOGGER = "jepsen."
_SETUP = re.compile(r"jepsen test runner(?:\]| -) jepsen\.")
"""Matches the lines that Jepsen logs while it sets up a test."""

_SETUP_CHARS = 60_000
"""A log with a longer setup than this may have no operation in the part that is examined to recognise it."""

_MARK = ":hint"
"""A word that some logs add after a value, followed by a number. The word and the number are ignored."""

_ENDS = re.compile(r"(?:[\])}\"\s]|(?<!\S)nil)$")
"""Matches the end of a complete value. If the last value of a file does not match, it may have been cut off."""


_RECOVERY = "Waiting for recovery..."
"""Maelstrom logs this line before the final reads."""

_ERROR = re.compile(r"\]\s+[:\[{\"]")
"""Matches an error that follows the value of a cas."""


def looks_like_porcupine(head: str) -> bool:
    """Whether a file starts like the logs in Porcupine's test data. In these logs, a dash follows the name of the logger."""
    found = _LOGGED.search(head)
    return found is not None and re.search(r"jepsen\.util[ \t]+-", found[0]) is not None


def looks_logged(head: str) -> bool:
    """Whether a file starts like a Jepsen log."""
    return _LOGGED.search(head) is not None or (len(head) > _SETUP_CHARS and _SETUP.search(head) is not None)


def looks_plain(head: str) -> bool:
    """Whether a file starts like a history.txt."""
    first = next((line for line in head.splitlines() if line.strip()), "")
    return _PLAIN.match(first) is not None


def rewrite_as_edn(body: bytes, *, failed_cas_observes: bool = False) -> bytes:
    """Returns the events of a log in EDN. Events keep their line numbers, because all other lines become empty.

    Raises Malformed if a line of a history.txt is neither an event nor the rest of an error.

    In old logs, a write that failed with a keyword such as `:timed-out` in place of its value may still have taken effect,
    so it becomes `info`. With `failed_cas_observes`, a cas that failed with an error becomes `info` too.
    """
    text = decode_text(body)
    logged = looks_logged(text[:65536])
    pattern, final = _LOGGED if logged else _PLAIN, ""
    lines = text.split("\n")
    if not lines[-1]:
        lines.pop()
    elif (found := pattern.match(lines[-1])) is not None and not _ENDS.search(found[4] or ""):
        what = "the last line may be incomplete; use an intact copy, or add a line break"
        raise Malformed(f"line {len(lines)}: {what}")
    may_continue = False
    for number, line in enumerate(lines):
        found = pattern.match(line) if not logged or _LOGGER in line else None
        if found is None:
            if not (logged or may_continue) and line.strip():
                what = "this is not an operation such as `0 :invoke :read nil`; use an intact copy"
                raise Malformed(f"line {number + 1}: {what}")
            final = final or (" :final? true" if _RECOVERY in line else "")
            lines[number] = ""
            continue
        process, kind, f, rest = found.groups(default="")
        # Jepsen prints errors, and what the nemesis did, with their line breaks.
        may_continue = kind in ("fail", "info") or "\t" in rest.strip()
        before, mark, count = rest.rpartition(_MARK)
        value = (before if mark and count.strip().isdecimal() else rest).partition("\t")[0].strip() or "nil"
        if kind in ("fail", "info"):
            unsure = rest.startswith(":") or (
                failed_cas_observes and f == "cas" and _ERROR.search(rest) is not None
            )
            kind = "info" if logged and f != "read" and unsure else kind
            value = _value(value) if process == "nemesis" else "nil"
            if f == "dequeue":  # the error may say that the queue was empty
                value = edn.quote_string(rest.rpartition("\t")[2].strip())
        client = (
            process
            if process.isdecimal()
            else f":{process}"
            if process == "nemesis"
            else edn.quote_string(process)
        )
        lines[number] = (
            f"{{:process {client}, :type :{kind}, :f :{f}, :value {value}{final if f == 'read' else ''}}}"
        )
    return "\n".join(lines).encode()


def _value(written: str) -> str:
    """Returns the value of an event of the nemesis, or nil if it is an error message."""
    try:
        return written[: edn.read_edn(written, 0)[1]]
    except Malformed:
        return "nil"


_LOG: dict[str, Any] = {"read": read_jepsen_edn, "syntax": "edn"}

FORMATS = (
    Format(
        "porcupine-etcd",
        "a Jepsen log of etcd, in the form that Porcupine reads,",
        looks_like_porcupine,
        nil_reads="nothing",
        failed_cas="observes",
        initial=None,
        rewritten=partial(rewrite_as_edn, failed_cas_observes=True),
        **_LOG,
    ),
    Format("jepsen-log", "a Jepsen log", looks_logged, rewritten=rewrite_as_edn, **_LOG),
    Format(
        "jepsen-txt",
        "a Jepsen history.txt",
        looks_plain,
        stored="history.txt",
        rewritten=rewrite_as_edn,
        **_LOG,
    ),
)
