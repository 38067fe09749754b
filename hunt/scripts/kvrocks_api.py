"""Apache Kvrocks, which stores the data types of Redis in RocksDB: `micromamba create -p $PWD/kvrocks kvrocks`."""

import sunder
from sunder.databases import RedisApi


class Kvrocks(sunder.Database):
    packages = ("ca-certificates",)
    port = 6379
    deployment = sunder.Deployment(nodes_max=1)
    client = RedisApi

    def command(self, node, nodes):
        return "exec kvrocks -c kvrocks.conf"

    def files(self, node, nodes):
        return {
            "kvrocks.conf": f"bind 0.0.0.0\nport {self.port}\ndir {self.data}\nlog-dir stdout\nworkers 4\n"
            "rocksdb.write_options.sync yes\nrocksdb.write_buffer_size 4\n"
        }
