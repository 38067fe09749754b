"""The part of a campaign's page that lists the database's own functions that no job has reached."""

from collections.abc import Iterator

from sunder.harness.campaign.functions import Functions, Package
from sunder.harness.campaign.outcomes.summary import Summary
from sunder.harness.config.registry import find_world
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.parts import more
from sunder.harness.results.wording import count

PACKAGES_SHOWN = 12
OPEN_FUNCTIONS_MAX = 30
"""With more unreached functions than this, the packages are folded."""

LIMITS = (
    "Only functions with a symbol in the program count. A function may also run where the compiler has inlined it, "
    "and sunder cannot see that. In Go, a type also lists the methods of the types that it embeds."
)


def render_unreached(s: Summary, functions: Functions) -> Markup | None:
    """Returns None if all jobs run in the simulator, which has its coverage goals instead."""
    systems = {each.system for each in s.settings.values() if not find_world(each.world).simulated}
    parts = [part for each in sorted({*systems, *functions.jobs}) for part in _render_system(each, functions)]
    return el("section", el("h2", "Functions that no job has reached"), *parts) if parts else None


def _render_system(system: str, functions: Functions) -> Iterator[Markup]:
    jobs, packages = functions.jobs.get(system), functions.list_packages(system)
    if not jobs:
        yield el("p", f"Unknown for {system}: only jobs in lockstep record functions, and none has done so.")
    elif not packages:
        yield el(
            "p",
            f"Unknown for {system}: its program has no symbols, or runs in an interpreter or a virtual machine. "
            "If you strip it, test a build with symbols.",
        )
    else:
        missed, total = sum(len(each.unreached) for each in packages), sum(each.total for each in packages)
        yield el(
            "p",
            f"In {count(jobs, 'job')} in lockstep, {system} has called {total - missed:,} of its {count(total, 'function')}.",
        )
        lists = [
            _render_package(each, is_open=missed <= OPEN_FUNCTIONS_MAX) for each in packages if each.unreached
        ]
        yield from lists[:PACKAGES_SHOWN]
        yield more(len(rest := lists[PACKAGES_SHOWN:]), *rest)
        yield el("p", LIMITS, class_="soft")


def _render_package(package: Package, *, is_open: bool) -> Markup:
    title = " in ".join(filter(None, (package.name, package.program)))
    summary = el("summary", f"{title}: {len(package.unreached):,} of {package.total:,} not reached")
    return el("details", summary, el("p", ", ".join(package.unreached)), open=is_open)
