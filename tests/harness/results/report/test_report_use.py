"""A reader uses the report with real keys and clicks. Setting the value of a field would hide stolen keys."""

import re

import pytest
import sample_runs
from browser import opened
from commands import python
from pages import find_broken_words
from playwright.sync_api import expect

from sunder.harness.results.report.page import render

pytestmark = pytest.mark.browser

RANGE, DETAILS, MATCHES = ".tools .range", ".details", ".tools .matches"


def show(page, address):
    page.goto("about:blank")
    seen = opened(page, address)
    page.wait_for_selector("html[data-drawn]", state="attached")
    return seen


def type_into(page, name, text):
    page.locator(f"input[name={name}]").click()
    page.keyboard.press("Control+a")
    page.keyboard.type(text)


@pytest.fixture(scope="module")
def history():
    return sample_runs.history(seconds=30, rate=30)


@pytest.fixture(scope="module")
def red(history, tmp_path_factory):
    lost = sample_runs.lost_write(history), sample_runs.lost_write(history, "k2", -4)
    result = sample_runs.results(*sample_runs.verdicts(*lost))
    file = tmp_path_factory.mktemp("red") / "report.html"
    file.write_text(render(history, result, {}, title="t", command="c"))
    return file


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    """The report of a red run of the store, with several heals."""
    place = tmp_path_factory.mktemp("real")
    done = python("-m", "sunder", "run", "--plant", "exchange-overwrites", "--seed", "1", at=place)
    assert done.returncode == 1, done.stderr
    return place / "runs/latest/report.html"


@pytest.mark.parametrize(("name", "text"), [("node", "n1"), ("key", "Fp_2-w1+="), ("find", "put fail n-1")])
def test_typing_into_a_filter_triggers_no_shortcut(red, page, name, text):
    show(page, red)
    whole = page.inner_text(RANGE)
    type_into(page, name, text)
    assert page.input_value(f"input[name={name}]") == text
    assert page.inner_text(RANGE) == whole and not page.is_visible(DETAILS)
    assert page.inner_text(MATCHES).endswith("operations match" if text == "n1" else "No operation matches")


def test_an_operation_is_found_by_its_value_its_events_and_its_outcome(red, history, page):
    put = [o for o in history.client if (o.f, o.type) == ("put", "ok")][77]
    seen = show(page, red)
    for text in (f"put {put.invoke.value}", f"event {put.index}", f" Event {put.complete.index} "):
        type_into(page, "find", text)
        assert page.inner_text(MATCHES).startswith("1 operation matches")
        page.keyboard.press("Enter")
        assert f"{put.index} in history.jsonl" in page.inner_text(DETAILS)
    type_into(page, "find", "fail")
    assert page.inner_text(MATCHES).startswith(f"{sum(o.type == 'fail' for o in history.client)} operations")
    type_into(page, "find", "(*[\\")
    assert not seen.errors


@pytest.mark.parametrize("keys", ["++nnn", "+++ffff"])
def test_the_address_keeps_the_selection_and_the_view(red, page, keys):
    show(page, red)
    page.locator("[data-stack=run]").focus()
    page.keyboard.type(keys)
    before = page.inner_text(RANGE), page.inner_text(DETAILS)
    page.wait_for_url("**/*#timeline&*=*&from=*")
    show(page, page.url)
    assert (page.inner_text(RANGE), page.inner_text(DETAILS)) == before
    page.get_by_role("button", name="Close").click()
    page.wait_for_url("**/*#timeline&from=*")


def test_choosing_another_anomaly_shows_its_key(red, page):
    show(page, red)
    page.get_by_text("Show it on the timeline").first.click()
    page.wait_for_url("**&key=k1*")
    page.get_by_label("Anomaly", exact=True).focus()
    page.keyboard.press("ArrowDown")
    assert page.input_value("input[name=key]") == "k2"


def test_all_charts_are_drawn_without_scrolling(red, page):
    show(page, red)
    has_ink = "(c) => c.getContext('2d').getImageData(0, 0, c.width, c.height).data.some(Boolean)"
    inked = page.locator("canvas").evaluate_all(f"(all) => all.map({has_ink})")
    assert len(inked) > 5 and all(inked)


@pytest.mark.parametrize("scheme", ["dark"])
def test_the_charts_of_a_dark_page_are_drawn_for_white_paper_and_its_width(red, page):
    show(page, red)
    canvas = page.locator(".latency canvas")
    measure = """(c) => {
      const labels = new Uint32Array(c.getContext("2d").getImageData(0, 0, 100, c.height).data.buffer);
      return [c.width, labels.reduce((most, pixel) => Math.max(most, pixel)) & 255];
    }"""  # the width, and the red of the most opaque pixel of the labels
    on_screen = canvas.evaluate(measure)
    page.evaluate("dispatchEvent(new Event('beforeprint'))")
    width, red_of_labels = canvas.evaluate(measure)
    assert width <= 680 < on_screen[0] and red_of_labels < 128 < on_screen[1]
    page.evaluate("dispatchEvent(new Event('afterprint'))")
    assert canvas.evaluate(measure) == on_screen


def test_each_operation_of_a_large_run_has_its_details(page, tmp_path):
    history = sample_runs.history(seconds=30, rate=1_300)
    put = [o for o in history.client if (o.f, o.type) == ("put", "ok")][-1]
    assert len(history.client) > 20_000
    (file := tmp_path / "report.html").write_text(
        render(history, sample_runs.results(), {}, title="t", command="c")
    )
    show(page, f"{file.as_uri()}#timeline&event={put.index}")
    assert f"argument\n{put.invoke.value}\n" in page.inner_text(DETAILS)


