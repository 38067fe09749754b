"""Failures and anomalies with the categories that their checkers declare."""

from typing import Any

from sunder.checkers.kinds import Category
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly, label
from sunder.harness.judging.failure import ALARMS, Failure


def make_failure(system: str, checker: str, kind: str, origin: str = "", **more: Any) -> Failure:
    category = Category.ALARM if checker == ALARMS else find_checker(checker).find_kind(kind).category
    return Failure(system, checker, kind, category, origin, **more)


def make_anomaly(checker: str, **fields: Any) -> Anomaly:
    return label(find_checker(checker), [Anomaly(**fields)])[0]
