"""Run `make && pytest`. The fixture `sunder_run` comes with sunder."""

import pytest


@pytest.mark.parametrize("nemesis", ["partition", "kill"])
def test_the_store_is_linearizable(sunder_run, nemesis):
    sunder_run(client="./bin/client", compose="compose.yaml", nemesis=nemesis, time="15s")
