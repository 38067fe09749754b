"""The identity of a failure. Campaigns, replays, shrinking, `sunder fixed` and the search for a commit all compare it."""

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from enum import Enum, auto
from itertools import chain

import msgspec
from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.verdict import Anomaly, Verdict
from sunder.history.op import BUILT_IN

ALARMS = "logs"
"""The checker in the identity of every alarm. So a panic is the same failure, whether `logs` or `crashes` reports it."""


class Same(Enum):
    """How much two failures must have in common. Each level includes those before it."""

    SYMPTOM = auto()
    """They look alike from outside. All lost data of one system does, whichever checker has noticed it."""
    BUG = auto()
    """The second also has all log lines that identify the first."""
    KIND = auto()
    """They also have the same checker and kind."""


class Failure(msgspec.Struct, frozen=True, omit_defaults=True):
    """What went wrong in a run, without its keys, nodes and times."""

    system: str
    checker: str
    kind: str
    category: Category = Category.UNDECIDED
    origin: str = ""
    """The cause, if the run identifies it. For an alarm, these are the top frames of its stack trace."""
    error: str = ""
    """The type of the error at these frames, such as `KeyError`."""
    old_origin: str = ""
    """The origin under which an earlier release has filed it, if that was another one."""
    log_lines: tuple[str, ...] = msgspec.field(default=(), name="marks")
    """Templates of log lines that distinguish this failure from others with the same symptom. Only a campaign finds them."""

    @classmethod
    def of(cls, system: str, anomaly: Anomaly) -> Failure:
        """Returns the failure that an anomaly shows. A crash whose output names its cause counts as that alarm."""
        if not (anomaly.origin and anomaly.category.breaks_node):
            return cls(system, anomaly.checker, anomaly.kind, anomaly.category, anomaly.origin)
        kind, _, frames = anomaly.origin.partition("/")
        return cls(system, ALARMS, kind, Category.ALARM, frames, anomaly.error)

    def matches(self, other: Failure, level: Same) -> bool:
        """Whether `other` is this failure again. Nothing else in sunder decides that."""
        if self.symptom != other.symptom:
            return False
        has_lines = {*self.log_lines} <= {*other.log_lines}
        match level:
            case Same.SYMPTOM:
                return True
            case Same.BUG:
                return has_lines
            case Same.KIND:
                return has_lines and self.fingerprint == other.fingerprint

    def is_among(self, shown: Iterable[Failure], level: Same = Same.BUG) -> bool:
        return any(self.matches(each, level) for each in shown)

    def select(self, anomalies: Iterable[Anomaly], level: Same = Same.SYMPTOM) -> list[Anomaly]:
        """Returns the anomalies that show this failure. Its log lines do not count, because no anomaly has any."""
        bare = replace(self, log_lines=())
        return [each for each in anomalies if bare.matches(Failure.of(self.system, each), level)]

    @property
    def fingerprint(self) -> str:
        """The name that users read and write. It leaves out the log lines, and the name of the built-in store.

        >>> [Failure(each, "set_full", "lost", Category.LOSS).fingerprint for each in ("dynamo", "redis")]
        ['set_full/lost', 'set_full/lost/redis']
        """
        return self._join(self.checker, self.kind, self.origin, self.error)

    @property
    def symptom(self) -> str:
        """The name that it shares with all failures that match it. Campaigns file their entries and records under it.

        >>> Failure("redis", "lost_writes", "vanished", Category.LOSS).symptom
        'lost/redis'
        """
        return self._join("lost") if self.category is Category.LOSS else self.fingerprint

    def is_named(self, names: Container[str]) -> bool:
        """Whether the user means this failure by one of these names. A name without an error means all errors at its frames."""
        return any(
            each in names for each in (self.fingerprint, self.symptom, replace(self, error="").fingerprint)
        )

    @property
    def severity(self) -> tuple[bool, bool, bool, int]:
        """A sort key that puts the worst failure first: lost data before all others, as in a report."""
        return (
            self.category is not Category.LOSS,
            not self.category.breaks_node,
            find_checker(self.checker).subject == "run",
            [*CHECKERS, self.checker].index(self.checker),
        )

    @property
    def family(self) -> Category:
        """Its category, but the same one for all broken guarantees about data, because one bug often breaks several."""
        is_about_data = self.category in (Category.LOSS, Category.DIVERGENCE)
        return Category.WRONG_ANSWER if is_about_data else self.category

    def __str__(self) -> str:
        return " with the log line ".join((self.fingerprint, *(f"`{each}`" for each in self.log_lines)))

    def _join(self, *parts: str) -> str:
        return "/".join(filter(None, (*parts, self.system if self.system != BUILT_IN else "")))


def list_failures(system: str, verdicts: Sequence[Verdict]) -> dict[Failure, str]:
    """Maps the failures of all invalid verdicts, in their order, to the first message of each.

    Leaves out outages if a node has crashed, because they are probably a result of the crash.
    """
    anomalies = [
        each
        for v in verdicts
        if v.fails
        for each in v.anomalies or (Anomaly(checker=v.checker, kind="invalid", message=v.reason),)
    ]
    has_crash = any(each.category is Category.CRASH for each in anomalies)
    found: dict[Failure, str] = {}
    for each in anomalies:
        if not (has_crash and each.category is Category.OUTAGE):
            found.setdefault(Failure.of(system, each), each.message)
    return found


def relate(system: str, anomalies: Iterable[Anomaly]) -> tuple[tuple[str, ...], ...]:
    """Sorts the symptoms of a run that concern data into groups that probably have one cause: they share a key.

    The anomalies of one checker break one guarantee, so each counts for all keys that this checker names, or for any key
    if it names none. The exception is a checker of replicas, whose kinds watch different mechanisms.
    """
    pairs = ((Failure.of(system, each), each.key) for each in anomalies)
    found = [(each, key) for each, key in pairs if each.family is Category.WRONG_ANSWER]
    named, keys = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
    for each, key in found:
        named[each.checker].update([] if key is None else [repr(key)])
    for each, key in found:
        is_own = key is not None and find_checker(each.checker).subject == "replicas"
        keys[each.symptom] |= {repr(key)} if is_own else named[each.checker] or {""}.union(*named.values())
    groups = list[list[str]]()
    for symptom, own in keys.items():
        joined = [group for group in groups if any(own & keys[each] for each in group)]
        groups = [*(group for group in groups if group not in joined), [*chain(*joined), symptom]]
    return tuple(sorted(tuple(sorted(group)) for group in groups))


def find_again(system: str, anomaly: Anomaly, among: Iterable[Anomaly]) -> Anomaly | None:
    """Returns the first of these anomalies that shows the same kind of failure as `anomaly`, on the same key."""
    alike = Failure.of(system, anomaly).select(among, Same.KIND)
    return next((each for each in alike if each.key == anomaly.key), None)
