"""A job is one test of a campaign: a configuration with a seed."""

from __future__ import annotations

import hashlib
import re
from functools import lru_cache
from typing import Any

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.config import configuration
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result

DATABASE = "campaign.sqlite"
"""The file with the results of all jobs, in the folder of their campaign."""

NOT_IDENTITY = ("seed", "runs", "leave_running")
"""Settings that do not change what is tested."""


class Job(msgspec.Struct, frozen=True):
    """One test of a campaign."""

    settings: Settings

    @property
    def label(self) -> str:
        """The configuration in words, without the seed."""
        return _names(anonymous(self.settings))[1]

    def __str__(self) -> str:
        return f"{self.settings.title} seed {self.settings.seed}"

    @property
    def digest(self) -> str:
        """An id of the configuration, which is the same in every campaign.

        It is a hash of the settings that differ from their defaults, so it stays the same when a release adds settings.
        """
        return _names(anonymous(self.settings))[0]

    @property
    def key(self) -> str:
        """An id of the job, which is the same in every campaign. It consists of the configuration's digest and the seed."""
        return f"{self.digest}-{self.settings.seed}"

    def is_sampled(self, share: float) -> bool:
        """Returns whether the job is in a sample of this share of all jobs. The sample is the same in every campaign.

        >>> jobs = [Job(Settings(seed=seed)) for seed in range(1_000)]
        >>> sum(job.is_sampled(0.02) for job in jobs) in range(5, 50), sum(job.is_sampled(1.0) for job in jobs)
        (True, 1000)
        """
        return int.from_bytes(hashlib.sha256(self.key.encode()).digest()[:8]) < share * (1 << 64)


def anonymous(s: Settings) -> Settings:
    """Resets the settings that do not change what is tested, such as the seed."""
    return msgspec.structs.replace(s, seed=None, runs="runs", leave_running=False)


@lru_cache(maxsize=4_096)
def _names(s: Settings) -> tuple[str, str]:
    words = configuration.flags(s)
    digest = hashlib.sha256("\0".join(words).encode()).hexdigest()[:16]
    label: list[str] = []
    # The default workload depends on the system, so the label always names the workload.
    for word in configuration.flags(s, also=() if s.preset else ("workload",)):
        if word.startswith("--"):
            label.append(word[2:])
        elif label[-1] == "faults":
            label[-1] += f"={_name_faults(word)}"
        else:
            label[-1] += f"={' '.join(word.split())}"
    return digest, " ".join(label)


def _name_faults(text: str) -> str:
    """Returns a short name for a list of faults. Its hash tells lists with the same kinds of faults apart.

    >>> _name_faults("[{at: 1s, fault: kill}, {at: 2s, fault: power-loss}, {at: 3s, fault: kill}]")
    'kill,power-loss#f971a0'
    """
    kinds = dict.fromkeys(re.findall(r"""\bfault["']?: *["']?([\w-]+)""", text))
    return f"{','.join(kinds)}#{hashlib.sha256(text.encode()).hexdigest()[:6]}"


class FinishedJob(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job with its result, and with the measurements that the campaign keeps.

    It travels between processes, so the result has neither the history nor the verdicts of single checkers.
    """

    job: Job
    result: Result
    attempts: int = 1
    events: int = 0
    """The length of the history."""
    trace: str | None = None
    outages: dict[str, float] = {}
    """The longest time without service in seconds, for each type of fault."""
    convergence: tuple[bool, float] | None = None
    """Whether the replicas agreed after the last heal, and after how many seconds. If they never did, the time for which
    they were watched."""
    tally: dict[str, int] = {}
    """Acknowledged and lost writes, siblings, and convergence times (harness/results/tally.py)."""
    coverage: dict[str, int] = {}
    """The coverage goals, which a campaign should reach at least once, and how often this job reached each."""
    functions: dict[str, bool] | None = None
    """As in `Recorded`."""
    drawn: tuple[str, ...] = ()
    """The families of faults and the settings that the seed has chosen."""
    proved: tuple[str, ...] = ()
    """The obligations that a valid or invalid job has met."""
    gaps: tuple[str, ...] = ()
    """The open obligations, if other seeds can prove all of them."""
    templates: tuple[str, ...] = ()
    """The kinds of log lines and errors of a valid job (harness/results/unusual.py)."""
    is_unfinished: bool = False
    """Whether the job was stopped before it had shown a failure. It then counts neither as passed nor as unknown."""
    archive: bytes = b""
    """The run folder as a ZIP archive, if the job ran on another machine."""

    @property
    def verdict(self) -> Valid:
        return self.result.verdict

    def change_result(self, **fields: Any) -> FinishedJob:
        return msgspec.structs.replace(self, result=msgspec.structs.replace(self.result, **fields))


def fail_job(settings: Settings, message: str, **fields: Any) -> FinishedJob:
    """Returns a job that has ended with a harness error. `fields` are further fields of its result."""
    return FinishedJob(Job(settings), Result(verdict=Valid.HARNESS_ERROR, message=message, **fields))


def run_name(folder: str) -> str:
    """Returns the path of a run folder relative to the campaign's folder, even if the campaign's folder was moved."""
    return "/".join(part for part in folder.replace("\\", "/").split("/")[-2:] if part not in ("", ".."))


def is_older_release(label: str, other: str) -> bool:
    """Whether the path of a job's release has a lower version number than that of another job.

    >>> [is_older_release(f"option=release=db-{each}/bin", "release=db-2.10") for each in ("2.9", "2.11", "main")]
    [True, False, False]
    """
    found = (re.search(r"\brelease=[^, ]*(?<![\d.])(\d{1,9}(\.\d{1,9})+)", each) for each in (label, other))
    versions = [[*map(int, each[1].split("."))] for each in found if each]
    return len(versions) == 2 and versions[0] < versions[1]


def without_release(text: str) -> str:
    """Removes the release from options, or from the label of a job. A bug keeps its identity from build to build.

    >>> [without_release(each) for each in ("a=1,release=x,b=2", "release=x", "system=etcd option=release=x nodes=3")]
    ['a=1,b=2', '', 'system=etcd nodes=3']
    """
    return re.sub(r"\brelease=[^, ]*,|( option=|,)?\brelease=[^, ]*(?= |$)", "", text)
