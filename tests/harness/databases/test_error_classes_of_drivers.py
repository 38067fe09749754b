"""The clients of etcd and Redis classify their errors. The other drivers are installed only for the nightly tests."""

import pytest
from redis.exceptions import MasterDownError

from sunder.harness.core.client.classification import classify
from sunder.harness.core.spec.client import describe
from sunder.harness.databases import etcd, redis


@pytest.mark.parametrize(
    ("client", "error", "error_class"),
    [
        (etcd.Client, etcd.EtcdError({"code": 14}), "unavailable"),
        (etcd.Client, etcd.EtcdError({"code": 13}), "other"),
        (etcd.Client, etcd.EtcdError({"code": 8, "message": "database space exceeded"}), "damage"),
        (redis.Client, MasterDownError("link is down"), "unavailable"),
    ],
)
def test_the_class_of_an_error(client: type, error: Exception, error_class: str) -> None:
    assert classify(error, describe(error), client()) == error_class
