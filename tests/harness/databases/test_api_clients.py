"""The shipped clients for common APIs get the right verdicts from real servers."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from commands import python
from containers import node_image

import sunder
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.plugins.api.case_draws import draw_serial_case
from sunder.harness.plugins.api.signatures import find_signatures

SHORT = {"workload": "api", "world": "docker", "nemesis": "none", "time": "5s", "seed": 1}


@pytest.mark.slow
def test_operations_come_from_botocore_s_description() -> None:
    botocore = pytest.importorskip("botocore.session")
    from botocore.validate import ParamValidator  # pyright: ignore

    from sunder.harness.databases.apis.s3 import S3Api
    from sunder.harness.plugins.api.signatures import build_arguments
    from sunder.history.generator import draws

    assert sunder.databases.S3Api is S3Api
    model, signatures = botocore.get_session().get_service_model("s3"), find_signatures(S3Api)
    shapes = {name.lower(): model.operation_model(name).input_shape for name in model.operation_names}
    answers = [("put_object", {"ETag": "e", "VersionId": "1", "UploadId": "u", "source": "sunder/s"})]
    used: set[str] = set()
    for call in (call for i in range(300) for call in draw_serial_case(signatures, draws(1), i).calls):
        if shape := shapes.get(call.method.replace("_", "")):
            arguments = build_arguments(getattr(S3Api, call.method), call.arguments, "c1", answers)
            report = ParamValidator().validate({"Bucket": "sunder", **arguments}, shape)
            assert not report.has_errors(), (call, report.generate_report())
            used |= {*arguments}
    assert {"FetchOwner", "TaggingDirective", "IfMatch", "MultipartUpload"} <= used, (
        "the first two have no hint"
    )
    assert {each.name for each in signatures if each.reads} >= {"get_object", "list_objects_v2"}


@pytest.mark.slow
def test_the_client_for_s3_drops_a_connection_whose_body_was_refused() -> None:
    s3 = pytest.importorskip("sunder.harness.databases.apis.s3")
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool, ExitStack() as stack:
        driver = s3.connect(f"http://127.0.0.1:{server.getsockname()[1]}", "id", "secret", 30)
        server.settimeout(30)
        for body in ({"Body": "refused"}, {}, {}):  # each needs a new connection; the others stay open
            put = pool.submit(driver.put_object, Bucket="sunder", Key="k", **body)
            connection = stack.enter_context(server.accept()[0])
            connection.sendall(b"HTTP/1.1 412 Precondition Failed\r\nContent-Length: 0\r\n\r\n")
            assert "(412)" in str(put.exception())


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(("system", "nodes", "rate"), [("etcd", 3, 30), ("redis", 1, 100)])
def test_no_case_of_a_real_database_is_an_anomaly(system: str, nodes: int, rate: int) -> None:
    node_image()
    result = run_settings(resolve(SHORT | {"system": system, "nodes": nodes, "rate": rate}))
    # The run is too short for all pairs.
    assert {each.name for each in result.obligations if each.status != "met"} <= {"pairs"}, result.message


MINIO = """
import sunder.databases
from sunder.harness.plugins.api.signatures import find_signatures

class Client(sunder.databases.S3LockApi): ...

for name in {each.name for each in find_signatures(Client)} - {"put_object", "get_object", "delete_object"}:
    setattr(Client, name, None)  # all operations would take minutes

class Minio(sunder.Database):
    packages, port = ("ca-certificates",), 9000
    def command(self, node, nodes):
        return f"MINIO_ROOT_USER=sunder MINIO_ROOT_PASSWORD=sunder-secret exec minio server {self.data}/s3"
"""


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.skipif("CI_RELEASES" not in os.environ, reason="`.ci/night databases` installs MinIO")
def test_a_real_object_store_is_valid(tmp_path: Path) -> None:
    (tmp_path / "store.py").write_text(MINIO)
    words = (
        "-m sunder run --client store.py --world docker --nodes 1 --nemesis none --time 5s --rate 20 --seed 1"
    )
    done = python(*words.split(), f"--option=release={os.environ['CI_RELEASES']}/minio", at=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
