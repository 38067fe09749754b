"""Creates run folders with real files for tests of the web pages, without running anything."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.results.recording import Recording

BEGAN = datetime(2026, 11, 1, tzinfo=UTC)


def one(
    runs: Path,
    number: int,
    *,
    verdict: Valid = Valid.VALID,
    message: str = "",
    fingerprints: tuple[str, ...] = (),
    seconds: float = 1.5,
    revision: str = "0123456789ab",
    checks: tuple[Verdict, ...] = (),
    error: str = "",
    logs: dict[str, str] | None = None,
    report: str = "<!doctype html><title>a report</title>",
    **said: object,
) -> Path:
    """Writes one run folder. Further arguments are its settings."""
    settings = Settings(**{"seed": number, "runs": str(runs), **said})  # pyright: ignore[reportArgumentType]  tests say what they like
    folder = runs / settings.title / f"{BEGAN + timedelta(minutes=number):%Y%m%dT%H%M%SZ}-{settings.seed}"
    folder.mkdir(parents=True)
    found = Result(
        verdict=verdict,
        message=message or f"{verdict}: run {number}",
        seed=settings.seed or 0,
        fingerprints=fingerprints,
        checks=checks,
        error=error,
    )
    Recording(folder, settings, {"revision": revision, "duration_seconds": seconds}).conclude(found)
    (folder / run_files.REPORT).write_text(report)
    (folder / run_files.HISTORY).write_text('{"format":"sunder"}\n')
    for node, text in (logs or {}).items():
        (folder / run_files.NODES).mkdir(exist_ok=True)
        (folder / run_files.NODES / f"{node}.log").write_text(text)
    return folder


def lost(number: int) -> Verdict:
    """A verdict about a lost write."""
    return Verdict(
        checker="lost_writes",
        valid=Valid.INVALID,
        reason=f"put {number} of k1 was acknowledged and is gone",
        anomalies=tuple(
            Anomaly(
                kind="vanished",
                key="k1",
                message=f"put {number + i} of k1 was acknowledged and is gone: no final value covers it",
                witness=(1, 2, 3),
                why=("replaced", "acknowledged", "shows nothing of it"),
            )
            for i in range(12)
        ),
    )


def many(runs: Path, count: int) -> None:
    """Writes many runs fast, under three names. A tenth of them are invalid."""
    models: list[tuple[str, dict[str, bytes]]] = []
    for i, (workload, verdict) in enumerate(
        (("cart", Valid.VALID), ("register", Valid.VALID), ("set", Valid.INVALID))
    ):
        bad = verdict is Valid.INVALID
        folder = one(
            runs / "models",
            i,
            verdict=verdict,
            message="invalid: lost_writes: put 7 of k1 was acknowledged and is gone" if bad else "",
            fingerprints=("lost_writes/vanished/partition",) if bad else (),
            checks=(lost(7),) if bad else (),
            workload=workload,
        )
        kept = (run_files.SETTINGS, run_files.RESULTS, run_files.ENVIRONMENT)
        models.append((workload, {name: (folder / name).read_bytes() for name in kept}))
    for number in range(len(models), count):
        title, files = models[2 if number % 10 == 0 else number % 2]
        folder = runs / title / f"{BEGAN + timedelta(minutes=number):%Y%m%dT%H%M%SZ}-{number}"
        folder.mkdir(parents=True)
        for name, content in files.items():
            (folder / name).write_bytes(content)
