"""The report in a real browser: no requests, no errors, and working charts, keys and copy buttons."""

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import hostile
import pytest
import sample_runs
from browser import Seen, opened
from contrast import faint_texts

from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.focus import Step
from sunder.harness.judging.result import Result
from sunder.harness.results.report.page import render
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.browser

NODES_MAX = 6_000
"""The maximum number of elements in a page, even for a large run. More elements would make browsers slow."""

SHOWN_RANGE = "document.querySelector('[data-stack=run] .range').textContent"
GOLDEN = Path(__file__).parents[3] / "checkers/golden"
COMMAND = "sunder run --seed 7"


def drawn(page: Page, address: Path) -> Seen:
    """Opens a report and waits until its charts are drawn."""
    seen = opened(page, address)
    page.wait_for_selector("html[data-drawn]", state="attached")
    return seen


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("reports")


@pytest.fixture(scope="module")
def red(folder: Path) -> Path:
    """The report of a run that lost writes."""
    run = sample_runs.history(seconds=30, rate=30)
    lost = (sample_runs.lost_write(run), sample_runs.lost_write(run, "k2", -4))
    return written(
        folder / "red.html",
        render(
            run,
            sample_runs.results(*sample_runs.verdicts(*lost)),
            sample_runs.logs(run),
            title="cart/20260101-7",
            command=COMMAND,
            evidence=Evidence(environment={"leaders": [[0, "n1"], [2 * 10**9, "n2"], [4 * 10**9, "n1"]]}),
            steps=[Step("Play it again", "sunder replay runs/cart/20260101-7")],
        ),
    )


def written(file: Path, html: str) -> Path:
    file.write_text(html)
    return file


def short(history: History, results: Result, **more: Any) -> str:
    return render(history, results, {}, title="t", command="c", **more)


def test_a_report_loads_without_requests_and_errors(red: Path, page: Page) -> None:
    seen = drawn(page, red)
    page.evaluate("document.querySelectorAll('details').forEach((d) => { d.open = true; })")
    page.mouse.wheel(0, 20_000)
    assert page.locator("canvas").count() > 5 and page.locator("*").count() < NODES_MAX
    assert page.locator("canvas[aria-label*='2 changes of the leader']").count() == 1
    page.get_by_label("Anomaly", exact=True).select_option("2")
    page.locator(".witness canvas").scroll_into_view_if_needed()
    page.wait_for_function("() => document.querySelector('.witness canvas').ariaLabel.includes('k2')")
    assert page.locator("iframe, object, embed, img, audio, video").count() == 0
    assert (seen.errors, seen.dialogs, seen.requests) == ([], [], [])


def test_hostile_values_stay_text(folder: Path, page: Page) -> None:
    seen = drawn(page, written(folder / "hostile.html", hostile.page()))
    page.evaluate("document.querySelectorAll('details').forEach((d) => { d.open = true; })")
    page.locator("[data-stack=run]").focus()
    for key in ("n", "f", "Escape"):
        page.keyboard.press(key)
    assert (seen.errors, seen.dialogs) == ([], [])
    assert page.locator("main img, main script").count() == 0
    assert page.get_by_text(hostile.HOSTILE[1]).count() > 0


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_every_text_can_be_read_in_both_colour_schemes(red: Path, page: Page, scheme: str) -> None:
    drawn(page, red)
    page.evaluate("document.querySelectorAll('details').forEach((d) => { d.open = true; })")
    dark = page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(19, 21, 24)"
    assert dark == (scheme == "dark")
    read, faint = faint_texts(page)
    assert read > 300
    assert faint == {}


def test_arrows_move_and_zoom_the_timeline_and_escape_closes_what_was_opened(red: Path, page: Page) -> None:
    drawn(page, red)
    page.locator("[data-stack=run]").focus()
    whole = page.evaluate(SHOWN_RANGE)
    page.keyboard.press("+")
    zoomed = page.evaluate(SHOWN_RANGE)
    page.keyboard.press("ArrowRight")
    moved = page.evaluate(SHOWN_RANGE)
    assert len({whole, zoomed, moved}) == 3
    page.keyboard.press("ArrowLeft")
    assert page.evaluate(SHOWN_RANGE) == zoomed
    page.keyboard.press("n")
    details = page.get_by_role("complementary", name="One operation or fault")
    assert details.is_visible()
    assert "client" in details.inner_text()
    page.keyboard.press("f")
    assert "Requested: " in details.inner_text()
    page.keyboard.press("Escape")
    assert not details.is_visible()
    page.keyboard.press("Home")
    assert page.evaluate(SHOWN_RANGE) == whole


def test_a_drag_over_a_chart_zooms_all_of_them(red: Path, page: Page) -> None:
    drawn(page, red)
    canvas = page.locator("[data-stack=run] .latency canvas")
    canvas.scroll_into_view_if_needed()
    box = canvas.bounding_box()
    assert box is not None
    page.mouse.move(box["x"] + 300, box["y"] + 60)
    page.mouse.down()
    page.mouse.move(box["x"] + 500, box["y"] + 60, steps=4)
    page.mouse.up()
    begin, _, end = page.evaluate(SHOWN_RANGE).partition(" to ")
    assert 3 < float(begin) < float(end.split()[0]) < 20


