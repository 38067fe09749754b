"""Tests which files are copied to the nodes."""

import io
import tarfile
from pathlib import Path

from sunder.harness.worlds.nodes.provider import pack


def test_a_linked_folder_is_packed_with_its_files(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "node.py").write_text("x = 1\n")
    (tmp_path / "link").symlink_to("store")
    with tarfile.open(fileobj=io.BytesIO(pack({"/code/store": tmp_path / "link"}))) as packed:
        assert packed.getnames() == ["code/store", "code/store/node.py"]
