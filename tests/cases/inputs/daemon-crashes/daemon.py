"""A store that opens its port, and then leaves its session. In its first life, it exits silently after WRITES_MAX writes."""
import os, socketserver

writes = [line.split() for line in open("/tmp/values")] if os.path.exists("/tmp/values") else []
file = open("/tmp/values", "a", buffering=1)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            key, *value = line.decode().split()
            if value:
                file.write(f"{key} {value[0]}\n")
                writes.append((key, value[0]))
                if len(writes) == int(os.environ["WRITES_MAX"]):
                    os._exit(3)
            self.wfile.write(dict(writes).get(key, "").encode() + b"\n")


socketserver.ThreadingTCPServer.allow_reuse_address = True
server = socketserver.ThreadingTCPServer(("0.0.0.0", 8000), Handler)
if not os.fork():
    os.setsid()
    server.serve_forever()
