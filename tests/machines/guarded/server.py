"""Keeps one value for each key in /needed, which all nodes share. After SIGTERM, it serves for a few more seconds."""

import os
import signal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        file = Path(f"/needed{self.path}")
        self.reply(file.read_bytes() if file.exists() else b"")

    def do_PUT(self):
        new = Path("/needed", os.urandom(8).hex())
        new.write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        new.replace(f"/needed{self.path}")
        self.reply(b"")

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def stop(*_):
    print("stopping", flush=True)
    signal.alarm(6)


signal.signal(signal.SIGTERM, stop)
signal.signal(signal.SIGALRM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
