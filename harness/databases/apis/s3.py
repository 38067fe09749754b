"""The operations of S3 on objects, their tags, versions, locks and parts. Their arguments come from botocore's description."""

from contextlib import suppress
from functools import cache, partial
from socket import IPPROTO_TCP, TCP_NODELAY
from threading import Lock
from typing import Literal, NotRequired, TypedDict

import botocore.session
from botocore.config import Config
from botocore.exceptions import ClientError, ParamValidationError
from botocore.handlers import add_expect_header
from botocore.httpsession import URLLib3Session

import sunder

BUCKET = "sunder"

SESSION, SESSION_LOCK = botocore.session.get_session(), Lock()

CONFLICTS = {
    "ConditionalRequestConflict": "conflict",
    "OperationAborted": "conflict",
    "SlowDown": "unavailable",
}
"""The errors with which S3 may refuse any request that meets another one, and their classes."""

ETag = sunder.earlier("ETag", of="put_object")

Name = sunder.keys("k0", "k0.txt", "k0/k1")
"""Names look like paths, but S3 has no directories. So one name may be the beginning of another one."""


class Tag(TypedDict):
    Key: Literal["a", "b"]
    Value: sunder.VALUE


class Deleted(TypedDict):
    Key: Name
    ETag: NotRequired[ETag]
    VersionId: NotRequired[sunder.earlier("VersionId")]


class Part(TypedDict):
    PartNumber: Literal[1]
    ETag: sunder.earlier("ETag", of="upload_part")


@cache
def connect(address, access_key, secret_key, timeout_seconds):
    """Returns the driver for a node. All clients share it, because botocore needs long to make one."""
    once = Config(
        retries={"total_max_attempts": 1},
        s3={"addressing_style": "path"},
        response_checksum_validation="when_required",
    )
    keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
    driver = SESSION.create_client("s3", "us-east-1", endpoint_url=address, config=once, **keys)
    # With `Expect: 100-continue`, a refused request keeps its body. Some servers then take the next request for this body.
    driver.meta.events.unregister("before-call.s3", add_expect_header)
    driver.meta.events.register("before-send.s3", partial(send, [], timeout_seconds))
    return driver


def send(idle, timeout_seconds, request, **_):
    """Sends a request over one of the `idle` sessions, and drops the connection if the server refuses an upload.

    MinIO closes such a connection without saying so, even if the body is empty. In botocore's own pool, the next request
    would take it and fail.
    """
    try:
        session = idle.pop()
    except IndexError:
        session = URLLib3Session(timeout=timeout_seconds, socket_options=[(IPPROTO_TCP, TCP_NODELAY, 1)])
    response = session.send(request)
    if request.method in ("PUT", "POST") and response.status_code >= 400:
        session.close()
    idle.append(session)
    return response


