"""`rclone serve s3`, which offers a folder through the API of S3: `micromamba create -p $PWD/rclone rclone`."""

import sunder
from sunder.databases import S3Api


class Rclone(sunder.Database):
    packages = ("ca-certificates",)
    port = 8080
    deployment = sunder.Deployment(nodes_max=1)
    client = S3Api

    def command(self, node, nodes):
        return f"exec rclone serve s3 --addr :{self.port} --auth-key sunder,sunder-secret {self.data}"
