"""MinIO, as a reference for other servers with the API of S3: `micromamba create -p $PWD/minio minio-server`."""

import sunder
from sunder.databases import S3Api


class Minio(sunder.Database):
    packages = ("ca-certificates",)
    port = 9000
    deployment = sunder.Deployment(nodes_max=1)
    client = S3Api

    def command(self, node, nodes):
        return (
            f"MINIO_ROOT_USER=sunder MINIO_ROOT_PASSWORD=sunder-secret exec minio server {self.data}/objects"
        )
