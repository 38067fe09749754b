"""Building the node image, and choosing the right one."""

import contextlib
import secrets
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from commands import printed
from containers import node_image
from docker_nodes import docker_engine

from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import DATABASES
from sunder.harness.worlds.containers import building, image, provider
from sunder.harness.worlds.containers.building import NoImage
from sunder.harness.worlds.containers.engine import RUN_LABEL
from sunder.nemeses.fault import FAMILIES


def test_the_reason_of_a_failed_download_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    maven = tmp_path / "mvn"
    maven.write_text("#!/bin/sh\necho '[ERROR] no such artifact'; echo '[ERROR] see the manual'; exit 1\n")
    maven.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with pytest.raises(NoImage, match=r"could not download a:b:1: no such artifact$"):
        image.fetch_jars(["a:b:1"], tmp_path)


@pytest.mark.docker
def test_the_packages_of_a_system_are_installed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    tag, said = node_image(), list[str]()
    monkeypatch.setattr("os.geteuid", lambda: 1000)  # every user can use what root has built
    assert image.build_node_image(progress=said.append) == tag and said.pop() == f"{tag} is ready"
    with docker_engine() as client:
        assert image.with_packages(client, (), said.append) == tag
        made = image.with_packages(client, DATABASES["redis"].packages)
        assert image.with_packages(client, DATABASES["redis"].packages, said.append) == made
        assert said == []
        assert image.run_once(client, made, ["redis-server", "--version"])[0] == 0


@pytest.fixture
def stale(monkeypatch: pytest.MonkeyPatch):
    """The engine has only an image of another version, under a name of this test. Yields the list of downloads."""
    base, name, downloads = node_image(), f"sunder-test-{secrets.token_hex(4)}", list[Path]()
    monkeypatch.setattr(image, "IMAGE", name)
    monkeypatch.setattr(image, "SCRIPT", "touch /built")
    monkeypatch.setattr(image, "provide_base", lambda *_: base)
    monkeypatch.setattr(image, "fetch", lambda site, *_: (site.mkdir(), downloads.append(site)))
    with docker_engine() as client:
        client.images.get(base).tag(name, "old")
        yield downloads
        for tag in [tag for each in client.images.list(name) for tag in each.tags if tag.startswith(name)]:
            client.images.remove(tag)


@pytest.mark.docker
def test_a_stale_image_is_replaced_once_for_all_who_need_it(stale) -> None:
    def provide(_) -> str:
        with docker_engine() as client:
            return image.with_packages(client, ())

    with ThreadPoolExecutor(3) as threads:
        (tag,) = {*threads.map(provide, range(3))}
    assert len(stale) == 1
    with docker_engine() as client:
        assert image.run_once(client, tag, ["ls", "/built"])[0] == 0
        assert client.images.get(tag).labels[RUN_LABEL] == ""  # or its containers would be reaped


@pytest.mark.docker
def test_a_failed_build_says_why_and_leaves_no_image() -> None:
    with docker_engine() as client:
        with pytest.raises(NoImage, match=r"sunder-test-failed:1 could not be built: no such package$"):
            building.build(
                client, "sunder-test-failed:1", node_image(), "echo no such package >&2; false; true"
            )
        assert not building.exists(client, "sunder-test-failed:1")


@pytest.mark.parametrize(
    "words",
    [
        "run --world docker",
        "campaign --system dynamo --world docker",
        "replay saved.json --world docker",
        "image",
    ],
)
def test_without_an_engine_one_sentence_says_what_to_do(words, monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    monkeypatch.delenv("SUNDER_REQUIRE_DOCKER", raising=False)
    monkeypatch.delenv("SUNDER_NO_DOCKER", raising=False)
    monkeypatch.chdir(tmp_path)
    if "replay" in words:
        printed(["run", "--time", "1s", "--seed", "1", "--nemesis", "none"])
        Path("saved.json").write_text(printed(["replay", "runs/latest", "--dry-run"]).out)
    [said] = printed(words.split(), 255).err.splitlines()[-1:]
    assert said.startswith("sunder: ") and "install one" in said


@pytest.mark.alone
@pytest.mark.docker
@pytest.mark.nightly
def test_a_local_image_can_be_the_base() -> None:
    tag = node_image()
    # Use the node image as the base, because it is certainly available.
    built = image.build_node_image(base=tag)
    with docker_engine() as client:
        try:
            assert built != tag
            # Runs use the image that was built last.
            assert image.find_node_image(client) == built
            assert image.run_once(client, built, ["python3", "-c", "import msgspec, uvloop"])[0] == 0
        finally:
            client.images.get(tag).tag(image.IMAGE, "latest")
            client.images.remove(built)


@pytest.mark.docker
def test_a_base_without_python_is_rejected() -> None:
    node_image()
    with docker_engine() as client, contextlib.ExitStack() as later:
        empty = client.api.import_image_from_data(b"\0" * 10240, repository="sunder-test-empty", tag="1")
        assert "sha256" in empty
        later.callback(client.images.remove, "sunder-test-empty:1")
        with pytest.raises(NoImage, match="no working python3 and bash"):
            image.build_node_image(base="sunder-test-empty:1")
    with pytest.raises(UsageError, match="there is no local image nobody/nothing:1"):
        image.build_node_image(base="nobody/nothing:1")


@pytest.mark.docker
def test_the_doctor_reports_the_engine_the_image_and_every_family() -> None:
    tag = node_image()
    diagnosis = provider.examine_containers()
    checks = {check.what: check.found for check in diagnosis.checks}
    assert checks["engine"].startswith("Docker ")
    assert checks["image"] == tag
    assert list(diagnosis.supports) == list(FAMILIES)
    works = {family for family, support in diagnosis.supports.items() if support.mechanism}
    assert works >= {"partition", "kill", "pause", "clock", "membership"}
    assert all(support.mechanism or support.remedy for support in diagnosis.supports.values())


def test_without_an_engine_the_doctor_gives_a_remedy_for_each_family(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    supports = provider.examine_containers().supports
    assert list(supports) == list(FAMILIES)
    for support in supports.values():
        assert "No Docker engine answers" in support.remedy and not support.mechanism
