"""Tests which files and writes survive a power loss in the FUSE file system. Does not mount it: test_disk_layer.py does
this."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sunder.machine.disk.file_systems import RULES
from sunder.machine.disk.journal import Draws, File, Lost
from sunder.machine.disk.names import Folder
from sunder.machine.disk.tree import Tree, checksum, digests

SECTOR = 512


@contextmanager
def directory() -> Iterator[Tree]:
    """A tree with the rules of ext4 over an empty directory, which is also the current directory."""
    before = os.getcwd()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            tree = Tree()
            tree.rules = RULES["ext4"]
            yield tree
        finally:
            os.chdir(before)


def lose(tree: Tree, seed: int = 1, *, written_back: bool = True) -> Lost:
    return tree.power_loss(Draws(seed), written_back=written_back)


def content(name: str) -> bytes:
    return Path(name).read_bytes()


def test_any_subset_of_unsynced_writes_may_survive() -> None:
    kept: set[bytes] = set()
    for seed in range(100):
        with directory() as tree:
            file = tree.create(tree.root, "log", 0o644)
            tree.sync(file)
            for at, letter in enumerate(b"abc"):
                file.write(at * SECTOR, bytes([letter]))
            lose(tree, seed)
            kept.add(content("log")[::SECTOR].rstrip(b"\0"))
    assert {b"", b"a", b"ab", b"abc", b"\0b", b"\0\0c", b"a\0c", b"\0bc"} == kept


def test_a_sector_keeps_only_a_content_that_it_once_had() -> None:
    kept: set[bytes] = set()
    for seed in range(100):
        with directory() as tree:
            file = tree.create(tree.root, "log", 0o644)
            file.write(0, b"old")
            tree.sync(file)
            file.truncate(0)
            file.write(0, b"a")
            file.write(1, b"b")
            lose(tree, seed)
            kept.add(content("log").rstrip(b"\0"))  # the size may survive without the data
    assert kept == {b"old", b"", b"a", b"ab"}


def test_a_large_write_is_torn_at_sectors() -> None:
    torn = 0
    for seed in range(50):
        with directory() as tree:
            file = tree.create(tree.root, "log", 0o644)
            tree.sync(file)
            file.write(100, b"x" * 4 * SECTOR)
            torn += lose(tree, seed).torn
            found = content("log").ljust(100 + 4 * SECTOR, b"\0")[100:]
            sectors = [found[:412], *(found[at : at + SECTOR] for at in range(412, len(found), SECTOR))]
            assert all(set(sector) <= {0} or set(sector) <= {ord("x")} for sector in sectors)
    assert torn


def test_a_short_write_across_sectors_often_leaves_a_torn_tail() -> None:
    found: list[bytes] = []
    for seed in range(50):
        with directory() as tree:
            file = tree.create(tree.root, "log", 0o644)
            tree.sync(file)
            for at in (0, 300, 600):
                file.write(at, b"x" * 300)
            lose(tree, seed)
            found.append(content("log"))
    assert found.count(b"x" * SECTOR) > 15


def test_a_power_loss_keeps_names_in_the_order_in_which_they_were_made() -> None:
    found: set[tuple[str, ...]] = set()
    for seed in range(50):
        with directory() as tree:
            for name in "abc":
                tree.create(tree.root, name, 0o644)
            lose(tree, seed)
            found.add(tuple(sorted(os.listdir())))
    assert found == {(), ("a",), ("a", "b"), ("a", "b", "c")}


def test_an_unsynced_deletion_of_a_directory_may_be_undone_with_its_files() -> None:
    found: set[bool] = set()
    for seed in range(20):
        with directory() as tree:
            inner = tree.make_folder(tree.root, "inner", 0o755)
            tree.sync(tree.create(inner, "log", 0o644))
            tree.unlink(inner, "log")
            tree.unlink(tree.root, "inner")
            lose(tree, seed)
            found.add(Path("inner/log").exists())
    assert found == {True, False}


def test_old_writes_and_names_become_durable_without_a_sync() -> None:
    with directory() as tree:
        old = tree.create(tree.root, "old", 0o644)
        old.write(0, b"old")
        tree.expire_writes()
        tree.expire_names()
        old.write(0, b"new")
        tree.create(tree.root, "new", 0o644)
        assert tree.unsynced == 3
        tree.expire_writes()
        tree.expire_names()
        assert tree.unsynced == 1
        lose(tree, written_back=False)
        assert content("old") == b"old"


def test_a_replaced_file_has_either_its_old_or_its_new_content() -> None:
    found: set[bytes] = set()
    for seed in range(20):
        with directory() as tree:
            old = tree.create(tree.root, "state", 0o644)
            old.write(0, b"old")
            tree.sync(old)
            tree.create(tree.root, "state.tmp", 0o644).write(0, b"new")
            tree.rename(tree.root, "state.tmp", tree.root, "state")
            lose(tree, seed)
            assert content("state") == b"old" or os.listdir() == ["state"]
            found.add(content("state"))
    assert found == {b"old", b"new"}


def test_a_long_journal_is_written_back() -> None:
    with directory() as tree:
        file = tree.create(tree.root, "log", 0o644)
        file.write(0, b"dropped")
        file.fail_sync(file.last)
        file.write(7, b" kept")
        file.write_back()
        assert (content("log"), file.unsynced, file.journal_bytes) == (b"\0" * 7 + b" kept", 0, 0)


def test_rot_affects_the_reported_places_and_writing_repairs_bad_sectors() -> None:
    with directory() as tree:
        file = tree.create(tree.root, "log", 0o644)
        file.write(0, bytes(2 * 4096))
        tree.sync(file)
        (said,) = tree.rot(1, Draws(1), unreadable=False)
        at = int(said.rpartition(" ")[2])
        assert [place for place, byte in enumerate(content("log")) if byte] == [at]
        (said,) = tree.rot(1, Draws(2), unreadable=True)
        sector = int(said.rpartition(" ")[2])
        with pytest.raises(OSError, match="unreadable"):
            file.read(10, sector * 4096)
        lose(tree)
        (again,) = tree.root.live.values()
        assert isinstance(again, File)
        assert again.unreadable == {sector}
        again.write(sector * 4096, bytes(4096))
        assert again.read(10, sector * 4096) == bytes(10)


def test_only_matching_files_are_damaged() -> None:
    whole, draws = b"x" * 10_000, Draws(1)
    with directory() as tree, tempfile.TemporaryDirectory() as beside:
        for name in ("a.snap", "b.log"):
            tree.create(tree.root, name, 0o600).write(0, whole)
        copy = Path(beside) / "copy"
        tree.snapshot(copy)
        assert tree.damage("*.snap", "flip", copy, draws) == ["a.snap"]
        assert len(content("a.snap")) == 10_000
        assert content("a.snap") != content("b.log") == whole
        assert tree.damage("*.snap", "cut", copy, draws) == ["a.snap"]
        assert len(content("a.snap")) < 10_000
        assert tree.damage("*", "stale", copy, draws) == ["a.snap", "b.log"]
        assert content("a.snap") == whole
        assert tree.damage("a*", "delete", copy, draws) == ["a.snap"]
        assert os.listdir() == ["b.log"]


def test_files_without_a_name_are_closed_when_they_are_not_needed() -> None:
    with directory() as tree:
        fd = tree.create(tree.root, "log", 0o644).fd
        tree.sync(tree.root)
        tree.unlink(tree.root, "log")
        assert os.fstat(fd)
        tree.sync(tree.root)
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(fd)


NAMES = st.sampled_from(["a", "b", "c"])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), NAMES, st.integers(0, 1500), st.integers(1, 1200)),
        st.tuples(st.just("truncate"), NAMES, st.integers(0, 2000)),
        st.tuples(st.just("sync"), NAMES),
        st.tuples(st.just("fail"), NAMES),
        st.tuples(st.just("sync-names")),
        st.tuples(st.just("unlink"), NAMES),
        st.tuples(st.just("rename"), NAMES, NAMES),
    ),
    max_size=40,
)


class Model:
    """A model of one file: the values that each byte may have after a power loss."""

    def __init__(self) -> None:
        self.writes: list[list[Any]] = []
        """Each write is [offset, content, size before, state]. Truncations have None as content. The state is synced, dropped or open."""
        self.size = 0

    def settle(self, fate: str) -> None:
        for write in self.writes:
            write[3] = write[3] or fate

    def durable(self) -> bytearray:
        image = bytearray()
        for offset, new, _, fate in self.writes:
            if fate != "synced":
                continue
            if new is None:
                del image[offset:]
            else:
                image.extend(bytes(max(0, offset + len(new) - len(image))))
                image[offset : offset + len(new)] = new
        return image

    def allows(self, found: bytes, written_back: bool) -> bool:
        durable = self.durable()
        if not written_back:
            return found == durable
        open_writes = [write for write in self.writes if write[3] != "synced"]
        for place in range(max(len(found), len(durable))):
            touching = [
                (offset, new)
                for offset, new, size, _ in open_writes
                if place >= min(offset, size) and (new is None or place < max(offset + len(new), size))
            ]
            here = found[place : place + 1]
            if not touching:
                if here != durable[place : place + 1]:
                    return False
            else:
                written = {
                    bytes(new[place - offset : place - offset + 1])
                    for offset, new in touching
                    if new is not None and place >= offset
                }
                older = {
                    bytes(new[place - offset : place - offset + 1])
                    for offset, new, *_ in self.writes
                    if new is not None
                }
                if here not in written | older | {b"", b"\0"}:
                    return False
        return True


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(STEPS, st.integers(0, 10**6), st.booleans())
def test_synced_content_survives_after_any_operations(
    steps: list[tuple[Any, ...]], seed: int, written_back: bool
) -> None:
    with directory() as tree:
        tree.rules = tree.rules._replace(syncs_on_replace=False)  # only syncs count here
        live: dict[str, tuple[File, Model]] = {}
        maybe: dict[str, list[Model | None]] = {}
        """Maps each name with unsynced changes to all files that it may refer to after a power loss. None means that
        there is no file."""
        durable: dict[str, Model] = {}
        letter = 0
        for step in steps:
            name = step[1] if len(step) > 1 else ""
            if step[0] in ("unlink", "rename") and name not in live:
                continue
            if step[0] not in ("unlink", "rename", "sync-names") and name not in live:
                live[name] = (tree.create(tree.root, name, 0o644), Model())
                maybe.setdefault(name, [durable.get(name)]).append(live[name][1])
            match step:
                case ("write", _, offset, size):
                    file, model = live[name]
                    letter = letter % 255 + 1
                    model.writes.append([offset, bytes([letter]) * size, model.size, ""])
                    model.size = max(model.size, offset + size)
                    assert file.write(offset, bytes([letter]) * size) == size
                case ("truncate", _, size):
                    file, model = live[name]
                    if size != model.size:
                        grown = size > model.size
                        model.writes.append([size, b"" if grown else None, model.size, ""])
                        if grown:
                            model.writes[-1][:2] = [model.size, bytes(size - model.size)]
                        model.size = size
                        file.truncate(size)
                case ("sync", _):
                    file, model = live[name]
                    file.sync(file.last)
                    model.settle("synced")
                case ("fail", _):
                    file, model = live[name]
                    file.fail_sync(file.last)
                    model.settle("dropped")
                case ("sync-names",):
                    tree.sync(tree.root)
                    durable = {each: model for each, (_, model) in live.items()}
                    maybe = {}
                case ("unlink", _):
                    tree.unlink(tree.root, name)
                    maybe.setdefault(name, [durable.get(name)]).append(None)
                    del live[name]
                case ("rename", _, new) if new != name:
                    tree.rename(tree.root, name, tree.root, new)
                    model = live[name][1]
                    maybe.setdefault(name, [durable.get(name)]).append(None)
                    maybe.setdefault(new, [durable.get(new)]).append(model)
                    live[new] = live.pop(name)
        lose(tree, seed, written_back=written_back)
        found = {path.name: path.read_bytes() for path in Path().iterdir()}
        for name in ("a", "b", "c"):
            candidates = maybe.get(name, [durable.get(name)])
            if name in found:
                assert any(
                    model is not None and model.allows(found[name], written_back) for model in candidates
                ), name
            else:
                assert None in candidates, name
        assert isinstance(tree.root, Folder)
        assert {name: inode.size for name, inode in tree.root.live.items() if isinstance(inode, File)} == {
            name: len(each) for name, each in found.items()
        }
        assert set(digests(".")) == set(found)


def test_checksums_ignore_holes_and_see_every_byte(tmp_path: Path) -> None:
    """Databases allocate large files in advance. Reading all the empty space would make every power loss slow."""
    file = tmp_path / "log"

    def seen(*writes: tuple[int, bytes]) -> int:
        with file.open("wb") as log:
            log.truncate(1 << 40)  # 1 TiB, which is too much to read
            for at, content in writes:
                log.seek(at)
                log.write(content)
        with file.open("rb") as log:
            return checksum(log.fileno())

    assert seen() == seen((5, bytes(100_000))) == 0
    found = [
        seen((1 << 30, b"a")),
        seen((1 << 20, b"a")),
        seen((1 << 30, b"b")),
        seen((1 << 30, b"a"), (0, b"a")),
    ]
    assert len({0, *found}) == 5


def test_a_copy_follows_no_link_that_replaces_a_file_or_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node belongs to a stranger, and may change its directory while sunder copies it as root."""
    secret = tmp_path / "secret"
    secret.mkdir()
    (secret / "key").write_text("secret")
    scan = os.scandir

    def scan_and_replace(place: Any) -> Iterator[os.DirEntry[str]]:
        entries = list(scan(place))
        for entry in entries:
            entry.stat(follow_symlinks=False)  # sunder sees the kind of the entry from before
            if entry.name in ("folder", "file"):
                os.rename(entry.name, f"old-{entry.name}")
                os.symlink(secret if entry.name == "folder" else secret / "key", entry.name)
        return iter(entries)

    with directory() as tree:
        os.mkdir("folder")
        for name in ("file", "folder/key", "kept"):
            Path(name).write_text("mine")
        monkeypatch.setattr(os, "scandir", scan_and_replace)
        tree.snapshot(tmp_path / "copy")
        monkeypatch.undo()
        assert [path.name for path in (tmp_path / "copy").rglob("*")] == ["kept"]
        assert not any("secret" in name or "key" in name for name in digests(".") if "old" not in name)


def test_a_snapshot_keeps_links_owners_permissions_and_holes(tmp_path: Path) -> None:
    with directory() as tree:
        os.mkdir("folder", 0o750)
        Path("folder/a").write_text("a")
        os.link("folder/a", "b")
        os.symlink("folder/a", "c")
        os.truncate(os.open("hole", os.O_CREAT | os.O_WRONLY), 1 << 40)
        os.chmod("b", 0o4710)
        os.utime("b", ns=(1, 2))
        before = {path: path.lstat() for path in sorted(Path().rglob("*"))}
        tree.snapshot(tmp_path / "copy")
        Path("b").write_text("later")
        tree.put_back(tmp_path / "copy")
        assert content("b") == b"a"
        after = {path: path.lstat() for path in sorted(Path().rglob("*"))}
        assert [*before] == [*after]
        for path, old in before.items():
            new = after[path]
            assert (new.st_mode, new.st_size, new.st_nlink) == (old.st_mode, old.st_size, old.st_nlink), path
        assert after[Path("b")].st_mtime_ns == 2
        assert Path("c").readlink() == Path("folder/a")
        tree.put_back(None)
        assert (os.listdir(), tree.unsynced) == ([], 0)
