"""Holds the models of the disk between real file systems and the promises of POSIX, on generated scenes."""

import lzma
from functools import cache
from pathlib import Path

import pytest
from disk_oracle import File, Oracle
from disk_scenes import START, State, parse_state
from disk_strategies import scenes
from hypothesis import given
from hypothesis import strategies as st
from modelled_disk import is_possible, lose_power, open_tree, play
from real_file_systems import SCENE_COUNTS, STATES

from sunder.machine.disk.file_systems import RULES, FileSystemName
from sunder.machine.disk.journal import Draws

KNOWN_DIFFERENCES = Path(__file__).with_name("real_differences.txt").read_text().splitlines()
"""The scenes whose real state the model cannot reach. docs/decisions/power-loss.md has the reasons."""

PARTS = [
    pytest.param(slice(100), id="first"),
    pytest.param(slice(100, None), id="rest", marks=pytest.mark.slow),
]


@cache
def read_rows() -> list[list[str]]:
    return [line.split(" | ") for line in lzma.decompress(STATES.read_bytes()).decode().splitlines()]


def list_real(file_system: str, part: slice) -> list[tuple[str, State]]:
    rows = [row for row in read_rows() if row[0] == file_system]
    assert len(rows) == SCENE_COUNTS[file_system]
    return [(scene, parse_state(state)) for _, scene, state in rows[part]]


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize(("real", "model"), [("ext4", "ext4"), ("xfs", "linux"), ("btrfs", "linux")])
def test_each_real_state_is_possible_in_the_model(real: str, model: FileSystemName, part: slice) -> None:
    rows = list_real(real, part)
    impossible = [scene for scene, state in rows if not is_possible(model, scene, state)]
    assert impossible == [scene for scene, _ in rows if f"{real} | {scene}" in KNOWN_DIFFERENCES]


@pytest.mark.nightly
def test_the_default_model_can_lose_what_ext4_has_lost() -> None:
    test_each_real_state_is_possible_in_the_model("ext4", "linux", slice(None))


@pytest.mark.parametrize("count", [100, pytest.param(None, marks=pytest.mark.nightly)])
@pytest.mark.parametrize("model", RULES)
def test_the_models_never_lose_what_was_synced(model: FileSystemName, count: int | None) -> None:
    for _, scene, _ in read_rows()[:count]:
        oracle = Oracle(f"{START}, {scene}")
        for seed in range(2):
            assert oracle.allows(lose_power(model, scene, Draws(scene, seed))), (scene, seed)


@given(scenes(), st.sampled_from(["ext4", "linux"]), st.integers(0, 1000))
def test_on_linux_a_synced_file_keeps_its_name(scene: str, model: FileSystemName, seed: int) -> None:
    """The folders above it may get their old names back."""
    for path, file in Oracle(f"{START}, {scene}").inodes.items():
        if isinstance(file, File):
            state = lose_power(model, f"{scene}, fsync {path}", Draws(seed))
            assert file.content in [state[each] for each in state if Path(each).name == Path(path).name]


@pytest.mark.parametrize("kept", ["", "a/new=", "a/new=4095g", "a/new=4095g1_", "a/new=4096g a/next=4096g"])
def test_the_oracle_and_the_search_both_reject_a_loss_after_a_sync(kept: str) -> None:
    scene = "append a/next, fsync a/next, rename a/next a/new, fsync a"
    others = "a a/old=4096c a/other=4096d b b/log=4096e"
    whole, damaged = (parse_state(f"{others} {each}") for each in ("a/new=4096g", kept))
    oracle = Oracle(f"{START}, {scene}")
    assert oracle.allows(whole) and is_possible("linux", scene, whole)
    assert not oracle.allows(damaged) and not is_possible("linux", scene, damaged)


def test_a_later_deletion_never_overtakes_the_rename_of_a_synced_file() -> None:
    """LevelDB switches manifests like this, without a sync of the folder."""
    scene = "append a/new, fsync a/new, rename a/new a/old, unlink a/other, append b/log, fsync b/log"
    state = parse_state("a a/new=4096g a/old=4096c b b/log=4096e4096k")
    assert is_possible("linux", scene, state | parse_state("a/other=4096d"))
    assert not is_possible("linux", scene, state)


@pytest.mark.parametrize(
    ("filling", "can_lose"),
    [("write b/log 4096 1", True), ("write-zeros b/log 4096 4096", True), ("fsync b", False)],
)
def test_a_write_into_a_preallocated_page_commits_names_only_the_first_time(
    filling: str, can_lose: bool
) -> None:
    scene = f"allocate b/log 0 8192, {filling}, syncfs ., touch c, write b/log 4097 1, fdatasync b/log"
    assert any("c" not in lose_power("ext4", scene, Draws(seed)) for seed in range(10)) == can_lose


def test_no_loss_in_the_model_of_ext4_is_said_to_need_a_harsher_file_system() -> None:
    sizes = set[int]()
    for seed in range(10):
        with open_tree("ext4") as tree:
            play(tree, f"{START}, append a/new, rename a/new a/old, fsync a")
            assert not tree.power_loss(Draws(seed), written_back=True).beyond_ext4
            sizes.add(Path("a/old").stat().st_size)
    assert 0 in sizes
