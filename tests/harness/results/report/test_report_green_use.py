"""A reader uses a green report in a real browser."""

import pytest
from browser import opened
from contrast import faint_texts
from green_runs import list_times, report, run
from pages import find_broken_words

from sunder.harness.results.figures import describe_time

pytestmark = pytest.mark.browser

STORES = ["built-in", "replica reads", "digests", "answers"]


@pytest.fixture(scope="module", autouse=True)
def results():
    """These runs come before the browser, whose event loop lets no other one start."""
    return {store: run(store) for store in STORES}


@pytest.mark.parametrize("scheme", ["dark"])
@pytest.mark.parametrize("store", STORES)
def test_a_reader_finds_each_heal_without_a_mouse_on_a_dark_phone(results, page, tmp_path, store):
    result = results[store]
    (file := tmp_path / "report.html").write_text(report(result))
    page.set_viewport_size({"width": 390, "height": 844})
    seen = opened(page, file)
    page.wait_for_selector("html[data-drawn]", state="attached")
    tile = page.locator(".tile", has_text="Convergence")
    assert result.verdict == "valid" and tile.bounding_box()["y"] < 600
    for _ in range(20):
        page.keyboard.press("Tab")
        if tile.locator("a:focus").count():
            break
    page.keyboard.press("Enter")
    page.wait_for_url("**#convergence")
    times, figure = list_times(result), result.figures.convergence
    slowest = max(times, key=lambda each: each.rank)
    rows = [each for each in page.locator(".heals tbody tr").all_inner_texts() if "not measured" not in each]
    assert len(rows) == len(times)
    for row, time in zip(rows, times, strict=True):
        assert f"{time.at_seconds:.3f} s" in row and describe_time(time) in row
        assert ("slowest" in row) == (time is slowest)
    said = page.locator("#slowest")
    assert 0 < said.bounding_box()["y"] < 600
    assert (
        describe_time(figure.time) in said.inner_text()
        and f"waited for {slowest.last.node}" in said.inner_text()
    )
    assert said.locator("code").inner_text() in page.locator(".heals tr:has(mark)").inner_text()
    page.keyboard.press("Tab")
    assert page.locator("#convergence :focus").count() == 1
    assert (find_broken_words(page), faint_texts(page)[1], seen.errors) == ([], {}, [])
    assert page.evaluate("document.documentElement.scrollWidth") == 390


def test_the_first_screen_has_no_warning_and_each_tile_opens_its_section(results, page, tmp_path):
    (file := tmp_path / "report.html").write_text(report(results["built-in"]))
    opened(page, file)
    warnings = """() => {
      const probe = document.body.appendChild(document.createElement("i"));
      const colors = ["info", "unknown", "invalid"].map((name) => (probe.style.color = `var(--${name})`, getComputedStyle(probe).color));
      const isWarning = (e) => ["color", "fill", "stroke", "borderLeftColor"].some((each) => colors.includes(getComputedStyle(e)[each]));
      const isSeen = (e) => e.checkVisibility() && e.getBoundingClientRect().top < innerHeight;
      return [...document.querySelectorAll("main *")].filter(isSeen).filter(isWarning).length;
    }"""
    assert page.evaluate(warnings) == 0
    for title, section in {"Lost": "writes", "Unresolved": "siblings", "Convergence": "convergence"}.items():
        page.locator(".tile", has_text=title).click()
        page.wait_for_url(f"**#{section}")
        page.locator(f"#{section} table").first.wait_for()
    terms = page.locator("#terms dt").all_text_contents()
    assert {"hint", "heal", "sibling", "replica"} <= {*terms} and "campaign" not in terms
