"""The commands for containers work for an ordinary user: with uv, a current Docker, other engines beside it, and Debian 13."""

import pytest
from other_machine import Shell

from sunder.harness.common import exits
from sunder.harness.worlds.containers.base_image import PULLED_BASE

pytestmark = pytest.mark.nightly

INSIDE = "the controller runs inside the engine"


@pytest.fixture(scope="module", params=["default", "second", "rootless"])
def context(installed: Shell, request: pytest.FixtureRequest) -> str:
    """Chooses an engine, as users do. The other engines keep running."""
    installed(f"docker context use {request.param} && docker image inspect {PULLED_BASE}")
    return request.param


@pytest.fixture
def shell(installed: Shell, context: str) -> Shell:
    """A shell in a new folder."""
    return installed.after(f"cd {installed('mktemp -d -p ~').strip()}")


def test_the_first_run_builds_its_image_on_the_engine_that_the_docs_describe(
    shell: Shell, context: str
) -> None:
    assert shell("id -u") != "0\n"
    marks = {"default": "io.containerd.snapshotter", "second": "Cgroup Version: 2", "rootless": "rootless"}
    assert marks[context] in shell("docker info")
    shell("sunder run --world docker --nodes 3 --nemesis none --time 2s --rate 20 --seed 1")
    assert shell("docker run --rm --entrypoint cat sunder-node /etc/debian_version").startswith("13.")


def test_the_doctor_finds_every_fault_and_the_route(shell: Shell, context: str) -> None:
    printed = shell("sunder doctor --world docker")
    assert "\nno " not in printed
    # The default networks of all engines have the same address, but only the default engine is reachable.
    assert (INSIDE in printed) == (context != "default")


def test_a_database_of_the_user_passes_under_faults(shell: Shell) -> None:
    shell("mkdir examples && cp -r ~/sunder/store . && cp -r ~/sunder/examples/dynamo-as-yours examples")
    example = shell.after(
        "cd examples/dynamo-as-yours"
    )  # `files` names ../../store, and there is no repository
    example("sunder try --world docker")
    example("sunder run --world docker --nemesis partition,kill,clock,power --time 30s --seed 1")
    assert example("find . ! -user user") == ""
    assert example("docker ps --all --quiet && docker network ls --quiet --filter name=sunder") == ""


def test_a_shipped_database_passes(shell: Shell) -> None:
    shell("sunder run --system etcd --nodes 3 --nemesis none --time 5s --rate 50 --seed 1")


def test_a_campaign_on_a_compose_project_finds_its_bug(shell: Shell) -> None:
    shell("cp -r ~/sunder/examples/lost-update/. . && echo runs >.dockerignore")
    shell(
        "sed -i '/^defaults:/d' sunder.yaml\n"
        "echo 'defaults: {world: docker, nemesis: none, time: 3s, keys: 1, rate: 300}' >>sunder.yaml\n"
        "echo 'nightly: {seeds: 1, shrink: false, workers: 1, self_test: 0, again: 0}' >>sunder.yaml"
    )
    assert "Counter too low" in shell("PYTHON=sunder-node sunder campaign", exits.INVALID)


def test_a_java_that_debian_13_lacks_is_replaced(installed: Shell) -> None:
    program = (
        "from sunder.harness.worlds.containers import engine, image\n"
        "print(image.with_packages(engine.engine(), ['openjdk-17-jre-headless']))"
    )
    shell = installed.after("export DOCKER_CONTEXT=default")
    tag = shell(f'python -c "{program}"').strip()
    assert 'version "21.' in shell(f"docker run --rm --entrypoint java {tag} -version")


WITHOUT_REGISTRY = """
import docker.errors, docker.models.images
from sunder.harness.worlds.containers import base_image, engine
def refuse(*_):
    raise docker.errors.APIError('no registry')
docker.models.images.ImageCollection.pull = refuse
base_image.BASE, base_image.PULLED_BASE = 'own-base', 'absent'
print(base_image.provide_base(engine.engine(), print))
"""


def test_without_a_registry_a_user_gets_a_base_from_the_apt_sources(installed: Shell) -> None:
    shell = installed.after("export DOCKER_CONTEXT=default")
    tag = shell(f'python -c "{WITHOUT_REGISTRY}"').split()[-1]
    shell(f"docker run --rm {tag} sh -c 'python3 --version && iptables --version'")


@pytest.mark.parametrize("remote", ["tls", "ssh"])
def test_an_engine_behind_tls_or_ssh_runs_a_test(installed: Shell, remote: str) -> None:
    installed("docker context use default")  # `docker` on the other side of SSH has the same home
    shell = installed.after(f"export DOCKER_CONTEXT={remote} && cd $(mktemp -d -p ~)")
    shell("sunder run --world docker --nodes 3 --nemesis partition,kill --time 15s --rate 20 --seed 1")


@pytest.mark.parametrize("command", ["doctor --world docker", "image", "run --world docker"])
def test_podman_is_refused(installed: Shell, command: str) -> None:
    printed = installed(f"DOCKER_CONTEXT=podman sunder {command}", exits.HARNESS_ERROR)
    assert "Podman is not supported" in printed
