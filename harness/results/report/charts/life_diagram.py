"""Draws the life of a key: the graph of its versions, and a lane for each replica."""

from collections.abc import Callable, Iterator, Sequence
from itertools import count as count_up
from itertools import pairwise

from msgspec.structs import replace

from sunder.harness.common.wording import clock, cut, duration
from sunder.harness.explain.life_picture import Box, Life, Row
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import heading
from sunder.history.plural import count

BOX_WIDTH, BOX_HEIGHT, COLUMN_WIDTH, TRACK_HEIGHT = 168, 58, 208, 70
GUTTER_WIDTH, ARC_WIDTH, LETTERS_MAX = 72, 11, 22
LANE_WIDTH, MIDDLE = 64, 14

WAIT_NS, WAIT_SHARE = 1_000_000_000, 0.2
"""Rows have equal heights. So a row of its own says how much time has passed, if it exceeds this time and this share of all."""


def draw(life: Life) -> Markup:
    boxes = _shorten_clocks(life.boxes)
    shown = sum(each.tone != "reply" for each in life.boxes)
    hint = f"({shown} of {count(life.versions, 'write')}; a solid arrow leads to a write's successor, and a dashed one to an answer"
    if any(each.dot for each in life.boxes):
        hint += "; each write shows its dot, and the key's vector clock when the write first appeared"
    return el(
        "div",
        heading(f"The versions of {life.key}", f"{hint})"),
        el("div", _draw_wide(boxes), _draw_narrow(boxes), class_="versions"),
        _draw_lanes(life) if life.rows else None,
        class_="life",
    )


# The graph of versions


def _shorten_clocks(boxes: Sequence[Box]) -> Sequence[Box]:
    """If a clock is too long for its box, leaves out the entries that all clocks share."""
    entries = {each.clock: each.clock.strip("{}").split() for each in boxes if each.dot and each.clock}
    if len(entries) < 2 or max(map(len, entries)) <= LETTERS_MAX:
        return boxes
    lists = entries.values()
    own = {
        clock: [e for e in each if e != "…" and not all(e in other for other in lists)]
        for clock, each in entries.items()
    }
    return [replace(e, clock=f"{{{' '.join(['…', *own[e.clock]])}}}") if e.clock in own else e for e in boxes]


