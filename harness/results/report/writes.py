"""The sections "Writes" and "Siblings", which explain two of the three figures."""

from collections.abc import Sequence

from sunder.checkers.figures.counts import CountedWrite, Fate, SiblingCounts, WriteCounts
from sunder.harness.common.wording import plain
from sunder.harness.explain.life_picture import Life
from sunder.harness.results.figures import describe_writes
from sunder.harness.results.report.charts import life_diagram
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import folded_section, heading, table

NAMED_SHOWN, NAMED_MAX, TEXT_MAX = 10, 200, 60

FATES = {
    Fate.KEPT: "Its value is there at the end.",
    Fate.REPLACED: "A later write has replaced it.",
    Fate.DELETED: "A client has deleted it.",
    Fate.EXPIRED: "Its time to live was over.",
    Fate.LOST: "It is gone, and nothing explains that.",
    Fate.NOT_JUDGED: "The run does not show whether it is still there.",
}


def render_writes(writes: WriteCounts, lost: Sequence[CountedWrite]) -> Markup:
    counts = [(fate.replace("_", " "), getattr(writes, fate), meaning) for fate, meaning in FATES.items()]
    lead = f"What became of each acknowledged write. Lost: {describe_writes(writes)}."
    if writes.elements:
        lead += " In sets and carts, each added element counts as a write."
    return folded_section("Writes", lead, _list_counts("Fate", counts), _name_writes("Lost writes", lost))


def render_siblings(
    siblings: SiblingCounts, unresolved: Sequence[CountedWrite], example: Life | None
) -> Markup:
    """`example` has the versions around the answer with the most siblings."""
    counts = [
        (
            "unresolved",
            siblings.unresolved,
            "Values that an answer showed twice, or after a write had replaced them.",
        ),
        ("excused", siblings.excused, "Replaced values whose return a truncated vector clock explains."),
        ("answers", siblings.answers, "The answers that were judged."),
        ("most in one answer", siblings.most, "The most values that one answer showed."),
        (
            "keys with siblings",
            siblings.keys,
            "Keys that ended with several values. Concurrent writes leave these.",
        ),
    ]
    lead = "A key has several values after concurrent writes, and that is correct. Only unresolved siblings are wrong."
    about = "This example shows the answer with the most siblings, and the last write that replaced some of them, if any did."
    return folded_section(
        "Siblings",
        lead,
        _list_counts("What", counts),
        _name_writes("Unresolved siblings", unresolved),
        join(life_diagram.draw(example), el("p", about, class_="hint")) if example else None,
    )


def _list_counts(title: str, counts: Sequence[tuple[str, int, str]]) -> Markup:
    rows = ({title: name, "Number": f"{number:,}", "Meaning": meaning} for name, number, meaning in counts)
    return el("div", table(rows), class_="counts")


def _name_writes(title: str, writes: Sequence[CountedWrite]) -> Markup:
    rows = (
        {
            "Write": el("code", f"{each.f} {plain(each.value, TEXT_MAX)}"),
            "Key": plain(each.key, TEXT_MAX),
            "Event": el("a", each.event, href=f"#timeline&event={each.event}"),
            **({"Allowed, because": each.cause} if any(other.cause for other in writes[:NAMED_MAX]) else {}),
        }
        for each in writes[:NAMED_MAX]
    )
    hint = f"(the first {NAMED_MAX}; results.json has all)" if writes[NAMED_MAX:] else ""
    return join(heading(title, hint), table(rows, most=NAMED_SHOWN, row_heads=True)) if writes else Markup()
