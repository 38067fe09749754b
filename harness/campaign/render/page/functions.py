"""The part of a campaign's page that lists the database's own functions that no job has reached."""

import re
from collections import defaultdict
from collections.abc import Iterator

from sunder.harness.campaign.triage import Summary
from sunder.harness.config.registry import WORLDS
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import more
from sunder.history.plural import count

PACKAGES_SHOWN = 12
OPEN_FUNCTIONS_MAX = 30
"""With more unreached functions than this, the packages are folded."""

LIMITS = (
    "Only functions with a symbol in the program count. A function may also run where the compiler has inlined it, "
    "and sunder cannot see that. In Go, a type also lists the methods of the types that it embeds."
)


def render_unreached(s: Summary) -> Markup:
    """Returns nothing if all jobs run in the simulator, which has its coverage goals instead."""
    real = {name for name in WORLDS if not WORLDS[name].simulated}
    systems = sorted({each.system for each in s.started.configurations.values() if each.world in real})
    return join(*(part for system in systems for part in _render_system(system, s)))


def _render_system(system: str, s: Summary) -> Iterator[Markup]:
    jobs = [each for each in s.jobs if each.functions is not None and each.settings.system == system]
    reached = {name for job in jobs for name, has_run in (job.functions or {}).items() if has_run}
    if not (known := {name for job in jobs for name in job.functions or ()}):
        why = "only jobs in lockstep record functions, and none has done so"
        if jobs:
            why = "its program has no symbols, or runs in an interpreter or a virtual machine. If you strip it, test a build with symbols"
        yield el("p", f"Unknown for {system}: {why}.")
        return
    called = f"{len(reached):,} of its {count(len(known), 'function')}"
    yield el("p", f"In {count(len(jobs), 'job')} in lockstep, {system} has called {called}.")
    packages = defaultdict[str, dict[str, bool]](dict)
    for path in sorted(known):
        program, _, function = path.partition("/")
        *package, name = re.split(r"\.|::", function, maxsplit=1)
        packages[" in ".join((*package, program))][name] = path in reached
    lists = [
        el(
            "details",
            el("summary", f"{title}: {len(missed):,} of {len(own):,} not reached"),
            el("p", ", ".join(missed)),
            open=len(known) - len(reached) <= OPEN_FUNCTIONS_MAX,
        )
        # The packages with the most reached functions come first, because they are the core of the database.
        for title, own in sorted(packages.items(), key=lambda each: -sum(each[1].values()))
        if (missed := [name for name, has_run in own.items() if not has_run])
    ]
    yield from lists[:PACKAGES_SHOWN]
    yield more(len(rest := lists[PACKAGES_SHOWN:]), *rest)
    yield el("p", LIMITS, class_="soft")
