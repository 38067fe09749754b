"""The classes of errors, and the default classifier.

A client says what kind of error it has met, and the history records this class. Checkers read the class, never the text.
The default classifier serves clients that say nothing, and histories without classes. It names no vendor's errors.
"""

import re
from functools import lru_cache
from typing import Literal, get_args

DatabaseErrorClass = Literal[
    "unavailable",  # the node cannot serve now: it is starting, or lacks a leader or a majority
    "timeout",  # no answer came in time
    "disconnected",  # the connection or the stream has ended
    "wrong-role",  # the node refuses by design, as a follower does
    "conflict",  # another transaction or its lock was in the way
    "lost-race",  # an operation on the same key has succeeded meanwhile
    "damage",  # a disk is full or failing, or data is corrupt or gone
    "bug",  # the server has met a null pointer or the like
    "other",
]
"""The classes that a client can give to the errors of its database."""

HarnessErrorClass = Literal[
    "no-connection",  # the request was not sent, and the client connects again
    "connection-refused",  # likewise, because the node's port is closed
    "unchanged",  # the database has answered that a condition is false
    "garbled",  # a read has returned text in place of a number
    "quiet",  # a stream has delivered nothing new
    "unreadable",  # the client's own code could not read the answer
    "client-killed",
    "client-exited",
]
"""The classes of what sunder itself observes."""

ErrorClass = Literal[DatabaseErrorClass, HarnessErrorClass]

DATABASE_CLASSES: tuple[DatabaseErrorClass, ...] = get_args(DatabaseErrorClass)
HARNESS_CLASSES: tuple[HarnessErrorClass, ...] = get_args(HarnessErrorClass)

DEFECTS = ("damage", "bug")
"""Errors of these classes need a cause even if the operation had no effect."""

ANSWERS = ("unchanged", "garbled")
"""The classes of failures in which the database has answered."""

UNSENT = ("no-connection", "connection-refused")

UNANSWERED = (*UNSENT, "timeout", "disconnected", "client-killed", "client-exited")
"""The classes of errors that are no answer of a node."""


class ClassifiedError(Exception):
    """An exception that can say which class its error has."""

    error_class: ErrorClass | None = None

    def __init__(self, *reason: object, error_class: ErrorClass | None = None) -> None:
        super().__init__(*reason)
        if error_class is not None:
            self.error_class = error_class


# sunder's own words in the texts of errors.

NO_CONNECTION = "no connection"
GARBLED = "garbled answer: "
UNCHANGED = "changed nothing"
QUIET_STREAM = "the stream has delivered nothing new"
UNREADABLE = "the client could not read the answer"
CLIENT_KILLED, CLIENT_EXITED = "the client was killed", "the client has exited"

_GRPC = r"(?:^|\(|code ?[.=:] ?)"
"""Precedes the name of a gRPC status whose words also have other meanings."""

