"""The cache of compiled Python."""

import os
import time

from sunder.lockstep import BYTECODE
from sunder.lockstep.supervisor import bytecode


def test_only_installed_code_is_cached_because_the_users_may_hold_secrets(tmp_path, monkeypatch):
    monkeypatch.setattr(bytecode, "CACHE", tmp_path / "cache")
    root = os.open(tmp_path, os.O_PATH)
    for folder in ("project", "site-packages"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "a.py").write_text(f"WORD = 'of {folder}'")
        bytecode.provide(root, compiled := f"{BYTECODE}/{folder}/a{bytecode.SUFFIX}", 2 * time.time_ns())
        assert f"of {folder}".encode() in (tmp_path / compiled.lstrip("/")).read_bytes()
    os.close(root)
    [cached] = (tmp_path / "cache").iterdir()
    assert b"of site-packages" in cached.read_bytes()
