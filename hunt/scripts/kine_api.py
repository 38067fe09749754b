"""kine with the shipped client for etcd's API. The first lines of kine.yaml say how to get the release."""

import kine

from sunder.databases import EtcdApi


class KineApi(kine.Kine):
    client = EtcdApi
