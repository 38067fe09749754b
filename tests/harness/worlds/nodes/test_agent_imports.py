"""Agents bring their own code to a node."""

import io
import subprocess
import sys
import tarfile

from sunder.harness.worlds.nodes.agent import PYTHON, pack_agents


def test_an_agent_starts_although_the_store_has_its_own_package_sunder(tmp_path):
    with tarfile.open(fileobj=io.BytesIO(pack_agents())) as packed:
        packed.extractall(tmp_path, filter="data")
    (tmp_path / "code/sunder").mkdir(parents=True)
    (tmp_path / "code/sunder/__init__.py").touch()
    command = [sys.executable, *PYTHON[1:], "-c", "import agents.disk.__main__"]
    ended = subprocess.run(
        command, cwd=tmp_path, env={"PYTHONPATH": str(tmp_path / "code")}, capture_output=True, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, b"")