def _draw_wide(boxes: Sequence[Box]) -> Markup:
    """Lays out the boxes left to right, each after its parents. An arrow runs along its parent's row, which is kept free for it."""
    columns: list[int] = []
    for box in boxes:
        parents = box.parents or (range(len(columns)) if box.tone == "reply" else ())
        columns.append(max((columns[at] + 1 for at in parents), default=0))
    tracks, taken = dict[int, int](), set[tuple[int, int]]()
    for at in sorted(range(len(boxes)), key=columns.__getitem__):
        wanted = min((tracks[each] for each in boxes[at].parents), default=0)
        tracks[at] = next(each for each in count_up(wanted) if (columns[at], each) not in taken)
        end = max((columns[child] for child, box in enumerate(boxes) if at in box.parents), default=0)
        taken |= {(column, tracks[at]) for column in range(columns[at], max(end, columns[at] + 1))}
    corners = [(1 + COLUMN_WIDTH * columns[at], 1 + TRACK_HEIGHT * tracks[at]) for at in range(len(boxes))]
    half = (COLUMN_WIDTH - BOX_WIDTH) // 2

    def connect(parent: int, child: int) -> str:
        (x1, y1), (x2, y2) = ((x, y + BOX_HEIGHT // 2) for x, y in (corners[parent], corners[child]))
        return f"M{x1 + BOX_WIDTH} {y1}H{x2 - 2 * half}C{x2 - half} {y1} {x2 - half - 8} {y2} {x2 - 7} {y2}"

    return _assemble(boxes, corners, connect, "wide")


def _draw_narrow(boxes: Sequence[Box]) -> Markup:
    """The boxes stand below each other, and the arrows pass on their left."""
    corners = [(GUTTER_WIDTH, 1 + TRACK_HEIGHT * at) for at in range(len(boxes))]

    def connect(parent: int, child: int) -> str:
        y1, y2 = corners[parent][1] + BOX_HEIGHT * 3 // 4, corners[child][1] + BOX_HEIGHT // 4
        x = max(-ARC_WIDTH, GUTTER_WIDTH - ARC_WIDTH * (2 + child - parent))
        return f"M{GUTTER_WIDTH} {y1}C{x} {y1} {x} {y2} {GUTTER_WIDTH - 7} {y2}"

    return _assemble(boxes, corners, connect, "narrow")


def _assemble(
    boxes: Sequence[Box], corners: Sequence[tuple[int, int]], connect: Callable[[int, int], str], kind: str
) -> Markup:
    width = max((x for x, _ in corners), default=0) + BOX_WIDTH + 1
    height = max((y for _, y in corners), default=0) + BOX_HEIGHT + 1
    paths = [(box, connect(parent, at)) for at, box in enumerate(boxes) for parent in box.parents]
    arrows = (el("path", d=f"{path}h6m-5-4l5 4l-5 4", class_=f"to-{box.tone}") for box, path in paths)
    return el(
        "svg",
        *arrows,
        *(_draw_box(box, x, y) for box, (x, y) in zip(boxes, corners, strict=True)),
        viewBox=f"0 0 {width} {height}",
        width=width,
        class_=kind,
        role="img",
        aria_label="; ".join(f"{each.title} {each.clock} ({each.note})" for each in boxes),
    )


def _draw_box(box: Box, x: int, y: int) -> Markup:
    title = f"{box.title} · {box.dot}" if box.dot else box.title
    lines = {
        name: text for name, text in (("title", title), ("clock", box.clock), ("note", box.note)) if text
    }
    top = y + (BOX_HEIGHT - 16 * len(lines)) // 2 + 12
    return el(
        "g",
        el("title", " ".join(lines.values())),
        el(
            "rect",
            x=x,
            y=y,
            width=BOX_WIDTH,
            height=BOX_HEIGHT,
            rx=BOX_HEIGHT // 2 if box.tone == "reply" else 6,
        ),
        *(
            el("text", cut(text, LETTERS_MAX), x=x + BOX_WIDTH // 2, y=top + 16 * at, class_=f"box-{name}")
            for at, (name, text) in enumerate(lines.items())
        ),
        class_=f"box-{box.tone}",
    )


# The lanes


def _draw_lanes(life: Life) -> Markup:
    places = {node: 100 * (at + 0.5) / len(life.nodes) for at, node in enumerate(life.nodes)}
    titles = (
        el("text", node[-7:], x=f"{x:.1f}%", y=16, class_="primary" if node in life.primaries else None)
        for node, x in places.items()
    )
    legend = "Time runs down, in seconds. " + ("Primary replicas are underlined. " if life.primaries else "")
    legend += "A lane is shaded while a fault affects its node."
    if life.followed:
        legend += (
            f" It is thick while the node holds {life.followed} or a successor, and dashed if only as a hint."
        )
    if any(row.holds and row.holds[1:] for row in life.rows):
        legend += " A + after a value means that it has siblings."
    head = el("div", el("time"), el("svg", *titles, width=LANE_WIDTH * len(places)), class_="moment head")
    return join(
        heading(f"What each replica held of {life.key}", ""),
        el("p", legend, class_="hint"),
        el(
            "div",
            head,
            *(_draw_row(*pair, places) for pair in pairwise([Row(at_ns=0, text=""), *_add_waits(life.rows)])),
            class_="lanes",
        ),
    )


def _add_waits(rows: Sequence[Row]) -> Iterator[Row]:
    wait_ns_min = max(WAIT_NS, WAIT_SHARE * (rows[-1].at_ns - rows[0].at_ns))
    yield rows[0]
    for earlier, row in pairwise(rows):
        if (wait_ns := row.at_ns - earlier.at_ns) > wait_ns_min:
            copies, text = earlier.after, f"{duration(wait_ns)} later"
            yield Row(
                at_ns=0, text=text, kind="wait", before=copies, after=copies, disturbed=earlier.disturbed
            )
        yield row


def _draw_row(earlier: Row, row: Row, places: dict[str, float]) -> Markup:
    return el(
        "div",
        el("time", "⋮" if row.kind == "wait" else clock(row.at_ns).removesuffix(" s")),
        el("svg", *_draw_shapes(earlier, row, places), width=LANE_WIDTH * len(places), aria_hidden="true"),
        el(
            "span",
            row.node and el("b", row.node),
            f" {row.text} ",
            row.mark and el("em", f"←\N{NO-BREAK SPACE}{row.mark}"),
        ),
        class_=f"moment of-{row.kind}"
        + (" is-marked" if row.mark else "")
        + (" is-decisive" if row.is_decisive else ""),
    )


def _draw_shapes(earlier: Row, row: Row, places: dict[str, float]) -> Iterator[Markup]:
    """Yields the SVG shapes of one row. Positions are percentages of the width, so that the lanes can shrink on a phone."""
    share = 100 / len(places)
    for node, x in places.items():
        is_upper = node in (earlier if row.kind == "fault" else row).disturbed
        is_lower = node in row.disturbed
        if is_upper or is_lower:
            top, height = 0 if is_upper else MIDDLE, "100%" if is_lower else MIDDLE
            yield el(
                "rect", x=f"{x - share / 2:.1f}%", y=top, width=f"{share:.1f}%", height=height, class_="shade"
            )
        for copies, y1, y2 in ((row.before, 0, MIDDLE), (row.after, MIDDLE, "100%")):
            yield el(
                "line", x1=f"{x:.1f}%", x2=f"{x:.1f}%", y1=y1, y2=y2, class_=f"has-{copies.get(node, 'none')}"
            )
    if (here := places.get(row.node)) is None:
        return
    tip = None
    if (there := places.get(row.sender, here)) != here:
        yield el("line", x1=f"{there:.1f}%", x2=f"{here:.1f}%", y1=MIDDLE, y2=MIDDLE, class_="message")
        yield el("circle", cx=f"{there:.1f}%", cy=MIDDLE, r=2.5, class_="sender")
        side = "" if there < here else " from-right"
        tip = el("path", d="M0 0l-7-4v8z", class_=f"tip{side}")
    pill = None
    if row.holds is not None:
        values = f"{row.holds[0]}{'+' if row.holds[1:] else ''}" if row.holds else "none"
        pill = el(
            "g",
            el("rect", x=-22, y=-9, width=44, height=18, rx=9),
            el("text", values[-6:], y=4),
            class_="pill",
        )
    yield el("svg", tip, el("circle", r=5), pill, x=f"{here:.1f}%", y=MIDDLE)
