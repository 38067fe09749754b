"""Tells a database's logs from its data.

A file counts as a log if both its name and its first lines look like one, or if it begins with a sanitizer report. A
write-ahead log is data, although its name may end with `.log`: it contains whatever clients have written.
"""

import re

BYTES_MAX = 64_000_000
"""The maximum size of all log files of one node."""
HEAD_BYTES = 2000
"""How many bytes from the start of a file `is_log` examines."""

LOG_NAME = r".*(\.(log|err|out)|/(LOG|log|stderr|stdout|nohup)(\.txt)?|/logs?/[^/]*)"
DATA_NAME = re.compile(
    r"(?<![a-z])(wal|aof|binlog|commitlog|oplog|journal|redo)(?![a-z])|/\d+\.log$", re.IGNORECASE
)
_LOG_LINE = re.compile(
    r"^.{0,60}?(\d\d:\d\d:\d\d|\b(DEBUG|INFO|NOTICE|WARN|WARNING|ERROR|FATAL)\b|\blevel\"?[=:])"
    r"|^(Traceback \(|Exception in thread |panic: |thread '|# A fatal error )",
    re.MULTILINE,
)
_SANITIZER = re.compile(r"\A[=\s]*(\d+==)?(ERROR|WARNING): (\w+Sanitizer|DATA RACE)|\A\S+: runtime error: ")


def is_log(path: str, head: str) -> bool:
    """Whether a file that begins with `head` is a log, and not data.

    >>> is_log("/data/db.log", "12:00:01 ready"), is_log("/data/db.log", '["put", "k", "panic: "]')
    (True, False)
    """
    if "\0" in head:
        return False
    is_named = re.fullmatch(LOG_NAME, path) and not DATA_NAME.search(path)
    return bool(_SANITIZER.match(head) or (is_named and _LOG_LINE.search(head)))
