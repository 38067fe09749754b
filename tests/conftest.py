"""Settings that every test shares."""

import gc
import signal

import pytest
from browser import browser, page, phone, scheme
from hypothesis import settings
from hypothesis.internal.conjecture import providers
from webhooks import webhook
from worlds import lent, play, stage

from examples import FRESH
from sunder.harness.common import masking

__all__ = [
    "browser",
    "lent",
    "page",
    "phone",
    "play",
    "scheme",
    "stage",
    "webhook",
]  # fixtures for every test

# A test must not fail because the machine is slow, so Hypothesis gets no deadline.
settings.register_profile("sunder", deadline=None, derandomize=not FRESH)
settings.load_profile("sunder")
if not FRESH:
    # Hypothesis also draws constants from the imported modules. Its examples would then depend on which tests a worker
    # happened to run before. It has no setting for this.
    pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda path: False)

# Shells start background commands with Ctrl-C ignored, and some tests send it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# With Python's default of 700, the collector walks through all tests and modules again and again.
gc.set_threshold(50_000)


@pytest.fixture(autouse=True)
def _forget_secrets():
    masking.forget()


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()
