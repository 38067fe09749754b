"""kine as in kine_api.py, but without the request that crashes it at once, and so hides all other bugs."""

import kine

from sunder.databases import EtcdApi


class KineRest(kine.Kine):
    """kine, as in kine.py."""


class Client(EtcdApi):
    delete_key = delete_range = revoke_lease = None  # kine says that it does not support them

    def send_message(self, service, method, **fields):
        for step in (*fields.get("success", ()), *fields.get("failure", ())):
            step.get("delete", {}).pop("prev_kv", None)
        return super().send_message(service, method, **fields)
