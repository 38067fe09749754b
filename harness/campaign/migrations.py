"""Converts what earlier releases have written to the log and the notes of a campaign. All values are plain JSON, apart from dates."""

import re
from statistics import median
from typing import Any

import msgspec

from sunder.checkers.figures.convergence import NO_REPLICAS
from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.judging.migrations import migrate_failure, migrate_fingerprint
from sunder.history.op import BUILT_IN

ANY_SYSTEM = ""
"""Has the outage of an old report, until renames.py finds its system."""

_MEMBERS = re.compile(r"members (?:within (\S+) s|without agreement)")
_COMMIT = re.compile(r"[0-9a-f]{7,40}")
_OPTION = re.compile(r"([^=,]+)=(.*?)(?:,(?=[^=,]+=)|$)")


def migrate_record(record: dict[str, Any]) -> dict[str, Any]:
    """Returns a record of an earlier version in today's form. Its `type` is the name of its class in records.py."""
    if record.get("version", 1) == 1:
        record = _convert_first_version(record)
    _convert_times(record)
    return record


def _convert_times(record: dict[str, Any]) -> None:
    """A convergence time was a bare number. Only that of the slowest heal shows whether the next fault had interrupted it."""
    if slowest := record.get("convergence"):
        has_agreed, seconds = slowest
        is_interrupted = has_agreed and "was still behind" in record.get("came_last", "")

        def convert(each: float | None) -> dict[str, Any]:
            if each is None or (is_interrupted and each == seconds):
                return {
                    "outcome": TimeOutcome.NEVER if each is None else TimeOutcome.INTERRUPTED,
                    "lower": seconds,
                }
            return {"outcome": TimeOutcome.AGREED, "upper": each}

        record["convergence"] = convert(seconds if has_agreed else None)
        record["rounds"] = [*map(convert, record.get("rounds", ()))]
    for figures in (record, *record.get("figures", {}).values()):
        if figures.pop("compared_answers", False):
            figures["advice"] = NO_REPLICAS
        for times in filter(None, (figures.get("convergence"), figures.get("members"))):
            if times.get("never"):
                times["outcome"] = TimeOutcome.NEVER


def _convert_first_version(record: dict[str, Any]) -> dict[str, Any]:
    _convert_tallies(record)
    _convert_longest_times(record)
    _convert_settings(record.get("settings"), *record.get("configurations", {}).values())
    if "failures" in record:
        record["failures"] = [
            (migrate_failure(each, message), message) for each, message in record["failures"]
        ]
    if "failure" in record:
        record["failure"] = migrate_failure(record["failure"], record.get("message", ""))
    return record | {"is_migrated": True}


def migrate_job(job: dict[str, Any]) -> dict[str, Any]:
    """Returns a begun job of an earlier version in today's form."""
    if job.get("version", 1) == 1:
        _convert_settings(job["settings"], job.get("asked"))
    return job


def migrate_note(name: str, note: dict[str, Any]) -> dict[str, Any]:
    """Returns the note with this id in today's form. Raises msgspec.ValidationError if it is damaged.

    The earliest notes are named after a fingerprint or a commit, and have the options of each configuration as one text.
    """
    first, *needs = name.split("+")
    is_earliest = "fingerprints" in note or _COMMIT.fullmatch(name) or migrate_fingerprint(first) != first
    if "version" in note or not is_earliest:
        return {"version": 1} | note
    unseen = {
        "faults": [each for each in needs if each != "no-fault"]
    }  # it was made without the campaign's folder
    conditions = msgspec.convert(note.get("conditions") or unseen, dict[str, Any])
    conditions.pop("nodes", None)
    texts = msgspec.convert(note.get("options"), list[str] | None)
    options = texts and [dict(_OPTION.findall(each)) for each in texts]
    if options and len(options) == 1 and note.get("conditions"):  # the text also has those that only tune
        options = [conditions.get("options", {})]
    fingerprints = note.get("fingerprints") or ([] if _COMMIT.fullmatch(name) else [first])
    return note | {"version": 1, "fingerprints": fingerprints, "conditions": conditions, "options": options}


def _convert_settings(*several: dict[str, Any] | None) -> None:
    """A setting that the user had not chosen was None, and `jitter` was called `weather`."""
    switches = "dense", "fail_fast", "jitter", "large_values", "crashed_start", "replace_broken_nodes"
    defaults = {**dict.fromkeys(switches, False), "synced_start": True}
    for settings in filter(None, several):
        settings["jitter"] = settings.pop("weather", None)
        settings["explicit"] = sorted(key for key in defaults if settings.get(key) is defaults[key])
        for key in [key for key, value in settings.items() if value is None]:
            del settings[key]


def _convert_tallies(record: dict[str, Any]) -> None:
    if tally := record.pop("tally", None):
        record |= _convert_counts(tally, is_judged=record.get("verdict") == Valid.VALID)
        record["catchups"] = _list_catchups(tally)
        record["compared_answers"] = _has_compared_answers(record, record["settings"].get("system", BUILT_IN))
    for system, totals in record.get("figures", {}).items():
        if tally := totals.pop("tally", {}):
            totals["compared_answers"] = _has_compared_answers(totals, system)
        totals.update(_convert_counts(tally, is_judged=False))
        if catchups := _list_catchups(tally):
            times = [each for each in catchups if each is not None] or [0]
            totals["members"] = {
                "rounds": len(catchups),
                "median_seconds": median(times),
                "longest_seconds": max(times),
                "never": catchups.count(None),
            }


def _convert_longest_times(report: dict[str, Any]) -> None:
    """The earliest reports have only the longest convergence time of each system, and the longest outage of all."""
    times = report.pop("convergence_seconds", {})
    for system, seconds in times.items():
        report.setdefault("figures", {})[system] = {
            "convergence": {"rounds": 0, "median_seconds": None, "longest_seconds": seconds},
            "compared_answers": system != BUILT_IN,
        }
    if seconds := report.pop("outage_seconds", None):
        report.setdefault("figures", {})[ANY_SYSTEM] = {"outage_seconds": seconds}


def _has_compared_answers(figures: dict[str, Any], system: str) -> bool:
    """Releases with tallies observed only the replicas of the built-in store."""
    return bool(figures.get("convergence")) and system != BUILT_IN


def _convert_counts(tally: dict[str, int], *, is_judged: bool) -> dict[str, Any]:
    """A tally had numbers by name. It did not say how many writes were judged, but in a valid job all of them were."""
    found: dict[str, Any] = {}
    if "acknowledged writes" in tally:
        lost = tally.get("lost writes", 0)
        rest = max(0, tally["acknowledged writes"] - lost)
        found["writes"] = {"lost": lost, "kept" if is_judged else "not_judged": rest}
    if "keys with siblings" in tally:
        found["siblings"] = {
            "unresolved": tally.get("unresolved siblings", 0),
            "keys": tally["keys with siblings"],
        }
    return found


def _list_catchups(tally: dict[str, int]) -> list[float | None]:
    """A tally counted the members by an upper bound of their time."""
    buckets = ((_MEMBERS.fullmatch(name), count) for name, count in tally.items())
    return [float(found[1]) if found[1] else None for found, count in buckets if found for _ in range(count)]
