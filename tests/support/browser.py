"""A headless browser for tests of pages. It is the chromium of the Linux distribution; nothing is downloaded."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Dialog, Page

NAMES = ("chromium", "chromium-browser", "google-chrome-stable", "google-chrome")


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """One chromium for each test module.

    Playwright keeps an event loop running in this thread, so no other loop can start there. Tests that need a server run it in
    another thread or process.
    """
    if (program := next(filter(None, map(shutil.which, NAMES)), None)) is None:
        pytest.fail(f"no {' or '.join(NAMES)} is on the PATH: run `bash .ci/install browser`")
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        # Chromium refuses to use its sandbox as root. The pages here are safe without it.
        sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
        launched = playwright.chromium.launch(
            executable_path=program, args=[*sandbox, "--disable-dev-shm-usage"], timeout=120_000
        )
        yield launched
        launched.close()


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A new window of 1280 by 900 pixels with empty storage."""
    context = browser.new_context(viewport={"width": 1280, "height": 900}, reduced_motion="reduce")
    context.set_default_timeout(60_000)
    yield context.new_page()
    context.close()


class Seen:
    """What a page did since it was opened."""

    def __init__(self, page: Page) -> None:
        self.requests: list[str] = []
        """The addresses that the page requested, including its own. Leaves out `data:` and `blob:`."""
        self.errors: list[str] = []
        """Errors and warnings in the console, exceptions, and violations of the security policy."""
        self.dialogs: list[str] = []
        """Messages of alert() and similar calls. They mean that a hostile value ran as code."""
        page.on("request", lambda r: self.requests.append(r.url) if _asks(r.url) else None)
        page.on("console", lambda m: self.errors.append(m.text) if m.type in ("error", "warning") else None)
        page.on("pageerror", lambda problem: self.errors.append(str(problem)))
        page.on("dialog", self._dismiss)

    def _dismiss(self, dialog: Dialog) -> None:
        self.dialogs.append(dialog.message)
        dialog.dismiss()


def opened(page: Page, address: Path | str) -> Seen:
    """Opens a file or an address, waits until it has loaded, and keeps recording its requests and errors."""
    seen = Seen(page)
    page.goto(address.as_uri() if isinstance(address, Path) else address, wait_until="load")
    return seen


def _asks(url: str) -> bool:
    return not url.startswith(("data:", "blob:"))