def test_a_link_to_the_timeline_shows_the_same_view_and_filters(red: Path, page: Page) -> None:
    drawn(page, red)
    whole = page.evaluate(SHOWN_RANGE)
    page.get_by_text("Show it on the timeline").first.click()
    page.wait_for_url("**&from=*")
    near = page.evaluate(SHOWN_RANGE)
    assert near != whole
    assert page.locator("input[name=key]").input_value() == "k1"
    page.locator("input[name=node]").fill("n2")
    page.locator("input[name=node]").press("Enter")
    page.wait_for_url("**&node=n2*")
    link = page.url
    page.goto("about:blank")
    page.goto(link)
    page.wait_for_selector("html[data-drawn]", state="attached")
    assert page.evaluate(SHOWN_RANGE) == near
    assert page.eval_on_selector_all(".tools input", "all => all.map((i) => i.value)") == ["k1", "", "n2", ""]


def test_the_page_fits_on_a_phone(red: Path, page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 800})
    drawn(page, red)
    page.evaluate("document.querySelectorAll('details').forEach((d) => { d.open = true; })")
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    witness = page.locator("#a1 .picture:visible").bounding_box()
    assert witness is not None
    assert witness["x"] + witness["width"] <= 390


def test_the_first_screen_has_the_headline_the_command_and_the_witness(folder: Path, page: Page) -> None:
    text = (GOLDEN / "transactions/bad-long-fork.txt").read_text()
    declared = {key: json.loads(value) for key, value in re.findall(r"# (guarantees|nodes): (.*)", text)}
    history = parse(text, Header(**declared))
    result = sample_runs.results(*check_all(history, ["transactions"]))
    command = COMMAND + " --option snapshot_count=5" * 20
    drawn(page, written(folder / "first.html", render(history, result, {}, title="t", command=command)))
    for width, height in ((1280, 800), (390, 844)):
        page.set_viewport_size({"width": width, "height": height})
        for part in ("h1", "#next .command", "#a1 .inside > .story"):
            box = page.locator(part).bounding_box()
            assert box is not None, part
            assert box["x"] + box["width"] <= width and 0 < box["y"] <= height - box["height"], (part, width)


def test_a_command_is_selected_if_the_clipboard_is_not_available(red: Path, page: Page) -> None:
    drawn(page, red)
    page.evaluate("void (navigator.clipboard.writeText = () => Promise.reject(new Error('refused')))")
    page.get_by_role("button", name="Copy the command", exact=True).click()
    page.get_by_text("Selected").wait_for()
    assert page.evaluate("getSelection().toString()") == "sunder replay runs/cart/20260101-7"
    page.evaluate(
        "void (navigator.clipboard.writeText = (text) => { window.copied = text; return Promise.resolve(); })"
    )
    page.get_by_role("link", name="Summary").click()
    page.get_by_text("Other commands").click()
    page.get_by_role("button", name="Copy the command: Run the same test").click()
    page.get_by_text("Copied").wait_for()
    assert page.evaluate("window.copied") == COMMAND


def test_a_long_path_in_a_command_is_clipped_but_copied_whole(red: Path, page: Page, tmp_path: Path) -> None:
    path = f"/{'long-folder/' * 10}runs/cart/20260101-7"
    (file := tmp_path / "report.html").write_text(
        red.read_text().replace("runs/cart/20260101-7<", f"{path}<")
    )
    drawn(page, file)
    command = page.locator("#next .command code").first
    assert command.get_by_title(path).evaluate("word => word.offsetWidth") < 400
    selected = command.evaluate("code => (getSelection().selectAllChildren(code), getSelection().toString())")
    assert selected == f"sunder replay {path}"


def odd(folder: Path, name: str) -> Path:
    """The report of an unusual or broken run."""
    run = sample_runs.history(seconds=4)
    verdicts = sample_runs.results(*sample_runs.verdicts(), verdict="valid")
    unjudged = sample_runs.results()
    failed = Result(
        verdict=Valid.HARNESS_ERROR,
        message="harness-error: it crashed",
        seed=7,
        error="Traceback (most recent call last):\n  File </script>",
    )
    pages = {
        "empty": lambda: short(History(Header(), []), unjudged),
        "malformed": lambda: short(History(Header(), [Op(0, "ok", "put", "x", 1)]), failed),
        "huge values": lambda: short(_huge(), unjudged),
        "five thousand clients": lambda: short(_crowd(5_000), unjudged),
        "only faults": lambda: short(
            History(run.header, [e for e in run.events if e.process == "nemesis"]),
            verdicts,
            environment={"interrupted": True},
        ),
    }
    return written(folder / f"{name}.html", pages[name]())


def _huge() -> History:
    big = "x" * 1_000_000
    ops = [
        Op(0, "invoke", "put", big, big, node="n1", meta={"big": big}),
        Op(0, "fail", "put", big, error=big),
    ]
    return History(Header(nodes=("n1",)), ops)


def _crowd(clients: int) -> History:
    asked = [Op(c, "invoke", "put", "x", c, node="n1", time=c * 1_000) for c in range(clients)]
    done = [Op(c, "ok", "put", "x", c, node="n1", time=(clients + c) * 1_000) for c in range(clients)]
    return History(Header(nodes=("n1",)), [*asked, *done])


@pytest.mark.parametrize(
    "name",
    ["empty", "malformed", "huge values", "five thousand clients", "only faults"],
)
def test_unusual_runs_have_a_working_page(folder: Path, page: Page, name: str) -> None:
    file = odd(folder, name)
    seen = drawn(page, file)
    assert (seen.errors, seen.dialogs, seen.requests) == ([], [], [])
    assert page.locator("h1").inner_text()
    assert file.stat().st_size < 1_000_000
    assert page.locator("*").count() < NODES_MAX
    assert page.evaluate("document.documentElement.scrollWidth") == 1280
    assert page.locator("canvas").evaluate_all("all => all.every((c) => c.height < 8000)")
