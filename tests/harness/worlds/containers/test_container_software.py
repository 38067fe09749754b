"""The version of the software in a container is found even if the engine knows nothing about its image."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import docker.errors
import pytest

from sunder.harness.worlds.containers.node import ContainerNode
from sunder.harness.worlds.nodes.program import Program


@pytest.mark.parametrize(
    ("image", "wanted"),
    [
        ({"RepoTags": ["db:17"], "RepoDigests": ["db@sha256:d"]}, {"db:17": "sha256:d"}),
        ({"RepoTags": ["db:17"], "RepoDigests": None}, {"db:17": "sha256:id"}),
        ({"RepoTags": None, "RepoDigests": None}, {"db:latest": "sha256:id"}),
        ({"RepoTags": [], "RepoDigests": []}, {"db:latest": "sha256:id"}),
        ({}, {"db:latest": "sha256:id"}),
        (None, {"db:latest": "sha256:id"}),
    ],
    ids=["pulled", "built", "untagged", "empty lists", "no lists", "deleted"],
)
def test_every_image_has_a_name_and_a_version(
    image: dict[str, Any] | None, wanted: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def inspect_image(_: str) -> dict[str, Any]:
        if image is None:
            raise docker.errors.ImageNotFound("no such image")
        return image

    def inspect_container(_: str) -> dict[str, Any]:
        return {"Image": "sha256:id", "Config": {"Image": "db:latest"}}

    api = SimpleNamespace(inspect_container=inspect_container, inspect_image=inspect_image)
    monkeypatch.setattr(
        "sunder.harness.worlds.containers.engine.engine",
        lambda _: SimpleNamespace(api=api, close=lambda: None),
    )
    program = Program(port=1, ready=cast("Any", None))
    tested = ContainerNode("n1", "", program, "c1", cast("Any", None), "helper")
    assert asyncio.run(tested.software(())) == wanted
