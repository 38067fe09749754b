"""The site that `docs/site/build` builds can be read and searched without a web server and without the internet."""

from pathlib import Path

import pytest
from browser import opened
from playwright.sync_api import Page
from unpublished import needs_hunt, traces_in

pytestmark = pytest.mark.browser

SITE = Path(__file__).parents[2] / "build" / "site"


@pytest.fixture(autouse=True)
def built() -> None:
    if not (SITE / "index.html").is_file():
        pytest.fail("the site is not built: run `pip install -e '.[docs]' && docs/site/build`")


@pytest.mark.parametrize("name", ["index.html", "docs/reference/api.html", "docs/reference/commands.html"])
def test_pages_fit_the_screen_and_load_only_their_own_files(page: Page, name: str) -> None:
    page.set_viewport_size({"width": 390, "height": 800})
    seen = opened(page, SITE / name)
    assert seen.errors == []
    assert [url for url in seen.requests if not url.startswith(SITE.as_uri())] == []
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_the_search_finds_pages_and_docstrings(page: Page) -> None:
    opened(page, SITE / "index.html")
    page.get_by_placeholder("Search").fill("excluded_faults")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="sunder.Tolerance.excluded_faults").click()
    assert page.url.endswith("docs/reference/api.html#sunder.Tolerance.excluded_faults")


@needs_hunt
def test_the_site_holds_no_unreported_bug() -> None:
    assert traces_in(SITE) == []
