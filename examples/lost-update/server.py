"""Counters on two nodes, over HTTP. Has a bug: if two clients add at the same time, one addition may be lost."""

import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

STORE = "http://counter1:8000/values"  # the first node stores all values
values = {}


def ask(url, data=None):
    with urllib.request.urlopen(url, data, timeout=1) as response:
        return response.read()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(values.get(self.path, b"0") if self.is_internal() else ask(STORE + self.path))

    def do_POST(self):
        sent = self.rfile.read(int(self.headers["Content-Length"]))
        if self.is_internal():
            values[self.path] = sent
        else:
            value = int(ask(STORE + self.path))
            ask(
                STORE + self.path, b"%d" % (value + int(sent))
            )  # the bug: another client may have added something
        self.answer(b"")

    def is_internal(self):
        return self.path.startswith("/values/")

    def answer(self, content):
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
