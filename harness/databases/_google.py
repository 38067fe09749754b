"""How clients of Google's services connect through a node."""

import os

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # by default, gRPC prints every lost connection

import grpc
from google.api_core import exceptions

from sunder.harness.databases._service import ADDRESS

REFUSED = (
    exceptions.Aborted,
    exceptions.AlreadyExists,
    exceptions.FailedPrecondition,
    exceptions.InvalidArgument,
    exceptions.NotFound,
    exceptions.PermissionDenied,
    exceptions.ResourceExhausted,
)
"""The errors after which a request certainly had no effect."""


def connect(transport, client, node):
    """Returns a channel to the service, or to its emulator on the first node. Raises an exception if there is no connection."""
    options = [("grpc.http_proxy", f"http://{node.address}:{node.port}")]
    if client.service == "emulator":
        channel = grpc.insecure_channel(ADDRESS, options)
    else:
        channel = transport.create_channel(f"{transport.DEFAULT_HOST}:443", options=options)
    try:
        grpc.channel_ready_future(channel).result(client.timeout_seconds)
    except BaseException:
        channel.close()
        raise
    return channel
