"""The page of a campaign in a real browser: it needs no server, and can be copied, searched and shared."""

from __future__ import annotations

import shlex
import shutil
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from browser import opened
from campaign_scenes import green, red, small, summarize
from contrast import faint_texts
from playwright.sync_api import Page, expect
from tiny_projects import CALM, Project

from sunder.harness.campaign.render.page import render
from sunder.harness.config.settings import Settings

pytestmark = pytest.mark.browser

HOSTILE = "WARN <script>alert(1)</script> ([report](https://evil.example.org/x))"


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The page after a green and a red campaign, in a copy of their folder. The store's warning is hostile."""
    project = Project(tmp_path_factory.mktemp("site"), "tiny", "", CALM | {"shrink": False})
    store = project.folder / "store.py"
    store.write_text(store.read_text().replace("WARN catchup failed, too many retries", HOSTILE))
    project.campaign(code=0)
    project.commit("Cache", "stale-cache stale-catchup")
    project.campaign(code=1)
    assert "\n* [report]" not in (markdown := (project.results / "summary.md").read_text())
    assert f"`{HOSTILE}`" in markdown
    return Path(shutil.copytree(project.results, project.folder / "copy")) / "index.html"


@pytest.mark.parametrize("width", [1440, 390])
def test_a_campaign_begins_with_its_failures_and_quotes_their_warnings(
    index: Path, page: Page, width: int
) -> None:
    page.set_viewport_size({"width": width, "height": 844})
    seen = opened(page, index)
    expect(page.locator("h1")).to_contain_text("failed runs")
    expect(page.locator(".bug").last).to_contain_text(HOSTILE)
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    page.locator(".bug li a").first.click()
    expect(page.locator("body")).to_contain_text("Stale read")
    assert (seen.errors, seen.dialogs) == ([], [])


def test_an_entry_leads_to_its_jobs_and_the_address_keeps_the_search(index: Path, page: Page) -> None:
    opened(page, index)
    link, rows = (
        page.locator(".bug").last.locator("a[href^='#jobs']"),
        page.locator("[data-list=jobs] tbody tr"),
    )
    runs = int(link.inner_text().split()[0])
    link.click()
    expect(rows).to_have_count(runs)
    page.reload()
    expect(rows).to_have_count(runs)
    page.get_by_label("Search jobs").fill("seed:1..3")
    expect(rows).to_have_count(3)


def test_the_trend_leads_to_the_page_of_an_earlier_campaign(index: Path, page: Page) -> None:
    opened(page, index)
    page.locator("#trend").get_by_role("link", name="Campaign 1 (").first.click()
    expect(page.locator("h1")).to_have_text("tiny found no bug.")


def test_the_keyboard_leads_from_the_last_bar_to_an_earlier_campaign(index: Path, page: Page) -> None:
    opened(page, index)
    page.locator("#trend a:not([tabindex])").first.focus()
    page.keyboard.press("ArrowLeft")
    expect(page.locator(".chart p").first).to_contain_text("Campaign 1 (")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_have_text("tiny found no bug.")


def test_the_first_screen_of_a_phone_has_the_changes_and_the_next_command(index: Path, page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 700})
    opened(page, index)
    expect(page.locator("#verdict")).to_contain_text("was valid. New: ")
    expect(page.locator("#next .command")).to_be_in_viewport(ratio=1)


@pytest.mark.parametrize(("minutes", "is_running"), [(1, True), (60, False)])
def test_a_page_says_running_only_while_it_is_recent(
    tmp_path: Path, page: Page, minutes: int, is_running: bool
) -> None:
    summary = summarize([green()], state="running")
    (file := tmp_path / "index.html").write_text(render(summary))
    page.clock.set_fixed_time(summary.at + timedelta(minutes=minutes))
    opened(page, file)
    assert page.locator("#verdict .notice").inner_text().startswith("Running.") == is_running


@pytest.mark.parametrize("scheme", ["dark"])
def test_a_dark_phone_shows_a_planted_bug_whose_shrinking_is_unfinished(tmp_path: Path, page: Page) -> None:
    records = [red("a"), small("a", None, events="209 gets", is_cut=True)]
    summary = summarize(records, configurations={"a": Settings(planted_bug="no-dots")})
    (file := tmp_path / "index.html").write_text(render(replace(summary, folder=tmp_path / "a-with-no-dots")))
    page.set_viewport_size({"width": 390, "height": 700})
    opened(page, file)
    expect(page.get_by_text("Without the bug")).to_be_in_viewport(ratio=1)
    expect(page.get_by_text("Shrinking is unfinished")).to_be_visible()
    assert (page.evaluate("document.documentElement.scrollWidth"), faint_texts(page)[1]) == (390, {})


def test_the_commands_in_a_copied_folder_name_the_copy(index: Path, page: Page, tmp_path: Path) -> None:
    copy = Path(shutil.copytree(index.parent, tmp_path / "Bea's downloads" / "runs" / "tiny"))
    opened(page, copy / "index.html")
    command = page.locator("#next .command code").first
    run = Path(shlex.split(command.text_content())[2])
    assert (run.is_relative_to(copy), (run / "settings.json").is_file()) == (True, True)
    opened(page, run / "report.html")
    assert shlex.split(command.text_content())[2] == str(run)
    opened(page, index.parents[1] / "runs/tiny/index.html")
    assert command.text_content().startswith("sunder replay runs/tiny/")
