"""`sunder serve`: which files it shows, how it protects them, and clients that never send a request."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from browser import opened
from commands import refused
from many_campaigns import add_campaign
from many_runs import one, spoiled, unfinished
from playwright.sync_api import Page, expect
from serving import Served, serving

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.campaign.index import Index
from sunder.harness.plugins.serve.site import Site

RED = "register/20261101T000200Z-2"


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site") / "runs"
    one(folder, 1, workload="cart")
    run = one(folder, 2, workload="register", verdict=Valid.INVALID, logs={"n1": "<b>bold</b>"})
    unfinished(folder, 4)
    spoiled(folder, 5)
    add_campaign(folder / "nightly")
    (folder / "nightly" / "index.html").write_text("the last campaign")
    (folder / "latest").symlink_to("cart")
    outside = folder.parent / "outside"
    outside.mkdir()
    (outside / "settings.json").write_text("SECRET")
    (run / "way-out").symlink_to(outside)
    (run / "private").symlink_to(outside / "settings.json")
    (run / "page").mkdir()
    (run / "page" / "index.html").symlink_to(outside / "settings.json")
    (run / ".hidden").write_text("SECRET")
    (run / "round").symlink_to("round")
    os.mkfifo(run / "pipe")
    return folder


@pytest.fixture(scope="module")
def served(runs: Path) -> Iterator[Served]:
    with serving(runs) as served:
        yield served


def test_the_newest_runs_come_first_and_damaged_ones_are_marked(runs: Path) -> None:
    found = [(run["run"].rpartition("-")[2], run["verdict"]) for run in Site(runs).runs(Index(runs))]
    assert found == [("5", "broken"), ("4", "unfinished"), ("2", "invalid"), ("1", "valid")]


def test_a_run_with_chosen_checkers_shows_their_verdicts(tmp_path: Path) -> None:
    one(tmp_path, 1, checkers=("sessions",), checks=(Verdict(checker="sessions", valid=Valid.VALID),))
    [row] = Site(tmp_path).runs(Index(tmp_path))
    assert row["checkers"] == ["sessions valid"]


def test_a_run_that_was_read_too_early_is_read_again(tmp_path: Path) -> None:
    site = Site(tmp_path)
    folder = unfinished(tmp_path, 1)
    assert [run["verdict"] for run in site.runs(Index(tmp_path))] == ["unfinished"]
    one(tmp_path / "other", 1)
    complete = next(tmp_path.glob("other/*/*/results.json")).read_bytes()
    (folder / "results.json").write_bytes(complete[:20])
    assert "broken" in {run["verdict"] for run in site.runs(Index(tmp_path))}
    (folder / "results.json").write_bytes(complete)
    assert {run["verdict"] for run in site.runs(Index(tmp_path))} == {"valid"}


def test_folders_show_their_page_or_their_files(served: Served) -> None:
    assert served.get("/nightly/").text == "the last campaign"
    assert served.get("/nightly").headers["location"] == "/nightly/"
    assert "nodes/" in served.get(f"/{RED}/").text
    assert served.get(f"/{RED}/report.html").headers["content-type"].startswith("text/html")


def test_the_folder_may_be_relative(runs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(runs.parent)
    with serving(Path("runs")) as served:
        assert served.get("/nightly/").text == "the last campaign"


def test_logs_are_never_shown_as_pages(served: Served) -> None:
    log = served.get(f"/{RED}/nodes/n1.log")
    assert (log.text, log.headers["content-type"]) == ("<b>bold</b>", "text/plain; charset=utf-8")


@pytest.mark.parametrize(
    "path",
    [
        "/../outside/settings.json",
        "/%2e%2e/outside/settings.json",
        "/..%2foutside/settings.json",
        "//etc/passwd",
        "/%2fetc/passwd",
        f"/{RED}/way-out/settings.json",
        f"/{RED}/way-out/",
        f"/{RED}/private",
        f"/{RED}/page/",
        f"/{RED}/.hidden",
        f"/{RED}/round",
        f"/{RED}/pipe",
        "/%00",
        "/" + "x" * 5_000,
    ],
)
def test_no_file_outside_the_runs_can_be_read(served: Served, path: str) -> None:
    answer = served.get(path)
    assert answer.status == 404
    assert "SECRET" not in answer.text


@pytest.mark.parametrize("path", ["/", "/nightly/", f"/{RED}/", f"/{RED}/report.html", "/missing"])
def test_every_page_runs_in_a_sandbox_without_network(served: Served, path: str) -> None:
    headers = served.get(path).headers
    policy = headers["content-security-policy"].split("; ")
    assert policy[:2] == ["sandbox allow-scripts allow-popups", "default-src 'none'"]
    assert (headers["x-content-type-options"], headers["cross-origin-resource-policy"]) == (
        "nosniff",
        "same-origin",
    )


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("localhost", 200),
        ("192.0.2.7:8420", 200),
        ("[::1]:8420", 200),
        ("evil.example.org", 421),
        ("", 421),
        ("127.0.0.1.evil.example.org", 421),
    ],
)
def test_only_known_host_names_are_answered(served: Served, host: str, status: int) -> None:
    assert served.get("/", headers={"Host": host}).status == status


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_requests_cannot_change_anything(served: Served, method: str) -> None:
    assert served.get("/", method=method).status == 501


def test_an_empty_folder_says_how_to_begin(tmp_path: Path) -> None:
    with serving(tmp_path / "none") as served:
        assert "sunder run" in served.get("/").text


@pytest.mark.browser
def test_runs_can_be_searched_and_compared_in_the_sandbox(served: Served, page: Page) -> None:
    seen = opened(page, served.url("/"))
    page.locator("input[type=search]").fill("verdict:valid,invalid")
    expect(page.get_by_text("0 of 4")).to_be_visible()
    page.locator("input[type=search]").fill("-verdict:broken -verdict:unfinished")
    for box in page.locator("tbody input[type=checkbox]").all():
        box.evaluate("box => box.click()")
    assert page.get_by_role("row", name="workload").inner_text().split() == ["workload", "register"]
    page.get_by_role("link", name=RED).click()
    expect(page).to_have_title("a report")
    assert seen.errors == []


@pytest.fixture
def command(tmp_path: Path) -> list[str]:
    one(tmp_path / "runs", 1)
    return [sys.executable, "-m", "sunder", "serve", str(tmp_path / "runs"), "--port", "0"]


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_silent_clients_block_nobody_and_serve_exits_cleanly(command: list[str], number: int) -> None:
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            address = server.stdout.readline().strip()
            with ExitStack() as silent:
                port = int(address.rstrip("/").rpartition(":")[2])
                for _ in range(500):
                    silent.enter_context(socket.create_connection(("127.0.0.1", port)))
                with urllib.request.urlopen(address, timeout=60) as answer:
                    assert answer.status == 200
            server.send_signal(number)
            out, err = server.communicate(timeout=600)
        finally:
            server.kill()
    assert (server.returncode, out, err) == (0, "", "press Ctrl-C to stop\n")


def test_a_port_in_use_is_reported_in_one_sentence(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        complaint = refused(["serve", str(tmp_path), "--port", str(taken.getsockname()[1])])
    assert "choose another --port" in complaint


def test_a_wrong_directory_or_address_is_reported_in_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert "is not a directory" in refused(["serve", str(tmp_path / "file")])
    assert "choose another --port or --host" in refused(["serve", str(tmp_path), "--host", "no such host"])
