"""Garage, an object store with the API of S3, on one node: `micromamba create -p $PWD/garage garage`."""

import sunder
from sunder.databases import S3Api

KEY, SECRET = "GK" + "1" * 24, "2" * 64


class Garage(sunder.Database):
    packages = ("ca-certificates",)
    port = 3900
    deployment = sunder.Deployment(nodes_max=1)

    def command(self, node, nodes):
        return {
            "garage": "exec garage server",
            "set-up": f"""[ -e {self.data}/ready ] && exit 0
                until garage status; do sleep 0.2; done
                garage layout assign -z one -c 1G $(garage node id -q | cut -c1-16) && garage layout apply --version 1
                garage key import --yes -n sunder {KEY} {SECRET} && garage key allow --create-bucket sunder && touch {self.data}/ready""",
        }

    def environment(self, node, nodes):
        return {"GARAGE_CONFIG_FILE": "garage.toml", "RUST_LOG": "warn"}

    def files(self, node, nodes):
        return {
            "garage.toml": f"""metadata_dir = "{self.data}/meta"\ndata_dir = "{self.data}/data"
db_engine = "sqlite"\nmetadata_fsync = true\ndata_fsync = true\nreplication_factor = 1
rpc_bind_addr = "0.0.0.0:3901"\nrpc_public_addr = "127.0.0.1:3901"\nrpc_secret = "{"3" * 64}"
[s3_api]\ns3_region = "us-east-1"\napi_bind_addr = "0.0.0.0:{self.port}"\n"""
        }


class Client(S3Api):
    access_key, secret_key = KEY, SECRET
