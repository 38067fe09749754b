"""Lockstep unpacks an image once, and deletes the layers that are no longer used."""

import os
import tarfile
import time
from contextlib import nullcontext
from io import BytesIO
from pathlib import Path
from unittest.mock import Mock

import pytest

from sunder.harness.worlds.containers import engine
from sunder.harness.worlds.lockstep import roots
from sunder.harness.worlds.lockstep.layers import UNUSED_S, Layer, Layers
from sunder.lockstep import find_cache


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))


def use(layers: Layers, name: str, build: int = 1) -> Path:
    return Path(layers.get("image", (name, build), lambda _: Layer(name=name)).folder).parent


def run(name: str, build: int = 1) -> Path:
    """Uses a layer, after all others have become a second older."""
    age(1)
    with Layers() as layers:
        return use(layers, name, build)


def age(seconds: float) -> None:
    for each in find_cache().glob("*"):
        os.utime(each, (time.time(), each.stat().st_mtime - seconds))


def list_kept() -> set[Path]:
    return {*find_cache().resolve().iterdir()}


def test_an_image_with_a_new_id_is_not_unpacked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    client, archive = Mock(), BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("server"))
    client.containers.create.return_value.export.return_value = [archive.getvalue()]
    monkeypatch.setattr(engine, "open_engine", lambda _: nullcontext(client))
    for number, (content, unpacked) in enumerate([("a", 1), ("a", 1), ("b", 2)]):
        attrs = {"Architecture": "amd64", "RootFS": {"Layers": [content]}, "Config": {}}
        client.images.get.return_value = Mock(id=str(number), attrs=attrs)
        with Layers() as layers:
            assert os.listdir(roots.unpack_image(layers, "db").folder) == ["server"]
        assert client.containers.create.call_count == unpacked


def test_the_two_last_used_builds_of_each_image_stay() -> None:
    other, first, _ = run("other"), run("db", 1), run("db", 2)
    run("db", 1)
    third = run("db", 3)
    assert list_kept() == {other, first, third}


def test_what_was_not_used_for_a_week_goes_also_if_a_killed_run_has_left_it() -> None:
    _, daily = run("old"), run("daily")
    (find_cache() / "unfinished-1" / "layer").mkdir(parents=True)
    (bytecode := find_cache().resolve() / "bytecode").mkdir()
    age(UNUSED_S / 2)
    run("daily")
    age(UNUSED_S / 2)
    new = run("new")
    assert list_kept() == {daily, new, bytecode}


def test_a_layer_stays_while_another_run_uses_it() -> None:
    with Layers() as layers:
        busy = use(layers, "db", 0)
        age(UNUSED_S)
        later = {run("db", build) for build in (1, 2)}
        assert list_kept() == {busy, *later}
    assert list_kept() == later
