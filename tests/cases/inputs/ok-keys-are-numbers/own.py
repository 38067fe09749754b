import os
import re

import simdb

ROWS = {
    "first-number": lambda key: re.search(r"\d*", key[1:])[0],
    "last-number": lambda key: re.search(r"\d*$", key)[0],
    "all-digits": lambda key: re.sub(r"\D", "", key).lstrip("0"),
    "first-digit": lambda key: key[:2],
}


class Client(simdb.Client):
    async def ask(self, f, key, value):
        return await super().ask(f, ROWS[os.environ["ROW"]](key), value)


class Own(simdb.Tiny):
    client = Client
