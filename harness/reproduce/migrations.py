"""Converts the attempts that earlier releases have saved in a run folder."""

from typing import Any

import msgspec

from sunder.harness.judging.migrations import migrate_failure
from sunder.harness.reproduce.attempt_ids import ORIGINAL, AttemptId, Branch, NewSeed, Variation

_BRANCHES_MAX = 1_000


def migrate_attempt(attempt: dict[str, Any]) -> dict[str, Any]:
    """Returns an attempt in today's form, as plain JSON. Raises msgspec.ValidationError if it is damaged."""
    if "id" not in attempt:
        attempt_id = _unpack_id(msgspec.convert(attempt.get("number"), int))
        attempt = attempt | {"id": msgspec.to_builtins(attempt_id)}
    failures = msgspec.convert(attempt.get("failures", []), list[dict[str, Any]])
    if all("category" in each for each in failures):
        return attempt
    messages = attempt.get("messages") or [attempt.get("message", "")] * len(failures)
    failures = [*map(migrate_failure, failures, msgspec.convert(messages, list[str]), strict=False)]
    return attempt | {"failures": failures, "messages": messages}


def _unpack_id(number: int) -> AttemptId:
    if number <= 0:
        return Variation(-number) if number else ORIGINAL
    thousands, rest = divmod(number, _BRANCHES_MAX)
    return Branch(rest, thousands - 1) if thousands else NewSeed(rest)
