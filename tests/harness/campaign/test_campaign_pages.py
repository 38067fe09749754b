"""The page of a campaign in a real browser: it needs no server, and can be copied, searched and shared."""

import shlex
import shutil
from dataclasses import replace
from datetime import timedelta
from json import loads
from pathlib import Path
from statistics import median
from urllib.parse import unquote, urlsplit

import pytest
from browser import opened
from campaign_scenes import green, red, small, summarize
from commands import printed, python
from contrast import faint_texts
from failures import make_failure
from msgspec import json
from msgspec.structs import asdict
from pages import find_broken_words, read_tiles
from playwright.sync_api import Page, expect
from tiny_projects import CALM, Project

from sunder.checkers.figures.counts import WriteCounts
from sunder.harness.campaign.records import Sighting
from sunder.harness.campaign.render import exports
from sunder.harness.campaign.render.page import render
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.wording import format_seconds
from sunder.harness.config.settings import Settings

pytestmark = pytest.mark.browser

THREE_JOBS = """
workloads: [register]
nemeses: [[partition]]
defaults: {time: 3s, keys: 3, nemesis_interval: 400ms, options: {draw_constants: false}}
seeds: [1, 2, 3]
"""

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
    page.locator("#trend a[tabindex='0']").first.focus()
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


def test_a_report_leads_back_to_its_campaign_unless_it_has_left_the_folder(
    index: Path, page: Page, tmp_path: Path
) -> None:
    opened(page, index)
    page.locator(".bug").first.get_by_role("link", name="Report").click()
    report = Path(unquote(urlsplit(page.url).path))
    printed(["report", str(report.parent)])  # a new version keeps the link
    opened(page, report)
    page.get_by_role("link", name="Campaign 2 of tiny").click()
    assert page.url == (index.parent / "campaign-2.html").as_uri()
    opened(page, Path(shutil.copy(report, tmp_path)))
    expect(page.locator("#campaign a")).to_have_count(0)


def test_the_top_bar_keeps_the_search_in_the_address(index: Path, page: Page) -> None:
    opened(page, f"{index.as_uri()}#jobs=seed:1..3")
    rows = page.locator("[data-list=jobs] tbody tr")
    expect(rows).to_have_count(3)
    page.get_by_role("link", name="Trend").click()
    page.wait_for_url("**#trend&jobs=*")
    page.reload()
    expect(rows).to_have_count(3)
    expect(page.locator("#trend h2")).to_be_in_viewport()


def test_a_phone_shows_the_whole_witness_and_breaks_no_word(index: Path, page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 700})
    opened(page, f"{index.as_uri()}#jobs=verdict:invalid")
    page.locator("[data-list=jobs] tbody tr").first.wait_for()
    assert page.locator(".bug pre").first.evaluate("(pre) => pre.scrollWidth <= pre.clientWidth")
    assert find_broken_words(page) == []


@pytest.mark.touch
def test_the_first_tap_on_a_bar_shows_its_numbers_and_the_second_opens_its_page(
    index: Path, phone: Page
) -> None:
    opened(phone, index)
    bar = phone.locator("#trend svg a").first
    bar.tap()
    expect(phone.locator(".chosen-bar").first).to_contain_text("valid; jobs: ")
    bar.tap()
    expect(phone.locator("h1")).to_have_text("tiny found no bug.")


def show(page: Page, summary: Summary) -> None:
    summary.folder.mkdir(exist_ok=True)
    (file := summary.folder / "index.html").write_text(render(summary))
    opened(page, file)
    page.wait_for_selector("html[data-drawn]", state="attached")


def test_an_entry_lists_as_many_runs_as_it_counts(tmp_path: Path, page: Page) -> None:
    """One run was no job, and the id of another entry begins with this entry's."""
    again = Sighting(**asdict(red("again")), source="a")
    longer = red("b", make_failure("dynamo", "lost_writes", "vanished-twice"))
    show(page, replace(summarize([red("a", writes=WriteCounts(kept=9)), again, longer]), folder=tmp_path))
    expect(page.locator("#figures")).to_contain_text("The figures count only this campaign's jobs.")
    page.get_by_role("link", name="2 runs").click()
    expect(page.locator("[data-list=jobs] tbody tr")).to_have_count(2)
    expect(page.locator("[data-list=jobs] tbody")).to_contain_text("no job: a repetition of a")


def test_a_campaign_mentions_the_one_with_a_planted_bug_before_it_only_once(
    tmp_path: Path, page: Page
) -> None:
    (planted := tmp_path / "a-with-no-dots").mkdir()
    (planted / exports.JSON).write_bytes(json.encode(exports.body(summarize([red("a")]), "", ())))
    show(page, replace(summarize([green()]), folder=tmp_path / "a"))
    expect(page.locator("#verdict")).to_contain_text("Campaign 1 of a-with-no-dots was invalid.")
    show(page, replace(summarize([green()], [green()], [green()], reports=True), folder=tmp_path / "a"))
    expect(page.locator("#verdict")).not_to_contain_text("no-dots")


def test_each_figure_agrees_with_the_results_of_the_jobs_to_which_it_leads(workdir: Path, page: Page) -> None:
    """Jobs with this bug are invalid, so each keeps its folder."""
    Path("a.yaml").write_text(THREE_JOBS)
    done = python(
        "-m",
        "sunder",
        "campaign",
        "a.yaml",
        "--plant",
        "lww-wall-clock",
        "--workers",
        "1",
        "--no-shrink",
        at=Path(),
    )
    [index] = Path("runs").absolute().glob("*/index.html")
    saved = [loads(each.read_text())["figures"] for each in index.parent.glob("*/2*/results.json")]
    assert (done.returncode, len(saved)) == (1, 3), done.stderr
    lost, unresolved = [e["writes"]["lost"] for e in saved], [e["siblings"]["unresolved"] for e in saved]
    timed = [
        each["convergence"] for each in saved if each["convergence"]
    ]  # the first job may stop before a heal
    uppers = [heal["upper"] for each in timed for heal in each["rounds"] if heal["upper"]]
    opened(page, index)
    tiles = read_tiles(page.content())
    assert tiles["Lost writes"].startswith(f"{sum(lost):,} of ")
    assert tiles["Unresolved siblings"].startswith(
        f"{sum(unresolved):,} in {sum(e['siblings']['answers'] for e in saved):,} answers"
    )
    assert "ended with siblings" not in page.inner_text("#figures")
    assert tiles["Median convergence"].startswith(
        f"{format_seconds(median(uppers))} after {len(uppers)} heals"
    )
    assert tiles["Longest convergence"].startswith(format_seconds(max(uppers)))
    page.locator(".tile", has_text="Lost writes").click()
    expect(page.locator("td.field-lost")).to_have_text(
        [str(each) for each in sorted(lost, reverse=True) if each]
    )
