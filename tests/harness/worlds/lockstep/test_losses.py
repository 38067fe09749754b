"""Tests that the losses in a capture are the changes that a fault has made to the files."""

from pathlib import Path
from random import Random

import pytest

from sunder.lockstep.supervisor import losses
from sunder.lockstep.supervisor.disk import JournaledTree
from sunder.machine.disk.journal import BLOCK, Draws, File


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> JournaledTree:
    """Has three synced files, of which `../copy` has a snapshot."""
    (tmp_path / "data").mkdir()
    monkeypatch.chdir(tmp_path / "data")
    for name in "abc":
        Path(name).write_bytes(name.encode() * 3 * BLOCK)
    (tree := JournaledTree(lambda *_: None)).snapshot(Path("../copy"))
    return tree


def read_files() -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in Path().iterdir()}


@pytest.mark.parametrize("fault", ["power", "rollback", "wipe", "rot", "flip", "cut", "stale", "delete"])
def test_the_losses_turn_the_old_files_into_the_new_ones(tree: JournaledTree, fault: str) -> None:
    for seed in range(12):
        tree.put_back(copy := Path("../copy"))
        random, draws = Random(seed), Draws(seed)
        for _ in range(6):
            file, at = tree.find(tree.root, random.choice("abc")), random.randrange(4 * BLOCK)
            assert isinstance(file, File)
            file.write(at, random.randbytes(5_000)) if random.randrange(3) else file.truncate(at)
        Path("b").rename("c")
        tree.notice([(tree.root, "b"), (tree.root, "c")])
        files = {name: bytearray(content) for name, content in read_files().items()}
        with tree.recording_losses() as changes:
            if fault == "power":
                tree.power_loss(draws, written_back=True)
            elif fault in ("rollback", "wipe"):
                tree.put_back(copy if fault == "rollback" else None)
            elif fault == "rot":
                tree.rot(3, draws)
            else:
                tree.damage("*", fault, copy, draws)
        for name, offset, size, content in changes:
            known = files.setdefault(name, bytearray())
            known += bytes(max(0, offset - len(known)))
            known[offset : offset + size] = content
        after = read_files()
        for name in files.keys() | after.keys():  # a hole at the end is no change
            assert files.get(name, b"").rstrip(b"\0") == after.get(name, b"").rstrip(b"\0"), (seed, name)


def test_a_large_loss_has_little_content_and_a_deleted_file_is_one_change(
    tree: JournaledTree, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(losses, "CONTENT_BYTES_MAX", BLOCK)
    with tree.recording_losses() as changes:
        tree.put_back(None)
    assert changes == [(name, 0, 3 * BLOCK, b"") for name in "abc"]
    with tree.recording_losses() as changes:
        tree.put_back(Path("../copy"))
    assert sum(len(each.content) for each in changes) == BLOCK
