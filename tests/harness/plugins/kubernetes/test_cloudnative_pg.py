"""The operator CloudNativePG 1.25.1 loses commits when the machine of the primary is cut off (docs/guides/cloudnative-pg.md).

`.ci/night cloudnative-pg` starts a cluster, and then runs the commands of the page. The first
build of the operator takes up to 25 minutes.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import ROOT, environment, python

from sunder.harness.common import exits

PAGE = (ROOT / "docs/guides/cloudnative-pg.md").read_text("utf-8")
EXAMPLE = ROOT / "examples/cloudnative-pg"


def commands(start: str) -> list[str]:
    """Returns the commands of the page that begin with this text."""
    found = re.findall(rf"^({re.escape(start)}(?:.*\\\n)*.*)$", PAGE, re.MULTILINE)
    return [re.sub(r"\\\n|#.*", "", each) for each in found]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The environment for commands that use a cluster with the operator."""
    folder = Path(os.environ.get("CI_CACHE") or tmp_path_factory.getbasetemp(), "kubernetes")
    found = environment()
    found |= {"KUBECONFIG": f"{folder}/kubeconfig", "PATH": f"{folder}/env/bin:{found['PATH']}"}
    try:
        subprocess.run([ROOT / ".ci/cloudnative-pg", folder], check=True)
        for command in (
            "kubectl apply -f cluster.yaml",
            "kubectl wait --for=condition=Ready cluster/pg --timeout=10m",
        ):
            assert command in PAGE
            subprocess.run(command, shell=True, cwd=EXAMPLE, env=found, check=True)
        yield found
    finally:
        subprocess.run("timeout 30 kubectl get pods,events -A -o wide", shell=True, env=found, check=False)
        subprocess.run([ROOT / ".ci/kubernetes", folder, "down"], check=True)


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(("synchronous", "code"), [(False, exits.INVALID), (True, exits.VALID)])
def test_a_primary_that_is_cut_off_loses_commits_only_without_synchronous_replication(
    synchronous: bool, code: int, cluster: dict[str, str], tmp_path: Path
) -> None:
    for file in EXAMPLE.iterdir():
        (tmp_path / file.name).symlink_to(file)
    if synchronous:
        [patch] = commands("kubectl patch")
        subprocess.run(patch, shell=True, env=cluster, check=True)
    command = commands("sunder run")[synchronous].replace("NAME", "sunder")
    ended = python("-m", *command.split(), "--seed", "1", "--verbose", at=tmp_path, **cluster)
    assert ended.returncode == code, ended.stdout + ended.stderr
    assert ("lost commit" in ended.stdout) is not synchronous
    log = (tmp_path / "runs/latest/nodes/operator.log").read_text()
    assert "initiating a failover" in log