@sunder.botocore_operations(
    "s3",
    (
        *("PutObject", "GetObject", "HeadObject", "CopyObject", "DeleteObject", "DeleteObjects"),
        *(
            "PutObjectTagging",
            "GetObjectTagging",
            "DeleteObjectTagging",
            "ListObjectsV2",
            "ListObjectVersions",
        ),
        *("CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload", "AbortMultipartUpload"),
    ),
    arguments={
        "Key": Name,
        "Body": sunder.VALUE,
        "Prefix": sunder.NAMESPACE,
        "StartAfter": Name,
        "KeyMarker": sunder.earlier("NextKeyMarker"),
        "VersionIdMarker": sunder.earlier("NextVersionIdMarker"),
        "ContinuationToken": sunder.earlier("NextContinuationToken"),
        "MaxKeys": Literal[0, 1, 1, 2],
        "IfMatch": ETag,
        "IfNoneMatch": ETag,
        **dict.fromkeys(("PutObject.IfNoneMatch", "CopyObject.IfNoneMatch"), Literal["*"]),
        "CompleteMultipartUpload.IfNoneMatch": Literal["*"],
        "VersionId": sunder.earlier("VersionId"),
        "Range": Literal["bytes=0-0", "bytes=1-", "bytes=-1", "bytes=9-"],
        "Metadata": dict[Literal["a", "b"], sunder.VALUE],
        "TagSet": tuple[Tag],
        "Objects": tuple[Deleted],  # S3 deletes several objects one by one
        "CopySource": sunder.earlier("source", of="put_source"),
        "UploadId": sunder.earlier("UploadId", of="create_multipart_upload"),
        "UploadPart.PartNumber": Literal[1],
        "CompleteMultipartUpload.MultipartUpload": TypedDict("Upload", {"Parts": tuple[Part]}),
    },
    # These need more than a plain bucket, or must fit the body.
    leave_out="Bucket|ACL|.*Checksum.*|.*Encryption|BucketKeyEnabled|ObjectLock.*|Bypass.*|RequestPayer|StorageClass|"
    "OptionalObjectAttributes|ContentLength|WriteOffsetBytes|MpuObjectSize|IfMatchSize|PartNumber",
    sequential=("ListObjectsV2", "ListObjectVersions"),  # a list is no snapshot
)
class S3Api(sunder.Client):
    """A client for any server with the API of S3. It needs the Python package botocore, and creates the bucket `sunder`."""

    access_key = sunder.option("the id of the access key", "sunder")
    secret_key = sunder.option("the secret of the access key", "sunder-secret")
    versions = sunder.option("the bucket keeps old versions", False, varies=(True,))
    accepted = {
        "*LastModified has the rule masked": "it is a time",
        "*Id has the rule exact or equality or masked": "the server makes up the ids of versions and uploads",
        "*IdMarker has the rule exact or equality or masked": "it is the id of a version",
        "*Token has the rule exact or equality or masked": "the server makes up the tokens of pages",
        **{f"* fails: {code}": "S3 may refuse a request that meets another one" for code in CONFLICTS},
        **{
            f"{name} {what}": "only a complete upload shows"
            for name in ("create_multipart_upload", "upload_part", "abort_multipart_upload")
            for what in ("changes no read", "is no condition")
        },
        "*(VersionId) is no condition": "it chooses a version",
        "copy_object is no condition": "its source always exists",
        "complete_multipart_upload(IfNoneMatch) is no condition": "sunder rarely completes an upload to a new key",
    }

    def open(self, node):
        with SESSION_LOCK:
            self.s3 = connect(
                f"http://{node.address}:{node.port}", self.access_key, self.secret_key, self.timeout_seconds
            )
        try:
            self.s3.head_bucket(Bucket=BUCKET)
        except ClientError:
            with suppress(self.s3.exceptions.BucketAlreadyOwnedByYou, self.s3.exceptions.BucketAlreadyExists):
                self.create_bucket()
        if self.versions and self.s3.get_bucket_versioning(Bucket=BUCKET).get("Status") != "Enabled":
            self.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})

    def create_bucket(self):
        self.s3.create_bucket(Bucket=BUCKET)

    def send_request(self, name, arguments):
        try:
            answer = getattr(self.s3, name)(Bucket=BUCKET, **arguments)
        except ParamValidationError as problem:
            raise sunder.Definite(str(problem)) from None
        except ClientError as problem:
            code, status = (
                problem.response["Error"]["Code"],
                problem.response["ResponseMetadata"]["HTTPStatusCode"],
            )
            if code in CONFLICTS:
                raise sunder.Definite(code, error_class=CONFLICTS[code]) from None
            if code == "NoSuchKey" and "IfMatch" in arguments:  # S3 may give either if a delete comes between
                return {"error": "PreconditionFailed"}
            if status < 500 or code == "NotImplemented":
                return {"error": code}
            raise
        del answer["ResponseMetadata"]
        return answer | ({"Body": answer["Body"].read()} if "Body" in answer else {})

    @sunder.operation(concurrent=False)
    def put_source(self, namespace, value):
        """Writes the object that copies read. S3 copies in two steps, so no burst may change it."""
        self.send_request("put_object", {"Key": f"{namespace}source", "Body": value})
        return {"source": f"{BUCKET}/{namespace}source"}


@sunder.botocore_operations(
    "s3",
    ("PutObjectLegalHold", "GetObjectLegalHold"),
    arguments={
        "Key": Name,
        "VersionId": sunder.earlier("VersionId", of="put_object"),
        "LegalHold": TypedDict("Hold", {"Status": Literal["ON", "OFF"]}),
    },
    leave_out="Bucket|.*Checksum.*|RequestPayer",
)
class S3LockApi(S3Api):
    """Adds Object Lock, which many servers lack. Its bucket keeps old versions."""

    def create_bucket(self):
        self.s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
