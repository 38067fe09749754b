"""Names the system calls that change a file or write a log line. Names stay the same from run to run."""

import glob
import os
import re
import struct
from collections.abc import Callable, Sequence
from fnmatch import translate

from sunder.machine.syscalls import Call

BEFORE, AFTER, LOG = "before ", "after ", "log "
"""The first words of the failpoints at system calls. The name of a function has no space."""

ON_DESCRIPTOR: dict[int, str] = {
    **dict.fromkeys((Call.write, Call.pwrite64, Call.writev, Call.pwritev, Call.pwritev2), "write"),
    **dict.fromkeys((Call.fsync, Call.fdatasync, Call.sync_file_range), "sync"),
    Call.ftruncate: "truncate",
    Call.fallocate: "allocate",
}
"""The calls whose first argument is an open file."""

ON_PATH: dict[int, tuple[str, int]] = {
    Call.truncate: ("truncate", 0),
    Call.rename: ("rename", 0),
    Call.mkdir: ("mkdir", 0),
    Call.rmdir: ("delete", 0),
    Call.link: ("link", 0),
    Call.unlink: ("delete", 0),
    Call.openat: ("create", 1),
    Call.mkdirat: ("mkdir", 1),
    Call.unlinkat: ("delete", 1),
    Call.renameat: ("rename", 1),
    Call.linkat: ("link", 1),
    Call.renameat2: ("rename", 1),
}
"""The calls that take a path, each with the position of this argument."""

WORDS_MAX = 8

_NO_FILE = re.compile(r"/(proc|sys|dev)/")
_LOG_FILE = re.compile(r"^/var/log/|/logs?/|\.(log|out|err)$")
_NUMBER = re.compile(r"(?<![a-zA-Z])(?=[a-fA-F]*\d)[0-9a-fA-F]{4,}(?![g-zG-Z])|\d+")
_OF_DATE = re.compile(r"Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec|Mon|Tue|Wed|Thu|Fri|Sat|Sun|AM|PM")
_MESSAGE = re.compile(r'\b(?:msg|message)"?[:=] ?"([^"]+)')


def may_name_call(pattern: str) -> bool:
    """Whether a pattern can match a failpoint at a system call.

    >>> [may_name_call(each) for each in ("log lost leader", "before*", "*sync", "log.Open", "wal.*")]
    [True, True, True, False, False]
    """
    start, star, _ = pattern.partition("*")
    return any(start.startswith(word) or (star and word.startswith(start)) for word in (BEFORE, AFTER, LOG))


def name_call(
    thread: int, number: int, arguments: Sequence[int], read: Callable[[int, int], bytes], directory: str
) -> tuple[str, str]:
    """Returns the failpoints before and after a call. Each may be empty. `read(address, size)` reads the caller's memory."""
    if number in ON_PATH:
        verb, position = ON_PATH[number]
        if number == Call.openat and not arguments[2] & os.O_CREAT:
            if not arguments[2] & os.O_TRUNC:
                return "", ""
            verb = "truncate"
        path = read(arguments[position], 512).partition(b"\0")[0].decode(errors="replace")
    else:
        verb = ON_DESCRIPTOR[number]
        try:
            path = os.readlink(f"/proc/{thread}/fd/{arguments[0]}").removesuffix(" (deleted)")
        except OSError:
            return "", ""
        is_data = f"{path}/".startswith(f"{directory}/")
        if not is_data and (arguments[0] in (1, 2) or _LOG_FILE.search(path)):
            words = name_line(_read_written(number, arguments, read))
            return "", words and LOG + words
        if not path.startswith("/"):  # a socket or a pipe
            return "", ""
    if not path or _NO_FILE.match(path):
        return "", ""
    operation = f"{verb} {name_file(path, directory)}"
    return BEFORE + operation, AFTER + operation


def _read_written(number: int, arguments: Sequence[int], read: Callable[[int, int], bytes]) -> str:
    parts = [(arguments[1], arguments[2])] if number == Call.write else []
    if number == Call.writev:
        vector = read(arguments[1], 16 * min(arguments[2], 4))
        parts = [*struct.iter_unpack("<QQ", vector[: len(vector) // 16 * 16])]
    return b"".join(read(address, min(size, 1024)) for address, size in parts).decode(errors="replace")


def name_file(path: str, directory: str) -> str:
    """Returns the path within the data directory, with `#` in place of each number.

    >>> name_file("/data/wal/00000000000000a3-0001.wal", "/data"), name_file("/data", "/data")
    ('wal/#-#.wal', '.')
    """
    return _NUMBER.sub("#", "." if path == directory else path.removeprefix(f"{directory}/"))


def name_line(text: str) -> str:
    """Returns the first words of a log line without numbers and dates. Of a structured line, only the message counts.

    >>> name_line("2025-01-02 10:00:01 [INFO] n2 saved snapshot 17"), name_line('{"ts":1,"msg":"lost leader"}')
    ('INFO saved snapshot', 'lost leader')
    """
    line = text.strip().partition("\n")[0]
    message = _MESSAGE.search(line)
    words = (word.strip("[](){}:,.;\"'") for word in (message[1] if message else line).split())
    kept = [word for word in words if re.fullmatch(r"[A-Za-z_-]{2,}", word) and not _OF_DATE.fullmatch(word)]
    return " ".join(kept[:WORDS_MAX])


def match_any(patterns: list[str]) -> Callable[[str], bool]:
    """Returns a function that says whether a failpoint matches one of these patterns, in which `*` stands for any text."""
    names = {*patterns}
    # Unlike a plain `.*` for each star, `fnmatch` stays fast if a pattern has many stars.
    loose = ["*".join(map(glob.escape, each.split("*"))) for each in patterns if "*" in each]
    if not loose:
        return names.__contains__
    match = re.compile("|".join(map(translate, loose))).match
    return lambda failpoint: failpoint in names or match(failpoint) is not None
