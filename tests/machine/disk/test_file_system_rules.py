"""What each model of a file system keeps after a power loss."""

import os
import random
from contextlib import suppress
from pathlib import Path

import pytest
from disk_scenes import START, list_changed, read_state
from modelled_disk import open_tree, play
from real_file_systems import TABLE

from sunder.machine.disk.file_systems import OLDER_NAMES, RULES, FileSystemName
from sunder.machine.disk.journal import Draws, Inode
from sunder.machine.disk.names import Folder
from sunder.machine.disk.tree import Tree


def list_paths() -> str:
    return " ".join(sorted(map(str, Path().rglob("*"))))


class WorstLuck(Draws):
    def below(self, limit: int, *identity: object) -> int:
        return 0


@pytest.mark.parametrize("row", TABLE.read_text().splitlines()[1:], ids=lambda row: row.split(" | ")[0])
def test_the_models_lose_what_real_file_systems_have_lost(row: str) -> None:
    """The last column lists the known differences. docs/decisions/power-loss.md has their reasons."""
    scene, *columns, known = row.split(" | ")
    ext4, xfs, btrfs = ({*each.split()} - {"-"} for each in columns)
    expected: dict[FileSystemName, set[str]] = {"ext4": ext4, "linux": ext4 | xfs | btrfs}
    differences: list[str] = []
    for name, real in expected.items():
        with open_tree(name) as tree:
            play(tree, f"{START}, {scene}")
            files = read_state()
            tree.power_loss(WorstLuck(), written_back=False)
            if (lost := list_changed(files, read_state())) != real:
                differences.append(f"{name} is {'kinder' if lost < real else 'harsher'}")
    assert (", ".join(differences) or "-") == known


def test_the_names_of_a_file_still_share_their_writes_after_a_power_loss() -> None:
    with open_tree("linux") as tree:
        play(tree, "touch a, link a b, fsync .")
        tree.power_loss(WorstLuck(), written_back=False)
        play(tree, "append a, fsync b")
        assert not tree.power_loss(WorstLuck(), written_back=False).writes


def test_a_large_file_can_lose_its_new_name() -> None:
    with open_tree("linux") as tree:
        tree.create(tree.root, "old", 0o644).truncate(1 << 30)
        play(tree, "fsync old, rename old new, touch log, fsync log")
        assert tree.power_loss(WorstLuck(), written_back=False).names == 1


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("ext4", {"a b b/log"}),
        ("linux", {"a b b/log", "b b/log"}),
        ("posix", {"a b b/log", "b b/log", "a b", "a", "b", ""}),
    ],
)
def test_the_names_that_the_sync_of_a_file_keeps(name: FileSystemName, expected: set[str]) -> None:
    found = set[str]()
    for seed in range(60):
        with open_tree(name) as tree:
            tree.make_symlink(tree.root, "a", ".gone")
            tree.sync(tree.create(tree.make_folder(tree.root, "b", 0o755), "log", 0o644))
            lost = tree.power_loss(Draws(seed), written_back=False)
            found.add(list_paths())
            assert (OLDER_NAMES in lost.beyond_ext4) == (list_paths() != "a b b/log")
    assert found == expected


@pytest.mark.parametrize(("name", "intervals"), [("ext4", 0), ("linux", 5)])
def test_names_become_durable_with_time(name: FileSystemName, intervals: int) -> None:
    with open_tree(name) as tree:
        tree.create(tree.root, "log", 0o644)
        for _ in range(intervals + 1):
            assert tree.unsynced
            tree.expire_names()
        assert not tree.unsynced


def test_large_deleted_files_do_not_fill_the_disk() -> None:
    with open_tree("linux") as tree:
        tree.create(tree.root, "old", 0o644).truncate(1 << 30)
        tree.unlink(tree.root, "old")
        tree.sync(tree.create(tree.root, "new", 0o644))
        assert not tree.unsynced


def test_only_unsynced_attributes_can_be_lost() -> None:
    found = set[bytes]()
    for seed in range(10):
        with open_tree("linux") as tree:
            file = tree.create(tree.root, "log", 0o644)
            for value in (b"synced", b"unsynced"):
                tree.sync(file)
                with tree.changing_attributes(file):
                    os.setxattr("log", "user.term", value)
            tree.power_loss(Draws(seed), written_back=False)
            found.add(os.getxattr("log", "user.term"))
    assert found == {b"synced", b"unsynced"}


def list_inodes(folder: Folder) -> list[Inode]:
    inside = (list_inodes(each) if isinstance(each, Folder) else [each] for each in folder.live.values())
    return [folder, *(inode for each in inside for inode in each)]


def change_names(tree: Tree, chance: random.Random) -> None:
    inodes = list_inodes(tree.root)
    source, target = chance.choices([each for each in inodes if isinstance(each, Folder)], k=2)
    old, new = chance.choices("abc", k=2)
    steps = (
        lambda: tree.create(source, old, 0o644),
        lambda: tree.make_folder(source, old, 0o755),
        lambda: tree.rename(source, old, target, new),
        lambda: tree.link(target, new, chance.choice(inodes)),
        lambda: tree.unlink(source, old),
        lambda: tree.sync(chance.choice(inodes)),
    )
    with suppress(OSError):
        chance.choice(steps)()


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_path_whose_folders_were_all_synced_survives_after_any_changes(name: FileSystemName) -> None:
    for seed in range(60):
        with open_tree(name) as tree:
            chance = random.Random(seed)
            for _ in range(60):
                change_names(tree, chance)
            inode, path = tree.root, Path()
            while isinstance(inode, Folder) and inode.live:
                tree.sync(inode)
                part, inode = chance.choice([*inode.live.items()])
                path /= part
            tree.power_loss(Draws(seed), written_back=False)
            assert path.is_dir() if isinstance(inode, Folder) else path.samefile(inode.path)
