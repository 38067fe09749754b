"""A headless browser for tests of pages: the Chromium of the Linux distribution, or its Firefox in the part `firefox`."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import pytest

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Dialog, Page, Playwright

type Scheme = Literal["light", "dark"]


def find_program(need: str, *names: str) -> str:
    if (program := next(filter(None, map(shutil.which, names)), None)) is None:
        pytest.fail(f"no {' or '.join(names)} is on the PATH: run `bash .ci/install {need}`")
    return program


def launch_chromium(playwright: Playwright) -> Browser:
    program = find_program("browser", "chromium", "chromium-browser", "google-chrome-stable", "google-chrome")
    # Chromium refuses to use its sandbox as root. The pages here are safe without it.
    sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
    return playwright.chromium.launch(
        executable_path=program, args=[*sandbox, "--disable-dev-shm-usage"], timeout=120_000
    )


def launch_firefox(playwright: Playwright, scheme: Scheme) -> Browser:
    """Drives an unpatched Firefox over WebDriver BiDi. That cannot emulate a colour scheme, so a preference sets it."""
    return playwright.firefox.launch(
        channel="moz-firefox",
        executable_path=find_program("firefox", "firefox-esr", "firefox"),
        firefox_user_prefs={
            "ui.systemUsesDarkTheme": int(scheme == "dark"),
            "ui.prefersReducedMotion": 1,
            "ui.useOverlayScrollbars": 1,  # they take no room, as on a phone and in headless Chromium
        },
        timeout=120_000,
    )


@pytest.fixture(scope="module")
def browser(pytestconfig: pytest.Config) -> Iterator[Callable[[Scheme], Browser]]:
    """Returns the browser of this test module for a colour scheme.

    Playwright keeps an event loop running in this thread, so no other loop can start there. Tests that need a server run it in
    another thread or process.
    """
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright, ExitStack() as stack:
        if pytestconfig.option.part == "firefox":
            yield cache(lambda scheme: stack.enter_context(launch_firefox(playwright, scheme)))
        else:
            chromium = stack.enter_context(launch_chromium(playwright))
            yield lambda _: chromium


@pytest.fixture
def scheme() -> Scheme:
    """The colour scheme of `page`. A test chooses another one with a parameter of this name."""
    return "light"


@pytest.fixture
def page(browser: Callable[[Scheme], Browser], scheme: Scheme) -> Iterator[Page]:
    """A new window of 1280 by 900 pixels with empty storage."""
    context = browser(scheme).new_context(
        viewport={"width": 1280, "height": 900}, color_scheme=scheme, reduced_motion="reduce"
    )
    context.set_default_timeout(60_000)
    yield context.new_page()
    context.close()


@pytest.fixture
def phone(browser: Callable[[Scheme], Browser]) -> Iterator[Page]:
    """A new window of 390 by 844 pixels with a touch screen. Its tests need the marker `touch`."""
    context = browser("light").new_context(viewport={"width": 390, "height": 844}, has_touch=True)
    context.set_default_timeout(60_000)
    yield context.new_page()
    context.close()


class Seen:
    """What a page did since it was opened."""

    def __init__(self, page: Page, address: str) -> None:
        self.requests: list[str] = []
        """The addresses that the page requested. Leaves out its own, `data:` and `blob:`. Firefox also omits `file:`."""
        self.errors: list[str] = []
        """Errors and warnings in the console, exceptions, and violations of the security policy."""
        self.dialogs: list[str] = []
        """Messages of alert() and similar calls. They mean that a hostile value ran as code."""
        page.on("request", lambda r: self.requests.append(r.url) if _asks(r.url, address) else None)
        page.on("console", lambda m: self.errors.append(m.text) if m.type in ("error", "warning") else None)
        page.on("pageerror", lambda problem: self.errors.append(str(problem)))
        page.on("dialog", self._dismiss)

    def _dismiss(self, dialog: Dialog) -> None:
        self.dialogs.append(dialog.message)
        dialog.dismiss()


def opened(page: Page, address: Path | str) -> Seen:
    """Opens a file or an address, waits until it has loaded, and keeps recording its requests and errors."""
    url = address.as_uri() if isinstance(address, Path) else address
    seen = Seen(page, url)
    page.goto(url, wait_until="load")
    return seen


def _asks(url: str, own: str) -> bool:
    return url != own and not url.startswith(("data:", "blob:"))
