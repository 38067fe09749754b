"""SeaweedFS with the shipped client for S3. The first lines of seaweedfs.yaml say how to get the release."""

import json

import sunder
from sunder.databases import S3Api

IDENTITY = {
    "name": "sunder",
    "credentials": [{"accessKey": "sunder", "secretKey": "sunder-secret"}],
    "actions": ["Admin", "Read", "Write", "List", "Tagging"],
}


class SeaweedApi(sunder.Database):
    packages = ("ca-certificates",)
    port = 8333
    deployment = sunder.Deployment(nodes_max=1)
    timing = sunder.Timing(start_seconds=60, restart_seconds=60)
    client = S3Api

    def command(self, node, nodes):
        return (
            f"exec weed server -dir={self.data} -ip={node.address} -filer -s3 -master.volumeSizeLimitMB=64 "
            "-volume.max=30 -volume.preStopSeconds=1 -master.telemetry=false -s3.config=s3.json"
        )

    def files(self, node, nodes):
        return {
            "master.toml": "[master.volume_growth]\ncopy_1 = 2\n",
            "s3.json": json.dumps({"identities": [IDENTITY]}),
        }

    def set_up(self, cluster):
        cluster.connect().send_request("put_object", {"Key": "first", "Body": "1"})  # creates the volumes