def test_only_the_witness_the_life_of_the_key_and_the_timeline_are_open(real, page):
    show(page, real)
    unfolded = "(all) => all.filter((s) => !s.querySelector(':scope > .part:not([open])')).map((s) => s.id)"
    sections = page.locator("main > section")
    assert sections.evaluate_all(unfolded) == ["verdict", "witness", "life", "timeline"]
    assert "draw_constants" not in page.text_content("#summary")
    page.get_by_role("link", name="Faults").click()
    page.locator("#faults table").first.wait_for()
    page.evaluate("dispatchEvent(new Event('beforeprint'))")
    assert len(sections.evaluate_all(unfolded)) == sections.count()
    page.evaluate("dispatchEvent(new Event('afterprint'))")
    assert len(sections.evaluate_all(unfolded)) == 5


@pytest.mark.parametrize("width", [390, 1280])
def test_the_faults_and_the_charts_of_the_convergence_can_be_read(real, page, width):
    page.set_viewport_size({"width": width, "height": 800})
    show(page, f"{real.as_uri()}#faults")
    assert page.evaluate("document.documentElement.scrollWidth") == width
    assert page.locator("#faults tbody th").first.bounding_box()["width"] > 200
    show(page, f"{real.as_uri()}#convergence")
    charts = page.locator("#convergence .agreement:visible").all()
    assert len(charts) == 2
    for chart in charts:
        frame = chart.bounding_box()
        assert frame["x"] + frame["width"] <= width
        for text in (each.bounding_box() for each in chart.locator("text").all()):
            assert text["height"] > 10 and text["x"] + text["width"] <= frame["x"] + frame["width"]


@pytest.fixture(scope="module")
def probed(tmp_path_factory):
    """The report of a red run that has lost no write, and whose witness cites probes."""
    place = tmp_path_factory.mktemp("probed")
    done = python("-m", "sunder", "run", "--plant", "hint-pop-first", "--seed", "1", at=place)
    assert done.returncode == 1, done.stderr
    return place / "runs/latest/report.html"


def read_range(page):
    begin, _, end = page.inner_text(RANGE).split()[:3]
    return float(begin), float(end)


def test_too_few_copies_do_not_contradict_zero_lost_writes(probed, page):
    show(page, probed)
    assert "lost" not in page.inner_text("h1").lower()
    assert page.locator(".tile").first.inner_text().endswith("none is missing at the end")


def test_a_probe_that_a_witness_cites_can_be_found_whatever_the_filters_say(probed, page):
    show(page, probed)
    cited = page.locator("#a1 .story li", has_text="probe of").last
    event, shown = cited.get_by_role("link").inner_text(), cited.locator(".outcome").inner_text()
    type_into(page, "key", "k1")
    type_into(page, "find", event)
    assert page.inner_text(MATCHES).startswith("1 operation matches")
    page.keyboard.press("Enter")
    assert shown in page.inner_text(DETAILS)
    page.wait_for_url(f"**&{event.replace(' ', '=')}&*")
    show(page, page.url)
    assert shown in page.inner_text(DETAILS)
    show(page, probed)
    cited.get_by_role("link").click()
    expect(page.locator(DETAILS)).to_contain_text(shown)


def test_the_timeline_shows_the_loss_and_not_only_the_write(real, page):
    show(page, real)
    clue = page.locator("#a1 .labelled dd").first.inner_text()
    assert re.match(
        r"At \S+ s, n\d holds the values [\d, ]+ \(clock {.*?}\) after anti-entropy from n\d\. ", clue
    )
    assert {"anti-entropy", "vector clock"} <= {*page.locator("#terms dt").all_text_contents()}
    whole, lost = read_range(page), float(clue.split()[1])
    page.get_by_text("Show it on the timeline").first.click()
    page.wait_for_url("**&from=*")
    begin, end = read_range(page)
    assert whole[0] < begin < lost < end < whole[1]
    assert clue[:40] in page.get_attribute(".witness canvas", "aria-label")


@pytest.mark.parametrize(("name", "text"), [("node", "N1"), ("key", "K1"), ("client", "Client 1")])
def test_a_filter_ignores_case(red, page, name, text):
    show(page, red)
    type_into(page, name, text.lower().split()[-1])
    matches = page.inner_text(MATCHES)
    type_into(page, name, text)
    assert page.inner_text(MATCHES) == matches != "No operation matches"


def test_the_top_bar_keeps_the_filters_in_the_address(red, page):
    show(page, red)
    type_into(page, "node", "n2")
    page.get_by_role("link", name="Faults").click()
    page.wait_for_url("**#faults&node=n2*")
    show(page, page.url)
    assert page.input_value("input[name=node]") == "n2"
    expect(page.locator("#faults h2")).to_be_in_viewport()


def test_no_word_breaks_on_a_phone(probed, page):
    page.set_viewport_size({"width": 390, "height": 800})
    show(page, probed)
    assert find_broken_words(page) == []
    assert page.evaluate("document.documentElement.scrollWidth") == 390


@pytest.mark.touch
def test_a_tap_shows_what_a_mouse_sees_when_it_hovers(real, phone):
    show(phone, f"{real.as_uri()}#convergence")
    for shape, section in (("svg.agreement g", "#convergence"), (".versions .narrow g", "#life")):
        first = phone.locator(f"{section} {shape}").first
        first.tap()
        assert phone.inner_text(f"{section} .chosen-bar") == first.locator("title").text_content()
    phone.locator(".throughput canvas").tap(position={"x": 320, "y": 20})  # elsewhere, or it is a double tap
    expect(phone.locator(".tooltip")).to_be_visible()
