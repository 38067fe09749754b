"""Explains sunder's own terms. Each page explains those that it uses, and docs/reference/glossary.md has them all."""

import re

from sunder.harness.results.report.markup import Markup
from sunder.harness.results.report.parts import folded_section, format_message, labelled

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

_OTHER_FORMS = {
    "canaries": "canary",
    "decisive": "decisive event",
    "entries": "entry",
    "excused": "excuse",
    "late-": "late client",
    "pinned": "pin",
    "planted": "planted bug",
    "settle": "round",
    "unresolved": "unresolved siblings",
    "witnesses": "witness",
}
_MARKUP = re.compile(r'<pre class="block".*?</pre>|<ol class="log".*?</ol>|<[^>]*>', re.DOTALL)
"""Matches tags, raw data and the logs of nodes, which use the same words in their own sense."""


def render(*parts: Markup) -> Markup:
    """Returns a section that explains the terms that these parts of a page use."""
    words = set(re.findall(r"[a-z][a-z-]*", _MARKUP.sub(" ", " ".join(parts)).lower()))
    used = TERMS.keys() & {*words, *(_OTHER_FORMS.get(word, word.removesuffix("s")) for word in words)}
    rows = labelled((term, format_message(TERMS[term])) for term in sorted(used))
    return rows and folded_section("Terms", "What sunder's own words on this page mean.", rows)
