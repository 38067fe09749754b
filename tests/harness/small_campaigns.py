"""Runs small campaigns in the current directory."""

from __future__ import annotations

import itertools
from contextlib import closing
from pathlib import Path
from typing import Any

from commands import Printed, printed

from sunder.harness.campaign import config
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.config import Plan


def plan(**content: Any) -> Plan:
    return config.plan({"workers": 1, **content}, name="campaign", source="campaign.yaml")


def run_campaign(plan: Plan, *, resume: bool = False, most: int | None = None) -> list[int | None]:
    """Runs one campaign, or its first jobs. Returns the seeds in the order of their results."""
    with closing(RunningCampaign(plan, resume=resume)) as running, closing(running.results()) as results:
        seeds = [result.job.settings.seed for result in itertools.islice(results, most)]
        if most is None:
            running.finish()
    return seeds


def campaign(content: str, *words: str, code: int = 0) -> Printed:
    """Writes a campaign file and runs it with one worker."""
    Path("campaign.yaml").write_text(content)
    return printed(["campaign", "campaign.yaml", "--workers", "1", *words], code)
