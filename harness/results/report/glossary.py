"""Explains sunder's own terms. Each page explains those that it uses, and docs/reference/glossary.md has them all."""

import re

from sunder.harness.results.report.markup import Markup
from sunder.harness.results.report.parts import format_message, labelled, titled_section

TERMS = {
    "after-heal": "The end of the name of a key that sunder first uses after the last heal.",
    "alarm": "A line in a node's log that reports a crash or a broken assumption, such as a panic.",
    "anomaly": "An answer or a state that contradicts a guarantee.",
    "attempt": "One repetition of a failing run, often with other random choices or with fewer faults.",
    "campaign": "Many runs with new seeds and faults, whose failures are grouped into bugs.",
    "canary": "A new key that sunder writes through one node, and reads through the others.",
    "capsule": "One file with all that a colleague needs to replay a run.",
    "capture": "The record of all messages and disk writes of a run in simulated time.",
    "clue": "A recorded fact that may explain an anomaly. No experiment has tested it.",
    "control": "A known signal, such as a write, that sunder sends before the load to prove that it can observe the database.",
    "coverage goal": "A situation that the runs should reach, such as a delivered hint.",
    "decisive event": "The message or disk write at which the run first went wrong.",
    "dense": "A dense run has short faults that overlap, and bursts of requests around them.",
    "deviation": "sunder had to stop or start a node in another way than you described. What follows cannot count as a bug.",
    "dot": "The identity of one write in a vector clock, such as `a:2`: a letter for its actor, and the actor's counter.",
    "draw_constants": "An option of the built-in store. If it is true, the seed changes internal constants in simulated time.",
    "entry": "One item in a campaign's list of failures: a bug, a symptom or a variant.",
    "event": "One record in the history of a run, such as the start or the end of an operation. Events are numbered in order.",
    "excuse": "A rule that says which errors a fault may cause in a correct database, and for how long.",
    "experiment": "A replay without one of the faults or settings. It shows whether the failure needs that one.",
    "failpoint": "A function, file operation or log line at which sunder holds a node, and injects a fault.",
    "family": "A kind of fault, such as `partition` or `power`. `sunder docs faults` describes each.",
    "fingerprint": "The name of a failure without its keys, nodes and times, such as `linearizability/lost`.",
    "gap": "A feature of Linux that a program has asked for, and that lockstep lacks.",
    "harm": "What a fault does to a node, such as cutting it off. Excuses depend on the harm.",
    "heal": "The end of a fault: sunder restores the link, or restarts the node.",
    "horizon": "The consistency horizon: a node claims that no difference between replicas is older than this.",
    "jitter": "Some messages are late and some syncs are slow, but all stay far below the timeouts.",
    "job": "One run of a campaign.",
    "lane": "In a picture, the column of one node. In the nemesis, a queue of faults that must not run at the same time.",
    "late client": "A client, such as `late-1`, that works after the last heal. It proves that the database serves again.",
    "lockstep": "sunder runs unmodified programs one thread at a time, in simulated time, so that a run repeats exactly.",
    "mute": "Your note that a known bug shall not fail a campaign.",
    "needs": "The faults and settings without which a failure disappears. Experiments find them.",
    "obligation": "Something that a run must prove. It ends as met, broken or open (undecided). A valid run has met them all.",
    "pin": "A random choice that keeps its value from the failing run, while a new seed decides all others.",
    "planted bug": "A known bug that sunder has put into its built-in database on purpose.",
    "preset": "A named set of settings for the built-in databases.",
    "probe": "sunder reads a node's state directly, and not through a client of the workload.",
    "round": "A part of a run: faults and load, then a heal, and a check that the cluster has recovered (settled).",
    "rotation": "A round in which a changing minority of the nodes is always cut off or paused.",
    "schedule": "The operations and faults of a run, with their times. A replay repeats it.",
    "self-test": "A campaign repeats a few jobs with a sabotage, such as lost syncs, to prove that it would notice a bug.",
    "sentinel": "A key that sunder writes shortly before a crash, and never changes. So its loss cannot be hidden.",
    "shrink": "To remove the operations, faults and settings that a failure does not need.",
    "symptom": "What a failure looks like, such as an outage. A campaign lists failures as symptoms until it knows their cause.",
    "unjudged": "What the verdict does not cover, because sunder could not check it, or the database does not guarantee it.",
    "unresolved siblings": "Siblings that a read should not show: replaced values and duplicates. Concurrent writes do not count.",
    "variant": "Failed runs that have a known symptom, but unusual log lines. They may be another bug.",
    "variation": "A run near a failure, with other timing or other faults. A fix must pass these too.",
    "waive": "To declare that an obligation shall not count.",
    "window": "The operations on one generation of keys. A long run judges each window, and then forgets it.",
    "witness": "The few operations that prove an anomaly.",
    "workaround": "A change to later jobs that avoids a known failure, so that it does not hide other failures.",
    "world": "Where the nodes run: the simulator (`sim`), lockstep, containers, your hosts or Kubernetes.",
}

_OTHER_FORMS = {
    "anomalies": "anomaly",
    "constants": "draw_constants",
    "decisive": "decisive event",
    "entries": "entry",
    "excused": "excuse",
    "families": "family",
    "goals": "coverage goal",
    "healed": "heal",
    "late-": "late client",
    "muted": "mute",
    "pinned": "pin",
    "planted": "planted bug",
    "settle": "round",
    "shrinking": "shrink",
    "shrunk": "shrink",
    "unresolved": "unresolved siblings",
    "waived": "waive",
    "witnesses": "witness",
}
_MARKUP = re.compile(r'<pre class="block".*?</pre>|<ol class="log".*?</ol>|<[^>]*>', re.DOTALL)
"""Matches tags, raw data and the logs of nodes, which use the same words in their own sense."""


def render(*parts: Markup) -> Markup:
    """Returns a section that explains the terms that these parts of a page use."""
    words = set(re.findall(r"[a-z][a-z-]*", _MARKUP.sub(" ", " ".join(parts)).lower()))
    used = TERMS.keys() & {*words, *(_OTHER_FORMS.get(word, word.removesuffix("s")) for word in words)}
    rows = labelled((term, format_message(TERMS[term])) for term in sorted(used))
    return rows and titled_section("Terms", "What sunder's own words on this page mean.", rows)
