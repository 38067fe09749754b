"""Tests etcd 3.7 with the client and properties for kine: lists in pages with RangeStream, and watches that resume."""

import kine_pages

from sunder.harness.databases import etcd


class Etcd37(etcd.Etcd):
    """etcd, whose members are changed through HTTP, and whose clients use gRPC."""


class Client(kine_pages.Client, etcd.Client):
    stream = None  # it would not find the keys that the client for kine writes

    def open(self, node):
        kine_pages.Client.open(self, node)
        etcd.Client.open(self, node)

    def close(self):
        kine_pages.Client.close(self)
        self.http.close()
