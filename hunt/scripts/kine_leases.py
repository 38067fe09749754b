"""kine: keys with a lease. Clients renew each key once, at about the time when it expires, and then never again."""

import random
import time
import uuid

import kine

import sunder

TTL = 1
LATE = 10


class KineLeases(kine.Kine):
    """kine, as in kine.py."""


class Client(kine.Connected, sunder.Client):
    def renew(self, key):
        name = f"/{key}/{uuid.uuid4().hex}"
        kine.store(self.kv, name, time.time(), lease=TTL)
        time.sleep(TTL + random.uniform(-0.01, 0.01))
        kine.store(self.kv, name, time.time(), lease=TTL)
        return "ok"

    @sunder.always
    def leases(self):
        """A key disappears soon after its lease has expired."""
        now = time.time()
        for each in kine.everything(self.kv).kvs:
            if each.lease:
                late = now - float(each.value) - TTL
                assert late < LATE, (
                    f"{each.key.decode()} is still there {late:.0f} s after the end of its lease"
                )


renewals = sunder.Model(None, lambda state, f, value: (state, "ok"))
