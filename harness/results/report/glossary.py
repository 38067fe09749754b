"""Explains the terms that a page uses. docs/reference/glossary.md has all that are sunder's own."""

import re

from sunder.harness.results.report.markup import Markup
from sunder.harness.results.report.widgets import folded_section, format_message, labelled

TERMS = {
    "alarm": "A line in a node's log that reports a crash or a broken assumption, such as a panic.",
    "attempt": "One repetition of a failing run, often with other random choices or with fewer faults.",
    "campaign": "Many runs with new seeds and faults, whose failures are grouped into bugs.",
    "canary": "A key outside the workload. sunder writes and reads it, to prove that a cluster has formed or was restored.",
    "capsule": "One file with all that a colleague needs to replay a run.",
    "capture": "The record of all messages and disk writes of a run in simulated time.",
    "control": "A known signal, such as a write, that sunder sends before the load to prove that it can observe the database.",
    "decisive event": "The step, message or disk write at which the run first went wrong.",
    "dense": "A dense run has short faults that overlap, and bursts of requests around them.",
    "deviation": "sunder had to stop or start a node in another way than you described. What follows cannot count as a bug.",
    "entry": "One item in a campaign's list of failures. It groups the runs that seem to show the same failure.",
    "excuse": "A rule that says which incidents a fault may cause in a correct database, and for how long.",
    "fingerprint": "The name of a failure without its keys, nodes and times, such as `linearizability/lost`.",
    "gap": "A feature of Linux that a program has asked for, and that lockstep lacks.",
    "harm": "What a fault does to a node, such as cutting it off. Excuses depend on the harm.",
    "incident": "An error, an exit or an outage. A fault may excuse it.",
    "job": "One run of a campaign.",
    "late client": "A client, such as `late-1`, that works after the last heal. It proves that the database serves again.",
    "lockstep": "sunder runs unmodified programs one thread at a time, in simulated time, so that a run repeats exactly.",
    "needs": "The faults and settings without which a failure disappears. Replays without each of them find these.",
    "obligation": "Something that a run must prove. It ends as met, broken or open (undecided). A valid run has met them all.",
    "pin": "A random choice that keeps its value from the failing run, while a new seed decides all others.",
    "planted bug": "A known bug that sunder has put into its built-in database on purpose.",
    "probe": "sunder reads a node's state directly, and not through a client of the workload.",
    "rotation": "A round in which a changing minority of the nodes is always cut off or paused.",
    "round": "A part of a run: faults and load, then a heal, and a check that the cluster has recovered (settled).",
    "schedule": "The operations and faults of a run, with their times. A replay repeats it.",
    "sentinel": "A key that sunder writes shortly before a crash, and never changes. So its loss cannot be hidden.",
    "symptom": "What a failure looks like from outside, without its cause, such as lost data.",
    "unresolved siblings": "Siblings that a read should not show: replaced values and duplicates. Concurrent writes do not count.",
    "variant": "Failed runs that have a muted symptom, but unusual log lines. They may show another bug.",
    "variation": "A run near a failure, with other timing or other faults. A fix must pass these too.",
    "window": "The operations on one generation of keys. A long run judges each window, and then forgets it.",
    "witness": "The few operations that prove an anomaly.",
    "world": "Where the nodes run: the simulator (`sim`), lockstep, containers, your hosts or Kubernetes.",
}

FIELD_TERMS = {
    "anomaly": "Something that the database did, and that its guarantees forbid.",
    "anti-entropy": "Replicas compare their data in the background, and send each other what differs.",
    "checker": "The code that judges a history against one guarantee.",
    "convergence": "The replicas agree again after a heal. `sunder docs figures` says how its time is measured.",
    "coordinator": "The node that carries out a client's request on the replicas.",
    "digest": "A hash of a node's data. Nodes with equal data have equal digests.",
    "dot": "The name of one write in a vector clock: its actor and a counter, such as `a:2`.",
    "event": "One line of the history, such as the start or the end of an operation. Its number is its position.",
    "failpoint": "A place in a program at which sunder injects a fault, such as a sync.",
    "handoff": "A node delivers a hint to the replica for which it has kept it.",
    "heal": "The end of a fault: a partition is mended, a paused node goes on, or a killed one restarts.",
    "hint": "A write that one node keeps for a replica that it cannot reach, to deliver it later.",
    "nemesis": "The part of sunder that injects and heals the faults.",
    "quorum": "The replicas that must answer before a request succeeds: R of them for a read, and W for a write.",
    "read repair": "A coordinator updates the replicas that have answered a read with old values.",
    "replica": "A node that stores a key. The key's primary replicas are those that should store it.",
    "seed": "The number from which all random choices of a run follow.",
    "shrink": "To remove the faults and operations that a failure does not need.",
    "sibling": "One of several values of a key, whose writes did not know of each other.",
    "token range": "A part of the ring. Its keys have the same replicas.",
    "tombstone": "The record that a delete leaves, so that older values do not return.",
    "vector clock": "Counts the writes that a record has seen from each actor: `{a:2 b:1}` is two of a, and one of b.",
}
"""The words of Jepsen, of Dynamo and of testing. The docs take them as known, but a colleague who gets a page may not."""

_OTHER_FORMS = {
    "anomaly": "anomalies",
    "canary": "canaries",
    "decisive event": "decisive",
    "entry": "entries",
    "excuse": "excused",
    "heal": "healed",
    "late client": r"late-\d+",
    "pin": "pinned",
    "planted bug": "planted",
    "round": "settle",
    "shrink": "shrunk|shrinking",
    "unresolved siblings": "unresolved",
    "vector clock": r"clock \{\w+",
    "witness": "witnesses",
}
_MARKUP = re.compile(r'<pre class="block".*?</pre>|<ol class="log".*?</ol>|<[^>]*>', re.DOTALL)
"""Matches tags, raw data and the logs of nodes, which use the same words in their own sense."""


def render(*parts: Markup) -> Markup:
    """Returns a section that explains the terms that these parts of a page use."""
    terms, words = TERMS | FIELD_TERMS, _MARKUP.sub(" ", " ".join(parts)).lower()
    used = sorted(term for term in terms if _is_used(term, words))
    rows = labelled((term, format_message(terms[term])) for term in used)
    return rows and folded_section("Terms", "What the words on this page mean.", rows)


def _is_used(term: str, words: str) -> bool:
    if term not in words and term not in _OTHER_FORMS:  # this is far faster than the search
        return False
    forms = "|".join(filter(None, (f"{term}s?", _OTHER_FORMS.get(term))))
    return re.search(rf"(?<![a-z-])(?:{forms})(?![a-z-])", words) is not None
