"""At the end of a run, sunder stops the nodes in order, and collects the files that the database names."""

import io
import tarfile
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import pytest
from containers import node_image
from docker_nodes import docker_engine

import sunder
from sunder.harness.worlds.nodes.collection import unpack
from sunder.workloads import REGISTER

SERVER = """
import os, signal, socket, sys, time

def stop(*_):
    os.makedirs("/tmp/cover/deep")
    for name in ("cover/deep/counts", "core.7", "other"):
        with open(f"/tmp/{name}", "w") as file:
            file.write(str(time.time()))
    os.symlink("/etc/passwd", "/tmp/cover/link")
    sys.exit("panic: the other nodes are gone\\n\\ngoroutine 1 [running]:\\nmain.main()\\n\\t/main.go:7 +0x1d")

signal.signal(signal.SIGTERM, stop)
listener = socket.create_server(("", 8000))
while True:
    listener.accept()[0].close()
"""


class Client(sunder.Client):
    def read(self, key: str) -> None:
        return None

    def write(self, key: str, value: int) -> bool:
        return False


@pytest.fixture(params=["", "sunder-test-collect:1"], ids=["program", "image"])
def tag(request: pytest.FixtureRequest) -> Iterator[str]:
    """No image, or one that runs the command of the database."""
    base, name = node_image(), request.param
    with docker_engine() as engine:
        if name:
            made = engine.api.create_container(base)["Id"]
            engine.api.commit(made, *name.split(":"), changes=['ENTRYPOINT ["env"]'])
            engine.api.remove_container(made)
        yield name
        if name:
            engine.api.remove_image(name)


@pytest.mark.nightly
@pytest.mark.docker
def test_files_that_nodes_write_as_they_stop_are_collected(tmp_path: Path, tag: str) -> None:
    class Covered(sunder.Database):
        image = tag
        port = 8000
        timing = sunder.Timing(formation_seconds=0.1, last_read_seconds=0.1)
        checks = sunder.Checks(waived={"formation": "the nodes share nothing"})
        diagnostics = sunder.Diagnostics(collect=("/tmp/cover", "/tmp/core.*", "/nowhere"))

        def command(self, node: object, nodes: object) -> list[str]:
            return ["python3", "-c", SERVER]

    test = sunder.Test(
        database=Covered(),
        world=sunder.Docker(nodes=2),
        workload=REGISTER,
        time_seconds=0.2,
        recovery_time_seconds=1,
    )
    result = sunder.run(test, runs=tmp_path)
    assert result.folder is not None
    folder = result.folder / "collected"
    files = {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}
    assert files.keys() == {
        f"{n}/tmp/{name}" for n in ("n1", "n2") for name in ("cover/deep/counts", "core.7")
    }
    assert float(files["n2/tmp/core.7"]) < float(files["n1/tmp/core.7"])
    assert "panic: the other" in result.recorded.logs["n1"]
    assert not [check.checker for check in result.checks if check.fails]


def test_an_archive_of_a_node_writes_nothing_outside_its_folder(tmp_path: Path) -> None:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in ("cover/a", "cover/../../../escaped", "/etc/escaped"):
            tar.addfile(tarfile.TarInfo(name), io.BytesIO())
    archive.seek(0)
    unpack(archive, PurePosixPath("/"), PurePosixPath("/cover"), tmp_path / "run" / "n1")
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == [tmp_path / "run/n1/cover/a"]
