"""Building the node image, and choosing the right one."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from containers import node_image
from docker_nodes import docker_engine

from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import DATABASES
from sunder.harness.worlds.containers import image, provider
from sunder.harness.worlds.containers.image import NoImage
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


@pytest.mark.docker
def test_an_image_of_another_version_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    node_image()
    monkeypatch.setattr(image, "requirements", lambda: ["msgspec==0"])
    with (
        docker_engine() as client,
        pytest.raises(NoImage, match="no node image of this version of sunder: build it"),
    ):
        image.current(client)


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
            assert image.current(client) == built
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
