"""The store in ring/ with one mistake each. sunder knows it only by a sunder.yaml and a client, as a user's database."""

import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from yields.campaigns import Campaign, Results, Subject
from yields.checkouts import RAFT, hash_files
from yields.classic import ARM as CLASSIC
from yields.intervals import compare_finds
from yields.known_bugs import CONTROL, count_finds

RING = RAFT.parent / "ring"
MODES = "siblings", "last-write-wins", "sloppy"


def read_mode(patch: Path) -> str:
    (mode,) = re.findall(r"(?m)^Mode: (.*)", patch.read_text())
    return mode


def build(mode: str, patch: Path | None, folder: Path) -> list[str]:
    """Leaves no source in the folder, and no `build` in its sunder.yaml: compiling is no cost of the search."""
    with TemporaryDirectory() as source:
        shutil.copytree(RING, source, dirs_exist_ok=True)
        if patch:
            subprocess.run(["patch", "--silent", "--fuzz=0", "-p1", "-i", patch], cwd=source, check=True)
        subprocess.run(["make", "--silent"], cwd=source, check=True)
        shutil.copytree(Path(source, "bin"), folder / "bin", dirs_exist_ok=True)
    for client in RING.glob("*.py"):
        shutil.copy(client, folder)
    (folder / "sunder.yaml").write_text((RING / f"{mode}.yaml").read_text().replace("build: make\n", ""))
    return ["--plugin=sunder.yaml"]


def _make_subject(name: str, mode: str, patch: Path | None = None, *, is_secret: bool = False) -> Subject:
    files = [*RING.glob("server/*.go"), *RING.glob("*.py"), RING / f"{mode}.yaml"]
    return Subject(
        name=name,
        prepare=partial(build, mode, patch),
        digest=hash_files(sorted([*files, patch] if patch else files)),
        cpu_seconds=60,
        campaigns=3,
        ends_when_found=True,
        counts_last_job=False,
        is_secret=is_secret,
        classic_workloads=("register", "deletes") + (() if mode == "last-write-wins" else ("set",)),
    )


def _list_mistakes(folder: str, *, is_secret: bool) -> tuple[Subject, ...]:
    patches = sorted((RING / folder).glob("*.patch"))
    return tuple(_make_subject(each.stem, read_mode(each), each, is_secret=is_secret) for each in patches)


MISTAKES = (
    *_list_mistakes("mistakes", is_secret=False),
    *(_make_subject(f"{CONTROL}-{mode}", mode) for mode in MODES),
)
SET_ASIDE = _list_mistakes("set-aside", is_secret=True)
"""Do not read these, or the folders of their campaigns, if you change the search."""


def report(results: Results) -> Iterator[str]:
    """Yields the seconds of each try, and the totals over the tries that all arms have made."""
    arms = {side.name: campaigns for side, campaigns in results.items() if campaigns}
    yield from _tabulate(arms)
    tries = [{(each.subject, each.number) for each in own if not _is_control(each)} for own in arms.values()]
    if common := tries and set.intersection(*tries):
        yield from _compare(
            {
                name: [each for each in own if (each.subject, each.number) in common]
                for name, own in arms.items()
            }
        )
    for name, campaigns in arms.items():
        if count_finds([each for each in campaigns if _is_control(each)]):
            yield f"The correct store was red on {name}, which may be a false alarm."


def _is_control(campaign: Campaign) -> bool:
    return campaign.subject.startswith(f"{CONTROL}-")


def _tabulate(arms: dict[str, Sequence[Campaign]]) -> Iterator[str]:
    titles = (f"{name}, {'wall' if name == CLASSIC else 'CPU'} seconds" for name in arms)
    yield f"{'> marks a try without a find':34}" + "".join(f"{each:26}" for each in titles)
    for subject in dict.fromkeys(each.subject for own in arms.values() for each in own):
        cells = (
            ", ".join(
                f"{'>' if each.found is None else ''}{each.wall_seconds if name == CLASSIC else each.cpu_seconds:.0f}"
                for each in own
                if each.subject == subject
            )
            for name, own in arms.items()
        )
        yield f"{subject:34}" + "".join(f"{each:26}" for each in cells)


def _compare(arms: dict[str, Sequence[Campaign]]) -> Iterator[str]:
    finds = {name: count_finds(own) for name, own in arms.items()}
    cpu = {name: sum(each.cpu_seconds for each in own) for name, own in arms.items() if name != CLASSIC}
    for name, own in arms.items():
        cost = f"{sum(each.wall_seconds for each in own):.0f} wall seconds"
        if name in cpu:
            cost += f", {cpu[name]:.0f} CPU seconds, {finds[name] / cpu[name]:.4f} finds per CPU second"
        found = {each.subject for each in own if each.found is not None}
        mistakes = f"{len(found)} of {len({each.subject for each in own})} mistakes found within the limit"
        yield f"{name}: {finds[name]} finds in {len(own)} tries, {cost}; {mistakes}"
    if len(cpu) == 2 and (
        ratio := compare_finds(
            base=finds["base"], base_seconds=cpu["base"], head=finds["head"], head_seconds=cpu["head"]
        )
    ):
        yield f"Finds per CPU second of head over base: {ratio}"
