"""kine: lists in pages, which Kubernetes 1.37 reads with etcd's new RangeStream."""

import kine
from kine import pb

import sunder


class KinePages(kine.Kine):
    """kine, as in kine.py."""


class Client(kine.Client):
    limit = sunder.option("keys in a page", 10)

    @sunder.always
    def pages(self):
        """A list in pages has the same keys as the whole list."""
        before = kine.everything(self.kv)
        revision = before.header.revision
        start, found, more = b"/", [], True
        while more:
            asked = pb.RangeRequest(key=start, range_end=b"0", limit=self.limit, revision=revision)
            page = [each.range_response for each in self.kv.RangeStream(asked, timeout=2)]
            found += [each.key for part in page for each in part.kvs]
            more, start = page[-1].more, found[-1] + b"\0"
        if kine.content(before) == kine.content(
            kine.everything(self.kv, revision)
        ):  # if they differ, the property `past` reports it
            assert found == [each.key for each in before.kvs], (
                f"{len(found)} keys instead of {len(before.kvs)}"
            )
