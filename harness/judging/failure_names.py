"""Names the kinds of failures, so that replays and campaigns recognise them again."""

from collections.abc import KeysView, Sequence
from itertools import chain

from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.verdict import LOST, Anomaly, Verdict
from sunder.history.op import BUILT_IN, Header

ALARMS = "logs"

LOST_WRITE = "linearizability/lost"
"""A kind of failure that has no fingerprint of its own (see `lasting_kind`)."""


def fingerprint(system: str, checker: str, kind: str) -> str:
    """Returns a name for a kind of failure. The built-in store's name is left out.

    >>> fingerprint("dynamo", "lost_writes", "lost"), fingerprint("redis", "set_full", "lost")
    ('lost_writes/lost', 'set_full/lost/redis')
    """
    return "/".join((checker, kind, *([system] if system != BUILT_IN else [])))


def severity(fingerprint: str) -> tuple[bool, bool, bool, bool, int]:
    """Returns a sort key that puts the worst kinds of failure first: lost data before all others, as in a report.

    >>> sorted(["sessions/stale-read", "siblings/unresolved", "durability/too-few-copies", "cart/lost/redis"], key=severity)
    ['cart/lost/redis', 'durability/too-few-copies', 'siblings/unresolved', 'sessions/stale-read']
    >>> min(["availability/stuck", "api/no-order"], key=severity)
    'api/no-order'
    """
    checker, kind = f"{fingerprint}/".split("/")[:2]
    traits, place = find_checker(checker), [*CHECKERS, checker].index(checker)
    finds = traits.finds
    return kind not in LOST, finds != "loss", finds not in ("alarm", "crash"), traits.subject == "run", place


def find_worst(names: Sequence[str], verdicts: Sequence[Verdict]) -> str:
    """Returns the worst of a run's fingerprints. Only its verdicts say whether a stale read was a loss."""
    losses = {signature(v.checker, each) for v in verdicts for each in v.anomalies if each.kind in LOST}
    return min(names, key=lambda name: (tuple(name.split("/")[:2]) not in losses, severity(name)))


def fingerprints(header: Header, verdicts: Sequence[Verdict]) -> tuple[str, ...]:
    """Returns the fingerprint of each kind of failure, the worst first."""
    return tuple(fingerprint(header.system, *signature) for signature in signatures(verdicts))


def signatures(verdicts: Sequence[Verdict]) -> KeysView[tuple[str, str]]:
    """Returns the pairs (checker, anomaly) of all invalid verdicts, the worst first.

    If a replay gives one of these pairs again, it has reproduced the failure.
    """
    failed = [v for v in verdicts if v.fails]
    if any(find_checker(v.checker).finds == "crash" for v in failed):
        failed = [v for v in failed if find_checker(v.checker).finds != "outage"]
    found = ([signature(v.checker, a) for a in v.anomalies] or [(v.checker, "invalid")] for v in failed)
    return dict.fromkeys(chain(*found)).keys()


def signature(checker: str, anomaly: Anomaly) -> tuple[str, str]:
    """Returns the checker and the kind of an anomaly. A panic has one signature, whichever checker reports it."""
    return (ALARMS, anomaly.origin) if anomaly.origin else lasting_kind(checker, anomaly.kind)


def lasting_kind(checker: str, kind: str) -> tuple[str, str]:
    """Returns the checker, and the kind by which a replay recognises an anomaly.

    A stale read of a register is called a lost write if no later read finds the value, which is a matter of chance.

    >>> lasting_kind("linearizability", "lost") == lasting_kind("linearizability", "stale-read")
    True
    """
    return checker, "stale-read" if f"{checker}/{kind}" == LOST_WRITE else kind


def name_symptom(fingerprint: str) -> str:
    """Returns the fingerprint, but the same name for all lost data of a system, whichever workload has noticed it.

    >>> name_symptom("cart/lost/redis") == name_symptom("lost_writes/vanished/redis") != name_symptom("cart/lost")
    True
    """
    _, kind, system = f"{fingerprint}//".split("/")[:3]
    return f"lost/{system}" if kind in LOST else fingerprint


def is_loss(fingerprint: str) -> bool:
    return name_symptom(fingerprint).startswith("lost/")


def is_alarm(fingerprint: str) -> bool:
    """Whether the database itself has named this failure, with a stack trace or a message."""
    return fingerprint.startswith(f"{ALARMS}/")