_PATTERNS: dict[ErrorClass, str] = {
    "garbled": f"^{GARBLED}",
    "client-exited": CLIENT_EXITED,
    "unreadable": UNREADABLE,
    "client-killed": CLIENT_KILLED,
    "unchanged": f"{UNCHANGED}$",
    "quiet": f"^{QUIET_STREAM}$",
    "bug": r"null ?pointer|nil pointer|index out of bounds|runtime error: index out of range|class cast"
    r"|concurrent modification (exception|error)|function clause|assertion failed",
    "damage": r"no space left|enospc|space exceeded|disk (is )?full|disk quota|input/output error|\beio\b|corrupt"
    r"|(bad|wrong|invalid|incorrect|mismatch(ed|ing)) (\w{1,9} )?(checksum|crc|magic)|\bdamaged\b|\btorn (page|write|record)"
    r"|(checksum|crc|magic)\w{0,9}( \w{1,12})? (mismatch|error|fail|(does|did|do) ?n.t match|(is )?(invalid|wrong))"
    r"|(invalid|malformed) payload|read.only file ?system|\berofs\b|disk i/o error|disk image is malformed"
    rf"|\bdata (is|was|has been) (gone|lost)|{_GRPC}data loss",
    # Only at the start, because a node may also pass on that another one refuses.
    "connection-refused": rf"^({NO_CONNECTION}.*)?(connection ?refused|econnrefused)",
    "no-connection": f"^{NO_CONNECTION}",
    "conflict": r"^(?!.*connection).*((?<!json )serializ(able(?! exception)|ation.?fail|e access)|(?<!\bon )conflict|contention|deadlock"
    r"|another transaction|\blocked\b|\block.?(wait|time|not|is held|held)|(obtain|acquire|for) (a |the )?lock"
    r"|(transaction|txn).{0,200}(abort|roll(ed )?back|retry)|(abort|restart|retry)\w{0,3} (the )?transaction"
    rf"|{_GRPC}aborted\b)",
    "timeout": r"\btimed? ?out|etimedout|no answer|deadline|^abandoned\b",
    "wrong-role": r"\bread.?only(?! \d+ (of|bytes))|\bstandby|\bfollower|\bmoved\b|\bredirect|\b(is|am|on) a (replica|secondary)\b"
    r"|\b(not|use|ask) (the |a )?((active|cluster|current|raft|writable) ){0,2}(leader|primary|master)\b(?! key)"
    r"|\b(leader|primary|master) is (at |now )?\S{0,40}\d"
    r"|\bnotleader|\b(only|go to) the (leader|primary|master)\b",
    "disconnected": r"\b(closed|cancell?ed|reset|ended|eof|disconnected|econnreset|epipe)\b|broken pipe|lost connection"
    r"|connection (aborted|broke|los[st])|end of (file|stream|data|input)|line 1 column 1 \(char 0\)"
    r"|gone away|incomplete read|unexpected close",
    "unavailable": r"unavailable|not available|unreachable|no route|\bconnect|\bsocket\b|no respon|not respond"
    r"|\b(leader|leadership|election|quorum|majority)\b|\bno (primary|master)\b|not enough (\w+ )?replicas"
    r"|\b(session|lease) (has |is )?expired|\b(starting|stopping|stopped|loading|recovering|overloaded|busy)\b"
    r"|shut(ting)? ?down|in recovery|catching up|not (yet|ready)|try again|retry later|resource exhausted"
    r"|\b(is|stepped|stepping) down\b|\be(host|net)down|\bno (host|server|node|broker)s? available",
}
"""The first pattern that matches decides. They see the text in lower case, with names split into their words."""

_URL_PATH = re.compile(r"(://[\w.:@-]{1,300}|url: )/[\w/?&=%.+~-]*")
"""The path of a URL describes the request. Its words, such as `?timeout=2s`, say nothing about the error."""
_WORD_BORDER = re.compile(r"_|(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_HTTP_STATUS = re.compile(
    r"(?:^|(?:status|code|http(?: error|/[\d.]{1,3})?|error(?=\W{1,3}5))\W{1,3})(\d{3})\b"
)
"""After a bare "error", only 5xx counts. The others would excuse an error without any fault."""

_HTTP_CLASSES: dict[int, ErrorClass] = {
    307: "wrong-role",
    308: "wrong-role",
    408: "timeout",
    409: "conflict",
    412: "lost-race",
    421: "wrong-role",
    429: "unavailable",
    502: "unavailable",
    503: "unavailable",
    504: "timeout",
    507: "damage",
}


@lru_cache(maxsize=1024)
def classify_text(error: str) -> ErrorClass:
    """Returns the default class of an error with this text.

    >>> [classify_text(each) for each in ("NotLeaderError", "status 503", "503 NullPointerException", "status 500")]
    ['wrong-role', 'unavailable', 'bug', 'other']
    """
    words = " ".join(_WORD_BORDER.sub(" ", _URL_PATH.sub(r"\1", error)).lower().split())
    for error_class, pattern in _PATTERNS.items():
        if re.search(pattern, words):
            return error_class
    status = _HTTP_STATUS.search(words)
    return _HTTP_CLASSES.get(int(status[1]), "other") if status else "other"


def classify_exception(problem: BaseException) -> ErrorClass:
    """Returns the class that an exception has by its standard type, or by its HTTP status."""
    if isinstance(problem, TimeoutError):
        return "timeout"
    if isinstance(problem, ConnectionError | EOFError):
        return "disconnected"
    answer = getattr(problem, "response", problem)
    status = getattr(answer, "status_code", getattr(answer, "status", None))
    return _HTTP_CLASSES.get(status, "other") if isinstance(status, int) else "other"


@lru_cache(maxsize=1024)
def generalize(error: str) -> str:
    """Removes what differs between repetitions of one error.

    >>> generalize("no key k17 at 0x7f3a")
    'no key # at #'
    """
    return re.sub(r"\b(?=\w*\d)\w+", "#", error)
