"""The shipped clients for common APIs get the right verdicts from real servers."""

import pytest
from containers import node_image

import sunder
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.plugins.api.drawing import draw_serial_case
from sunder.harness.plugins.api.signatures import find_signatures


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


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(("system", "nodes", "rate"), [("etcd", 3, 30), ("redis", 1, 100)])
def test_no_case_of_a_real_database_is_an_anomaly(system: str, nodes: int, rate: int) -> None:
    if system == "etcd":
        pytest.importorskip("grpc")
    node_image()
    said = {
        "system": system,
        "workload": "api",
        "nodes": nodes,
        "nemesis": "none",
        "time": "5s",
        "rate": rate,
        "seed": 1,
    }
    result = run_settings(resolve(said))
    # The run is too short for all pairs.
    assert {each.name for each in result.obligations if each.status != "met"} <= {"pairs"}, result.message
