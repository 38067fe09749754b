"""The pages of a campaign in a real browser: they need no server, can be copied, searched and shared."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest
from browser import opened
from many_campaigns import Told, add_campaign
from playwright.sync_api import Page, expect

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import grouping
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.outcomes import pages, summary
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.results.report import lists

HOSTILE = "invalid: `put 1` | <script>alert(1)</script> ([report](https://evil.example.org/x))"
LOST = "lost_writes/lost"


def draw(folder: Path, progress: str = "") -> Path:
    """Writes the page of each campaign, as the command does."""
    with closing(Outcomes(folder / DATABASE)) as outcomes:
        for each in outcomes.campaigns():
            grouping.group_alike(outcomes, each)
            pages.write(folder, summary.summarise(folder, outcomes, each), outcomes, progress)
    return folder / lists.INDEX


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site") / "nightly"
    add_campaign(folder)
    lost = Told(
        verdict=Valid.INVALID,
        message=HOSTILE,
        fingerprints=(LOST,),
        folder="/then/runs/nightly/cart/20261102T000300Z-3",
    )
    add_campaign(folder, told={("cart", 3): lost})
    draw(folder)
    # Return a copy, because the pages must still work after the folder is copied.
    return Path(shutil.copytree(folder, folder.parent / "copy")) / lists.INDEX


def rows(page: Page, name: str) -> int:
    return page.locator(f"[data-list={name}] tbody tr").count()


@pytest.mark.browser
@pytest.mark.parametrize("width", [1440, 390])
def test_a_campaign_begins_with_its_bugs(index: Path, page: Page, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 844})
    seen = opened(page, index)
    expect(page.locator("h1")).to_have_text("nightly shows 1 failed run.")
    expect(page.locator(".bug").first).to_contain_text("put 1")
    expect(page.locator("html[data-drawn]")).to_be_attached()
    assert (seen.errors, seen.dialogs, seen.requests) == ([], [], [index.as_uri()])
    assert page.locator('a[href*="evil"]').count() == 0
    # The lists are folded, so the page is short and fits the screen.
    assert page.evaluate("document.documentElement.scrollWidth") == width
    assert page.evaluate("document.documentElement.scrollHeight") < 2_000


@pytest.mark.browser
def test_a_small_campaign_shows_its_jobs_and_links_each_planted_bug(tmp_path: Path, page: Page) -> None:
    add_campaign(tmp_path, seeds=2)
    opened(page, draw(tmp_path))
    assert rows(page, "jobs") == 8
    page.get_by_role("link", name="hint-pop-first (1 of 2)").click()
    expect(page.get_by_text("2 of 8")).to_be_visible()


@pytest.mark.browser
def test_a_bug_leads_to_its_jobs(index: Path, page: Page) -> None:
    opened(page, index)
    page.get_by_role("link", name="1 run").click()
    expect(page.get_by_text("1 of 20")).to_be_visible()
    assert rows(page, "jobs") == 1


@pytest.mark.browser
@pytest.mark.parametrize(
    ("query", "count"),
    [
        ("", 20),
        ("verdict:valid", 9),
        ("-verdict:valid", 11),
        ("seed:2..3 workload=cart", 6),
        ("planted_bug:any verdict:found", 2),
        ('planted_bug:none "workload=register"', 5),
        (f"bug:{LOST}", 1),
        ("bug:lost_writes/", 1),
        ("world:docker seed:1", 1),
        ('"put 1` |', 1),
    ],
)
def test_jobs_can_be_searched(index: Path, page: Page, query: str, count: int) -> None:
    opened(page, f"{index.as_uri()}#jobs=")
    page.locator("[data-list=jobs] input[type=search]").fill(query)
    assert rows(page, "jobs") == count


@pytest.mark.browser
def test_an_unknown_field_is_explained(index: Path, page: Page) -> None:
    opened(page, f"{index.as_uri()}#jobs=")
    search = page.locator("[data-list=jobs] input[type=search]")
    search.fill("sed:3")
    assert "There is no field sed. Choose one of " in search.evaluate("field => field.validationMessage")


@pytest.mark.browser
def test_the_address_contains_the_search_and_the_comparison(index: Path, page: Page) -> None:
    opened(page, f"{index.as_uri()}#jobs=")
    page.locator("[data-list=jobs] input[type=search]").fill("verdict:invalid")
    page.get_by_text("All campaigns").click()
    for box in page.locator("[data-list=campaigns] input[type=checkbox]").all():
        page.get_by_label(box.get_attribute("aria-label") or "", exact=True).check()
    shared = page.url
    page.goto("about:blank")
    opened(page, shared)
    assert rows(page, "jobs") == 1
    compared = page.locator("[data-list=campaigns] tr", has_text="only in bugs")
    assert LOST in compared.inner_text()


@pytest.mark.browser
def test_a_large_campaign_shows_its_first_rows(tmp_path: Path, page: Page) -> None:
    add_campaign(tmp_path / "nightly", seeds=2_500)
    index = draw(tmp_path / "nightly")
    assert index.stat().st_size < 1_000_000
    opened(page, f"{index.as_uri()}#jobs=")
    expect(page.get_by_text("10,000 of 10,000")).to_be_visible()
    assert rows(page, "jobs") == 50


def test_a_running_campaign_reloads_its_page(tmp_path: Path) -> None:
    add_campaign(tmp_path / "nightly", finished=False)
    text = draw(tmp_path / "nightly", "10 of 20 jobs").read_text()
    assert "Running. 10 of 20 jobs" in text
    assert text != draw(tmp_path / "nightly").read_text()
